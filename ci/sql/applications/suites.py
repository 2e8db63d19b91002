"""Runs SQLAlchemy's dialect tests and Django's query, schema and migration tests, unchanged, on our server and on PostgreSQL.

Of the tests that pass on PostgreSQL, 98% must pass here. The argument is a folder for the source packages.
"""

import re
import subprocess
import sys
import tempfile
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from conformance.suites import sources
from judge.sql import Endpoint, Postgres, SqlServer

PASSING_SHARE_MIN = 0.98
TIMEOUT_S = 3000
Suite = Callable[[Path, Endpoint], set[str]]


def sqlalchemy(source: Path, endpoint: Endpoint) -> set[str]:
    with endpoint.connect() as connection:
        connection.execute("CREATE DATABASE test")
    with endpoint.connect(dbname="test") as connection:
        connection.execute("CREATE SCHEMA test_schema; CREATE SCHEMA test_schema_2")
    url = endpoint.dsn("test").replace("postgresql:", "postgresql+psycopg:")
    command = [sys.executable, "-m", "pytest", "test/dialect/test_suite.py", "--dburi", url, "-rp", "--tb=no", "--maxfail=0"]
    with tempfile.TemporaryDirectory() as cache:
        run = subprocess.run([*command, "-o", f"cache_dir={cache}"], cwd=source, capture_output=True, text=True, timeout=TIMEOUT_S)
    # A class's name ends with the server's version.
    return {re.sub(r"\+psycopg_[\d_]+", "", name) for name in re.findall(r"^PASSED (.*)", run.stdout, re.MULTILINE)}


def django(source: Path, endpoint: Endpoint) -> set[str]:
    databases = {name: {"ENGINE": "django.db.backends.postgresql", "NAME": name} for name in ("default", "other")}
    command = [sys.executable, *"tests/runtests.py queries schema migrations --settings=peer --parallel=1 --noinput -v2".split()]
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "peer.py").write_text(f"DATABASES = {databases}\nSECRET_KEY = 'test'\nUSE_TZ = False\n")
        env = endpoint.env() | {"PYTHONPATH": f"{folder}:{source}"}
        run = subprocess.run(command, cwd=source, env=env, capture_output=True, text=True, timeout=TIMEOUT_S)
    # A test with a docstring takes two lines.
    return set(re.findall(r"^test\w+ \((\S+)\)(?:\n(?!test\w+ \().*)? \.\.\. ok$", run.stderr, re.MULTILINE))


def passes(suite: Suite, version: str, sha256: str) -> bool:
    source = Path(sys.argv[1], f"{suite.__name__}-{version}").resolve()
    if not source.is_dir():
        sources.from_pypi(suite.__name__, version, sha256, sys.argv[1])
    with SqlServer() as ours, Postgres() as reference, ThreadPoolExecutor() as pool:
        ours.wait_ready().close()
        actual, expected = pool.map(suite, [source, source], [ours, reference])
    print(*sorted(expected - actual), f"{suite.__name__}: {len(actual & expected)} of {len(expected)}", sep="\n", flush=True)
    return bool(expected) and len(actual & expected) >= PASSING_SHARE_MIN * len(expected)


if __name__ == "__main__":
    results = [
        passes(sqlalchemy, "2.1.10", "fea5643722303be9cd9a9bb18924fb451046522d3a83d9b1dea118411575b182"),
        passes(django, "5.2.20", "37a2895b4039ad388ffc8fb62603aba497b0c2fe884eb40ead3e8ad7a3ccad57"),
    ]
    sys.exit(0 if all(results) else "too few tests passed")

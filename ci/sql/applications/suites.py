"""Runs SQLAlchemy's dialect tests and Django's query, schema and migration tests, unchanged, on our server and on PostgreSQL.

Of the tests that pass on PostgreSQL, exactly those in known_failures/SUITE.txt must fail here.
The argument is a folder for the source packages.
"""

import os
import re
import sys
import tempfile
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from conformance.suites import sources
from judge import known_failures, suite_output
from judge.known_failures import Run
from judge.sql import Endpoint, Postgres, SqlServer

KNOWN_FAILURES = Path(__file__).with_name("known_failures")
TIMEOUT_S = 3000
Suite = Callable[[Path, Endpoint], Run]


def sqlalchemy(source: Path, endpoint: Endpoint) -> Run:
    with endpoint.connect() as connection:
        connection.execute("CREATE DATABASE test")
    with endpoint.connect(dbname="test") as connection:
        connection.execute("CREATE SCHEMA test_schema; CREATE SCHEMA test_schema_2")
    url = endpoint.dsn("test").replace("postgresql:", "postgresql+psycopg:")
    command = [sys.executable, "-m", "pytest", "test/dialect/test_suite.py", "--dburi", url, *suite_output.PYTEST_OPTIONS]
    with tempfile.TemporaryDirectory() as cache:
        output = suite_output.capture([*command, "-o", f"cache_dir={cache}"], source, os.environ, TIMEOUT_S)
    # A class's name ends with the server's version.
    output.text = re.sub(r"_postgresql\+psycopg_[\d_]+", "", output.text)
    return suite_output.parse_pytest(output)


def django(source: Path, endpoint: Endpoint) -> Run:
    databases = {name: {"ENGINE": "django.db.backends.postgresql", "NAME": name} for name in ("default", "other")}
    command = [sys.executable, *"tests/runtests.py queries schema migrations --settings=peer --parallel=1 --noinput -v2".split()]
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "peer.py").write_text(f"DATABASES = {databases}\nSECRET_KEY = 'test'\nUSE_TZ = False\n")
        env = endpoint.env() | {"PYTHONPATH": f"{folder}:{source}"}
        return suite_output.parse_unittest(suite_output.capture(command, source, env, TIMEOUT_S))


def passes(suite: Suite, version: str, sha256: str) -> bool:
    known = known_failures.load(KNOWN_FAILURES / f"{suite.__name__}.txt")
    source = Path(sys.argv[1], f"{suite.__name__}-{version}").resolve()
    if not source.is_dir():
        sources.from_pypi(suite.__name__, version, sha256, sys.argv[1])
    with SqlServer() as ours, Postgres() as reference, ThreadPoolExecutor() as pool:
        ours.wait_ready().close()
        actual, expected = pool.map(suite, [source, source], [ours, reference])
    if expected.interruption:
        print(f"FAIL  {suite.__name__}: the suite ended early on PostgreSQL: {expected.interruption}", flush=True)
        return False
    return known_failures.check(suite.__name__, actual.restricted_to(expected.passed), known)


if __name__ == "__main__":
    results = [
        passes(sqlalchemy, "2.1.11", "79243305a8c49248c7b133913920b325192efb249f4cda80b5402c0bcb817a51"),
        # Django 6 needs Python 3.12, and Debian 12 has 3.11.
        passes(django, "5.2.20", "37a2895b4039ad388ffc8fb62603aba497b0c2fe884eb40ead3e8ad7a3ccad57"),
    ]
    sys.exit(0 if all(results) else 1)

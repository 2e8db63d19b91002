"""Runs redis-py's own search tests, unchanged, against the server in COREWHEEL. The argument is a folder for its source package.

Exactly the tests in redis_py_failures.txt must fail. This file is also the pytest plugin that drops indexes between tests.
"""

# pytest is installed only for this suite.
# mypy: disable-error-code="import-not-found"

import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import redis

CI = Path(__file__).resolve().parents[1]
sys.path.insert(0, str(CI))
from conformance.suites import sources
from e2e.coordination import server

VERSION = "8.2.1"
SHA256 = "5006c60d5f9d2e907cd8e6c6c86353cac4e98373a3325f12bbfca8d160c5f9c7"


def pytest_collection(session: Any) -> None:
    """The tests are chosen by the server's version, but it is the version of search that matters to them."""
    info = session.config.REDIS_INFO
    version = next(module["ver"] for module in info["modules"] if module["name"] == "search")
    info["version"] = f"{version // 10000}.{version // 100 % 100}.{version % 100}"


def pytest_runtest_setup(item: Any) -> None:
    """The tests expect FLUSHDB to drop indexes, as it does in Redis."""
    with redis.Redis.from_url(item.config.getoption("--redis-url")) as client:
        for index in client.execute_command("FT._LIST"):
            client.execute_command("FT.DROPINDEX", index)


def run(folder: Path, options: str) -> dict[str, set[str]]:
    """The names of the tests by their outcome."""
    with server() as target:
        url = f"redis://127.0.0.1:{target.port}/0"
        command = [sys.executable, "-m", "pytest", "tests/test_search.py", "--redis-url", url, "--redis-mod-url", url]
        command += f"{options} -p search.redis_py_suite -p no:cacheprovider -o filterwarnings=ignore -v --tb line -r f --color no".split()
        env = {**os.environ, "PYTHONPATH": str(CI), "COLUMNS": "300"}
        output = subprocess.run([*command, "-m", "not onlycluster"], cwd=folder, env=env, capture_output=True, text=True, timeout=900)
    print(output.stdout[output.stdout.find("short test summary") :], output.stderr)
    outcomes: dict[str, set[str]] = {"PASSED": set(), "FAILED": set(), "ERROR": set(), "SKIPPED": set()}
    for name, outcome in re.findall(rf"^\S+::test_(\w+).*? ({'|'.join(outcomes)})\b", output.stdout, re.MULTILINE):
        outcomes[outcome].add(name)
    return outcomes


def main() -> None:
    folder = Path(sys.argv[1], f"redis-{VERSION}")
    if not folder.is_dir():
        sources.from_pypi("redis", VERSION, SHA256, sys.argv[1])
    lines = Path(__file__).with_name("redis_py_failures.txt").read_text().splitlines()
    expected = {name for line in lines for name in line.partition("#")[0].split()}
    # The default is RESP3.
    for options in ("--protocol 2", ""):
        outcomes = run(folder, options)
        failed = outcomes["FAILED"] | outcomes["ERROR"]
        assert outcomes["PASSED"] and failed == expected, f"failed: {sorted(failed - expected)}; did not: {sorted(expected - failed)}"


if __name__ == "__main__":
    main()

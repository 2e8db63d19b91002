"""Runs redis-py's own search tests, unchanged, against the server in COREWHEEL. The argument is a folder for its source package.

Exactly the tests in redis_py_failures.txt must fail. This file is also the pytest plugin that drops indexes between tests.
"""

# pytest is installed only for this suite.
# mypy: disable-error-code="import-not-found"

import os
import sys
from pathlib import Path
from typing import Any

import redis

from conformance.suites import sources
from judge import known_failures, suite_output
from judge.known_failures import Run
from judge.program import resp_server

CI = Path(__file__).resolve().parents[1]
VERSION = "8.2.1"
SHA256 = "5006c60d5f9d2e907cd8e6c6c86353cac4e98373a3325f12bbfca8d160c5f9c7"
TIMEOUT_S = 900
PROTOCOL_OPTIONS = {"RESP2": ["--protocol", "2"], "RESP3": []}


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


def run(folder: Path, options: list[str]) -> Run:
    with resp_server() as target:
        url = f"redis://127.0.0.1:{target.port}/0"
        command = [sys.executable, "-m", "pytest", "tests/test_search.py", "--redis-url", url, "--redis-mod-url", url]
        command += ["-p", "search.redis_py_suite", "-p", "no:cacheprovider", "-o", "filterwarnings=ignore", "-m", "not onlycluster"]
        command += [*options, *suite_output.PYTEST_OPTIONS]
        env = os.environ | {"PYTHONPATH": str(CI)}
        return suite_output.parse_pytest(suite_output.capture(command, folder, env, TIMEOUT_S))


def main() -> None:
    folder = Path(sys.argv[1], f"redis-{VERSION}")
    if not folder.is_dir():
        sources.from_pypi("redis", VERSION, SHA256, sys.argv[1])
    known = known_failures.load(Path(__file__).with_name("redis_py_failures.txt"))
    verdicts = [known_failures.check(protocol, run(folder, options), known) for protocol, options in PROTOCOL_OPTIONS.items()]
    sys.exit(0 if all(verdicts) else 1)


if __name__ == "__main__":
    main()

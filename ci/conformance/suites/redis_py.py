"""redis-py's own tests, out of its source package, in both versions of the protocol.

Its files are the areas. Left out are those that need a Redis newer than the reference, modules, a cluster, TLS or sentinels of their own,
and those in which no test tells a working server from one that only returns errors.
"""

import os
import subprocess
import sys

from conformance.suites import sources
from judge import suite_output

VERSION = "8.2.1"
SHA256 = "5006c60d5f9d2e907cd8e6c6c86353cac4e98373a3325f12bbfca8d160c5f9c7"
# NumPy 2.5 needs Python 3.12, and Debian 12 has 3.11.
NEEDS = ["pytest==9.2.0", "pytest-asyncio==1.5.0", "pytest-timeout==2.4.0", "packaging==26.4", "mock==5.2.0", "numpy==2.4.6"]
SECONDS_MAX = 150
# The suite's own setup connects in RESP3, whichever protocol it tests.
NEEDS_RESP3 = True

FILES = """
    test_commands test_connection_pool test_encoding test_function test_lock test_monitor
    test_pipeline test_pubsub test_scripting test_asyncio/test_commands test_asyncio/test_connection_pool
    test_asyncio/test_encoding test_asyncio/test_lock test_asyncio/test_monitor test_asyncio/test_pipeline test_asyncio/test_pubsub
    test_asyncio/test_scripting
""".split()
AREAS = [f"{file} RESP{protocol}" for protocol in (2, 3) for file in FILES]


def fetch(home, version=VERSION, sha256=SHA256, needs=NEEDS):
    """Puts the suite and what it needs under `home`."""
    folder = os.path.join(home, f"redis-{version}")
    if not os.path.isdir(folder):
        sources.from_pypi("redis", version, sha256, home)
    python = os.path.join(home, "venv/bin/python")
    if not os.path.exists(python):
        subprocess.run([sys.executable, "-m", "venv", os.path.dirname(os.path.dirname(python))], check=True)
    subprocess.run([python, "-m", "pip", "install", "--quiet", *needs], check=True)
    return folder


def run(folder, port, area, selection=("-m", "not redismod and not ssl and not onlycluster")):
    """The tests of one file: by name whether it passed, and if not why. Those that are skipped are not there."""
    file, protocol = area.rsplit(" RESP", 1)
    command = [os.path.join(os.path.dirname(folder), "venv/bin/python"), "-m", "pytest", f"tests/{file}.py", "--redis-url", f"redis://127.0.0.1:{port}/9",
               "--protocol", protocol, "--timeout", "10", *selection, "-o", "asyncio_mode=auto",
               "-p", "no:cacheprovider", "-W", "ignore", *suite_output.PYTEST_OPTIONS]
    return suite_output.parse_pytest(suite_output.capture(command, folder, os.environ, SECONDS_MAX))

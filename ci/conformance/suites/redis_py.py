"""redis-py's own tests, out of its source package, in both versions of the protocol.

Its files are the areas. Left out are those that need a Redis newer than the reference, modules, a cluster, TLS or sentinels of their own.
"""

import os
import subprocess
import sys

from conformance.suites import sources
from judge import suite_output

VERSION = "5.0.8"
SHA256 = "0c5b10d387568dfe0698c6fad6615750c24170e548ca2deac10c649d463e9870"
NEEDS = ["pytest==8.3.4", "pytest-asyncio==0.23.8", "pytest-timeout==2.3.1", "packaging==24.2", "mock==5.1.0", "numpy==2.2.1"]
SECONDS_MAX = 150

FILES = """
    test_commands test_connection_pool test_encoding test_function test_lock test_monitor
    test_pipeline test_pubsub test_scripting test_asyncio/test_commands test_asyncio/test_connection_pool
    test_asyncio/test_encoding test_asyncio/test_lock test_asyncio/test_monitor test_asyncio/test_pipeline test_asyncio/test_pubsub
    test_asyncio/test_scripting
""".split()
AREAS = [f"{file} RESP{protocol}" for protocol in (2, 3) for file in FILES]
# In RESP2 no test of these files tells a working server from one that only returns errors.
AREAS += ["test_connection RESP3", "test_multiprocessing RESP3"]


def fetch(home, version=VERSION, sha256=SHA256, needs=NEEDS):
    """Puts the suite and what it needs under `home`, once."""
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

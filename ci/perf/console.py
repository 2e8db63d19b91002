"""Measures how fast the console's key list and key tree open, and the server CPU that an open overview costs.

Needs Chromium, and `npm install` in gateway/console.
"""

import argparse
import statistics
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace

from judge.gateway import Gateway

VISIT = Path(__file__).resolve().parents[2] / "gateway/console/tests/visit.js"
BATCH_KEYS = 1000
PAGES = [("key list", "data", "tbody a"), ("key tree", "data/tree", "tbody .folder")]


@contextmanager
def visit(gateway: Gateway, page: str, selector: str) -> Iterator[float]:
    """Keeps a page open in a new browser, and yields the milliseconds until it showed `selector`."""
    url = f"http://127.0.0.1:{gateway.http_port}/console/#/{page}"
    with subprocess.Popen(["node", str(VISIT), url, selector], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as browser:
        assert browser.stdout is not None
        yield float(browser.stdout.readline())


def cpu_percent(gateway: Gateway, seconds: int) -> float:
    """CPU use of the server and its gateway, in percent of one core."""
    # Linux derives the ID of a process's CPU clock from its PID, as clock_getcpuclockid does.
    clocks = [(~pid << 3) | 2 for pid in (gateway.server.pid, gateway.pid())]
    before = sum(map(time.clock_gettime, clocks))
    time.sleep(seconds)
    return 100 * (sum(map(time.clock_gettime, clocks)) - before) / seconds


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--server", default="target/release/corewheel", help="the server binary")
    parser.add_argument("--quick", action="store_true", help="100,000 keys instead of 10 million, and shorter runs")
    args = parser.parse_args()
    keys, visits, seconds = (100_000, 1, 10) if args.quick else (10_000_000, 5, 65)
    with Gateway(SimpleNamespace(server=[args.server, "server"], cores=None)) as gateway:
        with gateway.server.client(timeout=60) as client:
            for first in range(0, keys, BATCH_KEYS):
                names = (f"app{index % 10}:part{index % 97}:{index}" for index in range(first, first + BATCH_KEYS))
                client.call("MSET", *(arg for name in names for arg in (name, "value")))
            assert client.call("DBSIZE") == keys
        for name, page, selector in PAGES:
            times = []
            for _ in range(visits):
                with visit(gateway, page, selector) as ms:
                    times.append(ms)
            print(f"{name}, {keys:,} keys: {statistics.median(times):.0f} ms ({min(times):.0f} to {max(times):.0f}); target 1000 ms")
        idle = cpu_percent(gateway, seconds)
        with visit(gateway, "overview", ".chart"):
            watched = cpu_percent(gateway, seconds)
        print(f"overview: {watched - idle:+.2f}% of a core ({watched:.2f}% open, {idle:.2f}% closed); target 1%")


if __name__ == "__main__":
    main()

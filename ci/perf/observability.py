#!/usr/bin/env python3
"""What it costs the server to be watched: a GET with everything on, against one with all of it off.

    python3 ci/perf/observability.py [--server "target/release/corewheel server"] [--requests 4000000] [--rounds 7] [--instructions]

On means latency histograms, the slow log, the latency monitor, hot and big keys, traces of one request in a thousand to a collector, the audit log, an
access log for a prefix that other keys have, and a scrape of all metrics every second. 50 connections get values of 64 bytes, 16 in a pipeline. Servers
take turns on core 0, the load is on the last core; told is the processor time of the server's process per GET.

`--instructions` counts them instead, under callgrind, which needs no quiet machine: the server speaks epoll there, and is watched alike.
"""

import argparse
import http.server
import os
import re
import signal
import statistics
import subprocess
import sys
import tempfile
import threading
import urllib.request

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), ".."))

from judge.report import Report
from judge.server import Server
from judge.threads import CheckedThread

OFF = {"latency-tracking": "no", "slowlog-log-slower-than": "-1", "latency-monitor-threshold": "0", "hotkeys-sample": "0"}
ON = {"latency-tracking": "yes", "slowlog-log-slower-than": "10000", "latency-monitor-threshold": "100", "hotkeys-sample": "64",
      "trace-sample": "1000", "access-log-prefixes": "secret:"}
SHARE_MAX = 1.05


class Collector(http.server.BaseHTTPRequestHandler):
    """Takes traces and forgets them."""

    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(200)
        self.end_headers()

    def log_message(self, *_):
        pass


def flags(settings, folder=None, collector=None):
    words = [word for name, value in settings.items() for word in ("--set", f"{name}={value}")]
    if folder:
        words += ["--audit-log", os.path.join(folder, "audit.log"), "--access-log", os.path.join(folder, "access.log")]
    return words + (["--otlp-endpoint", f"http://127.0.0.1:{collector}"] if collector else [])


def load(port, requests, *command):
    words = ["redis-benchmark", "-h", "127.0.0.1", "-p", str(port), "-c", "50", "-P", "16", "-r", "10000", "-n", str(requests), "-q", *command]
    subprocess.run(words, check=True, capture_output=True)


def scrape(port, stop):
    while not stop.wait(1.0):
        with urllib.request.urlopen(f"http://127.0.0.1:{port + 2000}/metrics", timeout=10) as answer:
            answer.read()


def seconds(server, requests):
    before = server.cpu_seconds()
    load(server.port, requests, "GET", "key:__rand_int__")
    return (server.cpu_seconds() - before) / requests


def by_time(options, folder, collector, report):
    with Server(options.server, pin=0, extra=flags(OFF)) as off, Server(options.server, pin=0, extra=flags(ON, folder, collector)) as on:
        for server in (off, on):
            load(server.port, 100_000, "SET", "key:__rand_int__", "x" * 64)
        stop = threading.Event()
        scraper = CheckedThread(target=scrape, args=(on.port, stop))
        scraper.start()
        try:
            costs = [(seconds(off, options.requests), seconds(on, options.requests)) for _ in range(options.rounds)]
        finally:
            stop.set()
            scraper.join()
    ratios = [watched / alone for alone, watched in costs]
    median, each = statistics.median(ratios), [statistics.median(column) * 1e6 for column in zip(*costs)]
    report.row("CPU per GET, all on / all off", f"{median:.3f}", f"<= {SHARE_MAX}", median <= SHARE_MAX,
               f"{min(ratios):.3f} to {max(ratios):.3f}; {each[1]:.3f} and {each[0]:.3f} us")


def instructions(options, extra, requests):
    """Of a whole run of the server, with so many requests after the data was written."""
    with tempfile.TemporaryDirectory() as folder:
        out = os.path.join(folder, "out")
        words = f"valgrind --quiet --tool=callgrind --callgrind-out-file={out} {options.server} --io epoll --http-port off --grpc-port off"
        with Server(words, cores="0", extra=extra) as server:
            # So many that hardly any of the ten thousand keys is missing: finding one takes longer than missing it.
            load(server.port, 100_000, "SET", "key:__rand_int__", "x" * 64)
            load(server.port, requests, "GET", "key:__rand_int__")
            server.process.send_signal(signal.SIGTERM)
            server.process.wait(120)
        with open(out, encoding="utf-8") as file:
            return int(re.search(r"^(?:summary|totals): (\d+)", file.read(), re.MULTILINE)[1])


def by_instructions(options, folder, report):
    def each(extra):
        few, many = (instructions(options, extra, count) for count in (50_000, 450_000))
        return (many - few) / 400_000

    off, on = each(flags(OFF)), each(flags(ON, folder))
    report.row("instructions per GET, all on / all off", f"{on / off:.3f}", f"<= {SHARE_MAX}", on / off <= SHARE_MAX, f"{on:.0f} and {off:.0f}")


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--server", default="target/release/corewheel server")
    parser.add_argument("--requests", type=int, default=4_000_000)
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--instructions", action="store_true")
    parser.add_argument("--json")
    options = parser.parse_args()
    report = Report("observability")
    with tempfile.TemporaryDirectory() as folder:
        if options.instructions:
            by_instructions(options, folder, report)
        else:
            os.sched_setaffinity(0, {os.cpu_count() - 1})
            collector = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Collector)
            threading.Thread(target=collector.serve_forever, daemon=True).start()
            by_time(options, folder, collector.server_port, report)
    return report.finish(options.json)


if __name__ == "__main__":
    sys.exit(main())

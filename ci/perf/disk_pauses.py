#!/usr/bin/env python3
"""Attributes the latency of GETs beside disk writes, with a scheduler trace. Needs `perf` and root.

A timer samples the server's CPU every 500 µs. A gap between samples means that the CPU did not run at all, as when a hypervisor has
stopped it. The scheduler's events show how long the serving thread was ready but not running, and how long it was blocked on I/O.
"""

import argparse
import contextlib
import json
import os
import re
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

from judge import resp
from judge.polling import wait_strictly
from judge.server import Server

KEYS = 1_000_000
SAMPLE_NS = 500_000
LONG_S = 0.001
FILE_BYTES = 96 << 20
WRITE_BYTES = 1 << 20
EVENT = re.compile(r".*?\] +(?P<time>[\d.]+): +(\d+ +)?(?P<name>\S+):(?P<fields>.*)")


@dataclass
class Delays:
    """Seconds in delays of over a millisecond."""

    cpu_stopped: float = 0
    ready: float = 0
    blocked: float = 0


def long_part(seconds: float) -> float:
    return seconds if seconds > LONG_S else 0


def analyze(trace: Path, thread: int) -> Delays:
    lines = subprocess.check_output(["perf", "script", "-i", trace])
    delays = Delays()
    last_sample = None
    # The state in which the thread is off its CPU, and since when.
    state = "S"
    since = 0.0
    for event in filter(None, map(EVENT.match, lines.decode().splitlines())):
        now = float(event["time"])
        fields = dict(re.findall(r"(\w+)=(\S+)", event["fields"]))
        if event["name"].startswith("cpu-clock"):
            delays.cpu_stopped += long_part(now - (last_sample or now))
            last_sample = now
        elif fields.get("prev_pid") == str(thread):
            state = fields["prev_state"][0]
            since = now
        elif fields.get("pid") == str(thread):
            delays.blocked += long_part(now - since) if state == "D" else 0
            state = "R"
            since = now
        elif fields.get("next_pid") == str(thread) and state == "R":
            delays.ready += long_part(now - since)
    return delays


def serving_thread(server: Server) -> int:
    """The thread that has used the most CPU time."""
    tasks = Path(f"/proc/{server.pid}/task").iterdir()
    return int(max(tasks, key=lambda task: int((task / "schedstat").read_text().split()[0])).name)


@contextlib.contextmanager
def repeatedly(work: Callable[[], object]) -> Iterator[None]:
    stop = threading.Event()

    def repeat() -> None:
        while not stop.is_set():
            work()

    thread = threading.Thread(target=repeat)
    thread.start()
    try:
        yield
        assert thread.is_alive(), "the background work has failed"
    finally:
        stop.set()
        thread.join()


def write_file(path: Path) -> None:
    """About a snapshot's size and rate."""
    block = os.urandom(WRITE_BYTES)
    with path.open("wb", buffering=0) as file:
        for _ in range(FILE_BYTES // WRITE_BYTES):
            file.write(block)
            time.sleep(0.005)
        os.fdatasync(file.fileno())
    path.unlink()


def save(client: resp.Client) -> None:
    assert not isinstance(client.call("BGSAVE"), resp.Error)
    wait_strictly("the snapshot", lambda: resp.info(client, "persistence")["rdb_bgsave_in_progress"] == "0")


class Experiment:
    def __init__(self, options: argparse.Namespace, folder: Path) -> None:
        self.options = options
        self.folder = folder
        cpus = sorted(os.sched_getaffinity(0))
        self.cpu = cpus[0]
        self.other_cpu = cpus[-1]

    def bench(self, server: Server, flags: str) -> str:
        command = [self.options.server, "bench", "--port", str(server.port), "--quiet", *flags.split()]
        return subprocess.run(["taskset", "-c", str(self.other_cpu), *command], capture_output=True, text=True, check=True).stdout

    def corewheel(self, name: str, *flags: str) -> Server:
        durable = ["--dir", str(self.folder / name), "--appendfsync", "everysec", "--http-port", "off", "--grpc-port", "off"]
        return Server([self.options.server, "server"], cores=str(self.cpu), extra=[*durable, *flags])

    def report(self, title: str, server: Server, work: Callable[[], object] = lambda: time.sleep(0.1), keys: int = KEYS) -> None:
        seconds = self.options.seconds
        events = ["-e", f"cpu-clock/period={SAMPLE_NS}/", "-e", "sched:sched_switch", "-e", "sched:sched_wakeup"]
        load = f"--keys {keys} --rate 10k --mix get=1 --warmup 0s --duration {seconds}s --json -"
        os.sync()
        record = ["perf", "record", "-q", "-N", "-B", "-C", str(self.cpu), *events, "-o", "-", "sleep", str(seconds)]
        # The trace goes to memory, because writing it to the disk would disturb the result.
        with tempfile.NamedTemporaryFile(dir="/dev/shm") as trace:
            with repeatedly(work), subprocess.Popen(["taskset", "-c", str(self.other_cpu), *record], stdout=trace):
                latency = json.loads(self.bench(server, load))["total"]["response"]["latency_us"]
            delays = analyze(Path(trace.name), serving_thread(server))
        shares = [f"{100 * part / seconds:.1f}%" for part in (delays.cpu_stopped, delays.ready, delays.blocked)]
        print(f"| {title} | {latency['p99']:,.0f} | {latency['p99_9']:,.0f} | {' | '.join(shares)} |", flush=True)

    def run_snapshots(self, name: str, server: Server) -> None:
        with server, server.client() as client:
            self.bench(server, f"--keys {KEYS} --load-only")
            self.report(name, server)
            self.report(f"{name}, beside a file writer", server, lambda: write_file(self.folder / "file"))
            self.report(f"{name}, `BGSAVE`", server, lambda: save(client))

    def run_disk_tier(self) -> None:
        data = "--keys 500000 --value-size 1000"
        with self.corewheel("tier", "--maxmemory", "128mb", "--disk-limit", "4gb") as server:
            self.bench(server, f"{data} --load-only")
            mixed = f"{data} --rate 5k --mix get=1,set=1 --warmup 0s --duration 1s"
            self.report("Corewheel, cold reads and writes", server, lambda: self.bench(server, mixed), keys=1000)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--server", default="target/release/corewheel", help="the corewheel binary")
    parser.add_argument("--valkey", default="valkey-server")
    parser.add_argument("--seconds", type=int, default=10)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        experiment = Experiment(options, Path(folder))
        print("| Server | p99 (µs) | p99.9 (µs) | CPU stopped | Thread ready | Thread blocked |\n" + "| --- " * 6 + "|")
        experiment.run_snapshots("Corewheel", experiment.corewheel("snapshots"))
        experiment.run_snapshots("Valkey", Server([options.valkey], pin=experiment.cpu))
        experiment.run_disk_tier()


if __name__ == "__main__":
    main()

"""Compares the job scheduler with BullMQ on Valkey, and measures memory and dispatch latency with many scheduled jobs.

Each server has one core. A job is added, claimed and acknowledged, and CPU time is the server's own. Dispatch latency runs from a job's
due time until one of 100 blocked workers has read it, and includes the fsync of the claim. Needs npm, which installs BullMQ.
"""

import argparse
import contextlib
import os
import random
import select
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from judge import resp
from judge.commands import wait_loaded
from judge.server import Server

LOAD = Path(__file__).with_name("bullmq")
CPU = max(os.sched_getaffinity(0))
PAYLOAD = b"x" * 100
WORKERS = 100
DAY_MS = 86_400_000
CLAIM = resp.encode(["JOB.CLAIM", "q", "LEASE", DAY_MS, "BLOCK", 0])


@contextlib.contextmanager
def corewheel(binary: str, durability: str) -> Iterator[Server]:
    with tempfile.TemporaryDirectory() as directory:
        flags = [
            "--http-port",
            "off",
            "--grpc-port",
            "off",
            "--dir",
            directory,
            "--durability",
            durability,
        ]
        with Server([binary, "server"], pin=CPU, extra=flags) as server:
            wait_loaded(server)
            yield server


def jobs_per_cpu_second(server: Server, system: str, jobs: int) -> float:
    before = server.cpu_seconds()
    subprocess.run(
        ["node", "load.js", system, str(server.port), str(jobs)], cwd=LOAD, check=True
    )
    return jobs / float(server.cpu_seconds() - before)


def bytes_per_scheduled_job(server: Server, jobs: int) -> float:
    """Growth of the resident set, beyond the payloads."""
    before, rng = server.rss_bytes(), random.Random(1)
    with server.client(timeout=60) as client:
        for _ in range(jobs // 1000):
            replies = client.pipeline_raw(
                [
                    ["JOB.ADD", "q", PAYLOAD, "DELAY", DAY_MS + rng.randrange(DAY_MS)]
                    for _ in range(1000)
                ]
            )
            assert all(reply.startswith(b":") for reply in replies), replies
    return float(server.rss_bytes() - before) / jobs - len(PAYLOAD)


def dispatch(server: Server, workers: int, jobs: int) -> tuple[list[float], float]:
    """Makes a job due every 5 ms. Returns the latencies in milliseconds, and the server's CPU microseconds per job."""
    with contextlib.ExitStack() as stack:
        producer, *others = (
            stack.enter_context(server.client()) for _ in range(1 + workers)
        )
        blocked = {client.socket: client for client in others}
        for client in others:
            client.send(CLAIM)
        start = int(time.time() * 1000) + 1000
        producer.pipeline_raw(
            [
                ["JOB.ADD", "q", due, "AT", due]
                for due in range(start, start + 5 * jobs, 5)
            ]
        )
        latencies: list[float] = []
        before = server.cpu_seconds()
        while len(latencies) < jobs:
            readable = select.select(blocked, [], [], 60)[0]
            assert readable, "no job arrived"
            for client in (blocked[each] for each in readable):
                due = int(client.value()[2])
                latencies.append(time.time() * 1000 - due)
                client.send(CLAIM)
        return latencies, (server.cpu_seconds() - before) * 1e6 / jobs


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--server", default="target/release/corewheel", metavar="BINARY"
    )
    parser.add_argument(
        "--valkey",
        default=os.environ.get("VALKEY_SERVER", "valkey-server"),
        metavar="BINARY",
    )
    parser.add_argument("--quick", action="store_true")
    options = parser.parse_args()
    jobs, scheduled, samples = (
        (10_000, 100_000, 400) if options.quick else (100_000, 1_000_000, 3000)
    )
    subprocess.run(
        ["npm", "install", "--silent", "--no-audit", "--no-fund", "--ignore-scripts"],
        cwd=LOAD,
        check=True,
    )
    print(
        "| Jobs per server CPU-second | Corewheel | BullMQ on Valkey | Ratio (target: 3) |\n| --- | --- | --- | --- |"
    )
    for name, durability, fsync in [
        ("fsync before each reply", "batch", "always"),
        ("fsync every second", "periodic:1000", "everysec"),
    ]:
        with corewheel(options.server, durability) as server:
            ours = jobs_per_cpu_second(server, "corewheel", jobs)
        with Server(
            [options.valkey],
            pin=CPU,
            extra=["--appendonly", "yes", "--appendfsync", fsync],
        ) as server:
            theirs = jobs_per_cpu_second(server, "bullmq", jobs)
        print(
            f"| {name} | {ours:,.0f} | {theirs:,.0f} | {ours / theirs:.2f} |",
            flush=True,
        )
    with corewheel(options.server, "batch") as server:
        print(
            f"\n{scheduled:,} scheduled jobs: {bytes_per_scheduled_job(server, scheduled):.0f} bytes each beyond the payload (target: 300)"
        )
        print(
            "\n| Blocked workers | Dispatch p50, ms | p99, ms (target: 10) | CPU µs per job |\n| --- | --- | --- | --- |"
        )
        for workers in (1, WORKERS):
            latencies, cpu_us = dispatch(server, workers, samples)
            percentiles = statistics.quantiles(latencies, n=100)
            print(
                f"| {workers} | {percentiles[49]:.1f} | {percentiles[98]:.1f} | {cpu_us:.0f} |",
                flush=True,
            )


if __name__ == "__main__":
    main()

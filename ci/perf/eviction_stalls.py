#!/usr/bin/env python3
"""Measures the CPU time of event-loop iterations in a full cache, under every policy that evicts.

The time includes the kernel's work. On a virtual machine it also includes some of the host's pauses, so a cache that only serves reads
is measured as a control. The server runs on epoll, because an io_uring iteration may end without a system call.
"""

import argparse
import array
import itertools
import os
import subprocess
import tempfile
from pathlib import Path

from judge import resp
from judge.server import Server

BUCKETS, BUCKET_NS = 10_000, 10_000
LONG_MS = 2
MAXMEMORY = 100 << 20
POLICIES = ["allkeys-adaptive", "volatile-ttl", *(f"{keys}-{by}" for keys in ("allkeys", "volatile") for by in ("lru", "lfu", "random"))]


def measure(options: argparse.Namespace, probe: Path, cpus: list[int], policy: str, mix: str) -> list[str]:
    """Returns the number of iterations, their p99.9 and maximum, and the number of long ones."""
    histogram = probe.with_name("histogram")
    histogram.write_bytes(bytes(8 * BUCKETS))
    env = {"LD_PRELOAD": str(probe), "ITERATION_CPU_FILE": str(histogram)}
    flags = ["--http-port", "off", "--grpc-port", "off", "--maxmemory", str(MAXMEMORY)]
    server = Server([options.server, "server"], cores=",".join(map(str, cpus)), policy=policy, io="epoll", extra=flags, env=env)
    with server, server.client() as client:
        load = f"bench --port {server.port} --closed --warmup 0s --keys 1000000000 --value-size 64 --ttl 1h --connections 1 -P 100".split()
        seeds = itertools.count(1)

        def send(mix: str, requests: int) -> None:
            command = [options.server, *load, "--mix", mix, "--requests", str(requests), "--seed", str(next(seeds))]
            subprocess.run(command, check=True, capture_output=True)

        # The first evictions are measured too.
        while int(resp.info(client)["used_memory"]) < 0.95 * MAXMEMORY:
            send("set=1", 20_000)
        before = array.array("Q", histogram.read_bytes())
        send(mix, 1_500_000)
        after = array.array("Q", histogram.read_bytes())
        if mix == "set=1" and not int(resp.info(client)["evicted_keys"]):
            raise SystemExit("nothing was evicted")
    totals = list(itertools.accumulate(new - old for new, old in zip(after, before, strict=True)))
    if not totals[-1]:
        raise SystemExit("no iteration was recorded; the server must be linked dynamically")
    quantiles = [next(index for index, total in enumerate(totals, 1) if total >= share * totals[-1]) for share in (0.999, 1)]
    long = totals[-1] - totals[LONG_MS * 10**6 // BUCKET_NS - 1]
    return [f"{totals[-1]:,}", *(f"{buckets * BUCKET_NS / 1e6:.2f}" for buckets in quantiles), str(long)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--server", default="target/release/corewheel", help="the corewheel binary")
    options = parser.parse_args()
    cpus = sorted(os.sched_getaffinity(0))
    if len(cpus) < 2:
        raise SystemExit("this benchmark needs at least two CPUs")
    os.sched_setaffinity(0, {cpus[-1]})
    with tempfile.TemporaryDirectory() as folder:
        probe, source = Path(folder, "probe.so"), Path(__file__).with_name("iteration_cpu.c")
        defines = [f"-DBUCKETS={BUCKETS}", f"-DBUCKET_NS={BUCKET_NS}"]
        subprocess.run(["cc", "-O2", "-Wall", "-Werror", "-shared", "-fPIC", *defines, "-o", probe, source, "-ldl"], check=True)
        print(f"| Cores | Policy | Load | Iterations | p99.9 (ms) | Maximum (ms) | Over {LONG_MS} ms |\n|{' --- |' * 7}")
        for cores, (policy, mix) in itertools.product((1, 2), [("allkeys-lru", "get=1"), *((policy, "set=1") for policy in POLICIES)]):
            cells = [str(cores), policy, mix[:3].upper(), *measure(options, probe, cpus[:cores], policy, mix)]
            print(f"| {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    main()

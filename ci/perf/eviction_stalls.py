#!/usr/bin/env python3
"""Measures the CPU time of event-loop iterations in a full cache, under every policy that evicts.

On a virtual machine the time includes some of the host's pauses, so a cache that only serves reads is measured as a control.
"""

import argparse
import itertools
import os
import subprocess

from judge import resp
from judge.iteration_probe import Probe, built_probe
from judge.server import Server

LONG_MS = 2
MAXMEMORY = 100 << 20
POLICIES = ["allkeys-adaptive", "volatile-ttl", *(f"{keys}-{by}" for keys in ("allkeys", "volatile") for by in ("lru", "lfu", "random"))]


def measure(options: argparse.Namespace, probe: Probe, cpus: list[int], policy: str, mix: str) -> list[str]:
    """Returns the number of iterations, their p99.9 and maximum, and the number of long ones."""
    flags = ["--http-port", "off", "--grpc-port", "off", "--maxmemory", str(MAXMEMORY)]
    cores = ",".join(map(str, cpus))
    server = Server([options.server, "server"], cores=cores, policy=policy, io="epoll", extra=flags, env=probe.environment)
    with server, server.client() as client:
        load = f"bench --port {server.port} --closed --warmup 0s --keys 1000000000 --value-size 64 --ttl 1h --connections 1 -P 100".split()
        seeds = itertools.count(1)

        def send(mix: str, requests: int) -> None:
            command = [options.server, *load, "--mix", mix, "--requests", str(requests), "--seed", str(next(seeds))]
            subprocess.run(command, check=True, capture_output=True)

        # The first evictions are measured too.
        while int(resp.info(client)["used_memory"]) < 0.95 * MAXMEMORY:
            send("set=1", 20_000)
        probe.restart()
        send(mix, 1_500_000)
        iterations = probe.iterations()
        if mix == "set=1" and not int(resp.info(client)["evicted_keys"]):
            raise SystemExit("nothing was evicted")
    quantiles = [f"{iterations.quantile_ms(share):.2f}" for share in (0.999, 1)]
    return [f"{iterations.count:,}", *quantiles, str(iterations.count_over(LONG_MS))]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--server", default="target/release/corewheel", help="the corewheel binary")
    options = parser.parse_args()
    cpus = sorted(os.sched_getaffinity(0))
    if len(cpus) < 2:
        raise SystemExit("this benchmark needs at least two CPUs")
    os.sched_setaffinity(0, {cpus[-1]})
    with built_probe() as probe:
        print(f"| Cores | Policy | Load | Iterations | p99.9 (ms) | Maximum (ms) | Over {LONG_MS} ms |\n|{' --- |' * 7}")
        for cores, (policy, mix) in itertools.product((1, 2), [("allkeys-lru", "get=1"), *((policy, "set=1") for policy in POLICIES)]):
            cells = [str(cores), policy, mix[:3].upper(), *measure(options, probe, cpus[:cores], policy, mix)]
            print(f"| {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    main()

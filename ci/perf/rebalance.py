"""Measures a rebalance from one group to two: its duration against Valkey's, the freezes, and the latency meanwhile.

    PYTHONPATH=ci python3 ci/perf/rebalance.py --server target/release/corewheel --valkey VALKEY_SERVER [--quick]

Each group is one node with one core, as each Valkey shard is. Corewheel syncs every step to disk; Valkey runs without persistence.
"""

import argparse
import contextlib
import json
import os
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from judge import resp
from judge.load import fill
from judge.polling import wait_for
from judge.ports import reserve_ports
from judge.replica_set import Node
from judge.server import Server
from judge.sharded import ShardedCluster


def report(what: str, result: str, target: str) -> None:
    print(f"| {what} | {result} | {target} |", flush=True)


@contextlib.contextmanager
def unbalanced(options: argparse.Namespace) -> Iterator[tuple[ShardedCluster, Node]]:
    cpus = sorted(os.sched_getaffinity(0))
    with ShardedCluster(options.server, nodes=1, cores=[str(cpus[0])]) as cluster:
        source = cluster.groups["main"].leader()
        fill(source.port, 0, 2 * options.keys)
        cluster.first.cores = [str(cpus[1 % len(cpus)])]
        cluster.add_group("second", 1)
        yield cluster, source


def corewheel_seconds(options: argparse.Namespace) -> float:
    with unbalanced(options) as (cluster, source):
        started = time.monotonic()
        cluster.rebalance()
        seconds = time.monotonic() - started
        assert abs(source.call("DBSIZE") / options.keys - 1) < 0.1
        return seconds


def valkey_seconds(options: argparse.Namespace) -> float:
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        buses = [reserve_ports(), reserve_ports()]
        flags = [f"--cluster-enabled yes --cluster-port {bus} --cluster-config-file {folder}/{bus}.conf".split() for bus in buses]
        servers = [stack.enter_context(Server([options.valkey], extra=extra)) for extra in flags]
        clients = [stack.enter_context(server.client()) for server in servers]
        clients[0].call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
        clients[0].call("CLUSTER", "MEET", "127.0.0.1", servers[1].port, buses[1])
        wait_for("the Valkey cluster", lambda: all(b"cluster_state:ok" in client.call("CLUSTER", "INFO") for client in clients))
        fill(servers[0].port, 0, 2 * options.keys)
        rebalance = f"--cluster rebalance 127.0.0.1:{servers[0].port} --cluster-use-empty-masters"
        started = time.monotonic()
        subprocess.run([Path(options.valkey).with_name("valkey-cli"), *rebalance.split()], check=True, stdout=subprocess.DEVNULL)
        seconds = time.monotonic() - started
        assert abs(clients[0].call("DBSIZE") / options.keys - 1) < 0.1
        return seconds


def latency(options: argparse.Namespace, seconds: float) -> None:
    """`seconds` is the duration of an unloaded rebalance, which a loaded one outlasts."""
    with unbalanced(options) as (cluster, source):

        def p99_us() -> float:
            command = f"bench --cluster --port {source.port} --rate {options.rate} --keys {2 * options.keys} --value-size 16 --spin 0"
            command += f" --warmup 100ms --duration {seconds * 800:.0f}ms --quiet --json -"
            result = json.loads(subprocess.run([options.server, *command.split()], capture_output=True, check=True).stdout)
            assert result["total"]["errors"] == 0, result["errors"]
            return float(result["total"]["response"]["latency_us"]["p99"])

        quiet = p99_us()
        cluster.rebalance(wait=False)
        moving = p99_us()
        cluster.wait_moved()
        with source.client() as client:
            info = resp.info(client, "cluster")
    mean, longest = int(info["partition_frozen_us_total"]) / int(info["partitions_sent"]), int(info["partition_frozen_us_max"])
    report("Freeze of a partition, under load", f"mean {mean / 1000:.1f} ms, maximum {longest / 1000:.1f} ms", "50 ms")
    report(f"p99 at {options.rate} requests/s, rebalancing / quiet", f"{moving:.0f} / {quiet:.0f} us = {moving / quiet:.2f}", "at most 2")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", required=True, help="the corewheel binary")
    parser.add_argument("--valkey", default=os.environ.get("VALKEY_SERVER", "valkey-server"), help="with valkey-cli beside it")
    parser.add_argument("--quick", action="store_true")
    options = parser.parse_args()
    options.keys, options.rate = (50_000, 1000) if options.quick else (1_000_000, 10_000)
    report("Measure", "Result", "Target")
    report("---", "---", "---")
    ours, theirs = corewheel_seconds(options), valkey_seconds(options)
    report(f"Moving {options.keys} keys, Valkey / Corewheel", f"{theirs:.2f} / {ours:.2f} s = {theirs / ours:.2f}", "at least 3")
    latency(options, ours)


if __name__ == "__main__":
    main()

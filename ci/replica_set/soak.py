"""Runs every service on a replica set while disks stall, cores get stuck and clocks jump. Digests must agree, and memory must stay flat.

    PYTHONPATH=ci python3 ci/replica_set/soak.py --server target/release/corewheel [--minutes 20] [--seed 1]

Needs root, util-linux, e2fsprogs and libfaketime. Each node has its own loop device, in a private mount namespace. No node is restarted,
so that leaks accumulate.
"""

import argparse
import contextlib
import itertools
import os
import random
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

from judge import resp
from judge.polling import wait_for
from judge.replica_set import Node, ReplicaSet, use_default_elections
from replica_set.services import REFUSALS, Services
from replica_set.workload import Workload

MIB = 1 << 20
# Between the second and the last quarter of the run. The workload's lists of tokens grow by about 1 MiB.
GROWTH_MAX = {"used_memory": 2 * MIB, "used_memory_rss": 24 * MIB}


@contextlib.contextmanager
def own_disk(node: Node) -> Iterator[None]:
    image = node.dir.with_suffix(".image")
    node.dir.mkdir()
    for command in (["truncate", "-s", "1G", image], ["mkfs.ext4", "-q", image], ["mount", "-o", "loop", image, node.dir]):
        subprocess.run(command, check=True)  # type: ignore[arg-type]
    try:
        yield
    finally:
        if node.running:
            node.kill()
        subprocess.run(["umount", "--lazy", node.dir], check=True)


def set_clock(node: Node, offset_s: int) -> None:
    pending = node.dir.with_suffix(".pending")
    pending.write_text(f"{offset_s:+}\n")
    pending.replace(node.dir.with_suffix(".clock"))


def use_own_clock(node: Node) -> None:
    (library,) = Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1")
    settings = f"FAKETIME_TIMESTAMP_FILE={node.dir.with_suffix('.clock')} FAKETIME_CACHE_DURATION=1 FAKETIME_DONT_FAKE_MONOTONIC=1"
    node.command = ["env", f"LD_PRELOAD={library}", *settings.split(), *node.command]
    set_clock(node, 0)


@contextlib.contextmanager
def stalled_disk(node: Node) -> Iterator[None]:
    subprocess.run(["fsfreeze", "--freeze", node.dir], check=True)
    try:
        yield
    finally:
        subprocess.run(["fsfreeze", "--unfreeze", node.dir], check=True)


@contextlib.contextmanager
def stuck_core(node: Node) -> Iterator[None]:
    with node.client() as client:
        client.call("READONLY")
        client.send(resp.encode(["EVAL_RO", "while true do end", 0]))
        try:
            yield
        finally:
            # A leader that gives way has already killed the script.
            with node.client() as killer:
                killer.call("SCRIPT", "KILL")


@contextlib.contextmanager
def wrong_clock(offset_s: int, node: Node) -> Iterator[None]:
    set_clock(node, offset_s)
    try:
        yield
    finally:
        set_clock(node, 0)


FAULTS = {
    "stalled disk": stalled_disk,
    "clock ahead": lambda node: wrong_clock(3600, node),
    "stuck core": stuck_core,
    "clock behind": lambda node: wrong_clock(-3600, node),
}


def memory_of(node: Node) -> dict[str, int]:
    with node.client() as client:
        fields = resp.info(client, "memory")
    return {name: int(fields[name]) for name in GROWTH_MAX}


def check_flat(node: Node, samples: list[dict[str, int]]) -> None:
    quarter = len(samples) // 4
    assert quarter, "the run is too short to compare memory"
    for name, limit in GROWTH_MAX.items():
        early, late = (statistics.median(sample[name] for sample in part) for part in (samples[quarter : 2 * quarter], samples[-quarter:]))
        print(f"{node.address} {name}: {early / MIB:.1f} MiB, then {late / MIB:.1f} MiB")
        assert late - early <= limit, f"{name} of {node.address} keeps growing"


def soak(cluster: ReplicaSet, minutes: float, rng: random.Random, *, with_sql: bool) -> None:
    samples: dict[Node, list[dict[str, int]]] = {node: [] for node in cluster.nodes}
    end = time.monotonic() + 60 * minutes
    with Workload(cluster, REFUSALS) as workload, Services(cluster, with_sql=with_sql) as services:
        for name in itertools.takewhile(lambda _: time.monotonic() < end, itertools.cycle(FAULTS)):
            leader = cluster.leader()
            victim = leader if rng.random() < 0.7 else rng.choice(cluster.nodes)
            print(f"{name} on {'leader' if victim is leader else 'follower'} {victim.address}", flush=True)
            with FAULTS[name](victim):
                workload.wait_for_writes([node for node in cluster.nodes if node is not victim])
                services.wait_for_progress()
                time.sleep(rng.uniform(3, 8))
            wait_for("readiness", lambda: all(node.http("GET", "/readyz")[0] == 200 for node in cluster.nodes))
            services.wait_for_progress()
            cluster.verify()
            for node in cluster.nodes:
                samples[node].append(memory_of(node))
    workload.check_final_state()
    cluster.verify()
    for node in cluster.nodes:
        check_flat(node, samples[node])
    print(f"passed after {len(samples[leader])} faults: {dict(workload.totals)}, cycles: {dict(services.completed)}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", required=True, help="the corewheel binary")
    parser.add_argument("--minutes", type=float, default=20)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--without-sql", action="store_true", help="do not start the program that COREWHEEL_SQL names")
    parser.add_argument("--in-namespace", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if not options.in_namespace:
        os.execvp("unshare", ["unshare", "--mount", sys.executable, *sys.argv, "--in-namespace"])

    flags = "--snapshot-interval-s 30 --log-segment-bytes 1mb --peer-catch-up-bytes 4mb"
    cluster = ReplicaSet(options.server, flags=flags.split())
    with contextlib.ExitStack() as disks:
        for node in cluster.nodes:
            disks.enter_context(own_disk(node))
            use_own_clock(node)
            if not options.without_sql:
                node.flags += ["--sql-port", str(node.spare_port)]
        # The disks are unmounted before the replica set removes its directory.
        with cluster, disks.pop_all():
            soak(cluster, options.minutes, random.Random(options.seed), with_sql=not options.without_sql)


if __name__ == "__main__":
    use_default_elections()
    main()

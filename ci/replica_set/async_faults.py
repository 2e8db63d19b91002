"""Kills, pauses and partitions the members of an asynchronous group under a checked workload.

    PYTHONPATH=ci python3 ci/replica_set/async_faults.py --server target/release/corewheel [--rounds 40] [--seed 1] [--copies 2]

Needs root, iproute2 and util-linux, as `faults.py` does. Each writer increments its keys in one transaction, and then waits for a follower.

- No reader, on any member, sees a writer's keys differ.
- A write that `WAIT` has confirmed is never lost, and after a planned change no acknowledged one is.
- After each fault, the members have equal digests.
"""

import argparse
import functools
import os
import random
import secrets
import statistics
import sys
import threading
import time
from collections.abc import Callable

from judge import resp
from judge.async_group import async_group, data_nodes, wait_copied
from judge.polling import wait_for
from judge.replica_set import Node, ReplicaSet
from replica_set.faults import Faults, network

WRITERS = 4
KEYS_PER_WRITER = 4
CLIENT_TIMEOUT_S = 1.0
FILLER = b"x" * 20_000


def keys_of(writer: int) -> list[str]:
    return [f"count:{writer}:{index}" for index in range(KEYS_PER_WRITER)]


class Workload:
    def __init__(self, group: ReplicaSet) -> None:
        self.nodes = data_nodes(group)
        # While this is set, nothing may be lost.
        self.is_lossless = False
        self.written_at = dict.fromkeys(group.nodes, 0.0)
        self.confirmations = 0
        self.violations: list[str] = []
        self._is_done = threading.Event()
        tasks = [(self._write, writer) for writer in range(WRITERS)] + [(self._read, index) for index in range(len(self.nodes))]
        self._threads = [threading.Thread(target=task, args=(argument,), daemon=True) for task, argument in tasks]
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        self._is_done.set()
        for thread in self._threads:
            thread.join()

    def wait_for_writes(self, available: list[Node]) -> None:
        since = time.monotonic()
        wait_for("a write", lambda: any(self.written_at[node] > since for node in available))

    def _with_client(self, node: Node, use: Callable[[resp.Client], None]) -> None:
        try:
            with node.client(CLIENT_TIMEOUT_S) as client:
                use(client)
        except (OSError, resp.Closed):
            pass
        time.sleep(0.005)

    def _write(self, writer: int) -> None:
        acknowledged = confirmed = 0
        was_lossless = False
        transaction = [["MULTI"], *(["INCR", key] for key in keys_of(writer)), ["EXEC"]]

        def write_to(node: Node, client: resp.Client) -> None:
            nonlocal acknowledged, confirmed, was_lossless
            while not self._is_done.is_set():
                sent_at = time.monotonic()
                filler = ["SET", f"filler:{writer}:{acknowledged % 200}", FILLER]
                counts, _ = resp.decode(client.pipeline_raw([filler, *transaction])[-1])
                if not isinstance(counts, list):
                    return
                floor = acknowledged if was_lossless and self.is_lossless else confirmed
                if len(set(counts)) != 1 or counts[0] <= floor:
                    self.violations.append(f"writer {writer} got {counts} from {node.address} after {floor}")
                acknowledged, was_lossless = counts[0], self.is_lossless
                self.written_at[node] = max(self.written_at[node], sent_at)
                if acknowledged % 4 == 0 and client.call("WAIT", len(self.nodes) - 1, 20) == len(self.nodes) - 1:
                    confirmed = acknowledged
                    self.confirmations += 1

        while not self._is_done.is_set():
            for node in self.nodes:
                self._with_client(node, functools.partial(write_to, node))

    def _read(self, index: int) -> None:
        def read(client: resp.Client) -> None:
            client.call("READONLY")
            while not self._is_done.wait(0.001):
                counts = client.call("MGET", *keys_of(random.randrange(WRITERS)))
                if isinstance(counts, list) and len(set(counts)) != 1:
                    self.violations.append(f"a reader got {counts} from {self.nodes[index].address}")

        while not self._is_done.is_set():
            self._with_client(self.nodes[index], read)


def restart_at_once(faults: Faults, victim: Node, others: list[Node]) -> None:
    victim.kill()
    victim.start()
    faults.hold([victim, *others])


FAULTS = (
    Faults.kill,
    restart_at_once,
    Faults.pause,
    Faults.isolate,
    Faults.terminate,
    Faults.pause_and_isolate,
    Faults.drop_inbound,
    Faults.cut_one_link,
    Faults.isolate_all,
)


def time_failover(group: ReplicaSet, workload: Workload) -> float:
    leader = group.leader()
    killed_at = time.monotonic()
    leader.kill()
    workload.wait_for_writes(group.live())
    elapsed = time.monotonic() - killed_at
    leader.start()
    return elapsed


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", required=True, help="the corewheel binary")
    parser.add_argument("--rounds", type=int, default=40)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--copies", type=int, default=2)
    parser.add_argument("--in-namespace", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if not options.in_namespace:
        os.execvp("unshare", ["unshare", "--net", sys.executable, *sys.argv, "--in-namespace"])

    group = async_group(options.server, copies=options.copies, has_default_elections=True)
    secret = group.root / "secret"
    secret.write_text(secrets.token_hex())
    for node in group.nodes:
        node.flags += ["--peer-secret-file", str(secret)]
    rng = random.Random(options.seed)

    def settle() -> None:
        group.wait_healthy()
        wait_copied(group)
        group.verify()
        assert not workload.violations, workload.violations[:5]

    with network(group.nodes), group:
        workload = Workload(group)
        faults = Faults(workload, rng)
        settle()
        for number in range(options.rounds):
            fault = FAULTS[number % len(FAULTS)]
            victim = group.leader() if rng.random() < 0.7 else rng.choice(group.nodes)
            print(f"round {number}: {fault.__name__} on {victim.address}", flush=True)
            workload.is_lossless = fault is Faults.terminate
            fault(faults, victim, [node for node in group.nodes if node is not victim])
            settle()
            workload.is_lossless = False
        failovers = []
        for _ in range(5):
            failovers.append(time_failover(group, workload))
            settle()
        workload.stop()
        assert workload.confirmations > options.rounds, "the workload checked too little"
        print(f"{workload.confirmations} confirmed writes; writes resumed {statistics.median(failovers):.2f} s after a kill (median of 5)")


if __name__ == "__main__":
    main()

"""Counts the user-space instructions of a pipelined SET with callgrind, without a link and under each strategy.

    PYTHONPATH=ci python3 ci/perf/linked_instructions.py BINARY [--profiles FOLDER]

It counts all threads of the sending node, until the other region has acknowledged, but not the periodic tick. A node is much slower under
callgrind, so its batches are smaller than under real load. `active_active.py` measures CPU time, which includes the kernel's.
"""

import argparse
import contextlib
import json
import os
import random
import re
import tempfile
from pathlib import Path

from judge import resp
from judge.polling import NO_TIMEOUT, wait_for
from judge.replica_set import Node, ReplicaSet

PIPELINE = 16
CONNECTIONS = 50
ROUNDS = 40
CPUS = [str(cpu) for cpu in sorted(os.sched_getaffinity(0))]
# Callgrind writes its counts whenever this command's handler starts.
MARKER, MARKER_HANDLER = ("PFDEBUG", "ENCODING", "marker"), "shards::command::hyperloglog::pfdebug"


def wait_idle(node: Node) -> None:
    def is_idle() -> bool:
        links = [link for namespace in json.loads(node.call("REGION", "STATUS")) for link in namespace["links"]]
        return all((link["state"], link["pending"]) == ("up", 0) for link in links)

    wait_for("an idle link", is_idle, NO_TIMEOUT, interval_s=0.25)


def write(clients: list[resp.Client], rng: random.Random, rounds: int) -> None:
    for _ in range(rounds):
        for client in clients:
            client.send(b"".join(resp.encode(["SET", f"key:{rng.randrange(10**6):012}", "x" * 100]) for _ in range(PIPELINE)))
        assert {client.value() for client in clients for _ in range(PIPELINE)} == {b"OK"}


def profile(binary: str, strategy: str | None) -> str:
    with contextlib.ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        # Under valgrind every request is slow. Sampling would make the counts random.
        flags = ["--region", "eu", "--io", "epoll", "--maxmemory", "256mb"]
        flags += ["--set", "slowlog-log-slower-than=100000000", "--set", "hotkeys-sample=0"]
        counted = ReplicaSet(binary, 1, flags=flags, cores=CPUS[:1])
        callgrind = ["--tool=callgrind", f"--callgrind-out-file={folder}/counts", "--dump-line=no", f"--dump-before={MARKER_HANDLER}"]
        callgrind += ["--toggle-collect=*::periodic_tick", "--collect-atstart=yes"]
        counted.nodes[0].command[:0] = ["valgrind", "--quiet", "--fair-sched=yes", *callgrind]
        eu = stack.enter_context(counted).leader()
        if strategy:
            us = stack.enter_context(ReplicaSet(binary, 1, flags=["--region", "us"], cores=CPUS[-1:])).leader()
            eu.call("REGION", "LINK", "us", us.peer_address, "STRATEGY", strategy)
            us.call("REGION", "LINK", "eu", eu.peer_address, "STRATEGY", strategy)
        clients = [stack.enter_context(eu.client()) for _ in range(CONNECTIONS)]
        rng = random.Random(1)
        # The first rounds pay for lazy initialization.
        for rounds in (2, ROUNDS):
            write(clients, rng, rounds)
            wait_idle(eu)
            clients[0].call(*MARKER)
        return Path(folder, "counts.2").read_text()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--strategies", nargs="+", default=["values", "elements"])
    parser.add_argument("--profiles", type=Path, metavar="FOLDER", help="keep the profiles there, for callgrind_annotate")
    args = parser.parse_args()
    counts = []
    for strategy in (None, *args.strategies):
        name, text = strategy or "plain", profile(args.binary, strategy)
        if args.profiles:
            (args.profiles / name).write_text(text)
        counts.append(int(re.findall(r"^totals: (\d+)", text, re.MULTILINE)[0]) / (ROUNDS * CONNECTIONS * PIPELINE))
        print(f"{name}: {counts[-1]:.0f} instructions per SET ({counts[-1] / counts[0]:.2f})")


if __name__ == "__main__":
    main()

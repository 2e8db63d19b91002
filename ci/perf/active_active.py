"""An active-active link against a Valkey replica behind the same delaying relay, and the cost of a linked SET.

The targets are a p99 lag within 20 ms of the replica's, half its bytes on JSON values, and at most twice the CPU time of a plain SET.
"""

import argparse
import contextlib
import json
import os
import random
import statistics
import subprocess
import sys
import tempfile
import time
import uuid
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from judge import resp
from judge.polling import wait_for
from judge.ports import LOOPBACK
from judge.process import process
from judge.regions import Relay
from judge.replica_set import Node, ReplicaSet

ROUND_TRIP_MS = 80
CPUS = [str(cpu) for cpu in sorted(os.sched_getaffinity(0))]


def order(rng: random.Random) -> str:
    """About 380 bytes, with random IDs and amounts."""
    items = [{"sku": f"SKU-{rng.randrange(10**5)}", "quantity": rng.randint(1, 5), "price": rng.randrange(10**4) / 100} for _ in range(4)]
    customer = {"id": rng.randrange(10**7), "country": rng.choice(["DE", "FR", "US", "JP"]), "newsletter": rng.random() < 0.5}
    state, created = rng.choice(["created", "paid", "shipped"]), 1_800_000_000 + rng.randrange(10**6)
    order_id = str(uuid.UUID(int=rng.getrandbits(128)))
    return json.dumps({"id": order_id, "state": state, "created_at": created, "customer": customer, "items": items})


def replicate(source: Node, target: Node, relays: Sequence[Relay], rate: int, seconds: float) -> tuple[float, float, float]:
    """The median and p99 time in ms from sending a SET to its notification in `target`, and the bytes per SET in all directions."""
    rng = random.Random(1)
    values, sent = [order(rng) for _ in range(int(rate * seconds))], {}
    target.call("CONFIG", "SET", "notify-keyspace-events", "E$")
    with source.client() as writer, target.client() as listener, ThreadPoolExecutor() as threads:
        listener.call("SUBSCRIBE", "__keyevent@0__:set")
        arrivals = threads.submit(lambda: [(listener.value()[2], time.monotonic()) for _ in values])
        replies = threads.submit(lambda: {writer.value() for _ in values})
        before, start = sum(relay.bytes_to_node + relay.bytes_from_node for relay in relays), time.monotonic()
        for number, value in enumerate(values):
            time.sleep(max(0, start + number / rate - time.monotonic()))
            sent[key := b"order:%d" % number] = time.monotonic()
            writer.send(resp.encode(["SET", key, value]))
        lags = statistics.quantiles([1000 * (at - sent[key]) for key, at in arrivals.result()], n=100)
        assert replies.result() == {b"OK"}
    target.call("CONFIG", "SET", "notify-keyspace-events", "")
    return lags[49], lags[98], (sum(relay.bytes_to_node + relay.bytes_from_node for relay in relays) - before) / len(values)


@contextlib.contextmanager
def valkey(cpu: str) -> Iterator[Node]:
    with tempfile.TemporaryDirectory() as folder:
        node = Node(os.environ["VALKEY_SERVER"], Path(folder), cpu, [], None)
        flags = ["--bind", LOOPBACK, "--port", str(node.port), "--save", "", "--repl-diskless-sync-delay", "0"]
        with process(["taskset", "-c", cpu, *node.command, *flags], cwd=folder):
            wait_for("Valkey", lambda: node.call("PING"))
            yield node


def wait_idle(node: Node) -> None:
    def is_idle() -> bool:
        time.sleep(0.25)
        links = [link for namespace in json.loads(node.call("REGION", "STATUS")) for link in namespace["links"]]
        return all((link["state"], link["pending"]) == ("up", 0) for link in links)

    wait_for("an idle link", is_idle)


def set_cost(node: Node, pipeline: int) -> float:
    """The server's CPU time per SET in µs, in all its threads, until the other region has acknowledged."""

    def cpu_us() -> float:
        return sum(int(path.read_text().split()[0]) for path in Path(f"/proc/{node.pid}/task").glob("*/schedstat")) / 1000

    count, before = 100_000 if pipeline == 1 else 400_000, cpu_us()
    load = f"taskset -c {CPUS[-1]} redis-benchmark -p {node.port} -t set -d 100 -r 1000000 -n {count} -P {pipeline} -q"
    subprocess.run(load.split(), check=True, capture_output=True)
    wait_idle(node)
    return (cpu_us() - before) / count


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--rate", type=int, default=1000, help="SETs per second while the lag is measured")
    parser.add_argument("--seconds", type=float, default=10)
    parser.add_argument("--strategy", choices=["elements", "values"], default="elements")
    args = parser.parse_args()
    strategy = ["STRATEGY", args.strategy]
    with valkey(CPUS[0]) as primary, valkey(CPUS[-1]) as replica, contextlib.closing(Relay(primary, ROUND_TRIP_MS, primary.port)) as relay:
        replica.call("REPLICAOF", LOOPBACK, primary.spare_port)
        primary.call("SET", "ready", 1)
        wait_for("the replica", lambda: b"state=online" in primary.call("INFO") and replica.call("EXISTS", "ready"))
        primary.call("DEL", "ready")
        wait_for("its stream", lambda: not replica.call("EXISTS", "ready"))
        peer = replicate(primary, replica, [relay], args.rate, args.seconds)
    with contextlib.ExitStack() as stack:
        eu, us, plain = (
            stack.enter_context(ReplicaSet(args.binary, 1, flags=["--region", name], cores=[cpu])).leader()
            for name, cpu in [("eu", CPUS[0]), ("us", CPUS[-1]), ("plain", CPUS[0])]
        )
        relays = [stack.enter_context(contextlib.closing(Relay(node, ROUND_TRIP_MS))) for node in (eu, us)]
        eu.call("REGION", "LINK", "us", relays[1].address, *strategy)
        us.call("REGION", "LINK", "eu", relays[0].address, *strategy)
        wait_idle(eu)
        own = replicate(eu, us, relays, args.rate, args.seconds)
        for name, (median, p99, size) in [("Valkey replica", peer), ("Corewheel link", own)]:
            print(f"{name}: lag p50 {median:.1f} ms, p99 {p99:.1f} ms; {size:.0f} bytes per SET")
        ratios = []
        for pipeline in (1, 16):
            rounds = [(set_cost(plain, pipeline), set_cost(eu, pipeline)) for _ in range(3)]
            alone, linked = (statistics.median(costs) for costs in zip(*rounds, strict=True))
            ratios.append(linked / alone)
            print(f"SET at pipeline {pipeline}: plain {alone:.2f} µs, linked {linked:.2f} µs of CPU ({ratios[-1]:.2f})")
    if own[1] > peer[1] + 20 or own[2] > peer[2] / 2 or max(ratios) > 2:
        sys.exit("a target is missed")


if __name__ == "__main__":
    main()

"""Grows a cluster from one group to three and shrinks it again, under redis-py and ioredis, while leaders are killed.

Every write has its own key, and every acknowledged one must be there at the end. Run it with `bash ci/full resharding`.
"""

import argparse
import contextlib
import itertools
import random
import threading
from concurrent.futures import ThreadPoolExecutor

from judge.polling import wait_for
from judge.replica_set import use_default_elections
from judge.sharded import ShardedCluster
from replica_set.clients import PASSWORD, Writer, node_writer, python_writer, redis

INITIAL_KEYS = 20_000
# Slow enough for the kills to interrupt each plan.
BYTES_PER_SECOND = 300_000


def kill_each_leader(cluster: ShardedCluster, rng: random.Random) -> int:
    """Returns the number of kills while moves were outstanding."""
    kills = 0
    for name in rng.sample(list(cluster.groups), len(cluster.groups)):
        goal = max(0, wait_for("the map", cluster.map)["remaining"] - rng.randint(1, 8))

        def has_progressed(goal: int = goal) -> bool:
            return bool(cluster.map()["remaining"] <= goal)

        wait_for("some moves", has_progressed)
        kills += goal > 0
        leader = cluster.groups[name].leader()
        leader.kill()
        leader.start()
    return kills


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--server", required=True, help="the corewheel binary")
    parser.add_argument("--ioredis", required=True, help="a copy of failover.mjs that can import ioredis")
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    rng, stop = random.Random(options.seed), threading.Event()
    with ShardedCluster(options.server, password=PASSWORD) as cluster, contextlib.ExitStack() as stack:
        first = cluster.groups["main"]
        initial = [f"initial:{number}" for number in range(INITIAL_KEYS)]
        first.call("MSET", *(word for key in initial for word in (key, key)))
        client = redis.RedisCluster(first.nodes[0].host, first.nodes[0].port, password=PASSWORD, socket_timeout=10)
        writers = {"redis-py": python_writer(client), "ioredis": node_writer(stack, options.ioredis, "cluster", first)}
        written: dict[str, list[str]] = {name: [] for name in writers}

        def write_until_stopped(name: str, write: Writer) -> None:
            for number in itertools.takewhile(lambda _: not stop.wait(0.002), itertools.count()):
                if write(key := f"{name}:{number}", key):
                    written[name].append(key)

        def reshard(*command: str) -> None:
            for group in cluster.groups.values():
                group.wait_healthy()
            wait_for("a plan", lambda: first.call("REPLICASET", *command, "RATE", BYTES_PER_SECOND))
            kills = kill_each_leader(cluster, rng)
            assert kills > 0, "no kill interrupted the plan"
            cluster.wait_moved()
            counts = {name: len(keys) for name, keys in written.items()}
            wait_for("both clients to write", lambda: all(len(written[name]) > count + 50 for name, count in counts.items()))
            print(f"{' '.join(command)}: {kills} leaders killed during the moves; acknowledged so far: {counts}", flush=True)

        pool = stack.enter_context(ThreadPoolExecutor(len(writers)))
        stack.callback(stop.set)
        running = [pool.submit(write_until_stopped, *writer) for writer in writers.items()]
        for name in ("second", "third"):
            cluster.add_group(name, 3)
        reshard("REBALANCE")
        for group in cluster.groups.values():
            assert group.call("DBSIZE") > INITIAL_KEYS / 4
            group.verify()
        for name in ("second", "third"):
            reshard("DRAIN", name)
            for node in cluster.groups.pop(name).nodes:
                node.stop()
        stop.set()
        for writer in running:
            writer.result()

        keys = [*initial, *itertools.chain(*written.values())]
        lost = [key for key, value in zip(keys, first.call("MGET", *keys), strict=True) if value != key.encode()]
        assert not lost, f"{len(lost)} acknowledged writes are lost, such as {lost[:5]}"
        first.verify()
        print(f"all {len(keys)} acknowledged writes are in the remaining group")


if __name__ == "__main__":
    use_default_elections()
    main()

"""Members that differ in memory hold the same data, and cold data moves between groups."""

import os
import unittest

from judge import resp
from judge.polling import wait_for
from judge.program import COREWHEEL
from judge.replica_data import stale
from judge.replica_set import Node, ReplicaSet
from judge.sharded import ShardedCluster
from judge.suite import run_classes

DISK = ["--disk-limit", "256mb"]
CPUS = sorted(os.sched_getaffinity(0))
KEYS = 4200
DATA_BYTES = 8 << 20


def value_of(index: int) -> bytes:
    return b"%08d" % index * 1000


def count(node: Node, name: str) -> int:
    with node.client() as client:
        return int(resp.info(client)[name])


def shrink(node: Node) -> int:
    """Leaves an empty node about `DATA_BYTES` for data, and returns its limit."""
    limit = count(node, "used_memory") + DATA_BYTES
    node.call("CONFIG", "SET", "maxmemory", limit)
    return limit


def run_all(node: Node, commands: list[list[object]]) -> list[bytes]:
    with node.client() as client:
        return [reply for start in range(0, len(commands), 50) for reply in client.pipeline_raw(commands[start : start + 50])]


def append_and_await(leader: Node, follower: Node, keys: list[str]) -> None:
    run_all(leader, [["APPEND", key, "!"] for key in keys])
    wait_for("the follower", lambda: stale(follower, "STRLEN", keys[-1]) == len(value_of(0)) + 1)


class SpillCluster(unittest.TestCase):
    def test_a_small_follower_keeps_up_reloads_and_leads(self) -> None:
        # With two cores, a value can be spilled while its core waits for the other to offer the batch.
        with ReplicaSet(COREWHEEL, flags=DISK, cores=[f"{CPUS[0]},{CPUS[-1]}"]) as cluster:
            leader, small = cluster.leader(), cluster.followers()[0]
            limit = shrink(small)
            run_all(leader, [["SET", f"key:{index}", value_of(index)] for index in range(KEYS)])
            # Each step fits the budget for prefetched values.
            for first in range(0, KEYS, 150):
                append_and_await(leader, small, [f"key:{index}" for index in range(first, first + 150, 3)])
            self.assertEqual(count(leader, "spill_entries"), 0)
            self.assertEqual(count(small, "spill_blocking_reads"), 0)
            self.assertGreater(count(small, "spill_live_bytes"), DATA_BYTES)
            cluster.verify()

            small.call("SAVE")
            small.kill()
            run_all(leader, [["APPEND", f"key:{index}", "?"] for index in range(0, KEYS, 3)])
            small.flags += ["--maxmemory", str(limit)]
            small.start()
            cluster.wait_healthy()
            cluster.verify()
            self.assertLess(count(small, "used_memory_peak"), limit + 2 * DATA_BYTES)
            transfer = ["REPLICASET", "TRANSFER-LEADER", small.peer_address]
            wait_for("the transfer", lambda: cluster.leader() is small or not cluster.call(*transfer))
            self.assertEqual(cluster.call("MGET", "key:0"), [value_of(0) + b"!?"])
            self.assertEqual(cluster.call("GET", "key:1"), value_of(1))

    def test_cold_partitions_move(self) -> None:
        with ShardedCluster(COREWHEEL, groups=2, nodes=1, flags=DISK) as cluster:
            source, target = (group.leader() for group in cluster.groups.values())
            shrink(source)
            shrink(target)
            run_all(source, [["SET", f"key:{index}", value_of(index)] for index in range(KEYS)])
            cluster.rebalance()
            self.assertGreater(count(target, "spill_live_bytes"), DATA_BYTES // 2)
            self.assertEqual([index for index in range(0, KEYS, 29) if cluster.call("GET", f"key:{index}") != value_of(index)], [])


if __name__ == "__main__":
    run_classes()

"""Members report settings that differ, and one with lower limits costs the replica set no data."""

import unittest

from judge import resp
from judge.polling import wait_for
from judge.program import COREWHEEL, tool_outcome
from judge.replica_data import CORES
from judge.replica_set import Node, ReplicaSet
from judge.suite import run_classes

CACHE = ["--maxmemory-policy", "allkeys-lru"]
KEYS = 400
VALUE_BYTES = 50_000
# A small member has room for a fifth of the data.
SPARE_BYTES = KEYS * VALUE_BYTES // 5


def tool(port: int, command: str) -> tuple[int, str]:
    return tool_outcome(port, *command.split(), timeout_s=120)


def shrink(node: Node) -> int:
    limit: int = resp.charged_memory(node) + SPARE_BYTES
    node.call("CONFIG", "SET", "maxmemory", limit)
    return limit


def fill(cluster: ReplicaSet, prefix: str = "key") -> None:
    """Continues on the next leader after a change."""
    commands = [["SETRANGE", f"{prefix}:{index}", VALUE_BYTES - 1, "x"] for index in range(KEYS)]

    def write() -> bool:
        with cluster.leader().client() as client:
            return set(client.pipeline_raw(commands)) == {b":%d\r\n" % VALUE_BYTES}

    wait_for("the writes", write)


def wait_for_rows(node: Node, text: str, count: int) -> None:
    wait_for(f"{count} times {text}", lambda: node.call("INFO", "replication").decode().count(text) == count)


class MemberSettings(unittest.TestCase):
    def assert_reported(self, node: Node, *texts: str) -> None:
        problems = str(node.http("GET", "/v1/status")[1]["problems"])
        for command in ("status", "doctor", "cluster status"):
            status, output = tool(node.port, command)
            self.assertEqual(status, 1, output)
            for text in texts:
                self.assertIn(text, output)
                self.assertIn(text, problems)

    def test_small_members_keep_the_data_of_a_large_one(self) -> None:
        with ReplicaSet(COREWHEEL, flags=CACHE, cores=[CORES[0]]) as cluster:
            large = cluster.leader()
            small, other = cluster.followers()
            limit = shrink(small)
            other.call("CONFIG", "SET", "maxmemory", limit)
            fill(cluster)
            for node in cluster.nodes:
                wait_for_rows(node, "replica_set_undersized", 2)
                self.assertEqual(sum(member["undersized"] for member in node.status()["members"]), 2)
            self.assert_reported(large, "maxmemory differs", f"{limit} at {small.peer_address}", f"{small.peer_address} cannot hold")
            wait_for("readiness", lambda: small.http("GET", "/readyz")[0] == 200)
            for arguments in ("", small.peer_address, f"{small.peer_address} --force"):
                self.assertIn("exceeds its maxmemory", tool(large.port, f"cluster transfer-leader {arguments}")[1])

            # A small member is elected. It evicts only to make room for what is added.
            large.kill()
            self.assertEqual(cluster.call("DBSIZE"), KEYS)
            fill(cluster, "more")
            wait_for("the evictions", lambda: cluster.call("DBSIZE") < KEYS * 1.1)

            large.start()
            cluster.leader([large])
            self.assertGreater(large.call("DBSIZE"), KEYS * 0.9)

            large.call("CONFIG", "SET", "maxmemory", limit)
            wait_for("the common limit to apply", lambda: large.call("SET", "k", "v") and large.call("DBSIZE") < KEYS / 2)
            wait_for("the problems to end", lambda: tool(small.port, "cluster status")[0] == 0)

    def test_a_leader_without_a_disk_gives_way_instead_of_evicting(self) -> None:
        with ReplicaSet(COREWHEEL, 1, flags=[*CACHE, "--maxmemory", "16mb"], cores=[CORES[1]]) as cluster:
            diskless = cluster.leader()
            large = cluster.add("--disk-limit", "128mb", "--leader-priority", "1", "--durability", "periodic:1000")
            cluster.wait_healthy()
            wait_for_rows(diskless, "problem=none", 2)
            self.assert_reported(diskless, "disk-limit differs", "durability differs", f"periodic:1000 at {large.peer_address}")
            self.assertIn(b"\ncorewheel_raft_differing_settings 2\n", diskless.http("GET", "/metrics")[1])
            fill(cluster)
            cluster.leader([large])
            self.assertEqual((large.call("DBSIZE"), resp.info(diskless)["evicted_keys"]), (KEYS, "0"))
            self.assertIn("exceeds its maxmemory", tool(large.port, "cluster transfer-leader")[1])

    def test_a_limit_above_the_machine_is_logged(self) -> None:
        with ReplicaSet(COREWHEEL, 1, flags=["--maxmemory", "500000gb"]) as cluster:
            node = cluster.leader()
            warning = "but this machine or container has"
            self.assertEqual(node.log().count(warning), 1)
            node.call("CONFIG", "SET", "maxmemory", "600000gb")
            wait_for("the second warning", lambda: node.log().count(warning) == 2)


if __name__ == "__main__":
    run_classes()

"""One cluster over regions, with a round trip of 40 ms between its nodes."""

import json
import os
import subprocess
import unittest
from typing import Any

from judge import resp
from judge.polling import TIMEOUT_S, wait_for
from judge.program import COREWHEEL
from judge.regions import behind_relays, link_ratios
from judge.replica_set import Node, ReplicaSet
from judge.sharded import ShardedCluster, key_in
from judge.suite import run_classes


def tool(line: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([COREWHEEL, *line.split()], capture_output=True, text=True, timeout=TIMEOUT_S, check=False)


def warnings(node: Node) -> list[str]:
    findings = json.loads(tool(f"doctor -p {node.port} -o json").stdout)["findings"]
    return [finding["reason"].split(" would")[0] for finding in findings if finding["check"] == "regions"]


def read(port: int) -> Any:
    with resp.Client(port) as client:
        client.call("READONLY")
        return client.call("GET", "key")


class Regions(unittest.TestCase):
    def test_invalid_options_are_explained(self) -> None:
        for flags, expected in {
            "--region a+b": "a region's name",
            "--region a --node-tags region=b": "differs",
            "--leader-region a": "requires --region",
            "--region a --leader-region a --leader-priority 1000000": "below 1000000",
            "--follower-staleness-ms 49": "at least 50",
        }.items():
            self.assertIn(expected, tool(f"config check --dir data --peer-listen 127.0.0.1:7379 {flags}").stderr)

    def test_leaders_compression_and_bounded_reads(self) -> None:
        flags = "--leader-region eu --follower-staleness-ms 400 --peer-suspect-ms 1000".split()
        group = ReplicaSet(COREWHEEL, flags=flags, cores=[str(min(os.sched_getaffinity(0)))])
        (group.root / "secret").write_text("a secret of enough bytes")
        first, second, remote = group.nodes
        for node, region, priority in [(first, "eu", 2), (second, "eu", 1), (remote, "us", 999)]:
            node.flags += f"--region {region} --leader-priority {priority} --peer-secret-file {group.root}/secret".split()
        relays = self.enterContext(behind_relays(group, [40] * 3))
        wait_for("the preferred leader", lambda: group.leader() is first)
        self.assertEqual(warnings(remote), ["Losing eu"])
        _, within, between = link_ratios(group, relays)
        self.assertTrue(within > 1 and between < 0.25, (within, between))
        self.assertLess(remote.http("PUT", "/v1/keys/large", b"x" * 100_000)[0], 300)
        self.assertEqual(remote.http("GET", "/v1/keys/large")[1], b"x" * 100_000)

        first.call("SET", "key", "old")
        wait_for("a follower read", lambda: read(remote.port) == b"old")
        # The follower still reaches the leader, but gets no entries.
        relays[2].is_open.clear()
        first.call("SET", "key", "new")
        wait_for("a refusal", lambda: "MASTERDOWN" in str(read(remote.port)))
        self.assertRegex(str(read(remote.cluster_port)), f"MOVED .*:{first.cluster_port}|CLUSTERDOWN")
        relays[2].is_open.set()
        self.assertEqual(wait_for("reads to resume", lambda: isinstance(value := read(remote.port), bytes) and value), b"new")

        first.kill()
        wait_for("the region's other node to lead", lambda: group.leader() is second)
        second.call("SET", "key", "newer")
        wait_for("a read under the new leader", lambda: read(remote.port) == b"newer")

    def test_groups_in_different_regions(self) -> None:
        cluster = ShardedCluster(COREWHEEL, nodes=1)
        [first], key = cluster.first.nodes, key_in(7)
        first.flags += ["--region", "eu"]
        with cluster:
            first.call("SET", key, "x" * 100_000)
            cluster.add_group("g1", flags=["--node-tags", "region=us"])
            first.call("REPLICASET", "PIN", 7, "g1")
            cluster.wait_moved()
            self.assertEqual((cluster.owner(key), first.http("GET", f"/v1/keys/{key}")[1]), ("g1", b"x" * 100_000))
            self.assertEqual(warnings(first), ["Losing eu", "Losing us"])


if __name__ == "__main__":
    run_classes()

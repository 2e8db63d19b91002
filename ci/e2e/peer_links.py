"""Peer secrets rotate without a restart, full syncs keep to their rate, and large appends travel on lanes."""

import os
import time
from pathlib import Path

from judge.async_group import async_group, data_followers, wait_copied
from judge.polling import wait_for
from judge.program import COREWHEEL
from judge.replica_set import Node, ReplicaSet
from judge.suite import run_functions

OLD, NEW = "the old peer secret\n", "the new peer secret\n"
RATE = 4_000_000
DATA_BYTES = 3 * RATE


def secret_files(node: Node) -> tuple[Path, Path]:
    return node.dir.with_suffix(".secret"), node.dir.with_suffix(".secondary")


def rejoin(group: ReplicaSet, node: Node) -> None:
    """Makes the node open new connections with all others."""
    node.stop()
    node.start()
    group.wait_healthy()
    group.call("INCR", "count")
    wait_copied(group)


def secrets_rotate_node_by_node() -> None:
    group = async_group(COREWHEEL)
    for node in group.nodes:
        primary, secondary = secret_files(node)
        primary.write_text(OLD)
        node.flags += ["--peer-secret-file", str(primary), "--peer-secondary-secret-file", str(secondary)]
    with group:
        wait_copied(group)
        [follower] = data_followers(group)
        others = [node for node in group.nodes if node is not follower]
        for node in group.nodes:
            secret_files(node)[1].write_text(NEW)
        # One node at a time gives up the old secret. The others learn of both files while they run.
        for node in [follower, *others]:
            primary, secondary = secret_files(node)
            secondary.rename(primary)
            rejoin(group, follower)
        assert group.call("GET", "count") == b"3"

        follower.stop()
        secret_files(follower)[0].write_text(OLD)
        follower.start()
        wait_for("the old secret to be refused", lambda: "the peer secrets differ" in follower.log())


def check_sync_rate(group: ReplicaSet, follower: Node) -> None:
    """A slow machine only lowers the rate, so this bound holds on any."""
    leader = group.leader()
    follower.kill()
    for index in range(DATA_BYTES // 100_000):
        leader.call("SET", f"key:{index}", os.urandom(100_000))
    leader.call("SAVE")
    is_async = leader.status()["replication"] == "async"
    wait_for("a compacted log", lambda: is_async or leader.status()["log_bytes"] < DATA_BYTES // 2)
    started = time.monotonic()
    follower.start()
    wait_for("the copy", lambda: follower.status()["counters"]["snapshots_received"])
    assert DATA_BYTES / (time.monotonic() - started) < RATE * 1.2


def a_full_sync_keeps_to_the_rate() -> None:
    with async_group(COREWHEEL, "--peer-sync-rate", str(RATE)) as group:
        check_sync_rate(group, data_followers(group)[0])


def a_snapshot_keeps_to_the_rate() -> None:
    flags = ["--peer-sync-rate", str(RATE), "--peer-catch-up-bytes", "0", "--log-segment-bytes", "1mb"]
    with ReplicaSet(COREWHEEL, flags=flags) as group:
        check_sync_rate(group, group.followers()[0])


def lane_wakeups(node: Node) -> int:
    threads = Path(f"/proc/{node.pid}/task").glob("*/status")
    statuses = [text for text in map(Path.read_text, threads) if text.startswith("Name:\tlane-")]
    return sum(int(text.partition("\nvoluntary_ctxt_switches:")[2].split()[0]) for text in statuses)


def large_appends_travel_on_lanes() -> None:
    values = {f"key:{index}": os.urandom(70_000 * (index % 12 + 1)) for index in range(24)}
    eight_cores = ",".join([str(min(os.sched_getaffinity(0)))] * 8)
    # The last node has too few cores for lanes of its own, and the second has no io_uring.
    group = ReplicaSet(COREWHEEL, flags=["--log-segment-bytes", "4mb"], cores=[eight_cores, eight_cores, eight_cores[:1]])
    group.nodes[1].flags += ["--io", "epoll"]
    secret = group.root / "secret"
    secret.write_text(OLD)
    for node in group.nodes:
        node.flags += ["--peer-secret-file", str(secret)]
    with group:
        if group.leader() is not group.nodes[0]:
            group.nodes[0].call("CLUSTER", "FAILOVER")
        with group.leader(group.nodes[:1]).client() as client:
            before = lane_wakeups(group.nodes[1])
            assert set(client.pipeline_raw([["SET", key, value] for key, value in values.items()])) == {b"+OK\r\n"}
        group.verify()
        assert lane_wakeups(group.nodes[1]) - before >= len(values) // 2
        # Every member must recover the frames that its lanes have written.
        for node in group.nodes:
            node.kill()
        for node in group.nodes:
            node.start()
        group.wait_healthy()
        assert wait_for("the values", lambda: group.call("MGET", *values)) == list(values.values())
        group.verify()


if __name__ == "__main__":
    cases = [secrets_rotate_node_by_node, a_full_sync_keeps_to_the_rate, a_snapshot_keeps_to_the_rate, large_appends_travel_on_lanes]
    run_functions(cases, threads=4)

"""Upgrades a replica set and a sharded cluster from a release, node by node and under load, with a rollback in between.

The old release is 6a969a0 (feature level 3) or, with --old-sql and --new-sql, 9c5a79c (0.2.0).
"""

import argparse
import contextlib
from collections.abc import Sequence
from pathlib import Path

from judge.polling import wait_for
from judge.regions import behind_relays, link_ratios
from judge.replica_set import Node, ReplicaSet
from judge.resp import Error
from judge.sharded import ShardedCluster
from judge.suite import run_functions, with_arguments
from replica_set.upgrade_steps import Load, finalize, lead, restart, under_load, wait_level

OLD_LEVEL, NEW_LEVEL = 3, 6
LARGE_RANGE = 10_500
NEW_COMMANDS = ["ACL SETUSER limited on nopass db=1 role=read-write", "REPLICASET RESET-CLOCK", "KV.DEL /large/ PREFIX"]
NEW_COMMANDS += ["FT.CREATE places SCHEMA at GEO", "FT.ALIASADD current docs", "FT.ALTER docs SCHEMA ADD tag TAG"]
NEW_COMMANDS += ["JSON.SET document $ {}", "JSON.MSET {a}document $ 1 {b}document $ 2", "ACL SETUSER documents +@json"]
NEW_COMMANDS += ["ACL SETUSER searcher -ft.alter", "FT.SYNUPDATE docs feet shoe sock", "FT.DICTADD words shoe", "FT.SUGADD titles shoe 1"]


def roll(group: ReplicaSet, nodes: Sequence[Node], binary: str, load: Load) -> None:
    """Each restarted node leads for a while, so that both releases lead and follow the other."""
    for node in nodes:
        restart(group, node, binary)
        load.advance()
        lead(group, node)
        load.advance()
        group.verify()


def check_new_commands(group: ReplicaSet, *, finalized: bool) -> None:
    for command in NEW_COMMANDS:
        with group.leader().client() as client:
            reply = client.call(*command.split())
        assert isinstance(reply, Error) != finalized and (finalized or "finalize-upgrade" in str(reply)), (command, reply)


def check_old_release_is_refused(group: ReplicaSet, old: str) -> None:
    node = group.followers()[0]
    assert node.stop() == 0
    command, node.command = node.command, [old]
    with contextlib.suppress(AssertionError):
        node.start()
    wait_for("the old release to exit", lambda: not node.running)
    # It stops at the level's record, or at a newer entry that it replays in the same batch.
    assert "use a newer release" in node.log() or "cannot replay log index" in node.log(), node.log()[-2000:]
    node.command = command
    node.start()
    group.wait_healthy()

    stranger = group.create()
    stranger.command, stranger.discovery = [old], ["--join", group.leader().peer_address]
    stranger.start()
    wait_for("a refusal", lambda: f"the cluster is at level {NEW_LEVEL}; upgrade that node" in (stranger.status()["problem"] or ""))
    group.nodes.remove(stranger)
    stranger.wipe()


def replica_set(old: str, new: str) -> None:
    with ReplicaSet(old) as group, under_load(group.call) as load:
        first, second, third = group.nodes
        group.call("FT.CREATE", "docs", "PREFIX", 1, "doc:", "SCHEMA", "body", "TEXT")
        group.call("NAMESPACE", "CREATE", "shop")
        roll(group, [first, second], new, load)
        assert f"{third.peer_address} supports feature levels up to {OLD_LEVEL}" in finalize(new, first, 1, "--yes")
        lead(group, third)
        assert "runs an older release" in finalize(new, first, 1, "--yes")
        roll(group, [third], new, load)
        wait_level(group.nodes, OLD_LEVEL)
        for start in range(0, LARGE_RANGE, 100):
            group.call("KV.TXN", "THEN", *(word for key in range(start, start + 100) for word in ("PUT", f"/large/{key}", "value")))
        check_new_commands(group, finalized=False)
        assert "cannot be undone" in finalize(new, first, 0, "--dry-run") and "--yes" in finalize(new, first, 2)
        for node in group.nodes:
            node.call("SAVE")

        print("  rolling back")
        roll(group, group.nodes, old, load)
        print("  upgrading again, with a wiped node that gets a snapshot from the old release")
        first.wipe()
        first.command = [new]
        first.start()
        group.wait_healthy()
        roll(group, [second, third], new, load)
        down = group.followers()[0]
        down.stop()
        wait_for("a refusal", lambda: b"is unreachable" in group.call("REPLICASET", "FINALIZE-UPGRADE", "DRYRUN"))
        assert "is unreachable" in finalize(new, group.leader(), 1, "--yes")
        down.start()
        group.wait_healthy()
        assert f"now at feature level {NEW_LEVEL}" in finalize(new, group.followers()[0], 0, "--yes")
        assert "already" in finalize(new, first, 0)
        wait_level(group.nodes, NEW_LEVEL)
        check_new_commands(group, finalized=True)
        check_old_release_is_refused(group, old)
        roll(group, group.nodes, new, load)
        wait_level(group.nodes, NEW_LEVEL)
        assert group.call("FT.SEARCH", "docs", "text1", "NOCONTENT") == [1, b"doc:1"]


def cold_data(old: str, new: str) -> None:
    """A leader with `disk-limit` sends full snapshots while a member may run the old release."""
    with ReplicaSet(old, 1) as group, under_load(group.call) as load:
        [leader] = group.nodes
        leader.flags += ["--disk-limit", "64mb", "--disk-spill-all", "yes"]
        restart(group, leader, new)
        load.advance()
        leader.call("SAVE")
        for _ in range(3):
            load.advance()
        follower = group.add()
        group.wait_healthy()
        group.verify()
        assert {path.suffix for path in follower.dir.glob("raft/snap-*/*")} == {".snap", ""}
        restart(group, follower, new)
        finalize(new, leader, 0, "--yes")
        wait_level(group.nodes, NEW_LEVEL)
        leader.call("SAVE")
        assert list(leader.dir.glob("snap/*/*.spill"))


def regions(old: str, new: str) -> None:
    """A link is compressed once both of its nodes are upgraded. Reads with a bound need an upgraded leader."""
    group = ReplicaSet(old)
    for node, region in zip(group.nodes, ["eu", "us", "ap"], strict=True):
        node.flags += ["--node-tags", f"region={region}"]
    first, second, third = group.nodes
    with behind_relays(group, [40] * 3) as relays, under_load(group.call):
        second.flags += ["--follower-reads", "--follower-staleness-ms", "1000"]
        restart(group, second, new)
        assert link_ratios(group, relays)[1] > 1
        with second.client() as client:
            assert "MASTERDOWN" in str(client.call("GET", "order:1"))
        first.flags += ["--leader-region", "eu"]
        restart(group, first, new)
        wait_for("the preferred leader", lambda: group.leader() is first)
        wait_for("a follower read", lambda: second.call("GET", "order:1"))
        _, upgraded, released = link_ratios(group, relays)
        assert upgraded < 0.25 and released > 1, (upgraded, released)
        restart(group, third, new)
        assert link_ratios(group, relays)[2] < 0.25
        group.verify()


def state_machines(old: str, new: str) -> None:
    """Namespaces get stores of their own only after the upgrade, and only if they had no state machines."""
    define = 'SM.DEFINE m 1 {"states":["a"],"initial":"a","transitions":[]}'
    with ReplicaSet(old, 1) as group:
        [node] = group.nodes

        def run(db: int, *lines: str) -> str:
            with group.leader().client() as client:
                return str([client.call(*line.split()) for line in [f"SELECT {db}", *lines]][-1])

        run(1, define, "SM.CREATE m ID early")
        restart(group, node, new)
        run(2, define, "SM.CREATE m ID early")
        assert "finalize-upgrade" in run(3, "SM.CONFIG STORES 4")
        restart(group, node, old)
        assert '"id":"early"' in run(2, "SM.GET early")
        restart(group, node, new)
        finalize(new, node, 0, "--yes")
        for db in (1, 2):
            assert "CONFLICT" in run(db, "SM.CONFIG STORES 4") and '"id":"early"' in run(db, define, "SM.GET early")
        assert '"stores":4' in run(3, "SM.CONFIG STORES 4", "SM.STATUS")


def check_replacement_is_refused(cluster: ShardedCluster, name: str) -> None:
    replacement = cluster.create_group(name, 1)
    [lost], [waiting] = cluster.groups[name].nodes, replacement.nodes
    assert lost.stop() == 0
    waiting.start()
    try:
        wait_for("a refusal", lambda: "finalize-upgrade" in cluster.cli("cluster", "force-recover", node=waiting).stderr)
    finally:
        waiting.kill()
    lost.start()


def sharded(old: str, new: str) -> None:
    with ShardedCluster(old, groups=2) as cluster:
        cluster.rebalance()
        main, other = cluster.groups.values()
        with under_load(cluster.call) as load:
            roll(other, other.nodes, new, load)
            assert "group 'main' runs an older release" in finalize(new, other.leader(), 1, "--yes")
            print("  moving partitions between the releases")
            cluster.drain("main")
            cluster.rebalance()
            roll(main, main.nodes, new, load)
            print("  adding a group before the upgrade is finalized")
            main.binary = new
            added = cluster.add_group("added", nodes=1)
            check_replacement_is_refused(cluster, "added")
            cluster.rebalance()
            wait_level(cluster.live(), OLD_LEVEL)
            roll(other, other.nodes[:1], old, load)
            assert "older release" in finalize(new, main.leader(), 1, "--yes")
            roll(other, other.nodes[:1], new, load)
            assert f"now at feature level {NEW_LEVEL}" in finalize(new, added.leader(), 0, "--yes")
            wait_level(cluster.live(), NEW_LEVEL)
            cluster.drain("added")
            for group in (main, other):
                group.verify()


def from_level_3(old: Path, new: Path) -> None:
    run_functions(with_arguments([replica_set, cold_data, regions, state_machines, sharded], str(old), str(new)), names=[])


def with_sql(old: Path, old_sql: Path, new: Path, new_sql: Path) -> None:
    # Imported here because only these cases need psycopg.
    from replica_set.upgrade_features import CASES, Release

    run_functions(with_arguments(CASES, Release(old, old_sql), Release(new, new_sql)), names=[])


def program(argument: str) -> Path:
    path = Path(argument).resolve()
    if not path.is_file():
        raise argparse.ArgumentTypeError(f"{argument} is not a file")
    return path


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--old", required=True, type=program, help="the release's corewheel")
    parser.add_argument("--new", required=True, type=program, help="this build's corewheel")
    parser.add_argument("--old-sql", type=program, help="the release's corewheel-sql")
    parser.add_argument("--new-sql", type=program, help="this build's corewheel-sql")
    arguments = parser.parse_args()
    if arguments.old_sql and arguments.new_sql:
        with_sql(arguments.old, arguments.old_sql, arguments.new, arguments.new_sql)
    elif arguments.old_sql or arguments.new_sql:
        parser.error("--old-sql and --new-sql must be given together")
    else:
        from_level_3(arguments.old, arguments.new)


if __name__ == "__main__":
    main()

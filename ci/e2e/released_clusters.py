"""A replica set and a sharded cluster that a release left behind come up on this build, at the current feature level and with all data.

Members store each other's addresses, so the script runs in a network namespace of its own, where the recorded ports are free.
`released_clusters.py record BINARY ARCHIVE [FLAG...]` makes the fixture of a release. The flags are for its replica set.
"""

import contextlib
import functools
import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

from e2e.released import LEVEL, RELEASES, text, unpack
from judge.polling import wait_for
from judge.program import COREWHEEL
from judge.replica_set import QUICK_ELECTIONS, Node
from judge.sharded import ShardedCluster
from judge.suite import run_functions

# The feature levels at which each release left its replica set and its sharded cluster.
RECORDED_LEVELS = {"6a969a0": [3, 3], "9c5a79c": [5, 4], "d71d656": [6, 6]}
GROUP_NAMES = {"replica-set": ["main"], "sharded": ["main", "other"]}
FIRST_PEER_PORT = 7400
KEYS_PER_PHASE = 8
YEAR_2100_MS = 4_102_444_800_000
# The first start applies the role, although the namespace has to wait for a higher feature level.
EDITS = ["--role", "added +get", "--namespaces", "9 eviction=allkeys-adaptive"]
# The level that introduced some writes, those writes, and the reads that show them. `$k` is part of a name.
WORKLOAD = [
    (3, [f"SET string:$k {'$k' * 40} PXAT {YEAR_2100_MS}"], ["GET string:$k", "PEXPIRETIME string:$k"]),
    (3, ["HSET doc:$k body text"], ["HGETALL doc:$k", "FT.SEARCH docs text LIMIT 0 0"]),
    (3, ["RPUSH list:$k a b c", "LPOP list:$k"], ["LRANGE list:$k 0 -1"]),
    (3, ["KV.PUT /$k first", "KV.PUT /$k second"], ["KV.GET /$k"]),
    (3, ["JOB.ADD queue-$k payload"], ["JOB.GET queue-$k 1"]),
    (3, ["ACL SETUSER user-$k on nopass ~$k +get"], ["ACL USERS"]),
    (4, ['JSON.SET json:$k $ {"n":1}', "JSON.NUMINCRBY json:$k $.n 2"], ["JSON.GET json:$k"]),
    (6, ["BF.ADD filter:$k item"], ["BF.MEXISTS filter:$k item other"]),
]


def create(binary: str, kind: str, flags: Sequence[str]) -> ShardedCluster:
    """Groups of three members with fixed peer addresses, not yet started. A replica set is a cluster of one group."""
    cluster = ShardedCluster(binary, flags=[*QUICK_ELECTIONS, *flags])
    for index, node in enumerate(cluster.first.nodes):
        node.peer_port = FIRST_PEER_PORT + index
    for name in GROUP_NAMES[kind][1:]:
        group = cluster.create_group(name)
        for index, node in enumerate(group.nodes, len(members(cluster))):
            node.peer_port = FIRST_PEER_PORT + index
        cluster.groups[name] = group
    return cluster


def members(cluster: ShardedCluster) -> list[Node]:
    return [node for group in cluster.groups.values() for node in group.nodes]


@contextlib.contextmanager
def running(cluster: ShardedCluster) -> Iterator[None]:
    """The first group starts last, so that the others have to wait for its feature level."""
    with contextlib.ExitStack() as stack:
        for group in reversed(cluster.groups.values()):
            stack.enter_context(group)
        yield


def check(cluster: ShardedCluster, replies: dict[str, Any]) -> None:
    # Whatever serves first must already have the rules of the current level.
    for number in range(KEYS_PER_PHASE):
        cluster.call("BF.ADD", f"new:{number}", "item")
    for command, wanted in replies.items():
        [actual] = wait_for(command, functools.partial(lambda words: [text(cluster.call(*words))], command.split()))
        assert actual == wanted, (command, actual, wanted)
    wait_for(f"level {LEVEL}", lambda: all(node.status()["feature_level"] == LEVEL for node in cluster.live()))


def check_cluster(release: str, kind: str) -> None:
    with tempfile.TemporaryDirectory() as scratch:
        expected = unpack(RELEASES / release / "clusters.tar.xz", Path(scratch))
        assert [each["level"] for each in expected.values()] == RECORDED_LEVELS[release]
        cluster = create(COREWHEEL, kind, [*expected[kind]["flags"], *EDITS])
        for index, node in enumerate(members(cluster)):
            shutil.move(Path(scratch, kind, str(index)), node.dir)
    replies = expected[kind]["replies"]
    with running(cluster):
        check(cluster, replies)
        wait_for("the edit", lambda: all(b"added" in group.call("ACL", "ROLES") for group in cluster.groups.values()))
        replies |= {f"BF.EXISTS new:{number} item": 1 for number in range(KEYS_PER_PHASE)}
        for group in cluster.groups.values():
            group.verify()
            group.leader().kill()
        check(cluster, replies)

        # In each group, one member restarts from this build's snapshot, and two from the release's.
        for group in cluster.groups.values():
            group.leader().save()
        for node in cluster.live():
            node.kill()
        for node in members(cluster):
            node.start()
        check(cluster, replies)
        for group in cluster.groups.values():
            group.wait_healthy()
            group.verify()


def case(release: str, kind: str) -> Callable[[], None]:
    def run() -> None:
        check_cluster(release, kind)

    run.__name__ = f"{release}/{kind}"
    return run


def record(binary: str, archive: str, *flags: str) -> None:
    with tempfile.TemporaryDirectory() as scratch:
        expected = {kind: record_cluster(binary, kind, flags if kind == "replica-set" else (), Path(scratch)) for kind in GROUP_NAMES}
        Path(scratch, "expected.json").write_text(json.dumps(expected, indent=1))
        # A Raft log is mostly preallocated zeros, which would be slow to unpack.
        for log in Path(scratch).glob("*/*/raft/*"):
            if log.is_file() and log.stat().st_size:
                subprocess.run(["fallocate", "--dig-holes", log], check=True)
        subprocess.run(["tar", "-C", scratch, "--sparse", "-cJf", archive, "."], check=True)


def record_cluster(binary: str, kind: str, flags: Sequence[str], scratch: Path) -> dict[str, Any]:
    """Writes half of the data before a snapshot and half after it, kills all members, and moves their directories to `scratch`."""
    cluster = create(binary, kind, flags)
    first, *others = cluster.groups.items()
    cluster.groups = dict([first])
    with cluster:
        for name, group in others:
            cluster.start_group(name, group)
            cluster.rebalance()
        # The release of level 3 reports none.
        level = cluster.first.leader().status().get("feature_level", 3)
        cluster.call("FT.CREATE", "docs", "PREFIX", 1, "doc:", "SCHEMA", "body", "TEXT")
        reads = write_phase(cluster, level, "snapshot")
        for group in cluster.groups.values():
            group.verify()
        for node in members(cluster):
            node.save()
        reads += write_phase(cluster, level, "log")
        assert not others or {cluster.owner(f"new:{number}") for number in range(KEYS_PER_PHASE)} == set(GROUP_NAMES[kind])
        replies = {command: text(cluster.call(*command.split())) for command in reads}
        for group in cluster.groups.values():
            group.verify()
        for node in members(cluster):
            node.kill()
        (scratch / kind).mkdir()
        for index, node in enumerate(members(cluster)):
            shutil.move(node.dir, scratch / kind / str(index))
    return {"level": level, "flags": list(flags), "replies": replies}


def write_phase(cluster: ShardedCluster, level: int, phase: str) -> list[str]:
    """Returns the commands that read what it wrote."""
    commands: list[str] = []
    for name in (f"{phase}{number}" for number in range(KEYS_PER_PHASE)):
        for needed, writes, reads in WORKLOAD:
            if needed <= level:
                for write in writes:
                    cluster.call(*write.replace("$k", name).split())
                commands += (read.replace("$k", name) for read in reads)
        # Replay runs `RESTORE` again, possibly before the member knows its level. So it gets the newest type of value.
        kind, read = ("json", "JSON.GET") if level >= 4 else ("doc", "HGETALL")
        cluster.call("RESTORE", f"restored:{name}", 0, cluster.call("DUMP", f"{kind}:{name}"))
        commands.append(f"{read} restored:{name}")
    return commands


def main() -> None:
    if "--in-namespace" not in sys.argv:
        as_root = [] if os.geteuid() == 0 else ["--map-root-user"]
        os.execvp("unshare", ["unshare", "--net", *as_root, sys.executable, *sys.argv, "--in-namespace"])
    sys.argv.remove("--in-namespace")
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    if sys.argv[1:2] == ["record"]:
        record(*sys.argv[2:])
    else:
        run_functions([case(release, kind) for release in RECORDED_LEVELS for kind in GROUP_NAMES])


if __name__ == "__main__":
    main()

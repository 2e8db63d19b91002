"""Cluster backups and restore points never cut a causal chain of writes, even while partitions move."""

import contextlib
import itertools
import json
import os
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from http import HTTPStatus
from pathlib import Path

from judge import resp
from judge.polling import wait_for
from judge.program import COREWHEEL
from judge.replica_set import Node
from judge.sharded import ShardedCluster, key_in
from judge.suite import run_functions

CHAINS = 3
# The hash tags that a chain cycles through: alternately in `g1`, and in a partition of `main` that is about to move.
TAGS: list[str] = []


def link(chain: int, position: int) -> str:
    return f"{chain}:{position}{{{TAGS[position % len(TAGS)]}}}"


@contextlib.contextmanager
def chains(cluster: ShardedCluster) -> Iterator[list[int]]:
    """Each chain writes its links in order, each after the reply to the previous one. Yields their lengths."""
    lengths, stop, leaders = [0] * CHAINS, threading.Event(), [group.leader() for group in cluster.groups.values()]

    def extend(chain: int) -> None:
        with contextlib.ExitStack() as stack:
            for client in itertools.cycle([stack.enter_context(leader.client()) for leader in leaders]):
                if stop.is_set():
                    return
                lengths[chain] += client.call("SET", link(chain, lengths[chain]), "x" * 200) == b"OK"

    with ThreadPoolExecutor(CHAINS) as pool:
        writers = [pool.submit(extend, chain) for chain in range(CHAINS)]
        try:
            yield lengths
        finally:
            stop.set()
    for writer in writers:
        writer.result()


def finish_move(cluster: ShardedCluster) -> None:
    """Lifts the rate limit of the move in progress, and cancels the others."""
    if cluster.map()["remaining"]:
        cluster.move_until(lambda: True, "REBALANCE", "RATE", 0)


def restore(store: Path, folder: Path, *flags: str) -> subprocess.CompletedProcess[str]:
    command = [COREWHEEL, "restore", "--cluster", "--from", str(store), "--dir", str(folder), *flags]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def restored_lengths(store: Path, *flags: str, backs_up: bool = False) -> list[int]:
    """Starts the restored cluster, and checks that each chain is a prefix whose every key is in one group."""
    with tempfile.TemporaryDirectory() as folder:
        done = restore(store, Path(folder), *flags)
        assert done.returncode == 0 and sorted(os.listdir(folder)) == ["g1", "main"], done
        copy = ShardedCluster(COREWHEEL, nodes=1, flags=["--backup-to", str(store)] if backs_up else [])
        other = copy.create_group("g1")
        copy.first.nodes[0].dir, other.nodes[0].dir = Path(folder, "main"), Path(folder, "g1")
        with copy:
            copy.start_group("g1", other)
            finish_move(copy)
            keys = [key.decode() for group in copy.groups.values() for key in group.call("KEYS", "*")]
            lengths = [sum(key.startswith(f"{chain}:") for key in keys) for chain in range(CHAINS)]
            expected = [link(chain, position) for chain in range(CHAINS) for position in range(lengths[chain])]
            assert sorted(keys) == sorted(expected), f"missing {set(expected) - set(keys)}; lengths {lengths}"
            assert all(copy.call("EXISTS", key) for key in keys[:: len(keys) // 10])
            if backs_up:
                back_up(copy)
    return lengths


def back_up(cluster: ShardedCluster) -> str:
    report = json.loads(wait_for("a backup", lambda: cluster.live()[0].call("REPLICASET", "BACKUP")))
    assert report["restore_point_ms"], report
    return str(report["id"])


def is_between(low: list[int], lengths: list[int], high: list[int]) -> bool:
    """One more write than was acknowledged may have committed."""
    return all(first <= length <= last + 1 for first, length, last in zip(low, lengths, high, strict=True))


def now_ms() -> int:
    return int(time.time() * 1000)


def check_pause_is_bounded(cluster: ShardedCluster) -> None:
    """A group that cannot pause fails the backup, and the other keeps serving."""
    main, other = (group.leader() for group in cluster.groups.values())
    key = TAGS[0]
    with other.client() as busy:
        busy.send(resp.encode(["EVAL_RO", "while true do redis.call('GET', KEYS[1]) end", 1, key]))
        wait_for("a failure", lambda: "cannot pause group 'g1'" in cluster.cli("cluster", "backup", node=main).stderr)
        assert main.call("DBSIZE") > 0
        wait_for("the script to end", lambda: other.call("SCRIPT", "KILL"))


def check_http_needs_permission(cluster: ShardedCluster, store: Path) -> None:
    """The permission to back up one node does not extend to the cluster, whichever group is asked."""
    cluster.first.call("ACL", "SETUSER", "saver", "on", ">secret", "+@all", "~*", "-replicaset|backup")
    before = set(store.glob("cluster/*.json"))
    for node in (group.leader() for group in cluster.groups.values()):

        def is_listing_allowed(node: Node = node) -> bool:
            return node.http("GET", "/v1/backups", login="saver:secret")[0] == HTTPStatus.OK

        wait_for("the user", is_listing_allowed)
        status, body = node.http("POST", "/v1/backups", login="saver:secret")
        assert status == HTTPStatus.FORBIDDEN and "replicaset|backup" in json.dumps(body), (status, body)
        listed = node.http("GET", "/v1/backups")[1]
        assert not listed["is_under_way"] and not listed.get("failure"), listed
    assert set(store.glob("cluster/*.json")) == before
    cluster.first.call("ACL", "SETUSER", "saver", "+replicaset|backup")
    status, body = cluster.first.leader().http("POST", "/v1/backups", login="saver:secret")
    assert status in (HTTPStatus.CREATED, HTTPStatus.ACCEPTED), (status, body)
    wait_for("the backup", lambda: set(store.glob("cluster/*.json")) > before)


def check_data_directory_is_no_store(directory: Path) -> None:
    for command in (["list", "--from"], ["prune", "--keep", "1", "--from"], ["create", "--dir", str(directory), "--to"]):
        done = subprocess.run([COREWHEEL, "backup", *command, directory], capture_output=True, text=True, check=False)
        assert done.returncode == 2 and "is a data directory, not a store" in done.stderr, done


def backups_during_moves() -> None:
    with tempfile.TemporaryDirectory() as folder:
        store, archive = Path(folder, "store"), Path(folder, "archive")
        # The stall detector must not end the script of `check_pause_is_bounded`, however long the backup takes to fail.
        flags = ["--backup-to", str(store), "--set", "restore-point-every-s=1", "--peer-stall-ms", "600000"]
        cluster = ShardedCluster(COREWHEEL, nodes=1, flags=flags)
        other = cluster.create_group("g1", 2)
        for node, name in ((cluster.first.nodes[0], "main"), (other.nodes[1], "g1")):
            node.flags += ["--archive", f"{archive}/groups/{name}", "--archive-every-s", "1"]
        with cluster:
            cluster.start_group("g1", other)
            cluster.move_until(lambda: len(cluster.partitions_of("g1")) >= 4, "REBALANCE")
            planned = json.loads(cluster.live()[0].call("REPLICASET", "REBALANCE", "DRYRUN"))["moves"][:20]
            for moved, step in zip(itertools.cycle(cluster.partitions_of("g1")), planned):
                TAGS.extend([key_in(moved), key_in(step["partition"])])
            with chains(cluster) as lengths:
                wait_for("some writes", lambda: min(lengths) > len(TAGS))
                cluster.rebalance("RATE", 1000, wait=False)
                wait_for("a move", lambda: cluster.map()["active"])
                before, backup, after = lengths.copy(), back_up(cluster), lengths.copy()
                # At least one periodic point follows, and snapshots then delete the log before it.
                time.sleep(3)
                time_ms, at_time = now_ms(), lengths.copy()
                assert cluster.map()["remaining"] > 0
                wait_for("more writes", lambda: min(lengths) > max(at_time) + 5)
                for node in cluster.live():
                    node.call("BGSAVE")
                archivers = (cluster.first.nodes[0], other.nodes[1])
                wait_for("the archives", lambda: all(int(resp.info(node)["archive_until_ms"]) > time_ms for node in archivers))
            finish_move(cluster)
            check_http_needs_permission(cluster, store)
            last = back_up(cluster)
            create = [COREWHEEL, "backup", "create", "--dir", str(cluster.first.nodes[0].dir), "--to", f"{store}/groups/main"]
            wait_for("the archiver's lock", lambda: subprocess.run(create, capture_output=True, check=False).returncode == 0)
            check_data_directory_is_no_store(cluster.first.nodes[0].dir)
            check_pause_is_bounded(cluster)

        at_backup = restored_lengths(store, "--backup", backup)
        assert is_between(before, at_backup, after), (before, at_backup, after)
        at_point = restored_lengths(archive, "--to-time", str(time_ms))
        assert is_between(at_backup, at_point, at_time), (at_backup, at_point, at_time)
        for time_text, error in (("1 hour ago", "no restore point by"), (str(now_ms() + 60_000), "later than the newest backup of group")):
            assert error in restore(archive, Path(folder, "refused"), "--to-time", time_text).stderr

        # A newer backup of one group, such as its archive, does not displace its part of the newest cluster backup.
        for pruned in (store / "groups/main", store):
            subprocess.run([COREWHEEL, "backup", "prune", "--from", pruned, "--keep", "1"], capture_output=True, check=True)
        assert [path.stem for path in (store / "cluster").iterdir()] == [last]

        # A manifest from before restore points.
        manifest = store / "cluster" / f"{last}.json"
        manifest.write_text(json.dumps({"version": 1, "groups": json.loads(manifest.read_text())["groups"]}))
        assert restored_lengths(store, backs_up=True) == lengths

        # The restored cluster's backup neither displaces the original's nor passes as it.
        subprocess.run([COREWHEEL, "backup", "prune", "--from", store, "--keep", "1"], capture_output=True, check=True)
        assert f"--backup: {last} (the original)" in restore(store, Path(folder, "refused")).stderr
        assert "choose with --node" in restore(store, Path(folder, "refused"), "--to-time", str(now_ms())).stderr
        assert restore(store, Path(folder, "original"), "--backup", last).returncode == 0


if __name__ == "__main__":
    run_functions([backups_during_moves])

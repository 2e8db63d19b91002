"""An encrypted standalone directory founds a replica set, whose members are snapshotted under load, backed up, restored and checked."""

import os
import time
from pathlib import Path
from typing import Any

from judge.commands import wait_loaded
from judge.polling import wait_for
from judge.program import COREWHEEL, run_tool
from judge.replica_data import CORES, stale, write_every_type
from judge.replica_set import Node, ReplicaSet
from judge.server import Server, free_port
from judge.suite import run_functions

PLAINTEXT = "a value that no file may show"


def run(status: int, *arguments: object) -> str:
    return run_tool(*arguments, status=status, timeout_s=60)


def refusal_to_start(directory: Path, *flags: str) -> str:
    return run(1, "server", "--dir", directory, "--port", free_port(), "--cluster-ports", "off", *flags)


def standalone(directory: Path, *commands: list[str]) -> list[Any]:
    with Server(f"{COREWHEEL} server", extra=["--dir", str(directory)]) as server:
        wait_loaded(server)
        with server.client() as client:
            return [client.call(*command) for command in commands]


def snapshot_under_load(leader: Node, node: Node) -> None:
    """Leaves a snapshot whose partitions are from different log positions, with commands in between that must not run twice."""
    node.call("BGSAVE")
    commands = [["INCR", f"count:{number}"] for number in range(40)] + [["SWAPDB", "7", "8"]]
    with leader.client() as client:
        client.call("SELECT", 7)
        while b"rdb_bgsave_in_progress:1" in node.call("INFO", "persistence"):
            client.pipeline_raw(commands)
        client.pipeline_raw(commands)
    assert b"rdb_last_bgsave_status:ok" in node.call("INFO", "persistence")


def restored_digest(store: Path, directory: Path, *flags: object) -> Any:
    run(0, "restore", "--from", store, "--dir", directory, *flags)
    digest, login, value = standalone(directory, ["DEBUG", "DIGEST"], ["AUTH", "alice", "secret"], ["FCALL", "fetch", "1", "string"])
    assert (login, value) == (b"OK", b"value")
    return digest


def check_finds_damage(node: Node) -> None:
    assert node.stop() == 0
    assert "clean" in run(0, "check", node.dir)
    assert "belongs to a replica set" in refusal_to_start(node.dir)
    assert "cannot be repaired in place" in run(2, "repair", "--truncate", node.dir)
    for path in (next(node.dir.rglob("c0000.snap")), min(node.dir.glob("raft/*.log"))):
        with path.open("r+b") as file:
            file.seek(4096 + 70)
            file.write(b"damage")
        assert path.name in run(3, "check", node.dir)


def encrypted_replica_set() -> None:
    os.environ["COREWHEEL_ENCRYPTION_KEY"] = "1 " + os.urandom(32).hex()
    cluster = ReplicaSet(COREWHEEL, 1, cores=CORES, flags=["--read-mode", "read-index"])
    leader, root = cluster.nodes[0], cluster.root
    standalone(leader.dir, ["SELECT", "9"], ["SET", "old", PLAINTEXT])
    assert "joining would discard" in refusal_to_start(leader.dir, "--peer-listen", leader.peer_address, "--join", leader.address)
    leader.flags += ["--archive", str(root / "archive"), "--archive-every-s", "1", "--leader-priority", "200"]
    with cluster:
        write_every_type(leader)
        leader.call("SET", "new", PLAINTEXT)
        second = cluster.add()
        cluster.wait_healthy()
        earlier, earlier_ms = leader.call("DEBUG", "DIGEST"), time.time_ns() // 1_000_000
        snapshot_under_load(leader, leader)
        snapshot_under_load(leader, second)
        third = cluster.add()
        cluster.wait_healthy()
        second.kill()
        second.start()
        cluster.wait_healthy()
        cluster.verify()
        old = "redis.call('SELECT', 9) return redis.call('GET', 'old')"
        wait_for("the standalone data", lambda: stale(third, "EVAL_RO", old, 0) == PLAINTEXT.encode())
        assert not list(leader.dir.glob("log/*"))

        latest = leader.call("DEBUG", "DIGEST")
        for node in (second, third):
            store = node.dir.with_suffix(".backups")
            run(0, "backup", "create", "--dir", node.dir, "--to", store)
            assert restored_digest(store, node.dir.with_suffix(".restored")) == latest
        assert " ok" in run(0, "backup", "verify", "--from", store)
        check_finds_damage(third)
        assert leader.stop() == second.stop() == 0
        assert restored_digest(root / "archive", root / "earlier", "--to-time", earlier_ms) == earlier != latest
        assert not [path for path in root.rglob("*") if path.is_file() and PLAINTEXT.encode() in path.read_bytes()]


if __name__ == "__main__":
    run_functions([encrypted_replica_set])

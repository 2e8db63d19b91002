"""Versioned keys on real servers with several cores: blocking, ACLs, memory limits, and every way of restarting."""

import json
import os
import signal
import socket
from pathlib import Path
from typing import Any

from judge import resp
from judge.commands import call, connect, refused, run_script, start
from judge.polling import wait_strictly
from judge.program import resp_server, run_tool
from judge.suite import run_functions, temporary_directory, with_fixture

HOUR_MS = 3_600_000


def fill(client: resp.Client, prefix: str) -> None:
    lease = call(client, f"LEASE.GRANT {HOUR_MS}")[1]
    client.pipeline_raw([["KV.PUT", f"{prefix}/{index % 200}", str(index) * 200, "LEASE", lease] for index in range(300)])
    assert call(client, f"KV.DEL {prefix}/1 PREFIX")[1] == 111


def contents(client: resp.Client) -> list[Any]:
    return [client.call("KV.RANGE", "", "PREFIX"), client.call("KV.WATCH", "", "PREFIX", "FROM", 1, "PREV"), call(client, "LEASE.LIST")]


def watches_and_locks_block(root: Path) -> None:
    with resp_server("--dir", root) as target, connect(target) as client:
        watchers = [start(target, "KV.WATCH app/ PREFIX FROM 2 NOPUT BLOCK 0") for _ in range(6)]
        client.pipeline_raw([line.split() for line in ("KV.PUT other 1", "KV.INCR app/a TTL 50")])
        assert all(watcher.value() == [4, 5, [[b"delete", [b"app/a", b"", 0, 4, 0, 0], None]]] for watcher in watchers)
        assert call(client, "KV.WATCH app/ PREFIX BLOCK 10") == [4, 5, []]

        contenders = []
        for lease in range(1, 6):
            call(client, f"LEASE.GRANT {HOUR_MS} ID {lease}")
            contenders.append(start(target, f"LOCK.ACQUIRE m {lease} BLOCK 0"))
            wait_strictly("the contender to queue", lambda: len(call(client, "LOCK.QUEUE m")[1]) == len(contenders))
        contenders[1].close()
        wait_strictly("the contender to leave", lambda: call(client, "KV.GET m/2") is None)
        assert call(client, "LOCK.ACQUIRE m 2 BLOCK 10") is None
        for lease in (1, 3, 4, 5):
            assert contenders[lease - 1].value()[1:] == [b"m/%d" % lease, 4 + lease]
            call(client, f"LEASE.REVOKE {lease}")
        assert call(client, "LOCK.QUEUE m")[1] == [] and resp.info(client, "clients")["blocked_clients"] == "0"


def acls_cover_ranges_and_leases(root: Path) -> None:
    log = root / "access.log"
    with resp_server("--access-log", log, "--access-log-prefixes", "secret/") as target, connect(target) as admin:
        for line in ("ACL SETUSER app on nopass +@all ~app/* %W~inbox/*", f"LEASE.GRANT {HOUR_MS} ID 1", "KV.PUT secret/a 1 LEASE 1"):
            call(admin, line)
        call(admin, "KV.RANGE a TO z")
        wait_strictly("the access log", lambda: log.exists() and log.read_text().count("\n") == 3)
        assert [json.loads(line)["what"] for line in log.read_text().splitlines()[1:]] == [["KV.PUT", "secret/a"], ["KV.RANGE", "a"]]
        for client in [connect(target) for _ in range(4)]:
            for line in ("AUTH app x", "KV.RANGE app/ PREFIX", "KV.RANGE app/x TO app0", "KV.PUT inbox/a 1", "LEASE.TTL 1"):
                call(client, line)
            refused(client, "NOPERM", "KV.RANGE app PREFIX", "KV.WATCH app/ TO b", "KV.PUT inbox/a 1 PREV", "KV.COMPACT 1")
            refused(client, "NOPERM", "KV.TXN ELSE TXN THEN GET secret/a END", "LEASE.REVOKE 1", "LEASE.TTL 1 KEYS", "LOCK.ACQUIRE m 1")
            for line in (f"LEASE.GRANT {HOUR_MS} ID 2", "LOCK.ACQUIRE app/m 2", "LEASE.TTL 2 KEYS", "LEASE.REVOKE 2"):
                call(client, line)


def stores_are_outside_the_keyspace(_: Path) -> None:
    with resp_server() as target, connect(target) as client, socket.create_connection(("127.0.0.1", target.port), timeout=60) as replica:
        fill(client, "versioned")
        replica.sendall(resp.encode(["SYNC"]))
        wait_strictly("the replica", lambda: "online" in resp.info(client, "replication").get("slave0", ""))
        call(client, "KV.PUT versioned 1")
        before = contents(client)
        assert call(client, "KEYS *") == [] and call(client, "DEL kv versioned") == 0
        run_script(target, "SWAPDB 0 1; FLUSHALL; SET last-write 1; MULTI; KV.PUT a 1 => ERR; EXEC => EXECABORT")
        refused(client, "ERR", "EVAL return(redis.call('KV.PUT','a','1')) 0")
        assert contents(client) == before
        stream = b""
        while b"last-write" not in stream:
            received = replica.recv(65536)
            assert received
            stream += received
        assert b"versioned" not in stream


def memory_limits_refuse_writes(_: Path) -> None:
    for limit in ("NAMESPACE CONFIG 0 max-memory 8mb", "CONFIG SET maxmemory 16mb"):
        with resp_server("--maxmemory-policy", "allkeys-lru") as target, connect(target) as client:
            call(client, limit)
            fill_to_the_limit(client)


def fill_to_the_limit(client: resp.Client) -> None:
    replies = [client.call("KV.PUT", f"k{index}", b"x" * 500_000) for index in range(40)]
    stored = sum(isinstance(reply, list) for reply in replies)
    assert stored > 0 and replies[-1].startswith("OOM"), replies
    assert int(resp.info(client, "memory")["used_memory"]) > stored * 500_000
    _, deleted, _ = call(client, "KV.DEL k PREFIX")
    assert deleted == stored
    # The deleted versions are compacted automatically.
    wait_strictly("a write to succeed", lambda: isinstance(client.call("KV.PUT", "k", "v"), list))


def crash_and_backup(root: Path) -> None:
    with resp_server("--dir", root / "data") as target, connect(target) as client:
        fill(client, "snapshot")
        run_script(target, "NAMESPACE CREATE shop => 1; SELECT shop; KV.PUT a 1 => 2; SAVE; NAMESPACE DROP shop; KV.GET a => -1")
        fill(client, "log")
        expected = contents(client)
        run_tool("backup", "create", "--dir", root / "data", "--to", root / "backups")
        target.kill()
    run_tool("check", root / "data")
    run_tool("restore", "--from", root / "backups", "--dir", root / "restored", "--keep-counters")
    for name, cores in (("data", 2), ("restored", 1)):
        with resp_server("--dir", root / name, cores=cores) as target, connect(target) as client:
            assert contents(client) == expected
            run_script(target, "SELECT 1; KV.GET a => -1")


def repair_skips_a_damaged_revision(root: Path) -> None:
    with resp_server("--dir", root) as target, connect(target) as client:
        for line in ("KV.PUT a 1", "KV.PUT b damage-here", "KV.PUT c 3"):
            call(client, line)
    (segment,) = (path for path in root.glob("log/*.log") if b"damage-here" in path.read_bytes())
    segment.write_bytes(segment.read_bytes().replace(b"damage-here", b"DAMAGE-HERE"))
    run_tool("repair", "--skip", root)
    with resp_server("--dir", root) as target, connect(target) as client:
        assert call(client, "KV.RANGE a TO z")[3] == [[b"a", b"1", 2, 2, 1, 0], [b"c", b"3", 4, 4, 1, 0]]
        assert call(client, "KV.GET a REV 2")[1] == b"1"
        # A watcher that is past the skipped revision has a key that no longer exists.
        assert client.call("KV.WATCH", "", "PREFIX", "FROM", 5).startswith("COMPACTED")


def hot_restart(root: Path) -> None:
    for flags in ([], ["--dir", str(root)]):
        with resp_server(*flags) as old, connect(old) as client:
            fill(client, "a")
            expected = contents(client)
            wait_strictly("the startup banner", lambda: "durability " in old.log())
            os.kill(old.pid, signal.SIGUSR2)
            wait_strictly("the old process to exit", lambda: not old.alive())
            successor = int(resp.info(client, "server")["process_id"])
            try:
                assert contents(client) == expected
            finally:
                os.kill(successor, signal.SIGKILL)


if __name__ == "__main__":
    cases = [
        watches_and_locks_block,
        acls_cover_ranges_and_leases,
        stores_are_outside_the_keyspace,
        memory_limits_refuse_writes,
        crash_and_backup,
        repair_skips_a_damaged_revision,
        hot_restart,
    ]
    run_functions(with_fixture(temporary_directory, cases))

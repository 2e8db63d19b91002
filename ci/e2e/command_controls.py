"""The slow log, the audit log, ACL changes and replica roles apply to split, blocked and service commands."""

import json
from pathlib import Path

from e2e.coordination import HOUR_MS
from judge import resp
from judge.commands import call, connect
from judge.polling import wait_strictly
from judge.program import COREWHEEL, resp_server
from judge.replica_data import error_of
from judge.replica_set import ReplicaSet
from judge.suite import run_functions, temporary_directory, with_fixture


def split_commands_are_logged_once(_: Path) -> None:
    with resp_server() as target, connect(target) as client:
        call(client, "CONFIG SET slowlog-log-slower-than 0")
        for line in ("MSET x 1 y 2 z 3 w 4", "MGET x y z w", "DEL x y z w", "SADD a 1 2", "SMOVE a b 1", "KEYS *", "SCAN 0", "FLUSHALL"):
            call(client, "SLOWLOG RESET")
            call(client, line)
            logged = [b" ".join(entry[3]).decode() for entry in call(client, "SLOWLOG GET")]
            assert logged == [line, "SLOWLOG RESET"], logged


def revoking_access_ends_a_wait(_: Path) -> None:
    with resp_server() as target, connect(target) as admin:
        for line in ("ACL SETUSER app on nopass +@all ~*", f"LEASE.GRANT {HOUR_MS} ID 1", f"LEASE.GRANT {HOUR_MS} ID 2"):
            call(admin, line)
        call(admin, "LOCK.ACQUIRE m 1")
        clients = []
        for line in ("KV.WATCH public FROM 2", "LOCK.ACQUIRE m 2", "SM.WATCH", *["KV.WATCH secret FROM 2"] * 3):
            clients.append(connect(target))
            call(clients[-1], "AUTH app x")
            clients[-1].send(resp.encode([*line.split(), "BLOCK", 0]))
        wait_strictly("the clients to block", lambda: int(resp.info(admin, "clients")["blocked_clients"]) == len(clients))
        for line in ("ACL SETUSER app resetkeys ~public", "KV.PUT secret 1", "KV.PUT public 1"):
            call(admin, line)
        assert clients[0].value()[2][0][1][0] == b"public"
        for client in reversed(clients[1:]):
            try:
                reply = client.value()
            except resp.Closed:
                continue
            raise AssertionError(reply)
        assert call(admin, "KV.GET m/2") is None


def service_administration_is_audited(root: Path) -> None:
    log = root / "audit.log"
    with resp_server("--audit-log", log) as target, connect(target) as client:
        commands = [
            line.split()
            for line in (
                "SM.DEFINE invalid 1 {}",
                "SM.CONFIG ALLOWFLUSH 1",
                "SM.COMPACT 0",
                "SM.FLUSH",
                "JOB.PURGE q dead",
                "JOB.DROP q",
                "FLUSHDB",
            )
        ]
        for command in commands:
            client.call(*command)
        wait_strictly("the audit log", lambda: "FLUSHDB" in log.read_text() and log.read_text().endswith("\n"))
        logged = [json.loads(line)["what"] for line in log.read_text().splitlines()]
        assert logged[1:] == commands, logged


def followers_refuse_to_reload(_: Path) -> None:
    with ReplicaSet(COREWHEEL, flags=["--enable-debug-command", "yes"]) as cluster:
        for name in ("RELOAD", "LOADAOF"):
            assert error_of(cluster.followers()[0], "DEBUG", name).startswith(("READONLY", "CLUSTERDOWN")), name


if __name__ == "__main__":
    cases = [split_commands_are_logged_once, revoking_access_ends_a_wait, service_administration_is_audited, followers_refuse_to_reload]
    run_functions(with_fixture(temporary_directory, cases))

"""What a failed, refused or interrupted import leaves in the target, and what it reports."""

import hashlib
import os
import re
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from e2e.migration import LATER, WAIT_S, await_info, peer, run, tool, url
from judge import resp
from judge.polling import wait_strictly
from judge.program import COREWHEEL
from judge.server import Server
from judge.suite import run_functions, with_arguments


def aof(ours: Server, name: str, tail: bytes = b"") -> Path:
    """Empties the target and writes an AOF that starts with an expiring key."""
    run(ours, "FLUSHALL")
    path = Path(ours.folder.name, name)
    path.write_bytes(resp.encode(["SET", "k", "v", "PXAT", LATER]) + tail)
    return path


def as_user(ours: Server, rules: str) -> list[str]:
    run(ours, f"ACL SETUSER mover reset on >secret ~* +@all {rules}")
    password = Path(ours.folder.name, "password")
    password.write_text("secret")
    return ["--to", f"redis://mover@127.0.0.1:{ours.port}", "--to-password-file", str(password)]


def case_non_empty_target(ours: Server) -> None:
    """A refused import must not leave the outdated base of the AOF behind."""
    with peer("redis-7.0", "--appendonly", "yes", "--appendfsync", "always") as source:
        run(source, "SET deleted 1; BGREWRITEAOF")
        await_info(source, "aof_rewrite_in_progress:0")
        run(source, "DEL deleted")
        run(ours, "FLUSHALL; SET mine 1")
        assert "--existing replace" in tool("import", f"{source.folder.name}/appendonlydir", "--to", url(ours), code=2)
        assert run(ours, "KEYS *") == [b"mine"]


def case_missing_database(ours: Server) -> None:
    """Writes that follow a rejected SELECT must not reach the previous database."""
    path = aof(ours, "database.aof", resp.encode(["SELECT", 99]) + resp.encode(["SET", "k", "wrong"]))
    assert "no database 99" in tool("import", path, "--to", url(ours), code=1)
    assert (run(ours, "GET k"), run(ours, "PEXPIRETIME k")) == (b"v", LATER), run(ours, "GET k")


def case_logged_scripts(ours: Server) -> None:
    """Scripts run in order with other writes, and their keys do not expire during the import."""
    add = "redis.call('incrby', KEYS[1], 7) redis.call('set', 'undeclared', 1) redis.call('pexpireat', KEYS[2], ARGV[1])"
    double = "redis.call('set', 'copy', redis.call('get', KEYS[1]) * 2) redis.call('set', 'suspended', redis.call('pexpiretime', 'm'))"
    commands = [["SET", "m", 1], ["SET", "undeclared", 0], ["EVAL", add, 2, "n", "m", LATER], ["INCR", "n"], ["SCRIPT", "LOAD", double]]
    commands += [["MULTI"], ["EVALSHA", hashlib.sha1(double.encode()).hexdigest(), 1, "n"], ["EXEC"], ["SCRIPT", "FLUSH"]]
    report = tool("import", aof(ours, "scripts.aof", b"".join(map(resp.encode, commands))), "--to", url(ours), code=3)
    assert "incomplete: 1 keys match" in report and "a script may have changed them" in report, report
    assert (run(ours, "MGET n copy undeclared"), run(ours, "PEXPIRETIME m")) == ([b"8", b"16", b"1"], LATER)
    assert int(run(ours, "GET suspended")) > LATER
    assert "command EVAL" in tool("import", aof(ours, "failing.aof", resp.encode(["EVAL", "error('no')", 0])), "--to", url(ours), code=3)


def case_other_kinds_of_file(ours: Server) -> None:
    files = {"empty.rdb": b"", "dump.rdb.gz": b"\x1f\x8b\x08\0", "zeros.aof": bytes(4096), "redis.conf": b"# port\n", "a.txt": b"SET a b"}
    for name, data in files.items():
        path = Path(ours.folder.name, name)
        path.write_bytes(data)
        cause = f"{name}: the compressed data is damaged" if name.endswith(".gz") else f"{name} is "
        assert cause in tool("import", path, "--to", url(ours), code=1)
    path = Path(ours.folder.name, "empty.aof")
    path.touch()
    tool("import", path, "--to", url(ours))


def case_export_names_omitted_data(ours: Server) -> None:
    path = Path(ours.folder.name, "keys.jsonl")
    export = ["export", "jsonl", path, "--force", "--from", url(ours)]
    assert "not exported" not in tool(*export)
    path.unlink()
    with ours.client() as client:
        client.call("SELECT", 3)
        client.call("FUNCTION", "LOAD", "#!lua name=one\nredis.register_function('one', function() return 1 end)")
        for command in ("KV.PUT k v", "LEASE.GRANT 600000", "JOB.ADD mail hello", "FT.CREATE words SCHEMA word TEXT"):
            assert not isinstance(client.call(*command.split()), resp.Error), command
        assert not isinstance(client.call("SM.DEFINE", "door", 1, '{"states":["shut"],"initial":"shut","transitions":[]}'), resp.Error)
    kinds = ("job queues", "leases and locks", "search indexes", "state machines", "versioned keys")
    omitted = "; ".join(["function libraries, which only the rdb format holds", *(f"{kind} in database 3" for kind in kinds)])
    assert f"not exported: {omitted}\n" in tool(*export, code=1) and not path.exists()
    assert f"not exported: {omitted}\n" in tool(*export, "--allow-incomplete", code=3) and path.exists()
    assert "verified" in tool(*export, "--match", "wanted:*")


def case_restricted_user(ours: Server) -> None:
    """Expiry is not suspended if the user could not restore it."""
    for rule in ("-scan", "-pexpiretime"):
        tool("import", aof(ours, "restricted.aof"), *as_user(ours, rule))
        assert run(ours, "PEXPIRETIME k") == LATER
        overdue = aof(ours, "overdue.aof", resp.encode(["SET", "old", "v", "PXAT", 5]))
        assert "overdue expiry time" in tool("import", overdue, *as_user(ours, rule), code=3)


def case_failed_restore(ours: Server) -> None:
    path = aof(ours, "denied.aof")
    report = tool("import", path, *as_user(ours, "-pexpireat -client|restore-expiry"), code=1)
    assert "warning: imported keys will not expire" in report and "stays suspended if this import is killed" in report, report
    tool("import", path, "--to", url(ours))
    assert run(ours, "PEXPIRETIME k") == LATER


@contextmanager
def running_import(awaited: str, *arguments: object) -> Iterator[subprocess.Popen[str]]:
    """Yields once the import has printed `awaited`, and then kills it."""
    command = [COREWHEEL, "import", *map(str, arguments)]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as importer:
        try:
            assert importer.stderr and any(awaited in line for line in importer.stderr), awaited
            yield importer
        finally:
            importer.kill()


def case_killed_live_import(ours: Server) -> None:
    """The target restores the times of keys and fields. One that became overdue meanwhile expires."""
    run(ours, "FLUSHALL")
    with peer("redis-8.8") as source:
        run(source, f"SET k v PXAT {LATER}; SET lasting v; SELECT 2; HSETEX h PXAT {LATER} FIELDS 1 f v")
        with running_import("caught up", url(source), "--to", url(ours), "--follow"):
            run(source, "DEBUG SET-ACTIVE-EXPIRE 0; SET overdue v PX 1")
            wait_strictly("the overdue key", lambda: run(ours, "EXISTS overdue"), WAIT_S)
            assert run(ours, "PEXPIRETIME k") > LATER
    wait_strictly("the expiry times to be restored", lambda: "restored 3 expiry times" in ours.log(), WAIT_S)
    assert (run(ours, "PEXPIRETIME k"), run(ours, "SELECT 2; HPEXPIRETIME h FIELDS 1 f")) == (LATER, [LATER])
    assert (run(ours, "PEXPIRETIME lasting"), run(ours, "EXISTS overdue")) == (-1, 0)


def case_killed_in_the_base(ours: Server) -> None:
    """The base's keys are overdue and the commands renew them. The target removes them, so the next run needs the stash or starts over."""
    count = 8000  # More than two runs can send to a paused target.
    with peer("redis-7.0", "--appendonly", "yes") as source, source.client() as client:
        client.call("DEBUG", "SET-ACTIVE-EXPIRE", 0)
        client.pipeline_raw([["SET", number, "v", "PX", 1] for number in range(count)])
        client.call("BGREWRITEAOF")
        await_info(source, "aof_rewrite_in_progress:0")
        folder = Path(source.folder.name, "appendonlydir")
        max(folder.glob("*.incr.aof")).write_bytes(b"".join(resp.encode(["PERSIST", number]) for number in range(count)))
        position = Path(f"{folder}.position")
        for has_stash in (True, False):
            # An interrupted run saves a position in the base. The resumed run is killed.
            run(ours, "FLUSHALL; CLIENT PAUSE 30000 WRITE")
            with running_import("expiry is suspended", folder, "--to", url(ours)) as importer:
                importer.send_signal(signal.SIGINT)
                assert importer.stderr and "stopping" in importer.stderr.readline()
                run(ours, "CLIENT UNPAUSE")
                assert importer.wait() == 4
            assert run(ours, "DBSIZE") == 0
            run(ours, "CLIENT PAUSE 30000 WRITE")
            with running_import("expiry is suspended", folder, "--to", url(ours)):
                pass
            run(ours, "CLIENT UNPAUSE")
            wait_strictly("an empty target", lambda: run(ours, "DBSIZE") == 0, WAIT_S)
            if not has_stash:
                # This is the position of a run that was killed after it had put the stashed keys back.
                position.write_text(re.sub(r"stashed_keys = \d+", "", position.read_text()))
            assert ("resuming" if has_stash else "starting over") in tool("import", folder, "--to", url(ours))
            assert run(ours, "DBSIZE") == count


def case_restarted_target(_: Server) -> None:
    """A hot restart hands over the import's connection. After a crash, the next start restores the times."""
    with (
        tempfile.TemporaryDirectory() as folder,
        Server([COREWHEEL, "server", "--dir", folder], cores="0") as ours,
        ours.client() as importer,
    ):
        wait_strictly("startup", lambda: "  durability " in ours.log() and resp.info(importer, "persistence")["loading"] == "0", WAIT_S)
        suspended = LATER + 35_000_000_000_000
        assert importer.pipeline_raw([["CLIENT", "RESTORE-EXPIRY", "ON"], ["SET", "k", "v", "PXAT", suspended]]) == [b"+OK\r\n"] * 2
        wait_strictly("the import marker", Path(folder, "corewheel.importing").exists, WAIT_S)
        os.kill(ours.pid, signal.SIGUSR2)
        wait_strictly("the old process to exit", lambda: not ours.alive(), WAIT_S)
        successor = int(resp.info(importer, "server")["process_id"])
        try:
            assert importer.call("PEXPIRETIME", "k") == suspended
        finally:
            os.kill(successor, signal.SIGKILL)
        assert "restored" not in ours.log()
        ours.start()
        wait_strictly("the import marker to be removed", lambda: not Path(folder, "corewheel.importing").exists(), WAIT_S)
        assert run(ours, "PEXPIRETIME k") == LATER


def case_damaged_file(ours: Server) -> None:
    path = aof(ours, "damaged.aof", resp.encode(["INCR", "n"]) * 2000 + b"garbage\r\n")
    assert "expiry times have been restored" in tool("import", path, "--to", url(ours), code=1)
    assert run(ours, "PEXPIRETIME k") == LATER


def case_interrupted_file(ours: Server) -> None:
    """Keys and fields expire after the signal. The resumed import brings back those that later commands renew."""
    overdue = [["SET", "renewed", "v", "PXAT", 5], ["HSET", "h", "a", 1, "b", 2], ["HPEXPIREAT", "h", 5, "FIELDS", 1, "a"]]
    overdue.append(["PEXPIREAT", "h", LATER])
    renewals = [["PERSIST", "renewed"], ["HPERSIST", "h", "FIELDS", 1, "a"]]
    tail = b"".join(map(resp.encode, [*overdue, *[["INCR", "n"]] * 20000, *renewals]))
    for interruption in (signal.SIGINT, signal.SIGTERM):
        path = aof(ours, "interrupted.aof", tail)
        run(ours, "CLIENT PAUSE 30000 WRITE")
        with running_import("expiry is suspended", path, "--to", url(ours), "--quiet") as importer:
            try:
                importer.send_signal(interruption)
                assert importer.stderr and "stopping" in importer.stderr.readline()
            finally:
                run(ours, "CLIENT UNPAUSE")
            assert importer.wait() == 4
        assert (run(ours, "PEXPIRETIME k"), run(ours, "GET renewed"), run(ours, "HKEYS h")) == (LATER, None, [b"b"])
        assert "verified: 4 keys" in tool("import", path, "--to", url(ours))
        assert (run(ours, "MGET n renewed"), run(ours, "HGET h a"), run(ours, "PEXPIRETIME h")) == ([b"20000", b"v"], b"1", LATER)
        assert not list(path.parent.glob("interrupted.aof.*"))


def case_refused_resume(ours: Server) -> None:
    """A source that refuses PSYNC once must not invalidate the saved position."""
    run(ours, "FLUSHALL")
    with peer("redis-7.0") as source:
        command = ["import", url(source), "--to", url(ours), "--position", f"{source.folder.name}/position"]
        run(source, f"SET k v PXAT {LATER}")
        tool(*command)
        wait_strictly("the importer to disconnect", lambda: b"connected_slaves:0" in run(source, "INFO"), WAIT_S)
        run(source, "INCR n; ACL SETUSER default -psync")
        assert "NOPERM" in tool(*command, code=1)
        assert run(ours, "PEXPIRETIME k") == LATER
        run(source, "ACL SETUSER default +psync")
        tool(*command)
        assert run(ours, "GET n") == b"1"


if __name__ == "__main__":
    cases = [
        case_non_empty_target,
        case_restricted_user,
        case_failed_restore,
        case_damaged_file,
        case_interrupted_file,
        case_refused_resume,
        case_missing_database,
        case_logged_scripts,
        case_other_kinds_of_file,
        case_export_names_omitted_data,
        case_killed_live_import,
        case_killed_in_the_base,
        case_restarted_target,
    ]
    with Server([COREWHEEL, "server"]) as corewheel:
        run_functions(with_arguments(cases, corewheel))

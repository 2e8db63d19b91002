"""A server must not lose sight of a read-through sink: its keys would look absent, and `INCR` would replace their rows."""

import contextlib
import shutil
import signal
import sqlite3
import subprocess
from pathlib import Path

from connect._read_through import ReadThrough, assert_fenced, cache, error_of
from connect._sink import Sqlite, connect, pipeline, rows, sinks
from judge import resp
from judge.connectors import call, corewheel, crash
from judge.polling import TIMEOUT_S, wait_for
from judge.process import suspend
from judge.program import COREWHEEL
from judge.server import Server
from judge.suite import run_functions

CREATE = ["SINK", "CREATE", "rows", "k:", "READTHROUGH", 100, 0]
SINK = ["--prefix=k:", "--read-through"]


def replication(server: Server) -> dict[str, str]:
    with server.client() as client:
        return dict(resp.info(client, "replication"))


def directory_of(server: Server) -> str:
    return str(server.words[server.words.index("--dir") + 1])


def a_sink_needs_a_directory() -> None:
    with corewheel(durable=False) as server:
        assert "needs a server with --dir" in connect("sink", Sqlite(), server, *SINK, "--once", status=1)
        assert not sinks(server)


def a_sink_needs_a_log() -> None:
    with corewheel("--durability", "periodic:1000 1=none") as server, server.client() as other:
        other.call("SELECT", 1)
        assert "durability none" in str(other.call(*CREATE))
        call(server, *CREATE)
        for change in ("CONFIG SET durability none", "CONFIG SET appendonly no", "NAMESPACE CONFIG 0 durability none"):
            assert "sink rows cannot have durability none" in error_of(server, *change.split()), change
        call(server, "CONFIG", "SET", "durability", "batch 2=none")
        call(server, "SET", "k:unsent", 1)
        server.stop()
        command = [COREWHEEL, "server", "--port", str(server.port), "--dir", directory_of(server)]
        with corewheel(durable=False) as primary:
            for flag, cause in (("--durability=none", "durability none"), (f"--replicaof=127.0.0.1 {primary.port}", "a replica")):
                result = subprocess.run([*command, flag], capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
                assert result.returncode > 0 and "sink rows" in result.stderr and cause in result.stderr, result
            server.start()
            assert wait_for("recovery", lambda: call(server, "GET", "k:unsent")) == b"1"
        call(server, "SINK", "DROP", "rows", "FORCE")
        call(server, "CONFIG", "SET", "durability", "none")


def replicas_are_refused_in_both_orders() -> None:
    with corewheel() as primary, corewheel(durable=False) as replica:
        call(replica, "REPLICAOF", "127.0.0.1", primary.port)
        wait_for("the link", lambda: replication(replica)["master_link_status"] == "up")
        assert "use a replica set" in error_of(primary, *CREATE)
        assert not sinks(primary)

        call(replica, "REPLICAOF", "NO", "ONE")
        wait_for("the sink", lambda: call(primary, *CREATE))
        call(replica, "REPLICAOF", "127.0.0.1", primary.port)
        wait_for("the refusal", lambda: "use a replica set" in replication(replica).get("master_link_trouble", ""))
        assert "sink rows" in error_of(primary, "SYNC")
        # An RDB file is still available.
        with primary.client() as client:
            client.call("REPLCONF", "rdb-only", 1)
            assert client.call("PSYNC", "?", -1).startswith(b"FULLRESYNC")

        call(primary, "SINK", "DROP", "rows", "FORCE")
        call(replica, "CLIENT", "KILL", "TYPE", "master")
        wait_for("the link", lambda: replication(replica)["master_link_status"] == "up")


def a_lost_directory_overwrites_no_row() -> None:
    database = Sqlite()
    data = Path(database.folder.name) / "data"
    with corewheel("--dir", str(data), durable=False) as server, ReadThrough(database, server) as sink:
        call(server, "SET", "k:n", 1000)
        sink.wait_equal(server)
        stored = rows(database)
        sink.process.send_signal(signal.SIGSTOP)
        server.kill()
        shutil.rmtree(data)
        server.start()
        assert wait_for("a write", lambda: call(server, "INCR", "k:n")) == 1
        sink.process.send_signal(signal.SIGCONT)
        sink.wait_failure("--reset")
        # The flush has set the key aside for the sink.
        call(server, "FLUSHDB")
        assert "--reset" in connect("sink", database, server, *SINK, "--once", status=1)
        connect("sink", database, server, *SINK, "--reset")
        assert rows(database) == stored
        sink.start()
        assert wait_for("the row", lambda: call(server, "INCR", "k:n")) == 1001


def a_directory_that_returns_serves_no_old_value() -> None:
    database = Sqlite()
    root = Path(database.folder.name)
    for directory, value in (("real", 1), ("empty", 2)):
        flags = ["--dir", str(root / directory), "--read-through-prefixes", "k:"]
        with corewheel(*flags, durable=False) as server, ReadThrough(database, server) as sink:
            assert wait_for("the row", lambda: call(server, "INCR", "k:balance")) == value  # noqa: B023
            sink.wait_equal(server)
    with corewheel("--dir", str(root / "real"), durable=False) as server:
        assert "--discard-keys" in connect("sink", database, server, *SINK, "--once", status=1)
        with server.client() as client:
            wait_for("the fence", lambda: isinstance(client.call("GET", "k:balance"), resp.Error))
        assert_fenced(server, "suspended")
        connect("sink", database, server, *SINK, "--reset", "--discard-keys")
        with ReadThrough(database, server):
            assert wait_for("the row", lambda: call(server, "INCR", "k:balance")) == 3


def another_table_answers_no_load() -> None:
    database, mistyped = Sqlite(), Sqlite()
    named = [*SINK, "--name=carts"]
    with cache(database, name="carts") as (server, sink):
        call(server, "SET", "k:evicted", 1000)
        sink.wait_equal(server)
        sink.stop()
        call(server, "FLUSHDB")
        call(server, "SET", "k:unsent", 1)
        for _ in range(2):
            assert "lacks rows" in connect("sink", mistyped, server, *named, "--once", status=1)
        assert not rows(mistyped)
        sink.start()
        assert wait_for("the row", lambda: call(server, "INCR", "k:evicted")) == 1001
        sink.wait_equal(server)

        sink.stop()
        database.sql("DROP TABLE corewheel_keys")
        assert "--reset --take-over" in connect("sink", database, server, *named, "--once", status=1)
        connect("sink", database, server, *named, "--reset", "--take-over")
        connect("sink", database, server, *named, "--once")
        assert set(rows(database)) == {b"k:evicted", b"k:unsent"}


def copy_database(source: Sqlite, target: Sqlite) -> None:
    """Open connections to the target see its new content, as they would behind a pooler after a failover."""
    with contextlib.closing(sqlite3.connect(source.path)) as reader, contextlib.closing(sqlite3.connect(target.path, TIMEOUT_S)) as writer:
        reader.backup(writer)


def a_table_that_lost_commits_answers_no_load() -> None:
    database, old, current = Sqlite(), Sqlite(), Sqlite()
    with cache(database, load_timeout_ms=1000) as (server, sink):
        call(server, "SET", "k:balance", 1)
        sink.wait_equal(server)
        sink.stop()
        copy_database(database, old)
        call(server, "SET", "k:balance", 2)
        call(server, "FLUSHDB")
        connect("sink", database, server, *SINK, "--once")
        copy_database(database, current)
        sink.start()
        wait_for("a load", lambda: call(server, "EXISTS", "k:absent") == 0)

        copy_database(old, database)
        assert "TRYAGAIN" in error_of(server, "GET", "k:balance")
        sink.wait_failure("lacks rows")
        sink.refuses("lacks rows")

        copy_database(current, database)
        sink.start()
        assert wait_for("the row", lambda: call(server, "GET", "k:balance")) == b"2"
        sink.stop()

        copy_database(old, database)
        call(server, "FLUSHDB")
        connect("sink", database, server, *SINK, "--reset", "--take-over")
        sink.start()
        assert wait_for("the old row", lambda: call(server, "GET", "k:balance")) == b"1"


def a_competitor_with_an_old_cursor_stands_by() -> None:
    database = Sqlite()
    with cache(database) as (server, first), ReadThrough(database, server) as second:
        second.wait_log()
        # The lock keeps it from being suspended inside a write of its own.
        with contextlib.closing(sqlite3.connect(database.path, TIMEOUT_S)) as lock:
            lock.execute("BEGIN IMMEDIATE")
            suspend(second.process.pid)
        call(server, "SET", "k:balance", 1)
        first.wait_equal(server)
        wait_for("the acknowledgement", lambda: not sinks(server)[0]["pending"])
        first.stop()
        second.process.send_signal(signal.SIGCONT)
        second.wait_log("standing by")
        call(server, "SET", "k:balance", 2)
        second.wait_equal(server)


def a_required_prefix_waits_for_its_sink() -> None:
    database = Sqlite()
    data = Path(database.folder.name) / "data"
    flags = ["--dir", str(data), "--read-through-prefixes", "k: shop=cart:"]
    with corewheel(*flags, durable=False) as server:
        assert_fenced(server, "has no sink")
        assert pipeline(server, [["SELECT", 1], ["SET", "k:n", 1]])[1] == b"OK"
        call(server, "NAMESPACE", "CREATE", "shop")
        with server.client() as client:
            client.call("SELECT", "shop")
            assert "has no sink" in str(client.call("GET", "cart:1"))
        with ReadThrough(database, server) as sink:
            wait_for("the sink", lambda: call(server, "SET", "k:n", 1000))
            sink.wait_equal(server)
            sink.process.send_signal(signal.SIGSTOP)
            server.kill()
            shutil.rmtree(data)
            server.start()
            assert_fenced(server, "has no sink")
            sink.process.send_signal(signal.SIGCONT)
            assert wait_for("the row", lambda: call(server, "INCR", "k:n")) == 1001
        assert "pattern" in error_of(server, "CONFIG", "SET", "read-through-prefixes", "k:*")
        call(server, "CONFIG", "SET", "read-through-prefixes", "k: late:")
        assert "has no sink" in error_of(server, "GET", "late:1")
        call(server, "CONFIG", "SET", "read-through-prefixes", "")
        assert call(server, "GET", "late:1") is None


def keys_never_look_absent_after_a_restore() -> None:
    def tool(*arguments: str) -> None:
        subprocess.run([COREWHEEL, *arguments], capture_output=True, check=True)

    database = Sqlite()
    root = database.folder.name
    with cache(database) as (server, sink):
        pipeline(server, [["SET", "k:evicted", 5], ["FLUSHDB"], ["SET", "k:n", 1]])
        tool("backup", "create", "--dir", directory_of(server), "--to", f"{root}/store")
        call(server, "SET", "k:n", 2)
        wait_for("the rows", lambda: rows(database).get(b"k:n") == ("string", b"2", None))
    for name, value in (("rows", 3), ("keys", 2)):
        tool("restore", "--from", f"{root}/store", "--dir", f"{root}/{name}")
        with corewheel("--dir", f"{root}/{name}", durable=False) as server:
            assert "--reset" in connect("sink", database, server, *SINK, "--once", "--load-timeout-ms=100", status=1)
            assert "--discard-keys" in connect("sink", database, server, *SINK, "--reset", status=1)
            if name == "rows":
                call(server, "FLUSHDB")
            connect("sink", database, server, *SINK, "--reset", "--load-timeout-ms=100", *["--take-over"] * (name == "keys"))
            crash(server)
            wait_for("an error", lambda: error_of(server, "INCR", "k:evicted").startswith("TRYAGAIN"))
            with ReadThrough(database, server, delete_on_flush=True) as sink:
                sink.wait_log()
                assert wait_for("loads", lambda: call(server, "GET", "k:evicted")) == b"5"
                assert call(server, "INCR", "k:n") == value
                sink.wait_equal(server)


if __name__ == "__main__":
    refusals = [a_sink_needs_a_directory, a_sink_needs_a_log, replicas_are_refused_in_both_orders]
    losses = [a_lost_directory_overwrites_no_row, a_required_prefix_waits_for_its_sink, keys_never_look_absent_after_a_restore]
    tables = [another_table_answers_no_load, a_table_that_lost_commits_answers_no_load, a_competitor_with_an_old_cursor_stands_by]
    run_functions([*refusals, *losses, a_directory_that_returns_serves_no_old_value, *tables])

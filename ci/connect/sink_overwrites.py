"""A sink never replaces a row with a value that was computed without it, and its file is private."""

import os
import stat
from pathlib import Path

from connect._sink import Database, Sink, Sqlite, connect, keys, pipeline, rows, sinks
from judge.connectors import call, corewheel, crash, new_source
from judge.suite import run_functions

ONCE = ("--prefix=k:", "--once")


def values(database: Database) -> dict[bytes, bytes]:
    return {key: value for key, (_, value, _) in rows(database).items()}


def eviction_is_refused() -> None:
    database = Sqlite()
    refusal = "evicts keys"
    with corewheel(durable=False) as server:
        call(server, "SET", "k:total", 1000)
        for server_policy, own_policy in [("noeviction", "volatile-lru"), ("allkeys-lru", "default")]:
            call(server, "CONFIG", "SET", "maxmemory-policy", server_policy)
            call(server, "NAMESPACE", "CONFIG", 0, "eviction", own_policy)
            assert refusal in connect("sink", database, server, *ONCE, status=1)
        assert not sinks(server)
        call(server, "NAMESPACE", "CONFIG", 0, "eviction", "noeviction")
        with Sink(database, server) as sink:
            sink.wait_equal(server)
            call(server, "NAMESPACE", "CONFIG", 0, "eviction", "default")
            call(server, "SET", "k:total", 1)
            sink.wait_failure(refusal)
        assert values(database) == {b"k:total": b"1000"}
        connect("sink", database, server, *ONCE, "--allow-overwrite")
        assert values(database) == {b"k:total": b"1"}


def a_flush_stops_the_sink_once_earlier_changes_have_arrived() -> None:
    # Each group fills several pages.
    unread = {b"k:unread%d" % number: b"x" * 100_000 for number in range(30)}
    with new_source() as database, corewheel(durable=False) as server:
        call(server, "SET", "k:total", 1000)
        connect("sink", database, server, *ONCE)
        pipeline(server, [*(["SET", *pair] for pair in unread.items()), ["FLUSHDB"], ["INCR", "k:total"]])
        pipeline(server, (["SET", f"k:later{number}", "y" * 100_000] for number in range(30)))
        for _attempt in range(2):
            assert "load --replace" in connect("sink", database, server, *ONCE, status=1)
            assert values(database) == unread | {b"k:total": b"1000"}
        connect("load", database, server, "--replace")
        connect("sink", database, server, *ONCE, "--take-over")
        assert call(server, "INCR", "k:total") == 1001
        connect("sink", database, server, *ONCE)
        assert rows(database) == keys(server) and len(rows(database)) == 61


def a_write_between_two_unread_flushes_replaces_no_row() -> None:
    database = Sqlite()
    with corewheel() as server:
        call(server, "SET", "k:total", 1000)
        connect("sink", database, server, *ONCE)
        pipeline(server, [["INCR", "k:total"], *[["FLUSHDB"], ["INCR", "k:total"]] * 3, ["WAITAOF", 1, 0, 0]])
        crash(server)
        assert "load --replace" in connect("sink", database, server, *ONCE, status=1)
        assert values(database) == {b"k:total": b"1001"}


def a_stopped_sink_can_still_delete_the_rows() -> None:
    database = Sqlite()
    with corewheel(durable=False) as server, Sink(database, server) as sink:
        sink.wait_log()
        # Without rows, there is nothing to protect.
        call(server, "FLUSHDB")
        call(server, "SET", "k:old", 1)
        sink.wait_equal(server)
        pipeline(server, [["SELECT", 1], ["SET", "k:new", 2], ["SWAPDB", 0, 1]])
        sink.wait_failure("--delete-on-flush")
        connect("sink", database, server, *ONCE, "--delete-on-flush")
        assert values(database) == {b"k:new": b"2"}
        # A takeover ends once the sink has caught up.
        with Sink(database, server, take_over=True) as successor:
            successor.wait_log()
            pipeline(server, [["FLUSHDB"], ["INCR", "k:new"]])
            successor.wait_failure("load --replace")
        assert values(database) == {b"k:new": b"2"}


def lost_data_replaces_no_row() -> None:
    database = Sqlite()
    with corewheel(durable=False) as server, Sink(database, server) as sink:
        call(server, "SET", "k:total", 1000)
        sink.wait_equal(server)
        crash(server)
        call(server, "INCR", "k:total")
        sink.wait_failure("load --replace")
        call(server, "FLUSHDB")
        assert "--take-over" in connect("sink", database, server, *ONCE, status=1)
        assert values(database) == {b"k:total": b"1000"}


def a_new_sink_replaces_no_row() -> None:
    database = Sqlite()
    with corewheel() as server:
        call(server, "SET", "k:total", 1000)
        connect("sink", database, server, *ONCE)
        connect("sink", database, server, "--prefix=k:", "--drop")
        pipeline(server, [["FLUSHDB"], ["INCR", "k:total"]])
        for flags in ([], ["--read-through"]):
            assert "--take-over" in connect("sink", database, server, *ONCE, *flags, status=1)
        assert values(database) == {b"k:total": b"1000"} and not sinks(server)
        call(server, "DEL", "k:total")
        with Sink(database, server, read_through=True) as sink:
            sink.wait_log()
            assert call(server, "INCR", "k:total") == 1001


def the_database_is_private() -> None:
    database = Sqlite()
    os.umask(0o022)
    with corewheel(durable=False) as server, Sink(database, server) as sink:
        sink.wait_log()
        modes = {file.suffix: stat.S_IMODE(file.stat().st_mode) for file in Path(database.folder.name).iterdir()}
        assert modes == {".db": 0o600, ".db-wal": 0o600, ".db-shm": 0o600}


if __name__ == "__main__":
    cases = [
        eviction_is_refused,
        a_flush_stops_the_sink_once_earlier_changes_have_arrived,
        a_write_between_two_unread_flushes_replaces_no_row,
        a_stopped_sink_can_still_delete_the_rows,
        lost_data_replaces_no_row,
        a_new_sink_replaces_no_row,
        the_database_is_private,
    ]
    run_functions(cases)

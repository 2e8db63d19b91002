"""A sink survives flushes, reports what its table lacks, and does not share the table with another cluster."""

import subprocess
from pathlib import Path

from connect._sink import Database, Sink, Sqlite, connect, in_both, keys, pipeline, rows, sinks
from judge.connectors import Source, call, corewheel, crash, new_source
from judge.polling import wait_for
from judge.program import COREWHEEL
from judge.server import Server
from judge.suite import run_functions, with_fixture
from judge.volumes import restore_snapshot, take_snapshot

ONCE = ("--prefix=k:", "--once")
KEY_BYTES_MAX = 16 << 10
SAVED_BYTES_MAX = 16 << 20
TAKEOVER = "or is another cluster"
CONFLICT = "another cluster writes"


def wait_backlog(server: Server, changes: int) -> None:
    wait_for("the backlog", lambda: [(sink["pending"], sink["copying_partitions"]) for sink in sinks(server)] == [(changes, 0)])


def flushes_lose_no_unread_change(_: Source) -> None:
    database = Sqlite()
    with corewheel() as server:
        for command in ["FLUSHALL", "FLUSHDB", "SWAPDB 0 1"]:
            pipeline(server, [["SET", "k:deleted", 1], ["SET", "k:changed", 1]])
            connect("sink", database, server, *ONCE, "--allow-overwrite")
            pipeline(server, [["DEL", "k:deleted"], ["SET", "k:changed", command * 400_000], ["HSET", f"k:{command}", "f", "v"]])
            expected = rows(database) | keys(server)
            del expected[b"k:deleted"]
            call(server, *command.split())
            call(server, "WAITAOF", 1, 0, 0)
            crash(server)
            wait_backlog(server, 3)
            assert "--delete-on-flush" in connect("sink", database, server, *ONCE, "--allow-overwrite")
            assert rows(database) == expected and not keys(server)
            wait_backlog(server, 0)
        call(server, "EVAL", "redis.call('SET', KEYS[1], 1) redis.call('FLUSHDB')", 1, "k:script")
        pipeline(server, [["MULTI"], ["SET", "k:multi", 1], ["FLUSHALL"], ["EXEC"]])
        connect("sink", database, server, *ONCE, "--allow-overwrite")
        assert rows(database).keys() == expected.keys() | {b"k:script", b"k:multi"}


def a_flush_that_cannot_save_the_backlog_changes_no_shard(_: Source) -> None:
    names = [f"k:{number}" for number in range(20)]
    with corewheel(durable=False) as server, server.client() as client:
        connect("sink", Sqlite(), server, *ONCE, "--name=behind")
        pipeline(server, [*(["SET", name, 1] for name in names), ["SETRANGE", "k:large", SAVED_BYTES_MAX, "x"]])
        for commands in (["FLUSHALL"], ["SWAPDB 1 0"], ["EVAL redis.call('FLUSHDB') 0"], ["MULTI", "FLUSHDB", "EXEC"]):
            assert b"SINK DROP" in client.pipeline_raw([command.split() for command in commands])[-1], commands
            assert client.call("EXISTS", *names) == len(names)
        pipeline(server, [["SELECT", 1], ["FLUSHDB"], ["SELECT", 0], ["SINK", "DROP", "behind"], ["FLUSHALL"]])


def a_restored_server_overwrites_no_row(_: Source) -> None:
    def tool(*arguments: str) -> str:
        return subprocess.run([COREWHEEL, *arguments], capture_output=True, text=True, check=True).stdout.strip()

    database = Sqlite()
    root = database.folder.name
    backups = []
    with corewheel("--dir", f"{root}/data", durable=False) as server:
        # The first backup predates the sink.
        for value in ("oldest", "old", "new"):
            call(server, "SET", "k:1", value)
            backups.append(tool("backup", "create", "--dir", f"{root}/data", "--to", f"{root}/store"))
            connect("sink", database, server, *ONCE)
        expected = keys(server)
    for backup in backups[:2]:
        tool("restore", "--from", f"{root}/store", "--backup", backup, "--dir", f"{root}/{backup}")
        with corewheel("--dir", f"{root}/{backup}", durable=False) as restored:
            assert "SUSPENDED" in connect("sink", database, restored, *ONCE, "--take-over", status=1)
            assert rows(database) == expected
    with corewheel("--dir", f"{root}/{backups[1]}", durable=False) as restored:
        connect("load", database, restored, "--replace")
        assert "restored" in sinks(restored)[0]["error"]
        connect("sink", database, restored, "--prefix=k:", "--drop")
        connect("sink", database, restored, *ONCE, "--take-over")
        assert rows(database) == keys(restored) == expected


def a_volume_snapshot_overwrites_no_row(_: Source) -> None:
    database = Sqlite()
    data = Path(database.folder.name) / "data"
    snapshot = data.with_name("snapshot")
    with corewheel("--dir", str(data), durable=False) as server:
        call(server, "SET", "k:1", "old")
        connect("sink", database, server, *ONCE)
        server.kill()
        take_snapshot(data, snapshot)
        server.start()
        wait_for("the write", lambda: call(server, "SET", "k:1", "new"))
        connect("sink", database, server, *ONCE)
        expected = keys(server)

        server.kill()
        restore_snapshot(snapshot, data)
        server.start()
        for _attempt in range(2):
            assert "load --replace" in connect("sink", database, server, *ONCE, status=1)
            assert rows(database) == expected
            call(server, "APPEND", "k:1", "!")
            crash(server)
        wait_for("recovery", lambda: call(server, "GET", "k:1") == b"old!!")
        connect("load", database, server, "--replace")
        connect("sink", database, server, "--prefix=k:", "--drop")
        connect("sink", database, server, *ONCE, "--take-over")
        assert rows(database) == keys(server) == expected


@in_both
def a_table_that_lost_commits_loses_the_rows_of_deleted_keys(database: Database) -> None:
    def copy_tables(source: str, target: str) -> None:
        for table in ("keys", "sinks"):
            database.sql(f"CREATE TABLE IF NOT EXISTS {target}_{table} AS SELECT * FROM {source}_{table}")
            database.sql(f"DELETE FROM {target}_{table}")
            database.sql(f"INSERT INTO {target}_{table} SELECT * FROM {source}_{table}")

    # More than one batch of keys.
    names = [f"k:{number}" for number in range(1500)]
    with corewheel(durable=False) as server:
        pipeline(server, (["SET", name, "old"] for name in names))
        connect("sink", database, server, *ONCE)
        copy_tables("corewheel", "backup")
        old = rows(database)
        pipeline(server, [["DEL", *names[1::2]], ["MSET", "k:0", "new", "k:added", "new"]])
        connect("sink", database, server, *ONCE)
        copy_tables("backup", "corewheel")
        assert "--take-over" in connect("sink", database, server, *ONCE, "--allow-overwrite", status=1)
        assert rows(database) == old
        assert "has lost commits" in connect("sink", database, server, *ONCE)
        assert rows(database) == keys(server)

        # The rows of flushed keys stay, also once the sink has stopped at the flush.
        call(server, "FLUSHDB")
        copy_tables("backup", "corewheel")
        assert "load --replace" in connect("sink", database, server, *ONCE, status=1)
        copy_tables("corewheel", "backup")
        call(server, "SET", "k:0", "later")
        for _attempt in range(2):
            assert "load --replace" in connect("sink", database, server, *ONCE, status=1)
        copy_tables("backup", "corewheel")
        assert "load --replace" in connect("sink", database, server, *ONCE, status=1)
        assert rows(database) == old


def long_keys_stop_the_sink(_: Source) -> None:
    database = Sqlite()
    longest = "k:".ljust(KEY_BYTES_MAX, "x")
    refusal = "a key above 16 KiB"
    with corewheel() as server:
        call(server, "MSET", longest, 1, longest + "a", 2, longest + "bc", 3, "other" + longest, 4)
        call(server, "ACL", "SETUSER", "default", "-scan")
        assert refusal in connect("sink", database, server, *ONCE, status=1)
        call(server, "DEL", longest + "a")
        Sink(database, server).refuses(refusal)
        call(server, "DEL", longest + "bc")
        with Sink(database, server, delete_on_flush=True) as sink:
            sink.wait_equal(server)
            assert rows(database).keys() == {longest.encode()}
            pipeline(server, [["SELECT", 1], ["SET", longest + "a", 2], ["SWAPDB", 0, 1]])
            sink.wait_failure(refusal)
        Sink(database, server, delete_on_flush=True).refuses(refusal)


def lost_data_causes_a_warning(_: Source) -> None:
    database = Sqlite()
    with corewheel(durable=False) as server, Sink(database, server) as sink:
        sink.wait_log()
        assert TAKEOVER not in sink.log()
        crash(server)
        call(server, "SET", "k:1", "a")
        sink.wait_equal(server)
        assert TAKEOVER in sink.log()


@in_both
def a_cluster_stops_once_another_has_written_its_table(database: Database) -> None:
    with corewheel() as server, corewheel() as other, Sink(database, server) as sink:
        call(server, "SET", "k:1", "first")
        sink.wait_equal(server)
        wait_backlog(server, 0)
        call(other, "SET", "k:1", "other")
        assert "--take-over" in connect("sink", database, other, *ONCE, status=1)
        assert rows(database) == keys(server)
        assert TAKEOVER in connect("sink", database, other, *ONCE, "--take-over")
        call(server, "SET", "k:2", "retained")
        sink.wait_failure(CONFLICT)
        connect("sink", database, server, *ONCE, "--take-over")
        assert rows(database) == keys(server)


def a_table_that_is_being_written_is_refused(source: Source) -> None:
    with corewheel() as server, corewheel() as other:
        call(server, "SET", "k:1", "first")
        call(other, "SET", "k:1", "other")
        connect("sink", source, server, *ONCE)
        # The cursor differs at every read, like that of a busy connector, however slow the machine is.
        source.sql("ALTER TABLE corewheel_sinks RENAME TO stored; CREATE SEQUENCE commits")
        cursor = "substr(cursor, 1, length(cursor) - 8) || int8send(nextval('commits'))"
        source.sql(f"CREATE VIEW corewheel_sinks AS SELECT table_name, prefix, namespace, name, {cursor} AS cursor FROM stored")
        assert CONFLICT in connect("sink", source, other, *ONCE, status=1)
        assert rows(source) == keys(server)


def a_failure_after_catching_up_ends_at_the_limit(source: Source) -> None:
    with corewheel() as server:
        call(server, "SET", "k:a", 1, "EX", 1000)
        connect("sink", source, server, *ONCE)
        read_only = f"postgres://postgres@127.0.0.1:{source.port}/postgres?options=-c%20default_transaction_read_only%3Don"
        for flags in (ONCE, ["--prefix=k:"]):
            log = connect("sink", read_only, server, *flags, "--retry-for=1", status=1)
            assert "read-only transaction" in log and "retried for 1 s" in log, log


if __name__ == "__main__":
    cases = [
        flushes_lose_no_unread_change,
        a_flush_that_cannot_save_the_backlog_changes_no_shard,
        a_restored_server_overwrites_no_row,
        a_volume_snapshot_overwrites_no_row,
        a_table_that_lost_commits_loses_the_rows_of_deleted_keys,
        long_keys_stop_the_sink,
        lost_data_causes_a_warning,
        a_cluster_stops_once_another_has_written_its_table,
        a_table_that_is_being_written_is_refused,
        a_failure_after_catching_up_ends_at_the_limit,
    ]
    run_functions(with_fixture(new_source, cases))

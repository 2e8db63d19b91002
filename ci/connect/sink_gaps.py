"""A sink reports what its table lacks, and does not share the table with another cluster."""

from connect._harness import Source, call, corewheel, crash, run
from connect._sink import Database, Sink, Sqlite, connect, in_both, keys, rows, sinks
from judge.replica_set import wait_for
from judge.server import Server

ONCE = ("--prefix=k:", "--once")
KEY_BYTES_MAX = 16 << 10
TAKEOVER = "or is another cluster"
CONFLICT = "another cluster writes"


def wait_backlog(server: Server, changes: int) -> None:
    wait_for("the backlog", lambda: [(sink["pending"], sink["copying_partitions"]) for sink in sinks(server)] == [(changes, 0)])


def flushes_keep_rows_and_count_unread_changes(_: Source) -> None:
    database = Sqlite()
    with corewheel() as server:
        for count, command in enumerate(["FLUSHALL", "FLUSHDB", "SWAPDB 0 1"], 1):
            call(server, "SET", f"k:{count}", "a")
            connect("sink", database, server, *ONCE)
            wait_backlog(server, 0)
            call(server, *command.split())
            log = connect("sink", database, server, *ONCE)
            assert "--delete-on-flush" in log and "lost" not in log, log

            call(server, "DEL", f"k:{count}")
            call(server, "SET", "k:unread", "a")
            wait_backlog(server, 2)
            # The first swap has left a key in database 1.
            call(server, *command.replace("0 1", "0 2").split())
            assert "up to 2 changes that the sink had not read are lost" in connect("sink", database, server, *ONCE, status=1)
            assert len(rows(database)) == count
        call(server, "ACL", "SETUSER", "default", "-region")
        call(server, "FLUSHDB")
        assert "counting them needs +region|status" in connect("sink", database, server, *ONCE, status=1)


def long_keys_are_counted(_: Source) -> None:
    database = Sqlite()
    longest = "k:".ljust(KEY_BYTES_MAX, "x")
    with corewheel() as server:
        call(server, "MSET", longest, 1, longest + "a", 2, longest + "bc", 3, "other" + longest, 4)
        assert "2 keys are not copied" in connect("sink", database, server, *ONCE, status=1)
        assert rows(database).keys() == {longest.encode()}
        with Sink(database, server, delete_on_flush=True) as sink:
            sink.wait_log()
            call(server, "SWAPDB", 0, 1)
            sink.wait_equal(server)
            call(server, "SWAPDB", 0, 1)
            sink.wait_log("2 keys are not copied")
        call(server, "ACL", "SETUSER", "default", "-scan")
        assert "needs +scan" in connect("sink", Sqlite(), server, *ONCE)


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
        assert TAKEOVER in connect("sink", database, other, *ONCE)
        call(server, "SET", "k:2", "retained")
        sink.wait_failure(CONFLICT)
        connect("sink", database, server, *ONCE)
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


run(
    [
        flushes_keep_rows_and_count_unread_changes,
        long_keys_are_counted,
        lost_data_causes_a_warning,
        a_cluster_stops_once_another_has_written_its_table,
        a_table_that_is_being_written_is_refused,
    ]
)

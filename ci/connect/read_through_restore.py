"""The tools lead from a restore to the table's rows, refuse the steps that would lose them, and report a sink that loads nothing."""

import json
import signal
from pathlib import Path

from connect._read_through import ReadThrough, assert_fenced, cache, error_of, http_get
from connect._sink import Sqlite, connect, pipeline, rows, sinks
from judge.connectors import call, corewheel
from judge.polling import TIMEOUT_S, wait_for
from judge.program import run_tool, tool_outcome
from judge.server import Server
from judge.suite import run_functions

SINK = ["--prefix=k:", "--read-through"]
RESET = [*SINK, "--reset", "--discard-keys"]
ADVICE = "--read-through --reset --discard-keys"
SMALL = ["--maxmemory", "6mb", "--maxmemory-policy", "allkeys-lru"]
ALERTS = Path(__file__).parents[2] / "packaging/observe/alerts.yaml"
UP = "corewheel_sink_read_through_up"


def doctor(server: Server) -> list[dict[str, str]]:
    """The findings about sinks."""
    report = json.loads(tool_outcome(server.port, "doctor", "-o", "json", timeout_s=TIMEOUT_S)[1])
    return [finding for finding in report["findings"] if finding["measured"].startswith("sink")]


def a_restore_continues_from_the_table() -> None:
    database = Sqlite()
    root = database.folder.name
    with cache(database, *SMALL) as (server, sink):
        for index in range(400):
            wait_for("capacity", lambda: call(server, "SET", f"k:{index}", "x" * 20_000))  # noqa: B023
        sink.stop()
        wait_for("capacity", lambda: call(server, "MSET", "k:balance", 100, "k:deleted", 1))
        pipeline(server, [["SELECT", 1], ["SET", "k:tenant", "kept"]])
        run_tool("backup", "create", "--dir", server.words[server.words.index("--dir") + 1], "--to", f"{root}/store")
        sink.start()
        pipeline(server, [["SET", "k:balance", 999], ["DEL", "k:deleted"], ["SET", "k:cold", 1000]])
        wait_for("the rows", lambda: b"k:cold" in rows(database) and not sinks(server)[0]["pending"])
    stored = rows(database)
    run_tool("restore", "--from", f"{root}/store", "--dir", f"{root}/data")
    with corewheel("--dir", f"{root}/data", *SMALL, durable=False) as server:
        wait_for("the backup", lambda: call(server, "SET", "other", "kept"))
        assert_fenced(server, "suspended")
        messages = [
            connect("sink", database, server, *SINK, "--once", status=1),
            connect("load", database, server, "--replace", status=1),
            connect("sink", database, server, "--prefix=k:", "--drop", status=1),
            error_of(server, "SINK", "DROP", sinks(server)[0]["name"]),
            str(doctor(server)),
        ]
        for message in messages:
            assert ADVICE in message and "load --replace" not in message, message
        assert call(server, "KEYS", "k:balance") == [b"k:balance"]
        connect("load", database, server, "--prefix=unrelated:")

        connect("sink", database, server, *RESET)
        with ReadThrough(database, server, load_timeout_ms=60_000, delete_on_flush=True) as sink:
            sink.wait_log()
            assert rows(database) == stored
            assert wait_for("loads", lambda: call(server, "INCR", "k:cold")) == 1001
            assert call(server, "MGET", "k:balance", "k:deleted", "other") == [b"999", None, b"kept"]
            assert all(call(server, "STRLEN", f"k:{index}") == 20_000 for index in range(0, 400, 20))
            assert pipeline(server, [["SELECT", 1], ["GET", "k:tenant"]])[1] == b"kept"


def discarded_keys_never_reach_the_table() -> None:
    database = Sqlite()
    with cache(database) as (server, sink):
        call(server, "MSET", "k:a", 1, "k:b", 2)
        sink.wait_equal(server)
        stored = rows(database)
        # This user's reset fails after it has deleted one of the keys.
        call(server, "ACL", "SETUSER", "ops", "on", ">pw", "~*", "+@all", "-sink|discard", "(+sink|discard ~k:a)")
        assert "NOPERM" in connect("sink", database, server, *RESET, "--user=ops", "-a", "pw", status=1)
        sink.wait_failure("reset of the sink is unfinished")
        assert "unfinished" in connect("sink", database, server, *SINK, "--once", status=1)
        connect("sink", database, server, *RESET)
        connect("sink", database, server, *SINK, "--once")
        assert rows(database) == stored and call(server, "DBSIZE") == 0


def discarded_keys_come_back_beside_other_sinks() -> None:
    """Another sink keeps the namespace's change index in use. If it covers the keys, it also retains their deletions."""
    for other_prefix in (None, "other:", "k:"):
        database = Sqlite()
        with cache(database) as (server, sink):
            if other_prefix:
                call(server, "SINK", "CREATE", "stopped", other_prefix)
            call(server, "MSET", "k:early", 1, "k:late", 2)
            sink.wait_equal(server)
            sink.stop()
            stored = rows(database)
            connect("sink", database, server, *RESET)
            assert "TRYAGAIN" in error_of(server, "GET", "k:early")
            connect("sink", database, server, *SINK, "--once")
            assert rows(database) == stored
            sink.start()
            assert wait_for("the rows", lambda: call(server, "MGET", "k:early", "k:late")) == [b"1", b"2"]


def only_force_drops_the_sink() -> None:
    database, imported = Sqlite(), Sqlite()
    with corewheel() as origin:
        call(origin, "SET", "k:imported", 1)
        connect("sink", imported, origin, "--prefix=k:", "--once")
    with cache(database) as (server, sink):
        connect("load", imported, server)
        assert "--force" in connect("sink", database, server, "--prefix=k:", "--drop", status=1)
        assert "syntax" in error_of(server, "SINK", "DROP", sinks(server)[0]["name"], "NOW")
        call(server, "SET", "k:a", 1)
        sink.wait_equal(server)
        connect("sink", database, server, "--prefix=k:", "--drop", "--force")
        assert not sinks(server)
        assert "2 already existed" in connect("load", database, server)


def an_idle_dead_connector_is_reported() -> None:
    def is_up() -> bool:
        [line] = [line for line in http_get(server, "/metrics")[1].decode().splitlines() if line.startswith(UP + "{")]
        return line.endswith(" 1")

    def status() -> tuple[int, str]:
        return tool_outcome(server.port, "status", timeout_s=TIMEOUT_S)

    assert f"({UP}) == 0" in ALERTS.read_text()
    with cache(Sqlite(), load_timeout_ms=1000) as (server, sink):
        wait_for("health", lambda: is_up() and "cannot load" not in status()[1])
        sink.stop(signal.SIGKILL)
        wait_for("the metric", lambda: not is_up())
        code, output = status()
        assert code == 1 and "cannot load the keys" in output, output
        [finding] = doctor(server)
        assert finding["verdict"] == "bad" and "DROP" not in finding["fix"], finding
        # A run that ends loads nothing.
        connect("sink", sink.database, server, *SINK, "--once", "--load-timeout-ms=1000")
        assert not is_up()
        sink.start()
        wait_for("the recovery", is_up)


if __name__ == "__main__":
    restores = [a_restore_continues_from_the_table, discarded_keys_never_reach_the_table, discarded_keys_come_back_beside_other_sinks]
    run_functions([*restores, only_force_drops_the_sink, an_idle_dead_connector_is_reported])

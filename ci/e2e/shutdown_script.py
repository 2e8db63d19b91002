"""SIGTERM on a snapshot-only server waits for a busy script, or kills an endless one. Then it saves and stops."""

from pathlib import Path

from judge import resp
from judge.commands import run_script
from judge.polling import NO_TIMEOUT, wait_for
from judge.program import durable_server
from judge.suite import QUICK, run_functions, temporary_directory, with_fixture

SNAPSHOT_ONLY = ("--appendonly", "no", "--save", "3600 1")
SLOW_SCRIPT = """
local start = os.clock()
while os.clock() - start < 3 do end
return redis.call('INCR', KEYS[1])
"""
ENDLESS_SCRIPT = "return ('field,'):rep(2000):match('^(.-),(.-),(.-),(.-),(.-),(.-),(.-),(.-);$')"
SLOW_TO_COMPILE = "local a " + f"a = {'a or ' * 50_000}a " * 10


def stop_during_script(directory: Path, cores: int) -> None:
    with durable_server(directory, cores, *SNAPSHOT_ONLY) as server, server.client() as client, server.client() as probe:
        run_script(server, "DBSIZE => 0; CONFIG SET busy-reply-threshold 10")
        client.send(resp.encode(["EVAL", SLOW_SCRIPT, "1", "k"]))
        # The reply is nil until the script starts, and BUSY while it runs.
        wait_for("the script to start", lambda: probe.call("GET", "k") is not None, NO_TIMEOUT, interval_s=0.01, ignoring=())
        assert server.stop() == 0, server.log()
        assert client.value() == 1
    with durable_server(directory, cores, *SNAPSHOT_ONLY) as server:
        run_script(server, "INCR k => 2")


def stop_during_endless_script(directory: Path, script: str, expected: int) -> None:
    with durable_server(directory, 2, *SNAPSHOT_ONLY) as server, server.client() as client, server.client() as probe:
        run_script(server, "INCR k => 1; CONFIG SET busy-reply-threshold 10")
        client.send(resp.encode(["EVAL", script, "1", "k"]))
        wait_for("the script to start", lambda: probe.call("GET", "k") != b"1", NO_TIMEOUT, interval_s=0.01, ignoring=())
        assert server.stop() == 0, server.log()
        assert "shutting down" in client.value()
    with durable_server(directory, 2, *SNAPSHOT_ONLY) as server:
        run_script(server, f"INCRBY k 0 => {expected}")
        with server.client() as client:
            assert "too long to compile" in client.call("EVAL", SLOW_TO_COMPILE, 0)


def an_endless_reader(root: Path) -> None:
    stop_during_endless_script(root, ENDLESS_SCRIPT, 1)


def an_endless_writer(root: Path) -> None:
    """The server waits for 30 seconds."""
    stop_during_endless_script(root, f"redis.call('INCR', KEYS[1]) {ENDLESS_SCRIPT}", 2)


def one_core(root: Path) -> None:
    stop_during_script(root, 1)


def two_cores(root: Path) -> None:
    stop_during_script(root, 2)


if __name__ == "__main__":
    cases = [one_core, two_cores, an_endless_reader, *([] if QUICK else [an_endless_writer])]
    run_functions(with_fixture(temporary_directory, cases))

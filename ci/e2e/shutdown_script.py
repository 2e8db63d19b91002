"""SIGTERM on a snapshot-only server waits for a busy script, saves its write and stops."""

from pathlib import Path

from judge import resp
from judge.commands import run_script
from judge.polling import NO_TIMEOUT, wait_for
from judge.program import durable_server
from judge.suite import run_functions, temporary_directory, with_fixture

SNAPSHOT_ONLY = ("--appendonly", "no", "--save", "3600 1")
SLOW_SCRIPT = """
local start = os.clock()
while os.clock() - start < 3 do end
return redis.call('INCR', KEYS[1])
"""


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


def one_core(root: Path) -> None:
    stop_during_script(root, 1)


def two_cores(root: Path) -> None:
    stop_during_script(root, 2)


if __name__ == "__main__":
    run_functions(with_fixture(temporary_directory, [one_core, two_cores]))

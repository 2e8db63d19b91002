"""Work that would delay the other clients of a core leaves that core, or is reported."""

import contextlib
import re

from judge import resp
from judge.commands import call, connect
from judge.polling import wait_strictly
from judge.program import resp_server
from judge.suite import run_functions

LOG_LINE = "a long command delayed the other clients of a core"
HELPER_LINE = re.compile(r"a helper thread builds a reply.* helpers=(\d+)")
HELPERS_MAX = 2
# More rows than a core merges itself, for more clients than it has helper threads.
DOCUMENTS = 5000
CLIENTS = 8


def a_long_command_is_logged_once() -> None:
    flags = ["--loglevel", "notice", "--enable-debug-command", "yes"]
    with resp_server(*flags, cores=1) as server, connect(server) as client:
        for _ in range(2):
            assert call(client, "DEBUG SLEEP 0.02") == b"OK"
        wait_strictly("the log line", lambda: LOG_LINE in server.log())
        call(client, "PING")
        assert server.log().count(LOG_LINE) == 1


def large_merges_run_on_few_helper_threads() -> None:
    with resp_server("--loglevel", "debug", cores=2) as server, contextlib.ExitStack() as stack:
        clients = [stack.enter_context(connect(server)) for _ in range(CLIENTS)]
        call(clients[0], "FT.CREATE docs SCHEMA tag TAG")
        clients[0].pipeline_raw([["HSET", f"doc:{number}", "tag", f"tag{number}"] for number in range(DOCUMENTS)])
        for client in clients:
            client.send(resp.encode(["FT.TAGVALS", "docs", "tag"]) + resp.encode(["PING"]))
        for client in clients:
            assert sorted(client.value()) == sorted(f"tag{number}".encode() for number in range(DOCUMENTS))
            assert client.value() == b"PONG"
        wait_strictly("a helper thread", lambda: HELPER_LINE.search(server.log()))
        assert max(map(int, HELPER_LINE.findall(server.log()))) <= HELPERS_MAX


if __name__ == "__main__":
    run_functions([a_long_command_is_logged_once, large_merges_run_on_few_helper_threads])

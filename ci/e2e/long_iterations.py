"""Work that would delay the other clients of a core leaves that core, or is reported."""

import contextlib

from judge import resp
from judge.commands import call, connect
from judge.polling import wait_strictly
from judge.program import resp_server
from judge.suite import run_functions

LOG_LINE = "a long command delayed the other clients of a core"
# More rows than a core merges itself, for more clients than it has helper threads.
DOCUMENTS = 5000
CLIENTS = 8


def a_long_command_is_logged_once() -> None:
    with resp_server("--loglevel", "notice", cores=1) as server, connect(server) as client:
        for batch in range(500):
            client.call("RPUSH", "list", *(f"{number}:{batch}" for number in range(1000)))
        for _ in range(2):
            assert call(client, "SORT list ALPHA STORE sorted") == 500_000
        wait_strictly("the log line", lambda: LOG_LINE in server.log())
        call(client, "PING")
        assert server.log().count(LOG_LINE) == 1


def concurrent_large_merges_all_reply() -> None:
    with resp_server(cores=2) as server, contextlib.ExitStack() as stack:
        clients = [stack.enter_context(connect(server)) for _ in range(CLIENTS)]
        call(clients[0], "FT.CREATE docs SCHEMA tag TAG")
        clients[0].pipeline_raw([["HSET", f"doc:{number}", "tag", f"tag{number}"] for number in range(DOCUMENTS)])
        for client in clients:
            client.send(resp.encode(["FT.TAGVALS", "docs", "tag"]) + resp.encode(["PING"]))
        for client in clients:
            assert sorted(client.value()) == sorted(f"tag{number}".encode() for number in range(DOCUMENTS))
            assert client.value() == b"PONG"


if __name__ == "__main__":
    run_functions([a_long_command_is_logged_once, concurrent_large_merges_all_reply])

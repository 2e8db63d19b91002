"""Requests to a running server, with checked replies. `resp` is the client underneath."""

import urllib.request
from typing import Any

from . import resp
from .polling import NO_TIMEOUT, TIMEOUT_S, wait_for, wait_strictly
from .ports import LOOPBACK
from .server import Server

# The gateway's default port, from the server's.
HTTP_PORT_OFFSET = 2000
GATEWAY_TIMEOUT_S = 30


def connect(server: Server) -> resp.Client:
    """Connects once the server has loaded its data."""
    wait_loaded(server)
    return server.client(timeout=TIMEOUT_S)


def start(server: Server, line: str) -> resp.Client:
    """Sends a command on a new connection, and leaves its reply unread."""
    client = connect(server)
    client.send(resp.encode(line.split()))
    return client


def call(client: resp.Client, line: str) -> Any:
    """Runs a command whose arguments are separated by single spaces. It must succeed."""
    reply = client.call(*line.split(" "))
    assert not isinstance(reply, resp.Error), (line, reply)
    return reply


def refused(client: resp.Client, code: str, *lines: str) -> None:
    """Each command must fail with an error that starts with `code`."""
    for line in lines:
        reply = client.call(*line.split(" "))
        assert isinstance(reply, resp.Error) and reply.startswith(code), (line, reply)


def run_script(server: Server, script: str) -> None:
    """Runs `COMMAND => REPLY PREFIX` steps on one connection, retrying while the server loads. The default reply is OK."""
    with server.client() as client:
        for step in script.split("; "):
            command, _, expected = step.partition(" => ")
            reply = _reply_after_loading(client, command)
            assert reply[1:].decode().startswith(expected or "OK"), (step, reply, server.log())


def _reply_after_loading(client: resp.Client, command: str) -> bytes:
    def attempt() -> bytes | None:
        reply: bytes = client.pipeline_raw([command.split()])[0]
        return None if reply.startswith(b"-LOADING") else reply

    return wait_strictly("the data to load", attempt, NO_TIMEOUT)


def pairs(flat: list[Any]) -> dict[bytes, Any]:
    """A RESP2 reply of alternating names and values."""
    return dict(zip(flat[::2], flat[1::2], strict=True))


def wait_loaded(server: Server) -> None:
    def is_loaded() -> bool:
        assert server.alive(), f"the server exited with status {server.process.returncode} while loading:\n{server.log()}"
        with resp.Client(server.port) as client:
            return bool(resp.info(client, "persistence").get("loading") == "0")

    wait_for("the data to load", is_loaded, interval_s=0.01, ignoring=(), details=server.log)


def wait_gateway_ready(server: Server) -> None:
    """The gateway starts after the server, and reports readiness once the data is loaded."""

    def is_ready() -> bool:
        # Any status but success raises an OSError.
        http_get(server, "/readyz")
        return True

    wait_for("readiness", is_ready, GATEWAY_TIMEOUT_S, interval_s=0.02, ignoring=(OSError,), details=server.log)


def http_get(server: Server, path: str) -> str:
    with urllib.request.urlopen(f"http://{LOOPBACK}:{server.port + HTTP_PORT_OFFSET}{path}", timeout=GATEWAY_TIMEOUT_S) as response:
        return str(response.read().decode())

"""An RCP client, and servers that speak RCP: Corewheel alone, a replica set, and the `rstmdb` on PATH."""

import contextlib
import json
import os
import socket
import struct
import tempfile
from collections import deque
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Self

from .errors import Refused
from .polling import TIMEOUT_S, wait_for
from .ports import LOOPBACK, reserve_ports
from .process import process
from .replica_set import ReplicaSet
from .server import Server, wait_unheard

HEADER = struct.Struct(">4sHHHII")
SWITCH = {
    "states": ["off", "on"],
    "initial": "off",
    "transitions": [{"from": "off", "event": "FLIP", "to": "on"}, {"from": "on", "event": "FLIP", "to": "off"}],
}


class RcpError(Refused):
    def __init__(self, error: dict[str, Any]) -> None:
        super().__init__(f"{error['code']} {error['message']}")
        self.code: str = error["code"]
        self.retryable: bool = error["retryable"]


def frame(payload: bytes, version: int = 1, flags: int = 0) -> bytes:
    """A frame whose checksum field is zero."""
    return HEADER.pack(b"RCPX", version, flags, 0, len(payload), 0) + payload


def operation(op: str, **params: object) -> dict[str, object]:
    return {"op": op, "params": params}


def request(op: str, **params: object) -> bytes:
    return json.dumps({"type": "request", "id": "1", **operation(op, **params)}).encode()


class Rcp:
    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection((LOOPBACK, port), TIMEOUT_S)
        self.file = self.socket.makefile("rb")
        self.events: deque[Any] = deque()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self.file.close()
        self.socket.close()

    def receive(self) -> Any:
        """The next message. Raises `RcpError` for an error response."""
        if not (header := self.file.read(HEADER.size)):
            raise ConnectionError("the server closed the connection")
        message = json.loads(self.file.read(HEADER.unpack(header)[4]))
        if message.get("error"):
            raise RcpError(message["error"])
        return message

    def exchange(self, data: bytes) -> Any:
        self.socket.sendall(data)
        while (message := self.receive())["type"] == "event":
            self.events.append(message)
        return message["result"]

    def call(self, op: str, **params: object) -> Any:
        return self.exchange(frame(request(op, **params)))

    def event(self) -> Any:
        return self.events.popleft() if self.events else self.receive()


def wait_ready(port: int) -> None:
    def is_ready() -> bool:
        try:
            with Rcp(port) as client:
                return bool(client.call("LIST_MACHINES"))
        except RcpError as error:
            return error.code == "UNAUTHORIZED"

    wait_for(f"RCP on port {port}", is_ready)


class Standalone(Server):
    """A durable server with two cores."""

    def __init__(self, binary: str, *flags: str) -> None:
        port, cpus = reserve_ports(), sorted(os.sched_getaffinity(0))
        self.http_port, self.rcp_port = port + 1, port + 2
        ports = f"--http-port {self.http_port} --rcp-port {self.rcp_port} --grpc-port off --cluster-ports off".split()
        super().__init__([os.path.abspath(binary), "server"], port=port, cores=f"{cpus[0]},{cpus[-1]}", extra=[*ports, *flags])
        self.dir = Path(self.folder.name, "data")
        self.words += ["--dir", str(self.dir)]

    def start(self) -> None:
        for port in (self.http_port, self.rcp_port):
            wait_unheard(port)
        super().start()
        try:
            wait_ready(self.rcp_port)
        except BaseException:
            self.kill()
            raise


@contextlib.contextmanager
def replicated(binary: str, *flags: str) -> Iterator[ReplicaSet]:
    """Three nodes, each with RCP on its `spare_port`."""
    cluster = ReplicaSet(binary, flags=flags)
    for node in cluster.nodes:
        node.flags += ["--rcp-port", str(node.spare_port)]
    with cluster:
        for node in cluster.nodes:
            wait_ready(node.spare_port)
        yield cluster


@contextlib.contextmanager
def reference(**settings: str) -> Iterator[tuple[int, int]]:
    """Yields rstmdb's port and process ID. `settings` are its environment variables, without their prefix."""
    port = reserve_ports()
    with tempfile.TemporaryDirectory() as directory:
        # One large segment, because rstmdb can fail when concurrent writes start a new one.
        settings = {"BIND": f"{LOOPBACK}:{port}", "DATA": directory, "FSYNC_POLICY": "never", "WAL_SEGMENT_SIZE_MB": "4096", **settings}
        environment = {"PATH": os.environ["PATH"], "RUST_LOG": "warn"} | {f"RSTMDB_{name}": value for name, value in settings.items()}
        with process(["rstmdb"], env=environment) as server:
            wait_ready(port)
            yield port, server.pid

"""A client of etcd's JSON gateway, and servers to use it with: Corewheel alone or replicated, and etcd itself."""

import base64
import contextlib
import http.client
import json
import os
import tempfile
from collections.abc import Iterator
from typing import Any

from .polling import TIMEOUT_S, wait_for
from .ports import LOOPBACK, reserve_ports
from .process import process
from .replica_set import ReplicaSet
from .server import Server


class EtcdError(Exception):
    """A failed call. The arguments are the gRPC code and the message."""


def b64(data: bytes) -> str:
    return base64.b64encode(data).decode()


def prefix(key: bytes) -> dict[str, Any]:
    return {"key": key, "range_end": key[:-1] + bytes([key[-1] + 1])}


def revision(response: Any) -> int:
    return int(response["header"]["revision"])


class Stream:
    """A call whose requests and responses are sequences of messages."""

    def __init__(self, port: int, path: str, headers: dict[str, str], first: object, *, keep_open: bool) -> None:
        self.connection = http.client.HTTPConnection(LOOPBACK, port, timeout=TIMEOUT_S)
        self.connection.request("POST", f"/v3/{path}", headers={"Transfer-Encoding": "chunked", **headers})
        # The server may refuse the headers and close the connection. `next` then reads its error.
        with contextlib.suppress(ConnectionError):
            self.send(first)
            if not keep_open:
                self.connection.send(b"0\r\n\r\n")
        self.response: http.client.HTTPResponse | None = None

    def send(self, message: object) -> None:
        data = json.dumps(message, default=b64).encode()
        self.connection.send(b"%x\r\n%s\r\n" % (len(data), data))

    def next(self) -> Any:
        self.response = self.response or self.connection.getresponse()
        message = json.loads(self.response.readline())
        if error := message.get("error"):
            raise EtcdError(message["code"], error) if isinstance(error, str) else EtcdError(error["grpc_code"], error["message"])
        return message.get("result", message)

    def events(self, count: int) -> list[Any]:
        events: list[Any] = []
        while len(events) < count:
            response = self.next()
            assert not response.get("canceled"), response
            events += response.get("events", [])
        return events

    def close(self) -> None:
        if self.response:
            self.response.close()
        self.connection.close()


class Etcd:
    """Bytes in requests are encoded as base64; responses are left as they are."""

    def __init__(self, port: int, **headers: str) -> None:
        self.port, self.headers, self.url = port, headers, f"http://{LOOPBACK}:{port}"

    def start(self, path: str, **fields: object) -> Stream:
        """Sends a request without waiting for the response."""
        return Stream(self.port, path, self.headers, fields, keep_open=False)

    def call(self, path: str, **fields: object) -> Any:
        with contextlib.closing(self.start(path, **fields)) as stream:
            return stream.next()

    def put(self, key: bytes, value: bytes = b"", **fields: object) -> int:
        return revision(self.call("kv/put", key=key, value=value, **fields))

    def count(self, key: bytes) -> int:
        return int(self.call("kv/range", **prefix(key), count_only=True).get("count", 0))

    def grant(self, ttl: int = 600) -> str:
        return str(self.call("lease/grant", TTL=ttl)["ID"])

    def watch(self, **fields: object) -> Stream:
        stream = Stream(self.port, "watch", self.headers, {"create_request": fields}, keep_open=True)
        created = stream.next()
        assert created["created"] and not created.get("canceled"), created
        return stream

    def login(self, name: str, password: str) -> "Etcd":
        return Etcd(self.port, Authorization=self.call("auth/authenticate", name=name, password=password)["token"])

    def fetch(self, path: str) -> tuple[int, str]:
        with contextlib.closing(http.client.HTTPConnection(LOOPBACK, self.port, timeout=TIMEOUT_S)) as connection:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, response.read().decode()

    def get(self, path: str) -> Any:
        return json.loads(self.fetch(path)[1])

    def wait_healthy(self) -> None:
        wait_for(f"{self.url}/health", lambda: self.get("/health")["health"] == "true")


@contextlib.contextmanager
def standalone(binary: str, *flags: str, directory: str = "") -> Iterator[tuple[Server, Etcd]]:
    """A durable server with two cores. Its HTTP port follows its main port."""
    port, cpus = reserve_ports(), sorted(os.sched_getaffinity(0))
    with tempfile.TemporaryDirectory() as temporary:
        extra = f"--dir {directory or temporary} --http-port {port + 1} --etcd-port {port + 2} --grpc-port off --cluster-ports off".split()
        with Server([binary, "server"], port=port, cores=f"{cpus[0]},{cpus[-1]}", extra=[*extra, *flags]) as server:
            etcd = Etcd(port + 2)
            etcd.wait_healthy()
            yield server, etcd


@contextlib.contextmanager
def replicated(binary: str, *flags: str) -> Iterator[ReplicaSet]:
    """Three nodes, each with the etcd API on its `spare_port`."""
    cluster = ReplicaSet(binary, flags=flags)
    for node in cluster.nodes:
        node.flags += ["--etcd-port", str(node.spare_port)]
    with cluster:
        for node in cluster.nodes:
            Etcd(node.spare_port).wait_healthy()
        yield cluster


@contextlib.contextmanager
def reference(size: int = 1) -> Iterator[dict[int, Etcd]]:
    """A cluster of the `etcd` on PATH, as clients by process ID."""
    clients = [Etcd(reserve_ports()) for _ in range(size)]
    peers = {f"n{client.port}": f"http://{LOOPBACK}:{client.port + 1}" for client in clients}
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
        members = {}
        for client, (name, peer) in zip(clients, peers.items(), strict=True):
            command = f"""etcd --name {name} --data-dir {directory}/{name} --initial-cluster {",".join(map("=".join, peers.items()))}
                --listen-client-urls {client.url} --advertise-client-urls {client.url}
                --listen-peer-urls {peer} --initial-advertise-peer-urls {peer}"""
            members[stack.enter_context(process(command.split())).pid] = client
        for client in clients:
            client.wait_healthy()
        yield members

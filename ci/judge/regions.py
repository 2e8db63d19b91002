"""Replica sets whose peers reach each other through delaying relays on loopback."""

import contextlib
import queue
import socket
import threading
import time
from collections.abc import Iterator, Sequence

from .ports import LOOPBACK
from .replica_set import Node, ReplicaSet


class Relay:
    """Forwards connections to a node's peer port or to `port`, and delays each direction by half of `round_trip_ms`."""

    def __init__(self, node: Node, round_trip_ms: float, port: int | None = None) -> None:
        self.address = f"{LOOPBACK}:{node.spare_port}"
        self.bytes_to_node = self.bytes_from_node = 0
        # While this is clear, nothing is delivered.
        self.is_open = threading.Event()
        self.is_open.set()
        self._target, self._delay_s = port or node.peer_port, round_trip_ms / 2000
        self._listener = socket.create_server((LOOPBACK, node.spare_port))
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self) -> None:
        self.is_open.set()
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=[self._listener.accept()[0]], daemon=True).start()

    def _serve(self, peer: socket.socket) -> None:
        with peer, contextlib.suppress(OSError), socket.create_connection((LOOPBACK, self._target)) as node:
            replies = threading.Thread(target=self._forward, args=[node, peer, False], daemon=True)
            replies.start()
            self._forward(peer, node, True)
            replies.join()

    def _forward(self, source: socket.socket, sink: socket.socket, is_to_node: bool) -> None:
        chunks = queue.SimpleQueue[tuple[float, bytes] | None]()

        def receive() -> None:
            with contextlib.suppress(OSError):
                while data := source.recv(1 << 16):
                    chunks.put((time.monotonic() + self._delay_s, data))
            chunks.put(None)

        threading.Thread(target=receive, daemon=True).start()
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while chunk := chunks.get():
                due, data = chunk
                time.sleep(max(0, due - time.monotonic()))
                self.is_open.wait()
                self.bytes_to_node += len(data) * is_to_node
                self.bytes_from_node += len(data) * (not is_to_node)
                sink.sendall(data)
            sink.shutdown(socket.SHUT_RDWR)


@contextlib.contextmanager
def behind_relays(group: ReplicaSet, round_trips_ms: Sequence[float]) -> Iterator[list[Relay]]:
    """Starts `group`. A connection has the round trip of the node that accepts it."""
    with contextlib.ExitStack() as stack:
        relays = [stack.enter_context(contextlib.closing(Relay(node, ms))) for node, ms in zip(group.nodes, round_trips_ms, strict=True)]
        for node, relay in zip(group.nodes, relays, strict=True):
            node.discovery = ["--peer-advertise", relay.address, "--peers", ",".join(other.address for other in relays)]
        with group:
            yield relays


def link_ratios(group: ReplicaSet, relays: Sequence[Relay]) -> list[float]:
    """Writes repetitive values, and returns the bytes that each relay carried to its node per byte written."""
    before = [relay.bytes_to_node for relay in relays]
    values = {f"order:{number}": f'{{"order": {number}, "state": "created", "currency": "EUR"}}' * 20 for number in range(1000)}
    with group.leader().client() as client:
        assert set(client.pipeline_raw([["SET", *pair] for pair in values.items()])) == {b"+OK\r\n"}
        assert client.call("WAIT", len(group.nodes) - 1, 0) == len(group.nodes) - 1
    return [(relay.bytes_to_node - start) / sum(map(len, values.values())) for relay, start in zip(relays, before, strict=True)]

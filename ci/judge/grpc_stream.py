"""A streaming gRPC call over plaintext HTTP/2. Like the Go client, it sends each message in a frame of its own and obeys flow control."""

import collections
import select
import socket
import struct
from collections.abc import Iterable

from .polling import TIMEOUT_S
from .ports import LOOPBACK

DATA, HEADERS, RESET, SETTINGS, PING, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
ACK = END_STREAM = 1
END_HEADERS = 4
INITIAL_WINDOW_SIZE = 4
DEFAULT_WINDOW, RECEIVE_WINDOW = 65_535, 1 << 30


class StreamEnded(Exception):
    """The server ended the call or the connection."""


def varint(number: int) -> bytes:
    return bytes([number]) if number < 0x80 else bytes([0x80 | number & 0x7F]) + varint(number >> 7)


def encode(fields: dict[int, int | bytes]) -> bytes:
    """A protobuf message of non-negative integers and byte strings."""
    return b"".join(
        varint(tag << 3) + varint(value) if isinstance(value, int) else varint(tag << 3 | 2) + varint(len(value)) + value
        for tag, value in fields.items()
    )


def decode(message: bytes) -> dict[int, int | bytes]:
    fields: dict[int, int | bytes] = {}
    position = 0

    def take() -> int:
        nonlocal position
        number = shift = 0
        while True:
            byte = message[position]
            number, shift, position = number | (byte & 0x7F) << shift, shift + 7, position + 1
            if byte < 0x80:
                return number

    while position < len(message):
        key, number = take(), take()
        if key & 7 == 2:
            fields[key >> 3], position = message[position : position + number], position + number
        else:
            fields[key >> 3] = number
    return fields


def frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return struct.pack(">IBI", len(payload) << 8 | kind, flags, stream) + payload


class GrpcStream:
    def __init__(self, port: int, path: str, **metadata: str) -> None:
        self.socket = socket.create_connection((LOOPBACK, port), TIMEOUT_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.initial_window = DEFAULT_WINDOW
        # By stream ID; 0 is the connection.
        self.windows = [DEFAULT_WINDOW, DEFAULT_WINDOW]
        self.frames = self.data = b""
        headers = {":method": "POST", ":scheme": "http", ":path": path, ":authority": LOOPBACK, "content-type": "application/grpc"}
        literals = ([name.encode(), value.encode()] for name, value in (headers | metadata).items())
        block = b"".join(b"\0%c%s%c%s" % (len(name), name, len(value), value) for name, value in literals)
        self.socket.sendall(
            b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
            + frame(SETTINGS, 0, 0, struct.pack(">HI", INITIAL_WINDOW_SIZE, RECEIVE_WINDOW))
            + frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", RECEIVE_WINDOW))
            + frame(HEADERS, END_HEADERS, 1, block)
        )

    def exchange(self, requests: Iterable[bytes], count: int | None = None) -> list[bytes]:
        """Sends the requests as fast as the server allows, and returns `count` responses; by default, one for each."""
        unsent = collections.deque(struct.pack(">BI", 0, len(request)) + request for request in requests)
        wanted = len(unsent) if count is None else count
        responses: list[bytes] = []
        while True:
            window, burst = min(self.windows), []
            while unsent and len(unsent[0]) <= window:
                window -= len(unsent[0])
                burst.append(frame(DATA, 0, 1, unsent.popleft()))
            spent = min(self.windows) - window
            self.windows = [each - spent for each in self.windows]
            self.socket.sendall(b"".join(burst))
            position = 0
            while len(responses) < wanted and len(self.data) >= position + 5:
                end = position + 5 + int.from_bytes(self.data[position + 1 : position + 5])
                if end > len(self.data):
                    break
                responses.append(self.data[position + 5 : end])
                position = end
            self.data = self.data[position:]
            if not unsent and len(responses) == wanted:
                return responses
            self.receive()

    def receive(self) -> None:
        assert select.select([self.socket], [], [], TIMEOUT_S)[0], "timed out waiting for a gRPC response"
        if not (received := self.socket.recv(1 << 20)):
            raise StreamEnded("the connection was closed")
        self.frames += received
        while len(self.frames) >= 9 and len(self.frames) >= (end := 9 + int.from_bytes(self.frames[:3])):
            kind, flags, stream = struct.unpack_from(">BBI", self.frames, 3)
            payload, self.frames = self.frames[9:end], self.frames[end:]
            if kind == DATA:
                self.data += payload
            elif kind == WINDOW_UPDATE:
                self.windows[stream] += int.from_bytes(payload)
            elif kind == SETTINGS and not flags & ACK:
                window = dict(struct.iter_unpack(">HI", payload)).get(INITIAL_WINDOW_SIZE, self.initial_window)
                self.windows[1], self.initial_window = self.windows[1] + window - self.initial_window, window
                self.socket.sendall(frame(SETTINGS, ACK, 0, b""))
            elif kind == PING and not flags & ACK:
                self.socket.sendall(frame(PING, ACK, 0, payload))
            elif kind in (RESET, GOAWAY) or (kind == HEADERS and flags & END_STREAM):
                raise StreamEnded(f"frame of type {kind}: {payload!r}")

    def close(self) -> None:
        self.socket.close()

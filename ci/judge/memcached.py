"""A client of the memcached protocols that shows the bytes, and the servers that it talks to."""

import contextlib
import getpass
import socket
import ssl
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple, Self

from .commands import wait_loaded
from .polling import TIMEOUT_S, wait_for
from .ports import LOOPBACK, reserve_ports
from .process import process
from .program import resp_server
from .server import Server

GET, SET, ADD, DELETE, INCR, FLUSH, NOOP, STAT, SETQ, SASL_AUTH = 0x00, 0x01, 0x02, 0x04, 0x05, 0x08, 0x0A, 0x10, 0x11, 0x21
HEADER = struct.Struct(">BBHBBHIIQ")


class Response(NamedTuple):
    opcode: int
    status: int
    opaque: int
    token: int
    extras: bytes
    key: bytes
    value: bytes


def packet(opcode: int, key: bytes = b"", value: bytes = b"", extras: bytes = b"", *, token: int = 0, opaque: int = 0) -> bytes:
    body = extras + key + value
    return HEADER.pack(0x80, opcode, len(key), len(extras), 0, 0, len(body), opaque, token) + body


class Connection:
    """In text requests and replies, `|` stands for a line ending."""

    def __init__(self, port: int, tls: ssl.SSLContext | None = None) -> None:
        self.socket = socket.create_connection((LOOPBACK, port), timeout=TIMEOUT_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_hostname="localhost")
        self.file = self.socket.makefile("rb")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.file.close()
        self.socket.close()

    def send(self, request: str) -> None:
        self.socket.sendall(f"{request}|".replace("|", "\r\n").encode("latin-1"))

    def line(self) -> str:
        """Empty once the server has closed the connection."""
        return self.file.readline().decode("latin-1").removesuffix("\r\n")

    def ask(self, request: str) -> str:
        """All replies to the requests, which may be none."""
        self.send(f"{request}|mn")
        lines: list[str] = []
        while (line := self.file.readline()) != b"MN\r\n":
            assert line, f"the connection closed after {lines}"
            lines.append(line.decode("latin-1").removesuffix("\r\n"))
        return "|".join(lines)

    def token(self, key: str) -> int:
        return int(self.ask(f"gets {key}").split("|")[0].split()[4])

    def response(self) -> Response:
        magic, opcode, key_bytes, extras_bytes, _, status, body_bytes, opaque, token = HEADER.unpack(self.file.read(HEADER.size))
        assert magic == 0x81, magic
        extras, key = self.file.read(extras_bytes), self.file.read(key_bytes)
        return Response(opcode, status, opaque, token, extras, key, self.file.read(body_bytes - extras_bytes - key_bytes))

    def exchange(self, *packets: bytes) -> list[Response]:
        """All responses to binary requests."""
        self.socket.sendall(b"".join([*packets, packet(NOOP)]))
        responses = []
        while (response := self.response()).opcode != NOOP:
            responses.append(response)
        return responses


@contextlib.contextmanager
def cache(*flags: str | Path, cores: int = 3) -> Iterator[tuple[Server, int]]:
    """Corewheel and its memcached port."""
    port = reserve_ports()
    with resp_server("--memcached-port", str(port), *flags, cores=cores) as server:
        if "--requirepass" not in flags:
            wait_loaded(server)
        wait_listening(port)
        yield server, port


@contextlib.contextmanager
def original(*flags: object) -> Iterator[tuple[int, int]]:
    """The process ID and the port of a memcached."""
    port = reserve_ports()
    with process(["memcached", "-l", LOOPBACK, "-p", port, "-U", 0, "-u", getpass.getuser(), *flags]) as child:
        wait_listening(port)
        yield child.pid, port


def wait_listening(port: int) -> None:
    def connect() -> bool:
        socket.create_connection((LOOPBACK, port)).close()
        return True

    wait_for("the memcached port", connect, ignoring=(ConnectionRefusedError,))

"""Connections to the leader, and the retry policy. Each request has a connection to itself, so any request may block."""

import contextlib
import logging
import math
import random
import re
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple, Self
from urllib.parse import urlsplit

import redis
from redis import exceptions
from redis.crc import key_slot

from ._nodes import NodeOrder

Argument = str | bytes | int
log = logging.getLogger("corewheel")
# Long polls last this long, which bounds the time to notice a stop request.
POLL_MS = 1000
IDLE_CONNECTIONS_MAX = 64
ROUTES_MAX = 10_000
NOT_EXECUTED = {"READONLY", "CLUSTERDOWN", "LOADING", "MASTERDOWN", "MOVED"}
INTERRUPTED = {"DISCONNECTED", "TRYAGAIN", "UNBLOCKED"}
# redis-py removes the codes that it knows from the message. Subclasses come first.
ERROR_CODES: dict[type[Exception], str] = {
    exceptions.ReadOnlyError: "READONLY",
    exceptions.MovedError: "MOVED",
    exceptions.ClusterDownError: "CLUSTERDOWN",
    exceptions.BusyLoadingError: "LOADING",
    exceptions.TryAgainError: "TRYAGAIN",
    exceptions.AuthenticationError: "NOAUTH",
    exceptions.NoPermissionError: "NOPERM",
    exceptions.OutOfMemoryError: "OOM",
    exceptions.ConnectionError: "DISCONNECTED",
    exceptions.TimeoutError: "DISCONNECTED",
}


class CorewheelError(Exception):
    """`code` is the server's error code, UNAVAILABLE (not executed), or UNKNOWN (possibly executed)."""

    def __init__(self, code: str, detail: str) -> None:
        super().__init__(code, detail)
        self.code, self.detail = code, detail

    def __str__(self) -> str:
        return f"{self.code} {self.detail}"

    @property
    def is_outage(self) -> bool:
        return self.code in ("UNAVAILABLE", "UNKNOWN")


class Closing:
    """Calls `close` at the end of a `with` block."""

    def close(self) -> None:
        raise NotImplementedError

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Link(NamedTuple):
    connection: redis.Connection
    generation: int
    # The address from a redirect, or None for a configured node.
    owner: str | None


class Transport:
    def __init__(self, urls: Sequence[str], timeout_ms: int, retry_ms: int, settings: dict[str, Any]) -> None:
        self._timeout_s, self._retry_s = timeout_ms / 1000, retry_ms / 1000
        fixed = {"protocol": 2, "decode_responses": False, "encoding_errors": "surrogateescape"}
        timeouts = {"socket_timeout": self._timeout_s + POLL_MS / 1000, "socket_connect_timeout": self._timeout_s}
        self._nodes = [{**timeouts, **redis.connection.parse_url(url.strip()), **settings, **fixed} for url in urls]
        if len({node.get("db", 0) for node in self._nodes}) != 1:
            raise ValueError("expected at least one URL, and the same namespace in all")
        if not all(re.fullmatch(r"/?\d*\s*", urlsplit(url).path) or url.startswith("unix:") for url in urls):
            raise ValueError("the path of a URL must be a namespace number")
        self.namespace: int = self._nodes[0].get("db", 0)
        self._mutex = threading.Lock()
        self._idle: list[Link] = []
        self._order = NodeOrder(urls)
        self._closed = False
        # In a sharded cluster, the address that each store was last redirected to.
        self._owners: dict[str, str] = {}

    def call(self, *command: Argument, idempotent: bool = False, stop: threading.Event | None = None) -> Any:
        link, reply = self._request(command, idempotent, stop)
        self._release(link)
        return reply

    def poll(self, *command: Argument, stop: threading.Event) -> Any:
        """Repeats a request through an outage of any length. Returns None if `stop` is set first."""
        while not stop.is_set():
            try:
                return self.call(*command, idempotent=True, stop=stop)
            except CorewheelError as error:
                if stop.is_set():
                    break
                if not error.is_outage:
                    raise
                log.warning("retrying: %s", error)
        return None

    def subscribe(self, channels: Sequence[str], deliver: Callable[[bytes], object], stop: threading.Event) -> Callable[[], None]:
        """Subscribes, and returns the receive loop. The loop changes node whenever requests do."""
        command = ("SUBSCRIBE", *channels)
        link, _ = self._request(command, True, stop)

        def receive() -> None:
            nonlocal link
            while not stop.is_set():
                with contextlib.suppress(exceptions.ConnectionError, exceptions.TimeoutError):
                    while not stop.is_set() and link.generation == self._order.generation:
                        if link.connection.can_read(POLL_MS / 1000) and (push := link.connection.read_response())[0] == b"message":
                            deliver(push[2])
                link.connection.disconnect()
                if not stop.is_set():
                    link, _ = self._request(command, True, stop)
            link.connection.disconnect()

        return receive

    def close(self) -> None:
        self._closed = True
        self._advance(self._order.generation)

    def _request(self, command: Sequence[Argument], idempotent: bool, stop: threading.Event | None) -> tuple[Link, Any]:
        deadline, backoff_s, uncertain = time.monotonic() + self._retry_s, 0.005, False
        store = store_of(command)
        while not self._closed:
            generation, link, owner = self._order.generation, None, self._owners.get(store)
            try:
                link = self._reuse(owner) or self._connect(generation, owner)
                link.connection.send_command(*command)
                return link, link.connection.read_response()
            except redis.RedisError as cause:
                error = translate(cause)
            if error.code not in NOT_EXECUTED | INTERRUPTED:
                if link:
                    self._release(link)
                raise error
            if link:
                link.connection.disconnect()
                uncertain |= error.code in INTERRUPTED
            self._owners.pop(store, None)
            if error.code == "MOVED":
                if len(self._owners) >= ROUTES_MAX:
                    self._owners.clear()
                self._owners[store] = error.detail.split()[-1]
            elif not owner:
                self._advance(generation)
            time.sleep(random.uniform(backoff_s / 2, backoff_s))
            backoff_s = min(backoff_s * 2, 0.4)
            if (uncertain and not idempotent) or time.monotonic() >= deadline or (stop and stop.is_set()):
                raise CorewheelError("UNKNOWN" if uncertain else "UNAVAILABLE", f"{command[0]!s}: {error}")
        raise CorewheelError("CLOSED", "the client is closed")

    def _reuse(self, owner: str | None) -> Link | None:
        with self._mutex:
            while link := next((idle for idle in reversed(self._idle) if idle.owner == owner), None):
                self._idle.remove(link)
                with contextlib.suppress(redis.RedisError):
                    if not link.connection.can_read():
                        return link
                link.connection.disconnect()
        return None

    def _connect(self, generation: int, owner: str | None) -> Link:
        settings = dict(self._nodes[self._order.current])
        settings.pop("priority", None)
        if owner:
            host, _, port = owner.rpartition(":")
            settings.update(host=host, port=int(port))
            if settings.pop("path", None):
                del settings["connection_class"]
        connection = settings.pop("connection_class", redis.Connection)(**settings)
        try:
            # A follower may be configured to serve stale reads. Unlike ROLE, HELLO needs no permission.
            connection.send_command("HELLO", 2)
            if fields(connection.read_response())["role"] != b"master":
                raise exceptions.ReadOnlyError("the node is not the leader")
        except BaseException:
            connection.disconnect()
            raise
        return Link(connection, generation, owner)

    def _release(self, link: Link) -> None:
        with self._mutex:
            self._order.succeeded(link.generation)
            if link.generation == self._order.generation:
                self._idle.append(link)
                if len(self._idle) > IDLE_CONNECTIONS_MAX:
                    self._idle.pop(0).connection.disconnect()
            else:
                link.connection.disconnect()

    def _advance(self, failed_generation: int) -> None:
        with self._mutex:
            if self._order.failed(failed_generation):
                while self._idle:
                    self._idle.pop().connection.disconnect()


def store_of(command: Sequence[Argument]) -> str:
    """Commands with the same result are expected to have the same owner."""
    service, dot, _ = str(command[0]).partition(".")
    if service == "SM":
        # The low byte of an ID's slot decides its store, however many the namespace has.
        id = command[command.index("ID") + 1 if "ID" in command[:-1] else min(1, len(command) - 1)]
        return f"SM {key_slot(str(id).encode(errors='replace')) % 256}"
    return service if dot and service != "JOB" else f"{service} {command[1:2]}"[:1000]


def translate(error: redis.RedisError) -> CorewheelError:
    for kind, code in ERROR_CODES.items():
        if isinstance(error, kind):
            return CorewheelError(code, str(error))
    code, _, detail = str(error).partition(" ")
    return CorewheelError(code, detail) if re.fullmatch("[A-Z_]+", code) else CorewheelError("ERR", str(error))


def options(**values: Argument | None) -> list[Argument]:
    """Command options. True stands for a flag; None and False are left out."""
    arguments: list[Argument] = []
    for name, value in values.items():
        if value is not None and value is not False:
            arguments += [name] if value is True else [name, value]
    return arguments


def fields(reply: list[Any]) -> dict[str, Any]:
    return {name.decode(): value for name, value in zip(reply[::2], reply[1::2], strict=True)}


def poll_intervals(wait_ms: int | None) -> Iterator[int]:
    """Splits a wait (None: unlimited) into BLOCK arguments, at least one. None of them is 0, which would block forever."""
    remaining = math.inf if wait_ms is None else wait_ms
    deadline = time.monotonic() * 1000 + remaining
    while True:
        yield int(max(1, min(remaining, POLL_MS)))
        if (remaining := deadline - time.monotonic() * 1000) <= 0:
            return

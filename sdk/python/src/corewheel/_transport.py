"""Connections to the leader, and the retry policy. Each request has a connection to itself, so any request may block."""

import contextlib
import math
import random
import re
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple
from urllib.parse import urlsplit

import redis
from redis import exceptions
from redis.crc import key_slot

from ._nodes import NodeOrder
from ._runtime import Argument, Connection, Flag, Runtime, Work, log

# Long polls last this long, which bounds the time to notice a stop request.
POLL_MS = 1000
IDLE_CONNECTIONS_MAX = 64
ROUTES_MAX = 10_000
PARTITION_SLOTS = 64
# The cache's commands, and the position of their first key.
KEY_POSITIONS = dict.fromkeys("CACHE.GET CACHE.RELEASE CACHE.SET DEL EXISTS GET MGET PEXPIRE".split(), 1) | {"EVAL": 3}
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


class Link(NamedTuple):
    connection: Connection
    generation: int
    # The address from a redirect, or None for a configured node.
    owner: str | None


class Transport:
    def __init__(self, runtime: Runtime, urls: Sequence[str], timeout_ms: int, retry_ms: int, settings: dict[str, Any]) -> None:
        self.runtime = runtime
        self._timeout_s, self._retry_s = timeout_ms / 1000, retry_ms / 1000
        fixed = {"protocol": 2, "decode_responses": False, "encoding_errors": "surrogateescape"}
        timeouts = {"socket_timeout": self._timeout_s + POLL_MS / 1000, "socket_connect_timeout": self._timeout_s}
        self._nodes = [{**timeouts, **runtime.parse_url(url.strip()), **settings, **fixed} for url in urls]
        if len({node.get("db", 0) for node in self._nodes}) != 1:
            raise ValueError("expected at least one URL, and the same namespace in all")
        if not all(re.fullmatch(r"/?\d*\s*", urlsplit(url).path) or url.startswith("unix:") for url in urls):
            raise ValueError("the path of a URL must be a namespace number")
        self.namespace: int = self._nodes[0].get("db", 0)
        # Guards the next two fields, and is never held across an `await`.
        self._mutex = threading.Lock()
        self._idle: list[Link] = []
        self._order = NodeOrder(urls)
        self._closed = False
        # In a sharded cluster, the address that each store was last redirected to.
        self._owners: dict[str, str] = {}

    async def call(self, *command: Argument, idempotent: bool = False) -> Any:
        """May wait behind other calls."""
        async with self.runtime.admission:
            return await self.request(*command, idempotent=idempotent)

    async def request(self, *command: Argument, idempotent: bool, stop: Flag | None = None) -> Any:
        """Runs at once, for long polls and renewals."""
        link, reply = await self._retry(command, idempotent, stop)
        await self._release(link)
        return reply

    async def poll(self, *command: Argument, stop: Flag | None) -> Any:
        """Repeats a request through an outage of any length. Returns None if `stop` is set first."""
        while not (stop and stop.is_set()):
            try:
                return await self.request(*command, idempotent=True, stop=stop)
            except CorewheelError as error:
                if stop and stop.is_set():
                    break
                if not error.is_outage:
                    raise
                log.warning("retrying: %s", error)
        return None

    async def subscribe(self, channels: Sequence[str], deliver: Callable[[bytes], Work[object]], stop: Flag) -> Work[None]:
        """Subscribes, and returns the receive loop. The loop changes node whenever requests do."""
        command = ("SUBSCRIBE", *channels)

        async def receive(link: Link) -> None:
            while True:
                try:
                    with contextlib.suppress(exceptions.ConnectionError, exceptions.TimeoutError):
                        while not stop.is_set() and link.generation == self._order.generation:
                            if (push := await link.connection.receive(POLL_MS / 1000)) and push[0] == b"message":
                                await deliver(push[2])
                finally:
                    await link.connection.close()
                if stop.is_set():
                    return
                link, _ = await self._retry(command, True, stop)

        link, _ = await self._retry(command, True, stop)
        return receive(link)

    async def close(self) -> None:
        try:
            await self.runtime.drain()
        finally:
            self._closed = True
            await self._advance(self._order.generation)
            await self.runtime.close()

    async def _retry(self, command: Sequence[Argument], idempotent: bool, stop: Flag | None) -> tuple[Link, Any]:
        deadline, backoff_s, uncertain = time.monotonic() + self._retry_s, 0.005, False
        store = store_of(command)
        while not self._closed:
            generation, link, owner = self._order.generation, None, self._owners.get(store)
            try:
                link = await self._reuse(owner) or await self._connect(generation, owner)
                return link, await link.connection.request(*command)
            except redis.RedisError as cause:
                error = translate(cause)
            except BaseException:
                # After a cancellation or an interrupt, the reply may still arrive.
                if link:
                    await link.connection.close()
                raise
            if error.code not in NOT_EXECUTED | INTERRUPTED:
                if link:
                    await self._release(link)
                raise error
            if link:
                await link.connection.close()
                uncertain |= error.code in INTERRUPTED
            self._owners.pop(store, None)
            if error.code == "MOVED":
                if len(self._owners) >= ROUTES_MAX:
                    self._owners.clear()
                self._owners[store] = error.detail.split()[-1]
            elif not owner:
                await self._advance(generation)
            await self.runtime.sleep(random.uniform(backoff_s / 2, backoff_s))
            backoff_s = min(backoff_s * 2, 0.4)
            if (uncertain and not idempotent) or time.monotonic() >= deadline or (stop and stop.is_set()):
                raise CorewheelError("UNKNOWN" if uncertain else "UNAVAILABLE", f"{command[0]!s}: {error}")
        raise CorewheelError("CLOSED", "the client is closed")

    async def _reuse(self, owner: str | None) -> Link | None:
        while True:
            with self._mutex:
                if not (link := next((idle for idle in reversed(self._idle) if idle.owner == owner), None)):
                    return None
                self._idle.remove(link)
            with contextlib.suppress(redis.RedisError):
                if await link.connection.is_clean():
                    return link
            await link.connection.close()

    async def _connect(self, generation: int, owner: str | None) -> Link:
        settings = dict(self._nodes[self._order.current])
        settings.pop("priority", None)
        if owner:
            host, _, port = owner.rpartition(":")
            settings.update(host=host, port=int(port))
            if settings.pop("path", None):
                del settings["connection_class"]
        connection = self.runtime.connection(settings)
        try:
            # A follower may be configured to serve stale reads. Unlike ROLE, HELLO needs no permission.
            if fields(await connection.request("HELLO", 2))["role"] != b"master":
                raise exceptions.ReadOnlyError("the node is not the leader")
        except BaseException:
            await connection.close()
            raise
        return Link(connection, generation, owner)

    async def _release(self, link: Link) -> None:
        with self._mutex:
            self._order.succeeded(link.generation)
            if link.generation == self._order.generation:
                self._idle.append(link)
                if len(self._idle) <= IDLE_CONNECTIONS_MAX:
                    return
                link = self._idle.pop(0)
        await link.connection.close()

    async def _advance(self, failed_generation: int) -> None:
        with self._mutex:
            if not self._order.failed(failed_generation):
                return
            stale, self._idle = self._idle, []
        for link in stale:
            await link.connection.close()


def store_of(command: Sequence[Argument]) -> str:
    """Commands with the same result are expected to have the same owner."""
    if 0 < (position := KEY_POSITIONS.get(str(command[0]), 0)) < len(command):
        key = command[position]
        return f"partition {key_slot(key if isinstance(key, bytes) else str(key).encode(errors='replace')) // PARTITION_SLOTS}"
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
    # Recent releases of redis-py record when they have removed ERR.
    is_code = re.fullmatch("[A-Z_]+", code) and getattr(error, "status_code", None) != "ERR"
    return CorewheelError(code, detail) if is_code else CorewheelError("ERR", str(error))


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

"""Cached values with fill leases and tags."""

import functools
import inspect
import json
import time
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, NamedTuple, ParamSpec, Protocol

from ._call_keys import CallKeys, Tags, tag_list
from ._runtime import Argument, T, Work, log
from ._transport import POLL_MS, CorewheelError, Transport, options

P = ParamSpec("P")
FILL_LEASE_MS = 30_000
FILL_WAIT_MS = 10_000
# Besides an outage, the errors that cost only the caching of a value.
CAPACITY_ERRORS = ("LIMIT", "OOM")


class Serializer(Protocol):
    """Such as the modules `json` and `pickle`."""

    def dumps(self, value: Any, /) -> str | bytes: ...

    def loads(self, data: bytes, /) -> Any: ...


class Lookup(NamedTuple):
    value: bytes | None = None
    lease: bytes | None = None


class Cache:
    """Values are ordinary Redis strings, separate from the versioned keys."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    async def get_or_compute(
        self,
        key: str,
        compute: Callable[[], Any],
        *,
        ttl_ms: int,
        tags: Iterable[str] = (),
        stale_ms: int | None = None,
        lease_ms: int = FILL_LEASE_MS,
        wait_ms: int = FILL_WAIT_MS,
        serializer: Serializer = json,
    ) -> Any:
        """Returns the cached value. If it is missing, one caller runs `compute` and stores the result, while the others wait.

        For `stale_ms` after the TTL, one caller refills the key and the others get the old value. A result is not stored if it took
        longer than `lease_ms`, or if its key or tags were invalidated meanwhile. After `wait_ms`, or if the server is unavailable or
        full, the caller computes the value without storing it.
        """
        storage = [*options(PX=ttl_ms, STALE=stale_ms), *tag_arguments(tags)]
        cached, lease = await self._look_up(key, lease_ms, wait_ms)
        if cached is not None and lease is None:
            return serializer.loads(cached)
        try:
            encoded = serializer.dumps(await self._transport.runtime.resolve(compute()))
            data = encoded.encode() if isinstance(encoded, str) else encoded
            # Decoding gives this caller the same types as a hit, and keeps an unreadable value out of the cache.
            value = serializer.loads(data)
            if lease is not None:
                await self._store(key, data, lease, storage)
        except Exception:
            if lease is not None:
                await self._transport.runtime.shield(self._release(key, lease))
            raise
        except BaseException:
            # A cancelled caller must not wait for the server, which may be the reason for its timeout.
            if lease is not None:
                await self._transport.runtime.detach(self._release(key, lease))
            raise
        return value

    def cached(
        self,
        *,
        ttl_ms: int,
        tags: Tags = (),
        name: str | None = None,
        key: Callable[..., object] | None = None,
        stale_ms: int | None = None,
        lease_ms: int = FILL_LEASE_MS,
        wait_ms: int = FILL_WAIT_MS,
        serializer: Serializer = json,
    ) -> Callable[[Callable[P, Awaitable[T]]], Callable[P, Work[T]]]:
        """Decorates an `async def` function with `get_or_compute`. The cache key is `name` and a hash of the arguments.

        `name` defaults to the function's module and name. `key` takes the function's arguments, and returns what to hash instead
        of them. `tags` may be such a function too. An argument without a stable representation raises TypeError.
        """
        fetch = functools.partial(
            self.get_or_compute, ttl_ms=ttl_ms, stale_ms=stale_ms, lease_ms=lease_ms, wait_ms=wait_ms, serializer=serializer
        )

        def decorate(function: Callable[P, Awaitable[T]]) -> Callable[P, Work[T]]:
            if not inspect.iscoroutinefunction(function):
                raise TypeError("this client caches `async def` functions; use corewheel.Client for others")
            keys = CallKeys(function, name, key, tags)

            @functools.wraps(function)
            async def call(*args: P.args, **kwargs: P.kwargs) -> T:
                cache_key, call_tags = keys.of(args, kwargs)
                return await fetch(cache_key, lambda: function(*args, **kwargs), tags=call_tags)

            return call

        return decorate

    async def invalidate(self, tags: Iterable[str], *, stale_ms: int | None = None) -> int:
        """Deletes the values that have any of the tags, or leaves them stale for up to `stale_ms`. Returns their number."""
        if not (arguments := tag_arguments(tags)):
            return 0
        return int(await self._transport.call("CACHE.INVALIDATE", *options(STALE=stale_ms), *arguments, idempotent=True))

    async def delete(self, key: str) -> bool:
        """Returns whether the key existed. A computation in progress will not be stored."""
        return bool(await self._transport.call("DEL", key, idempotent=True))

    async def _look_up(self, key: str, lease_ms: int, wait_ms: int) -> Lookup:
        # A lost reply may have carried the lease, and a repeated request would then wait for this very caller.
        command: list[Argument] = ["CACHE.GET", key, "LEASE", lease_ms]
        try:
            found = Lookup(*(await self._transport.call(*command))[1:])
            if found != Lookup():
                return found
            deadline_ms = time.monotonic() * 1000 + wait_ms
            while time.monotonic() * 1000 < deadline_ms:
                async with self._transport.runtime.wait_admission:
                    # The time in the queue counts. BLOCK 0 would wait forever.
                    block_ms = int(max(1, min(deadline_ms - time.monotonic() * 1000, POLL_MS)))
                    reply = await self._transport.request(*command, "BLOCK", block_ms, idempotent=False)
                if reply:
                    return Lookup(*reply[1:])
        except CorewheelError as error:
            tolerate(error)
        return Lookup()

    async def _store(self, key: str, data: bytes, lease: bytes, storage: list[Argument]) -> None:
        try:
            # The first execution ends the lease, so a second one stores nothing.
            await self._transport.call("CACHE.SET", key, data, "LEASE", lease, *storage, idempotent=True)
        except CorewheelError as error:
            tolerate(error)
            if not error.is_outage:
                await self._release(key, lease)

    async def _release(self, key: str, lease: bytes) -> None:
        try:
            await self._transport.call("CACHE.RELEASE", key, lease, idempotent=True)
        except CorewheelError as error:
            log.warning("a fill lease is left to expire: %s", error)


def tolerate(error: CorewheelError) -> None:
    """Raises the error unless the caller can continue without the cache."""
    if not error.is_outage and error.code not in CAPACITY_ERRORS:
        raise error
    log.warning("a value is not cached: %s", error)


def tag_arguments(tags: Iterable[str]) -> list[Argument]:
    listed = tag_list(tags)
    return ["TAGS", len(listed), *listed] if listed else []

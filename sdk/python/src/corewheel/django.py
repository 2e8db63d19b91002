"""A Django cache back end: `"BACKEND": "corewheel.django.CorewheelCache"`. Only this module needs Django."""

import math
import os
import pickle
import re
import threading
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from asgiref.sync import sync_to_async
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache
from django.utils.module_loading import import_string

from ._blocking import Client
from ._cache import FILL_LEASE_MS, FILL_WAIT_MS, Serializer, tag_arguments
from ._call_keys import tag_list
from ._runtime import Argument
from ._transport import CorewheelError

__all__ = ["CorewheelCache"]

# CACHE.SET needs an expiry time, so `timeout=None` stands for a century.
TTL_MS_MAX = 100 * 365 * 86_400_000
# Long enough for a failover, and well below the timeouts of web servers.
RETRY_MS = 5000
# The options of Django's own back ends that evict entries. Here, the server does.
IGNORED_OPTIONS = ("MAX_ENTRIES", "CULL_FREQUENCY")
ADD_SCRIPT = "if redis.call('EXISTS', KEYS[1]) == 1 then return 0 end redis.call('CACHE.SET', KEYS[1], unpack(ARGV)) return 1"
# Lua would round the reply of INCRBY to 53 bits.
INCREMENT_SCRIPT = (
    "if redis.call('EXISTS', KEYS[1]) == 0 then return false end redis.call('INCRBY', KEYS[1], ARGV[1]) return redis.call('GET', KEYS[1])"
)

# Django creates a back end for each thread, and under ASGI for each request. Those with equal settings share a client.
_clients: list[tuple[object, Client]] = []
_clients_mutex = threading.Lock()


def _forget_clients() -> None:
    """A child process must not use its parent's connections, or a mutex that another thread held."""
    global _clients_mutex
    _clients_mutex = threading.Lock()
    _clients.clear()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forget_clients)


def _shared_client(urls: Sequence[str], settings: dict[str, Any]) -> Client:
    with _clients_mutex:
        for known, client in _clients:
            if known == (urls, settings):
                return client
        client = Client(urls, **settings)
        _clients.append(((urls, settings), client))
        return client


class PickleSerializer:
    """The format of Django's Redis back end. Integers stay decimal, so that the server can increment them."""

    def dumps(self, value: Any, /) -> bytes:
        return b"%d" % value if type(value) is int else pickle.dumps(value, pickle.HIGHEST_PROTOCOL)

    def loads(self, data: bytes, /) -> Any:
        try:
            return int(data)
        except ValueError:
            return pickle.loads(data)


class CorewheelCache(BaseCache):
    """`LOCATION` has the URLs of `Client`. `OPTIONS` has `serializer`, `lease_ms`, `wait_ms`, and the settings of `Client`."""

    def __init__(self, server: str | Sequence[str], params: dict[str, Any]) -> None:
        super().__init__(params)
        self._urls = re.split("[;,]", server) if isinstance(server, str) else list(server)
        self._settings = {name: value for name, value in params.get("OPTIONS", {}).items() if name not in IGNORED_OPTIONS}
        self._settings.setdefault("retry_ms", RETRY_MS)
        self._lease_ms = self._settings.pop("lease_ms", FILL_LEASE_MS)
        self._wait_ms = self._settings.pop("wait_ms", FILL_WAIT_MS)
        serializer = self._settings.pop("serializer", PickleSerializer)
        if isinstance(serializer, str):
            serializer = import_string(serializer)
        self._serializer: Serializer = serializer() if callable(serializer) else serializer
        # Every entry has this tag, so that `clear` finds the entries in all groups and deletes nothing else.
        self._own_tag = f"django-cache:{self.key_prefix}"

    @property
    def _client(self) -> Client:
        return _shared_client(self._urls, self._settings)

    def get(self, key: str, default: Any = None, version: int | None = None) -> Any:
        data = self._client.call("GET", self.make_and_validate_key(key, version), idempotent=True)
        return default if data is None else self._serializer.loads(data)

    def get_many(self, keys: Iterable[str], version: int | None = None) -> dict[str, Any]:
        names = {self.make_and_validate_key(key, version): key for key in keys}
        found = zip(names.values(), self._call_on_keys("MGET", list(names)), strict=True)
        return {key: self._serializer.loads(data) for key, data in found if data is not None}

    def has_key(self, key: str, version: int | None = None) -> bool:
        return bool(self._client.call("EXISTS", self.make_and_validate_key(key, version), idempotent=True))

    def get_or_set(
        self, key: str, default: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None, *, tags: Iterable[str] = ()
    ) -> Any:
        """On a miss, one caller runs `default`, and the others wait for its result."""
        compute = default if callable(default) else lambda: default
        if not (ttl_ms := self._ttl_ms(timeout)):
            value = self.get(key, self._missing_key, version)
            return compute() if value is self._missing_key else value
        return self._client.cache.get_or_compute(
            self.make_and_validate_key(key, version),
            compute,
            ttl_ms=ttl_ms,
            tags=self._with_own_tag(tags),
            lease_ms=self._lease_ms,
            wait_ms=self._wait_ms,
            serializer=self._serializer,
        )

    def set(self, key: str, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None, *, tags: Iterable[str] = ()) -> None:
        name = self.make_and_validate_key(key, version)
        if ttl_ms := self._ttl_ms(timeout):
            self._client.call("CACHE.SET", name, *self._set_arguments(value, ttl_ms, tags), idempotent=True)
        else:
            self._client.cache.delete(name)

    def set_many(
        self, data: Mapping[str, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None, *, tags: Iterable[str] = ()
    ) -> list[str]:
        # An iterator would last for only one key.
        tags = tag_list(tags)
        for key, value in data.items():
            self.set(key, value, timeout, version, tags=tags)
        return []

    def add(self, key: str, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None, *, tags: Iterable[str] = ()) -> bool:
        if not (ttl_ms := self._ttl_ms(timeout)):
            return not self.has_key(key, version)
        name = self.make_and_validate_key(key, version)
        return bool(self._client.call("EVAL", ADD_SCRIPT, 1, name, *self._set_arguments(value, ttl_ms, tags)))

    def touch(self, key: str, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        return bool(self._client.call("PEXPIRE", self.make_and_validate_key(key, version), self._ttl_ms(timeout), idempotent=True))

    def incr(self, key: str, delta: int = 1, version: int | None = None) -> int:
        """Atomic. The entry keeps its timeout and tags."""
        total = self._client.call("EVAL", INCREMENT_SCRIPT, 1, self.make_and_validate_key(key, version), delta)
        if total is None:
            raise ValueError(f"Key '{key}' not found.")
        return int(total)

    def delete(self, key: str, version: int | None = None) -> bool:
        return self._client.cache.delete(self.make_and_validate_key(key, version))

    def delete_many(self, keys: Iterable[str], version: int | None = None) -> None:
        self._call_on_keys("DEL", [self.make_and_validate_key(key, version) for key in keys])

    def invalidate_tags(self, tags: Iterable[str]) -> int:
        """Deletes the namespace's entries that have any of the tags, whatever their prefix and version. Returns their number."""
        return self._client.cache.invalidate(tags)

    def clear(self) -> None:
        """Deletes the entries that this back end has stored with this `KEY_PREFIX`."""
        self.invalidate_tags([self._own_tag])

    # The inherited versions of these would take no tags, lease or atomic increment, and would send a request for each key.

    async def aget_many(self, *args: Any, **kwargs: Any) -> dict[str, Any]:
        return await sync_to_async(self.get_many)(*args, **kwargs)

    async def aget_or_set(self, *args: Any, **kwargs: Any) -> Any:
        return await sync_to_async(self.get_or_set)(*args, **kwargs)

    async def aset(self, *args: Any, **kwargs: Any) -> None:
        await sync_to_async(self.set)(*args, **kwargs)

    async def aset_many(self, *args: Any, **kwargs: Any) -> list[str]:
        return await sync_to_async(self.set_many)(*args, **kwargs)

    async def aadd(self, *args: Any, **kwargs: Any) -> bool:
        return await sync_to_async(self.add)(*args, **kwargs)

    async def aincr(self, *args: Any, **kwargs: Any) -> int:
        return await sync_to_async(self.incr)(*args, **kwargs)

    async def adelete_many(self, *args: Any, **kwargs: Any) -> None:
        await sync_to_async(self.delete_many)(*args, **kwargs)

    async def ainvalidate_tags(self, tags: Iterable[str]) -> int:
        return await sync_to_async(self.invalidate_tags)(tags)

    def _ttl_ms(self, timeout: Any) -> int:
        """Zero means that the entry expires at once."""
        seconds = self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout
        return TTL_MS_MAX if seconds is None else math.ceil(min(max(0, seconds * 1000), TTL_MS_MAX))

    def _with_own_tag(self, tags: Iterable[str]) -> list[str]:
        return [self._own_tag, *tag_list(tags)]

    def _set_arguments(self, value: Any, ttl_ms: int, tags: Iterable[str]) -> list[Argument]:
        return [self._serializer.dumps(value), "PX", ttl_ms, *tag_arguments(self._with_own_tag(tags))]

    def _call_on_keys(self, command: str, names: list[str]) -> list[Any]:
        """Returns the concatenated replies of a command that takes any number of keys."""
        if not names:
            return []
        try:
            reply = self._client.call(command, *names, idempotent=True)
        except CorewheelError as error:
            # A sharded cluster refuses keys of several groups. redis-py removes that error's code, but any other error will recur.
            if error.is_outage or len(names) == 1:
                raise
            return [value for name in names for value in self._call_on_keys(command, [name])]
        return reply if isinstance(reply, list) else [reply]

"""The synchronous API. Each class wraps its namesake of the asyncio API, and runs it on the `Threads` runtime."""

import functools
import inspect
import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from threading import Event
from typing import Any, Concatenate, NamedTuple, ParamSpec, Self, cast

from . import _cache, _client, _groups, _jobs, _keys, _leases, _machines
from ._cache import FILL_LEASE_MS, FILL_WAIT_MS, Serializer
from ._call_keys import CallKeys, Tags
from ._groups import GroupEvent, Message
from ._keys import Change, Comparison, Entry
from ._leases import TTL_MS
from ._machines import MachineEvent
from ._runtime import T, Work
from ._threads import Signal, Threads, iterate, run

P = ParamSpec("P")


def blocking(method: Callable[Concatenate[Any, P], Work[T]]) -> Callable[Concatenate[Any, P], T]:
    """A method that runs `method` on the wrapped object, and has its parameters and documentation."""

    @functools.wraps(method)
    def call(self: Any, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return run(method(self._inner, *args, **kwargs))

    return call


class Closing:
    """Calls `close` at the end of a `with` block."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self: Any, *_: object) -> None:
        self.close()


class Cache:
    """Values are ordinary Redis strings, separate from the versioned keys."""

    def __init__(self, inner: _cache.Cache) -> None:
        self._inner = inner

    get_or_compute = blocking(_cache.Cache.get_or_compute)
    invalidate = blocking(_cache.Cache.invalidate)
    delete = blocking(_cache.Cache.delete)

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
    ) -> Callable[[Callable[P, T]], Callable[P, T]]:
        """Decorates a function with `get_or_compute`. The cache key is `name` and a hash of the arguments.

        `name` defaults to the function's module and name. `key` takes the function's arguments, and returns what to hash instead
        of them. `tags` may be such a function too. An argument without a stable representation raises TypeError.
        """
        fetch = functools.partial(
            self.get_or_compute, ttl_ms=ttl_ms, stale_ms=stale_ms, lease_ms=lease_ms, wait_ms=wait_ms, serializer=serializer
        )

        def decorate(function: Callable[P, T]) -> Callable[P, T]:
            if inspect.iscoroutinefunction(function):
                raise TypeError("use corewheel.asyncio.Client to cache an `async def` function")
            keys = CallKeys(function, name, key, tags)

            @functools.wraps(function)
            def call(*args: P.args, **kwargs: P.kwargs) -> T:
                cache_key, call_tags = keys.of(args, kwargs)
                return fetch(cache_key, lambda: function(*args, **kwargs), tags=call_tags)

            return call

        return decorate


class Keys:
    def __init__(self, inner: _keys.Keys) -> None:
        self._inner = inner

    get = blocking(_keys.Keys.get)
    put = blocking(_keys.Keys.put)
    delete = blocking(_keys.Keys.delete)
    increment = blocking(_keys.Keys.increment)
    transact = blocking(_keys.Keys.transact)
    range = blocking(_keys.Keys.range)

    def watch(self, prefix: str, *, start: int | None = None, stop: Event | None = None) -> Iterator[Change]:
        """Yields each change once, from revision `start` or from this call. Raises COMPACTED if the history is gone."""
        return iterate(run(self._inner.watch(prefix, start=start, stop=stop)))

    def mirror(self, prefix: str, *, stop: Event | None = None) -> Iterator[Mapping[str, Entry]]:
        """Yields the entries now and after each revision, in a mapping that is updated in place. Reloads after a compaction."""
        return iterate(self._inner.mirror(prefix, stop=stop))


class Machines:
    def __init__(self, inner: _machines.Machines) -> None:
        self._inner = inner

    define = blocking(_machines.Machines.define)
    create = blocking(_machines.Machines.create)
    get = blocking(_machines.Machines.get)
    apply = blocking(_machines.Machines.apply)
    delete = blocking(_machines.Machines.delete)

    def watch(
        self, *, id: str | None = None, machine: str | None = None, start: int | str | None = None, stop: Event | None = None
    ) -> Iterator[MachineEvent]:
        """Yields each event once, from the offset or cursor `start` (0: the oldest) or from this call."""
        return iterate(run(self._inner.watch(id=id, machine=machine, start=start, stop=stop)))


class Lease(Closing):
    """`lost` is set when the lease is closed, revoked, or about to expire."""

    def __init__(self, inner: _leases.Lease) -> None:
        self._inner, self.id, self.lost = inner, inner.id, cast(Signal, inner.lost)

    close = blocking(_leases.Lease.close)


class Lock(Closing):
    """A held lock or leadership. `token` increases with each holder. `lost` is set when it ends for any reason."""

    key: str
    token: int

    def __init__(self, inner: _leases.Lock) -> None:
        self._inner, self.key, self.token, self.lost = inner, inner.key, inner.token, cast(Signal, inner.lost)

    @property
    def guard(self) -> Comparison:
        """A transaction condition that is true only while the lock is held."""
        return self._inner.guard

    close = blocking(_leases.Lock.close)


class Attempt(NamedTuple):
    """A claimed job. The handler should stop when `lost` is set: the job was cancelled, or its lease may expire."""

    id: int
    token: int
    payload: bytes
    attempt: int
    lost: Signal


class Queue:
    def __init__(self, inner: _jobs.Queue) -> None:
        self._inner, self.name = inner, inner.name

    add = blocking(_jobs.Queue.add)
    get = blocking(_jobs.Queue.get)
    cancel = blocking(_jobs.Queue.cancel)
    retry = blocking(_jobs.Queue.retry)
    schedule = blocking(_jobs.Queue.schedule)
    unschedule = blocking(_jobs.Queue.unschedule)

    def work(
        self,
        handler: Callable[[Attempt], object],
        *,
        concurrency: int = 1,
        lease_ms: int = TTL_MS,
        stop: Event | None = None,
        on_completed: Callable[[Attempt], object] | None = None,
    ) -> None:
        """Runs jobs on threads until `stop` is set, then finishes those in progress.

        Returning completes the job, and an exception fails the attempt. The return value is stored as the result: bytes and text as
        they are, and other values as JSON. One that cannot be stored is dropped with a warning. `on_completed` runs once the server
        has accepted the completion. An error such as NOPERM sets `stop` and is raised.
        """

        def adapt(callback: Callable[[Attempt], object]) -> _jobs.Handler:
            return lambda attempt: callback(Attempt._make(attempt))

        completed = adapt(on_completed) if on_completed else None
        run(self._inner.work(adapt(handler), concurrency=concurrency, lease_ms=lease_ms, stop=stop, on_completed=completed))


class Membership(Closing):
    """This process's place in a group. Once `lost` is set, close it and join again."""

    def __init__(self, inner: _groups.Membership) -> None:
        self._inner, self.member, self.lost = inner, inner.member, cast(Signal, inner.lost)

    def campaign(self, *, wait_ms: int | None = None) -> Lock:
        """Waits to become leader. The lock's token is the epoch, and closing it resigns."""
        return Lock(run(self._inner.campaign(wait_ms=wait_ms)))

    send = blocking(_groups.Membership.send)
    close = blocking(_groups.Membership.close)


class Group:
    def __init__(self, inner: _groups.Group) -> None:
        self._inner, self.prefix = inner, inner.prefix

    def join(
        self,
        id: str,
        *,
        roles: Sequence[str] = (),
        tags: Mapping[str, str] | None = None,
        topics: Sequence[str] = ("*",),
        on_message: Callable[[Message], object] | None = None,
        ttl_ms: int = TTL_MS,
    ) -> Membership:
        """Raises MEMBEREXISTS while the ID is in use. `on_message` handles one message at a time, on a background thread."""
        return Membership(run(self._inner.join(id, roles=roles, tags=tags, topics=topics, on_message=on_message, ttl_ms=ttl_ms)))

    members = blocking(_groups.Group.members)
    leader = blocking(_groups.Group.leader)

    def events(self, *, stop: Event | None = None) -> Iterator[GroupEvent]:
        """Yields the current members as joins and the current leader, then every change."""
        return iterate(self._inner.events(stop=stop))


class ThreadedClient(_client.Client):
    _new_runtime = Threads


class Client(Closing):
    """A client that threads may share. Create a new one after a fork.

    `urls` lists every voter as `redis[s]://[user:password@]host:port[/namespace][?priority=N]`.
    `timeout_ms` limits one attempt and `retry_ms` the search for a leader. `settings` go to redis-py's connections.
    """

    def __init__(
        self, urls: str | Sequence[str] = "redis://127.0.0.1:6379", *, timeout_ms: int = 3000, retry_ms: int = 30_000, **settings: Any
    ) -> None:
        self._inner = ThreadedClient(urls, timeout_ms=timeout_ms, retry_ms=retry_ms, **settings)
        self.cache = Cache(self._inner.cache)
        self.keys = Keys(self._inner.keys)
        self.machines = Machines(self._inner.machines)

    def lease(self, ttl_ms: int = TTL_MS) -> Lease:
        return Lease(run(self._inner.lease(ttl_ms)))

    def lock(self, name: str, *, ttl_ms: int = TTL_MS, wait_ms: int | None = None) -> Lock:
        """Waits for the lock, in arrival order. Raises HELD after `wait_ms`."""
        return Lock(run(self._inner.lock(name, ttl_ms=ttl_ms, wait_ms=wait_ms)))

    def queue(self, name: str) -> Queue:
        return Queue(self._inner.queue(name))

    def group(self, name: str) -> Group:
        return Group(self._inner.group(name))

    call = blocking(_client.Client.call)
    close = blocking(_client.Client.close)

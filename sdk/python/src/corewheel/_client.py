"""The entry point of the asyncio API, which `_blocking` wraps for the synchronous one."""

from collections.abc import Callable, Sequence
from typing import Any

from ._cache import Cache
from ._closing import Closing, opening
from ._event_loop import EventLoop
from ._groups import Group
from ._jobs import Queue
from ._keys import Keys
from ._leases import TTL_MS, Lease, Lock
from ._machines import Machines
from ._runtime import Argument, Runtime
from ._transport import Transport


class Client(Closing):
    """A client that the tasks of one event loop may share.

    `urls` lists every voter as `redis[s]://[user:password@]host:port[/namespace][?priority=N]`.
    `timeout_ms` limits one attempt and `retry_ms` the search for a leader. `settings` go to redis-py's connections.
    """

    _new_runtime: Callable[[], Runtime] = EventLoop

    def __init__(
        self, urls: str | Sequence[str] = "redis://127.0.0.1:6379", *, timeout_ms: int = 3000, retry_ms: int = 30_000, **settings: Any
    ) -> None:
        self._transport = Transport(self._new_runtime(), urls.split(",") if isinstance(urls, str) else urls, timeout_ms, retry_ms, settings)
        self.cache = Cache(self._transport)
        self.keys = Keys(self._transport)
        self.machines = Machines(self._transport)

    @opening
    async def lease(self, ttl_ms: int = TTL_MS) -> Lease:
        return await Lease._grant(self._transport, ttl_ms)

    @opening
    async def lock(self, name: str, *, ttl_ms: int = TTL_MS, wait_ms: int | None = None) -> Lock:
        """Waits for the lock, in arrival order. Raises HELD after `wait_ms`."""
        lease = await self.lease(ttl_ms)
        return await Lock._acquire(self._transport, lease, ["LOCK.ACQUIRE", name, lease.id], wait_ms, lease.close)

    def queue(self, name: str) -> Queue:
        return Queue(self._transport, name)

    def group(self, name: str) -> Group:
        return Group(self._transport, name)

    async def call(self, *command: Argument, idempotent: bool = False) -> Any:
        """Runs a command on the leader. It must not change the connection's state, as SELECT and MULTI do."""
        return await self._transport.call(*command, idempotent=idempotent)

    async def close(self) -> None:
        """Close leases, locks and memberships first, or they remain until they expire."""
        await self._transport.close()

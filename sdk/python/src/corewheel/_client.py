"""The entry point."""

from collections.abc import Sequence
from typing import Any

from ._groups import Group
from ._jobs import Queue
from ._keys import Keys
from ._leases import TTL_MS, Lease, Lock
from ._machines import Machines
from ._transport import Argument, Closing, Transport


class Client(Closing):
    """A client that threads may share. Create a new one after a fork.

    `urls` lists every voter as `redis[s]://[user:password@]host:port[/namespace][?priority=N]`.
    `timeout_ms` limits one attempt and `retry_ms` the search for a leader. `settings` go to redis-py's connections.
    """

    def __init__(
        self, urls: str | Sequence[str] = "redis://127.0.0.1:6379", *, timeout_ms: int = 3000, retry_ms: int = 30_000, **settings: Any
    ) -> None:
        self._transport = Transport(urls.split(",") if isinstance(urls, str) else urls, timeout_ms, retry_ms, settings)
        self.keys = Keys(self._transport)
        self.machines = Machines(self._transport)

    def lease(self, ttl_ms: int = TTL_MS) -> Lease:
        return Lease(self._transport, ttl_ms)

    def lock(self, name: str, *, ttl_ms: int = TTL_MS, wait_ms: int | None = None) -> Lock:
        """Waits for the lock, in arrival order. Raises HELD after `wait_ms`."""
        lease = self.lease(ttl_ms)
        return Lock(self._transport, lease, ["LOCK.ACQUIRE", name, lease.id], wait_ms, lease.close)

    def queue(self, name: str) -> Queue:
        return Queue(self._transport, name)

    def group(self, name: str) -> Group:
        return Group(self._transport, name)

    def call(self, *command: Argument, idempotent: bool = False) -> Any:
        """Runs a command on the leader. It must not change the connection's state, as SELECT and MULTI do."""
        return self._transport.call(*command, idempotent=idempotent)

    def close(self) -> None:
        """Close leases, locks and memberships first, or they remain until they expire."""
        self._transport.close()

"""Self-renewing leases and locks."""

import secrets
import time
from collections.abc import Callable, Sequence
from typing import Self

from ._closing import Closing
from ._event_loop import Signal
from ._keys import Comparison, Keys
from ._runtime import Argument, Work, log
from ._transport import CorewheelError, Transport, poll_intervals

TTL_MS = 15_000
# Loss is reported after this share of the TTL, which leaves a margin before the server can expire the lease.
SAFE_SHARE = 0.9


def supervise(transport: Transport, lost: Signal, work: Work[None]) -> None:
    """Runs `work` in the background, and sets `lost` when it ends."""

    async def run() -> None:
        try:
            await work
        except CorewheelError as error:
            if not lost.is_set():
                log.warning("lease lost: %s", error)
        finally:
            lost.set()

    transport.runtime.spawn(run())


def keep_alive(transport: Transport, renewal: Sequence[Argument], ttl_ms: int, granted_at: float, lost: Signal) -> None:
    """Renews until `lost` is set. The TTL counts from when a request was sent, not from its reply."""
    runtime, ttl_s = transport.runtime, ttl_ms / 1000

    async def renew() -> None:
        renewed_at = granted_at
        while not await runtime.wait(lost, renewed_at + ttl_s / 4 - time.monotonic()):
            sent_at = time.monotonic()
            # A separate timer, because the request may hang past the expiry.
            cancel_expiry = runtime.call_later(renewed_at + ttl_s * SAFE_SHARE - sent_at, lost.set)
            try:
                await transport.poll(*renewal, stop=lost)
            finally:
                cancel_expiry()
            renewed_at = sent_at

    supervise(transport, lost, renew())


def monitor_key(transport: Transport, key: str, create_revision: int, lost: Signal) -> None:
    """Sets `lost` when the key is deleted."""

    async def monitor() -> None:
        async for entries in Keys(transport).mirror(key, stop=lost):
            if key not in entries or entries[key].create_revision != create_revision:
                lost.set()

    supervise(transport, lost, monitor())


class Lease(Closing):
    """`lost` is set when the lease is closed, revoked, or about to expire."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        # Choosing the ID here makes the grant idempotent.
        self.id = secrets.randbits(62) + 1
        self.lost: Signal = transport.runtime.signal()

    @classmethod
    async def _grant(cls, transport: Transport, ttl_ms: int) -> Self:
        lease = cls(transport)

        async def grant() -> None:
            sent_at = time.monotonic()
            try:
                await transport.call("LEASE.GRANT", ttl_ms, "ID", lease.id, idempotent=True)
            except CorewheelError as error:
                if error.code != "LEASEEXISTS":
                    raise
            keep_alive(transport, ["LEASE.RENEW", lease.id], ttl_ms, sent_at, lease.lost)

        # Find the leader first, so that an election does not count against the TTL.
        await transport.call("PING", idempotent=True)
        await transport.runtime.shield(grant(), undo=lease.close)
        return lease

    async def close(self) -> None:
        """Revokes the lease and deletes its keys. During an outage, it is left to expire."""
        self.lost.set()
        try:
            await self._transport.runtime.shield(self._transport.call("LEASE.REVOKE", self.id, idempotent=True))
        except CorewheelError as error:
            if error.code != "NOLEASE" and not error.is_outage:
                raise


class Lock(Closing):
    """A held lock or leadership. `token` increases with each holder. `lost` is set when it ends for any reason."""

    key: str
    token: int

    def __init__(self, transport: Transport, lease: Lease, release: Callable[[], Work[None]]) -> None:
        self._release: Callable[[], Work[None]] | None = release
        self.lost: Signal = transport.runtime.signal()
        self.lost.subscribe(lease.lost.subscribe(self.lost.set))

    @classmethod
    async def _acquire(
        cls, transport: Transport, lease: Lease, command: Sequence[Argument], wait_ms: int | None, release: Callable[[], Work[None]]
    ) -> Self:
        lock = cls(transport, lease, release)
        await transport.runtime.shield(lock._contend(transport, command, wait_ms), stop=lock.lost, undo=lock.close)
        return lock

    async def _contend(self, transport: Transport, command: Sequence[Argument], wait_ms: int | None) -> None:
        try:
            for block_ms in poll_intervals(wait_ms):
                reply = await transport.poll(*command, "BLOCK", block_ms, "STAY", stop=self.lost)
                if self.lost.is_set():
                    raise CorewheelError("NOLEASE", f"the lease was lost while waiting for {command[1]!r}")
                if reply:
                    self.key, self.token = reply[1].decode(), reply[2]
                    monitor_key(transport, self.key, self.token, self.lost)
                    return
            raise CorewheelError("HELD", f"{command[1]!r} has another holder")
        except BaseException:
            await self.close()
            raise

    @property
    def guard(self) -> Comparison:
        """A transaction condition that is true only while the lock is held."""
        return ("CREATE", self.key, "=", self.token)

    async def close(self) -> None:
        """Releases the lock. Call it after a loss too."""
        release, self._release = self._release, None
        self.lost.set()
        if release:
            await release()

"""Self-renewing leases and locks."""

import secrets
import threading
import time
from collections.abc import Callable, Sequence

from ._keys import Comparison, Keys
from ._transport import Argument, Closing, CorewheelError, Transport, log, poll_intervals

TTL_MS = 15_000
# Loss is reported after this share of the TTL, which leaves a margin before the server can expire the lease.
SAFE_SHARE = 0.9


class Signal(threading.Event):
    """An event that is set once, with callbacks."""

    def __init__(self) -> None:
        super().__init__()
        self._callbacks: dict[object, Callable[[], object]] = {}

    def subscribe(self, callback: Callable[[], object]) -> Callable[[], object]:
        """Calls `callback` once the signal is set, possibly on another thread. Returns a function that unsubscribes."""
        handle = object()
        self._callbacks[handle] = callback
        if self.is_set():
            self.set()
        return lambda: self._callbacks.pop(handle, None)

    def set(self) -> None:
        super().set()
        for handle in list(self._callbacks):
            if callback := self._callbacks.pop(handle, None):
                try:
                    callback()
                except Exception:
                    log.exception("a loss callback failed")


def supervise(lost: Signal, task: Callable[[], None]) -> None:
    """Runs `task` in the background, and sets `lost` when it ends."""

    def run() -> None:
        try:
            task()
        except CorewheelError as error:
            if not lost.is_set():
                log.warning("lease lost: %s", error)
        finally:
            lost.set()

    threading.Thread(target=run, name="corewheel", daemon=True).start()


def keep_alive(transport: Transport, renewal: Sequence[Argument], ttl_ms: int, granted_at: float) -> Signal:
    """Renews until the returned signal is set. The TTL counts from when a request was sent, not from its reply."""
    lost, ttl_s = Signal(), ttl_ms / 1000

    def renew() -> None:
        renewed_at = granted_at
        while not lost.wait(renewed_at + ttl_s / 4 - time.monotonic()):
            sent_at = time.monotonic()
            # A separate timer, because the request may hang past the expiry.
            expiry = threading.Timer(renewed_at + ttl_s * SAFE_SHARE - sent_at, lost.set)
            expiry.start()
            try:
                transport.poll(*renewal, stop=lost)
            finally:
                expiry.cancel()
            renewed_at = sent_at

    supervise(lost, renew)
    return lost


def monitor_key(transport: Transport, key: str, create_revision: int, lost: Signal) -> None:
    """Sets `lost` when the key is deleted."""

    def monitor() -> None:
        for entries in Keys(transport).mirror(key, stop=lost):
            if key not in entries or entries[key].create_revision != create_revision:
                return

    supervise(lost, monitor)


class Lease(Closing):
    """`lost` is set when the lease is closed, revoked, or about to expire."""

    def __init__(self, transport: Transport, ttl_ms: int) -> None:
        self._transport = transport
        # Choosing the ID here makes the grant idempotent.
        self.id = secrets.randbits(62) + 1
        # Find the leader first, so that an election does not count against the TTL.
        transport.call("PING", idempotent=True)
        sent_at = time.monotonic()
        try:
            transport.call("LEASE.GRANT", ttl_ms, "ID", self.id, idempotent=True)
        except CorewheelError as error:
            if error.code != "LEASEEXISTS":
                raise
        self.lost = keep_alive(transport, ["LEASE.RENEW", self.id], ttl_ms, sent_at)

    def close(self) -> None:
        """Revokes the lease and deletes its keys. During an outage, it is left to expire."""
        self.lost.set()
        try:
            self._transport.call("LEASE.REVOKE", self.id, idempotent=True)
        except CorewheelError as error:
            if error.code != "NOLEASE" and not error.is_outage:
                raise


class Lock(Closing):
    """A held lock or leadership. `token` increases with each holder. `lost` is set when it ends for any reason."""

    key: str
    token: int

    def __init__(
        self, transport: Transport, lease: Lease, acquire: Sequence[Argument], wait_ms: int | None, release: Callable[[], None]
    ) -> None:
        self._release: Callable[[], None] | None = release
        self.lost = Signal()
        self.lost.subscribe(lease.lost.subscribe(self.lost.set))
        try:
            for block_ms in poll_intervals(wait_ms):
                reply = transport.poll(*acquire, "BLOCK", block_ms, "STAY", stop=self.lost)
                if self.lost.is_set():
                    raise CorewheelError("NOLEASE", f"the lease was lost while waiting for {acquire[1]!r}")
                if reply:
                    self.key, self.token = reply[1].decode(), reply[2]
                    monitor_key(transport, self.key, self.token, self.lost)
                    return
            raise CorewheelError("HELD", f"{acquire[1]!r} has another holder")
        except BaseException:
            self.close()
            raise

    @property
    def guard(self) -> Comparison:
        """A transaction condition that is true only while the lock is held."""
        return ("CREATE", self.key, "=", self.token)

    def close(self) -> None:
        """Releases the lock. Call it after a loss too."""
        release, self._release = self._release, None
        self.lost.set()
        if release:
            release()

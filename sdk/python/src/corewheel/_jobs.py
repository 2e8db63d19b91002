"""Job queues and workers."""

import inspect
import json
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from threading import Event
from typing import Literal, NamedTuple, TypedDict, Unpack

from ._leases import TTL_MS, Signal, keep_alive
from ._transport import POLL_MS, Argument, CorewheelError, Transport, fields, log, options, poll_intervals


class Policy(TypedDict, total=False):
    priority: int
    max_attempts: int
    backoff_ms: int
    max_backoff_ms: int
    keep_ms: int


class Job(NamedTuple):
    id: int
    state: Literal["delayed", "ready", "active", "completed", "dead", "cancelled"]
    payload: bytes
    attempt: int
    result: bytes | None
    error: str | None


class Attempt(NamedTuple):
    """A claimed job. The handler should stop when `lost` is set: the job was cancelled, or its lease may expire."""

    id: int
    token: int
    payload: bytes
    attempt: int
    lost: Signal


Handler = Callable[[Attempt], object]
RESULT_BYTES_MAX = 1 << 20


def encode_result(result: object) -> bytes | None:
    if result is None:
        return None
    if not isinstance(result, bytes | bytearray | memoryview):
        result = (result if isinstance(result, str) else json.dumps(result, separators=(",", ":"))).encode()
    if len(encoded := bytes(result)) > RESULT_BYTES_MAX:
        raise ValueError(f"it has {len(encoded)} bytes; the limit is {RESULT_BYTES_MAX}")
    return encoded


def policy_options(
    priority: int | None = None,
    max_attempts: int | None = None,
    backoff_ms: int | None = None,
    max_backoff_ms: int | None = None,
    keep_ms: int | None = None,
) -> list[Argument]:
    return options(PRIORITY=priority, ATTEMPTS=max_attempts, BACKOFF=backoff_ms, MAXBACKOFF=max_backoff_ms, KEEP=keep_ms)


class Queue:
    def __init__(self, transport: Transport, name: str) -> None:
        self._transport, self.name = transport, name

    def add(
        self,
        payload: str | bytes,
        *,
        key: str | None = None,
        delay_ms: int | None = None,
        run_at: int | None = None,
        **policy: Unpack[Policy],
    ) -> int:
        """Returns the job's ID. Retried only with a deduplication `key`."""
        arguments = options(KEY=key, DELAY=delay_ms, AT=run_at) + policy_options(**policy)
        return self._transport.call("JOB.ADD", self.name, payload, *arguments, idempotent=bool(key))

    def get(self, id: int, *, wait_ms: int | None = 0) -> Job | None:
        """Waits up to `wait_ms` (None: no limit) for the job to finish, then returns it in any state."""
        for block_ms in poll_intervals(wait_ms):
            reply = self._transport.call("JOB.GET", self.name, id, "BLOCK", block_ms, idempotent=True)
            if not reply:
                return None
            job = fields(reply)
            if job["state"] in (b"completed", b"dead", b"cancelled"):
                break
        error = job["error"].decode(errors="replace") if job["error"] else None
        return Job(id, job["state"].decode(), job["payload"], job["attempt"], job["result"], error)

    def cancel(self, id: int) -> None:
        self._transport.call("JOB.CANCEL", self.name, id, idempotent=True)

    def retry(self, id: int) -> bool:
        """Makes a dead, cancelled or delayed job ready."""
        return bool(self._transport.call("JOB.RETRY", self.name, id))

    def schedule(self, name: str, cron: str, payload: str | bytes, *, time_zone: str | None = None, **policy: Unpack[Policy]) -> int:
        """Creates or replaces a schedule. Returns the time of its next run."""
        arguments = options(TZ=time_zone) + policy_options(**policy)
        return self._transport.call("JOB.SCHEDULE", self.name, name, cron, payload, *arguments, idempotent=True)

    def unschedule(self, name: str) -> None:
        self._transport.call("JOB.UNSCHEDULE", self.name, name, idempotent=True)

    def work(
        self,
        handler: Handler,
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
        stopped = stop or Event()

        def run() -> None:
            try:
                while not stopped.is_set():
                    # If a claim's reply is lost, its job runs again when the lease expires.
                    if claim := self._transport.poll("JOB.CLAIM", self.name, "LEASE", lease_ms, "BLOCK", POLL_MS, stop=stopped):
                        id, token, payload, number = claim
                        heartbeat = ("JOB.HEARTBEAT", self.name, id, token, "LEASE", lease_ms)
                        attempt = Attempt(id, token, payload, number, keep_alive(self._transport, heartbeat, lease_ms, time.monotonic()))
                        if self._process(attempt, handler) and on_completed:
                            on_completed(attempt)
            finally:
                stopped.set()

        with ThreadPoolExecutor(concurrency, "corewheel-worker") as pool:
            try:
                for worker in [pool.submit(run) for _ in range(concurrency)]:
                    worker.result()
            finally:
                stopped.set()

    def _process(self, attempt: Attempt, handler: Handler) -> bool:
        try:
            result = handler(attempt)
            if inspect.iscoroutine(result) or inspect.isgenerator(result) or inspect.isasyncgen(result):
                raise TypeError("the handler's body has not run; it must be an ordinary function, without async or yield")
            # The handler may have stopped early, although a failover kept its token valid.
            if attempt.lost.is_set():
                raise CorewheelError("STALE", "the worker lost its lease")
        except Exception as error:
            self._report("JOB.FAIL", attempt, ["ERROR", f"{type(error).__name__}: {error}".encode(errors="replace")])
            return False
        finally:
            # A heartbeat that followed the acknowledgement would be refused and logged as a loss.
            attempt.lost.set()
        try:
            return self._report("JOB.ACK", attempt, options(RESULT=encode_result(result)))
        except Exception as error:
            log.warning("job %s of %s: the result is not stored: %s", attempt.id, self.name, error)
            return self._report("JOB.ACK", attempt, [])

    def _report(self, command: str, attempt: Attempt, arguments: list[Argument]) -> bool:
        try:
            self._transport.call(command, self.name, attempt.id, attempt.token, *arguments, idempotent=True)
        except CorewheelError as error:
            if error.code != "STALE" and not error.is_outage:
                raise
            log.warning("job %s of %s: %s", attempt.id, self.name, error)
            return False
        return True

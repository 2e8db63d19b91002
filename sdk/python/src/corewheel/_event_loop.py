"""The runtime of the asyncio API."""

import asyncio
import contextlib
import inspect
from collections.abc import Callable
from typing import Any

import redis.asyncio

from ._runtime import Argument, Callbacks, Flag, T, Work, log

# Further calls wait their turn, so that a large `gather` does not open a connection for each.
CALLS_MAX = 64


class Signal(Callbacks, asyncio.Event):
    """An event that is set once, with callbacks."""


class AsyncConnection:
    def __init__(self, settings: dict[str, Any]) -> None:
        # redis-py would apply the timeout with `asyncio.wait_for`, which can swallow a cancellation in Python 3.11.
        self._timeout_s, settings["socket_timeout"] = settings["socket_timeout"], None
        self._connection = settings.pop("connection_class", redis.asyncio.Connection)(**settings)

    async def request(self, *command: Argument) -> Any:
        if not self._connection.is_connected and (tls := getattr(self._connection, "ssl_context", None)):
            # This reads and parses certificate files. A failure is reported when redis-py repeats it to connect.
            with contextlib.suppress(OSError):
                await asyncio.to_thread(tls.get)
        try:
            async with asyncio.timeout(self._timeout_s):
                await self._connection.send_command(*command)
                return await self._connection.read_response()
        except TimeoutError:
            raise redis.TimeoutError(f"no reply within {self._timeout_s} s") from None

    async def receive(self, timeout_s: float) -> Any:
        return await self._connection.read_response(timeout=timeout_s)

    async def is_clean(self) -> bool:
        return not await self._connection.can_read()

    async def close(self) -> None:
        await self._connection.disconnect(nowait=True)


class EventLoop:
    connection, signal, mutex = AsyncConnection, Signal, asyncio.Lock

    def __init__(self) -> None:
        self.admission: contextlib.AbstractAsyncContextManager[Any] = asyncio.Semaphore(CALLS_MAX)
        self.wait_admission: contextlib.AbstractAsyncContextManager[Any] = asyncio.Semaphore(CALLS_MAX)
        # The loop keeps only weak references to tasks.
        self._spawned: set[asyncio.Task[None]] = set()
        self._abandoned: set[asyncio.Task[None]] = set()

    def parse_url(self, url: str) -> dict[str, Any]:
        return dict(redis.asyncio.connection.parse_url(url))

    def call_later(self, delay_s: float, callback: Callable[[], object]) -> Callable[[], None]:
        return asyncio.get_running_loop().call_later(delay_s, callback).cancel

    def spawn(self, work: Work[None]) -> None:
        start(work, self._spawned)

    async def sleep(self, duration_s: float) -> None:
        await asyncio.sleep(duration_s)

    async def wait(self, signal: Signal, timeout_s: float) -> bool:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await signal.wait()
        return signal.is_set()

    async def resolve(self, result: object) -> object:
        try:
            return await result if inspect.isawaitable(result) else result
        except asyncio.CancelledError as error:
            if (task := asyncio.current_task()) and task.cancelling():
                raise
            raise RuntimeError("the handler awaited something that was cancelled") from error

    async def parallel(self, work: Callable[[], Work[None]], count: int, stop: Flag) -> None:
        try:
            for outcome in await asyncio.gather(*(work() for _ in range(count)), return_exceptions=True):
                if outcome is not None:
                    raise outcome
        finally:
            stop.set()

    async def shield(self, work: Work[T], *, stop: Flag | None = None, undo: Callable[[], Work[None]] | None = None) -> T:
        task = asyncio.create_task(work, name="corewheel")
        try:
            await asyncio.wait([task])
        except asyncio.CancelledError:
            if stop:
                stop.set()
            start(finish(task, undo), self._abandoned)
            raise
        return task.result()

    async def detach(self, work: Work[None]) -> None:
        start(work, self._abandoned)

    async def drain(self) -> None:
        if self._abandoned:
            await asyncio.wait(self._abandoned)

    async def close(self) -> None:
        # A task that is cancelled before its first step would skip its `finally` blocks.
        await asyncio.sleep(0)
        if tasks := [task for task in self._spawned if task is not asyncio.current_task() and task.cancel()]:
            await asyncio.wait(tasks)


def start(work: Work[None], tasks: set[asyncio.Task[None]]) -> None:
    task = asyncio.create_task(work, name="corewheel")
    tasks.add(task)
    task.add_done_callback(tasks.discard)


async def finish(task: asyncio.Task[Any], undo: Callable[[], Work[None]] | None) -> None:
    try:
        await task
        if undo:
            await undo()
    except Exception as error:
        log.debug("a cancelled operation ended with: %s", error)

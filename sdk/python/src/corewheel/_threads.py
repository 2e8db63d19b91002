"""The runtime of the synchronous API. Its coroutines block instead of suspending, so they need no event loop and ignore a running one."""

import contextlib
import sys
import threading
import time
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import redis

from ._runtime import Argument, Callbacks, Flag, T, Work


class Signal(Callbacks, threading.Event):
    """An event that is set once, with callbacks."""


def run(work: Work[T]) -> T:
    try:
        work.send(None)
    except StopIteration as finished:
        return finished.value
    raise AssertionError("a coroutine suspended outside an event loop")


def iterate(source: AsyncIterator[T]) -> Iterator[T]:
    async def advance() -> T:
        # With its hooks in place, an event loop on this thread would adopt the generators and close them when it shuts down.
        hooks = sys.get_asyncgen_hooks()
        sys.set_asyncgen_hooks(None, None)
        try:
            return await anext(source)
        finally:
            sys.set_asyncgen_hooks(*hooks)

    with contextlib.suppress(StopAsyncIteration):
        while True:
            yield run(advance())


class BlockingConnection:
    def __init__(self, settings: dict[str, Any]) -> None:
        self._connection = settings.pop("connection_class", redis.Connection)(**settings)

    async def request(self, *command: Argument) -> Any:
        self._connection.send_command(*command)
        return self._connection.read_response()

    async def receive(self, timeout_s: float) -> Any:
        return self._connection.read_response() if self._connection.can_read(timeout_s) else None

    async def is_clean(self) -> bool:
        return not self._connection.can_read()

    async def close(self) -> None:
        self._connection.disconnect()


class Mutex:
    def __init__(self) -> None:
        self._lock = threading.Lock()

    async def __aenter__(self) -> None:
        self._lock.acquire()

    async def __aexit__(self, *_: object) -> None:
        self._lock.release()


class Threads:
    """Nothing is cancelled here, so `shield`, `drain` and `close` have nothing to do."""

    # The caller's number of threads is the limit.
    admission: contextlib.AbstractAsyncContextManager[Any] = contextlib.nullcontext()
    wait_admission = admission
    connection, signal, mutex = BlockingConnection, Signal, Mutex

    def parse_url(self, url: str) -> dict[str, Any]:
        return redis.connection.parse_url(url)

    def call_later(self, delay_s: float, callback: Callable[[], object]) -> Callable[[], None]:
        timer = threading.Timer(delay_s, callback)
        timer.start()
        return timer.cancel

    def spawn(self, work: Work[None]) -> None:
        threading.Thread(target=run, args=[work], name="corewheel", daemon=True).start()

    async def sleep(self, duration_s: float) -> None:
        time.sleep(duration_s)

    async def wait(self, signal: Signal, timeout_s: float) -> bool:
        return signal.wait(timeout_s)

    async def resolve(self, result: object) -> object:
        return result

    async def parallel(self, work: Callable[[], Work[None]], count: int, stop: Flag) -> None:
        with ThreadPoolExecutor(count, "corewheel-worker") as pool:
            try:
                for worker in [pool.submit(lambda: run(work())) for _ in range(count)]:
                    worker.result()
            finally:
                stop.set()

    async def shield(self, work: Work[T], *, stop: Flag | None = None, undo: Callable[[], Work[None]] | None = None) -> T:
        return await work

    async def detach(self, work: Work[None]) -> None:
        await work

    async def drain(self) -> None:
        pass

    async def close(self) -> None:
        pass

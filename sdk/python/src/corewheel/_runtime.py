"""What the client's logic needs from its environment. The logic is written once, as coroutines, and waits only through a `Runtime`.

`_event_loop` implements it with asyncio. `_threads` implements it by blocking, so that the same coroutines finish without suspending.
"""

import logging
from collections.abc import Callable, Coroutine
from contextlib import AbstractAsyncContextManager
from typing import Any, Protocol, TypeVar

T = TypeVar("T")
Argument = str | bytes | int
Work = Coroutine[Any, Any, T]
log = logging.getLogger("corewheel")


class Flag(Protocol):
    """A `threading.Event` or an `asyncio.Event`."""

    def is_set(self) -> bool: ...

    def set(self) -> None: ...


class Callbacks:
    """Adds callbacks to the event class that follows it in the list of bases."""

    is_set: Callable[[], bool]

    def __init__(self) -> None:
        super().__init__()
        self._callbacks: dict[object, Callable[[], object]] = {}

    def subscribe(self, callback: Callable[[], object]) -> Callable[[], object]:
        """Calls `callback` once the signal is set, on the thread that sets it. Returns a function that unsubscribes."""
        handle = object()
        self._callbacks[handle] = callback
        if self.is_set():
            self.set()
        return lambda: self._callbacks.pop(handle, None)

    def set(self) -> None:
        super().set()  # type: ignore[misc]
        for handle in list(self._callbacks):
            if callback := self._callbacks.pop(handle, None):
                try:
                    callback()
                except Exception:
                    log.exception("a loss callback failed")


class Connection(Protocol):
    """Connects on the first request. Failures are redis-py's exceptions."""

    async def request(self, *command: Argument) -> Any: ...

    async def receive(self, timeout_s: float) -> Any:
        """Returns the next push, or None after the timeout."""

    async def is_clean(self) -> bool:
        """Whether an idle connection is still open and has nothing to read."""

    async def close(self) -> None: ...


class Runtime(Protocol):
    # Limits the number of concurrent calls.
    admission: AbstractAsyncContextManager[Any]
    # Limits the waits for a cache fill separately, so that they cannot delay the call that ends them.
    wait_admission: AbstractAsyncContextManager[Any]

    def parse_url(self, url: str) -> dict[str, Any]: ...

    def connection(self, settings: dict[str, Any]) -> Connection: ...

    def signal(self) -> Any:
        """Returns a new instance of this runtime's `Signal` class."""

    def mutex(self) -> AbstractAsyncContextManager[Any]: ...

    def call_later(self, delay_s: float, callback: Callable[[], object]) -> Callable[[], None]:
        """Returns a function that cancels the call."""

    def spawn(self, work: Work[None]) -> None:
        """Runs `work` in the background."""

    async def sleep(self, duration_s: float) -> None: ...

    async def wait(self, signal: Any, timeout_s: float) -> bool:
        """Returns whether the signal was set in time."""

    async def resolve(self, result: object) -> object:
        """Takes what a user's callback returned, and awaits it if the runtime supports that."""

    async def parallel(self, work: Callable[[], Work[None]], count: int, stop: Flag) -> None:
        """Runs `count` copies of `work` to their end, and raises the first one's error. Sets `stop` if it is interrupted."""

    async def shield(self, work: Work[T], *, stop: Flag | None = None, undo: Callable[[], Work[None]] | None = None) -> T:
        """Runs `work`. If the caller is cancelled, sets `stop` and lets `work` end in the background, followed by `undo` if it succeeds.

        Interrupting a request instead would let the request that undoes it, on another connection, reach the server first.
        """

    async def detach(self, work: Work[None]) -> None:
        """Runs a cancelled caller's cleanup, in the background if the runtime has cancellation."""

    async def drain(self) -> None:
        """Waits for the work that `shield` and `detach` have left in the background."""

    async def close(self) -> None:
        """Cancels the work that `spawn` started, if the runtime can."""

"""`async with` for the objects that must be closed."""

import functools
from collections.abc import Callable, Coroutine, Generator
from typing import Any, ParamSpec, Self, TypeVar

from ._runtime import Work


class Closing:
    """Calls `close` at the end of an `async with` block."""

    async def close(self) -> None:
        raise NotImplementedError

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


C = TypeVar("C", bound=Closing)
P = ParamSpec("P")


class Opening(Coroutine[Any, Any, C]):
    """A coroutine that `async with` accepts without an `await`."""

    def __init__(self, work: Work[C]) -> None:
        self._work = work

    def send(self, value: Any, /) -> Any:
        return self._work.send(value)

    def throw(self, *error: Any) -> Any:
        return self._work.throw(*error)

    def close(self) -> None:
        self._work.close()

    def __await__(self) -> Generator[Any, None, C]:
        return self._work.__await__()

    async def __aenter__(self) -> C:
        self._opened = await self._work
        return self._opened

    async def __aexit__(self, *_: object) -> None:
        await self._opened.close()


def opening(method: Callable[P, Work[C]]) -> Callable[P, Opening[C]]:
    @functools.wraps(method)
    def call(*args: P.args, **kwargs: P.kwargs) -> Opening[C]:
        return Opening(method(*args, **kwargs))

    return call

"""The one polling loop of the tests. Its TimeoutError lets the CI runner tell a slow machine from a wrong result."""

import math
import time
from collections.abc import Callable
from typing import TypeVar

from . import resp
from .errors import Refused, WaitTimeoutError

T = TypeVar("T")
TIMEOUT_S = 60.0
NO_TIMEOUT = math.inf
# What a server causes while it starts, restarts or fails over.
UNAVAILABLE = (OSError, resp.Closed, Refused)


def wait_for(
    what: str,
    probe: Callable[[], T | None],
    timeout_s: float = TIMEOUT_S,
    *,
    interval_s: float = 0.05,
    ignoring: tuple[type[Exception], ...] = UNAVAILABLE,
    details: Callable[[], object] | None = None,
) -> T:
    """Polls until `probe` returns a true value, and returns it. An exception in `ignoring` counts as false.

    After a timeout, the result of `details`, such as a server's log, is added to the error.
    """
    deadline = time.monotonic() + timeout_s
    while True:
        last: object
        try:
            if result := probe():
                return result
            last = result
        except WaitTimeoutError:
            # A wait inside the probe has failed. `ignoring` must not take that for a connection error.
            raise
        except ignoring as error:
            last = error
        if time.monotonic() >= deadline:
            message = f"timed out waiting for {what}; last result: {last!r}"
            raise WaitTimeoutError(f"{message}\n{details()}" if details else message)
        time.sleep(interval_s)


def wait_strictly(what: str, probe: Callable[[], T | None], timeout_s: float = TIMEOUT_S) -> T:
    """`wait_for` for a server that must stay available: any exception fails the test."""
    return wait_for(what, probe, timeout_s, interval_s=0.02, ignoring=())

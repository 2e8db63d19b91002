"""A thread whose failure fails the test. A plain thread only prints its exception, and the script still exits with 0."""

import threading


class CheckedThread(threading.Thread):
    """`join` raises the exception that ended `target`. Overriding `run` would bypass that."""

    _failure: BaseException | None = None

    def run(self) -> None:
        try:
            super().run()
        except BaseException as failure:
            self._failure = failure
            # This prints it at once, in case the test times out before it joins the thread.
            raise

    def join(self, timeout: float | None = None) -> None:
        super().join(timeout)
        if self._failure is not None:
            raise RuntimeError(f"{self.name} failed: {self._failure!r}") from self._failure

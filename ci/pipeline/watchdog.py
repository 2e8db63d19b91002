"""A process that ends the running jobs if the runner dies without doing so, as it does on SIGKILL."""

import signal
import subprocess
import sys
import time
from collections.abc import Iterable
from pathlib import Path

from .process import CLEANUP_S, processes_by_session, signal_session

POLL_S = 0.1


class Watchdog:
    """The runner's side. It sends the list of running sessions whenever that changes."""

    def __init__(self) -> None:
        command = [sys.executable, "-m", __name__]
        # In a session of its own, it survives a signal to the runner's process group.
        self._process = subprocess.Popen(command, cwd=Path(__file__).parents[1], stdin=subprocess.PIPE, text=True, start_new_session=True)

    def watch(self, sessions: Iterable[int]) -> None:
        print(*sessions, file=self._process.stdin, flush=True)

    def close(self) -> None:
        self._process.communicate()


def main() -> None:
    sessions: list[int] = []
    for line in sys.stdin:
        sessions = [int(word) for word in line.split()]

    for session in sessions:
        signal_session(session, signal.SIGINT)
    deadline = time.monotonic() + CLEANUP_S
    while time.monotonic() < deadline and any(session in processes_by_session()[session] for session in sessions):
        time.sleep(POLL_S)
    for session in sessions:
        signal_session(session, signal.SIGKILL)


if __name__ == "__main__":
    main()

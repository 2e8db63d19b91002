"""Runs any program in the background: `with process(["etcd", ...]) as etcd:`."""

import contextlib
import os
import signal
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from .polling import wait_for


@contextlib.contextmanager
def process(command: Sequence[object], stop: signal.Signals = signal.SIGKILL, **options: Any) -> Iterator["subprocess.Popen[bytes]"]:
    """Runs a program until the block ends, and prints the end of its log if the block fails. `options` are those of `Popen`."""
    with tempfile.TemporaryFile() as log:
        options = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log, **options}
        with subprocess.Popen([str(word) for word in command], **options) as child:
            try:
                yield child
            except BaseException:
                log.seek(0)
                print(f"--- log of {command[0]}\n{log.read()[-4000:].decode(errors='replace')}")
                raise
            finally:
                child.send_signal(stop)


def suspend(pid: int) -> None:
    """Stops a process until it gets SIGCONT. One thread receives SIGSTOP, and the others keep serving until that one is scheduled."""
    os.kill(pid, signal.SIGSTOP)

    def is_stopped() -> bool:
        # The state follows the thread's name, which may contain spaces and parentheses.
        states = {stat.read_text().rpartition(")")[2].split()[0] for stat in Path(f"/proc/{pid}/task").glob("*/stat")}
        return states <= {"T", "t", "Z"}

    wait_for(f"process {pid} to stop", is_stopped, interval_s=0.001)

"""Runs any program in the background: `with process(["etcd", ...]) as etcd:`."""

import contextlib
import signal
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from typing import Any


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

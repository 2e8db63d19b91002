"""One running job. It has a session of its own, so that the runner can count its processes and end those that it leaves behind."""

import contextlib
import os
import signal
import statistics
import subprocess
import time
from collections import defaultdict
from pathlib import Path

from .job import Job
from .verdict import Result, judge

# Time for an interrupted job to print where it was, and to unmount what it mounted.
CLEANUP_S = 10


def shell(script: str) -> list[str]:
    # A runner that was started in the background ignores signals that some tests send.
    return ["env", "--default-signal", "bash", "-euo", "pipefail", "-c", f"source ci/lib/tools.sh\n{script}"]


def processes_by_session() -> defaultdict[int, list[int]]:
    sessions = defaultdict(list)
    for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
        with contextlib.suppress(ProcessLookupError):
            sessions[os.getsid(pid)].append(pid)
    return sessions


def signal_session(session: int, number: signal.Signals) -> None:
    for pid in processes_by_session()[session]:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)


class Running:
    def __init__(self, job: Job, log: Path) -> None:
        self.job = job
        self._log = log
        self._began = time.monotonic()
        self._interrupted_at: float | None = None
        self._process_counts = [1]
        log.parent.mkdir(parents=True, exist_ok=True)
        # Unlike a pipe, a file cannot be held open by a leaked server.
        with log.open("wb") as output:
            command = shell(job.script())
            self._process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=True)
        self.session = self._process.pid

    def count_processes(self, sessions: defaultdict[int, list[int]]) -> None:
        self._process_counts.append(len(sessions[self.session]))

    def interrupt(self) -> None:
        self._interrupted_at = time.monotonic()
        signal_session(self.session, signal.SIGINT)

    def poll(self) -> Result | None:
        """The result, once the job has ended."""
        pid, wait_status, usage = os.wait4(self._process.pid, os.WNOHANG)
        if pid == 0:
            self._enforce_timeout()
            return None
        self._process.returncode = os.waitstatus_to_exitcode(wait_status)
        signal_session(self.session, signal.SIGKILL)
        status = self._process.returncode if self._interrupted_at is None else None
        result = judge(self.job, status, self._log.read_text(errors="replace"), usage.ru_utime + usage.ru_stime)
        result.wall_s = time.monotonic() - self._began
        result.mean_processes = statistics.mean(self._process_counts)
        return result

    def _enforce_timeout(self) -> None:
        now = time.monotonic()
        if self._interrupted_at is None:
            if now > self._began + self.job.timeout_s:
                self.interrupt()
        elif now > self._interrupted_at + CLEANUP_S:
            signal_session(self.session, signal.SIGKILL)

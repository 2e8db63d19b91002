"""Progress lines, logs and the final summary."""

import contextlib
import textwrap
import time
from collections.abc import Iterator
from pathlib import Path

from .job import Job
from .verdict import Result

FAILURE_LINES_MAX = 150
# The summary repeats the first error of a job, because some hosts show only the end of the output.
EXCERPT_LINES = 18
EXCERPT_COLUMNS = 240


class Report:
    def __init__(self, logs: Path) -> None:
        self._logs = logs
        self._began = time.monotonic()
        self._stage_seconds: dict[str, float] = {}

    def log(self, job: Job) -> Path:
        return self._logs / f"{job.name}.log"

    def keep_timeout_log(self, job: Job) -> None:
        self.log(job).replace(self._logs / f"{job.name}.timeout.log")

    @contextlib.contextmanager
    def stage(self, name: str) -> Iterator[None]:
        print(f"\n=== {name}", flush=True)
        began = time.monotonic()
        yield
        self._stage_seconds[name] = time.monotonic() - began

    def finished(self, job: Job, result: Result) -> None:
        status = "FAILED" if result.failure else "passed"
        print(f"{status} {job.name:44} {result.wall_s:5.0f} s, CPU {result.cpu_s:5.0f} s", flush=True)
        if result.failure:
            tail = self.log(job).read_text(errors="replace").splitlines()[-FAILURE_LINES_MAX:]
            print(textwrap.indent("\n".join([f"$ {job.command}", *tail, result.failure]), "    "), flush=True)

    def summarize(self, jobs: list[Job], results: dict[str, Result]) -> bool:
        """Returns whether every job passed."""
        print(f"\n=== summary (logs in {self._logs})")
        self._print_times(jobs, results)
        for name, result in results.items():
            for skip in result.skips:
                print(f"{skip} (in {name})")
            if result.was_rerun:
                print(f"RERUN {name}: it timed out beside other tests; see {name}.timeout.log")
        failed = [job for job in jobs if results[job.name].failure]
        for job in failed:
            for line in results[job.name].errors.splitlines()[:EXCERPT_LINES]:
                print(f"{job.name} | {line[:EXCERPT_COLUMNS]}")
        for job in failed:
            print(f"FAILED {job.name}: {results[job.name].failure}")
        print(f"{len(jobs) - len(failed)} passed, {len(failed)} failed")
        verdict = "FAILED after" if failed else "passed in"
        print(f"CI {verdict} {time.monotonic() - self._began:.0f} s")
        return not failed

    def _print_times(self, jobs: list[Job], results: dict[str, Result]) -> None:
        """Jobs overlap, so the sections' times add up to more than the stages' times."""
        for section in dict.fromkeys(job.section for job in jobs):
            own = [results[job.name] for job in jobs if job.section == section]
            status = "FAILED" if any(result.failure for result in own) else "passed"
            wall_s = sum(result.wall_s for result in own)
            cpu_s = sum(result.cpu_s for result in own)
            print(f"{section:16} {status} {len(own):3} jobs {wall_s:6.0f} s, CPU {cpu_s:6.0f} s")
        for stage, seconds in self._stage_seconds.items():
            print(f"{stage}: {seconds:.0f} s")

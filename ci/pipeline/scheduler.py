"""Runs jobs: first tools, lints and builds, then one queue of tests. Every job gets a result, whatever happens to the others."""

import dataclasses
import time

from .costs import Cost
from .job import Job, Kind
from .process import Running, processes_by_session
from .report import Report
from .verdict import Result
from .watchdog import Watchdog

POLL_S = 0.1
# Most processes of a test wait for one another, so a CPU can serve many. Once the CPUs are busy, more only starve the servers.
PROCESSES_PER_CPU = 12
# A test weighs as much as it has processes, within these bounds. A single process can keep a CPU busy, and a large cluster is mostly idle.
WEIGHT_MIN = 5
WEIGHT_MAX = 8
# ci/judge/server.py has ports for 12 scripts, and a job can run two.
JOBS_MAX = 6


class Scheduler:
    def __init__(self, report: Report, costs: dict[str, Cost], cpus: int) -> None:
        self._report = report
        self._costs = costs
        self._capacity = cpus * PROCESSES_PER_CPU
        self._results: dict[str, Result] = {}
        self._running: list[Running] = []
        self._watchdog = Watchdog()

    def run(self, jobs: list[Job]) -> dict[str, Result]:
        """`jobs` must include their own needs."""
        preparations = [job for job in jobs if job.kind is not Kind.TEST]
        # Builds are the critical path.
        preparations.sort(key=lambda job: job.kind is not Kind.BUILD)
        tests = [job for job in jobs if job.kind is Kind.TEST]
        tests.sort(key=lambda job: (job.is_exclusive, -self._cost(job).seconds))
        try:
            self._drain("tools, lints and builds", preparations)
            self._drain("tests", tests)
            self._rerun([job for job in tests if self._results[job.name].is_timeout])
        finally:
            self._stop()
        return self._results

    def _rerun(self, timed_out: list[Job]) -> None:
        for job in timed_out:
            self._report.keep_timeout_log(job)
        self._drain("reruns after timeouts", [dataclasses.replace(job, is_exclusive=True) for job in timed_out])
        for job in timed_out:
            self._results[job.name].was_rerun = True

    def _drain(self, stage: str, jobs: list[Job]) -> None:
        if not jobs:
            return
        waiting = list(jobs)
        with self._report.stage(stage):
            while waiting or self._running:
                has_progress = self._start_ready(waiting)
                assert has_progress or self._running, f"{waiting[0].name} needs a job that cannot run before it"
                time.sleep(POLL_S)
                self._collect()

    def _start_ready(self, waiting: list[Job]) -> bool:
        """Starts or fails jobs, and removes them from `waiting`. Returns whether there were any."""
        count_before = len(waiting)
        ready = [job for job in waiting if all(need.name in self._results for need in job.needs)]
        for job in ready:
            if failed := [need.name for need in job.needs if self._results[need.name].failure]:
                self._results[job.name] = Result(failure=f"not run, because it needs {failed[0]}")
                waiting.remove(job)
            elif self._fits(job):
                self._running.append(Running(job, self._report.log(job)))
                self._watch_running()
                waiting.remove(job)
            elif job.kind is Kind.TEST:
                # If lighter tests could overtake this one, it would run last.
                break
        return len(waiting) < count_before

    def _fits(self, job: Job) -> bool:
        running = [each.job for each in self._running]
        if not running:
            return True
        together = [*running, job]
        if len(together) > JOBS_MAX or any(each.is_exclusive for each in together):
            return False
        builds = sum(each.kind is Kind.BUILD for each in together)
        return builds <= 1 and sum(map(self._weight, together)) <= self._capacity

    def _cost(self, job: Job) -> Cost:
        return self._costs.get(job.name, Cost())

    def _weight(self, job: Job) -> int:
        return min(max(self._cost(job).processes, WEIGHT_MIN), WEIGHT_MAX)

    def _collect(self) -> None:
        sessions = processes_by_session()
        for running in list(self._running):
            running.count_processes(sessions)
            if result := running.poll():
                self._running.remove(running)
                self._watch_running()
                self._results[running.job.name] = result
                self._report.finished(running.job, result)

    def _stop(self) -> None:
        """Ends the jobs of an interrupted run."""
        for running in self._running:
            running.interrupt()
        while self._running:
            time.sleep(POLL_S)
            self._running = [running for running in self._running if running.poll() is None]
        self._watch_running()
        self._watchdog.close()

    def _watch_running(self) -> None:
        self._watchdog.watch(running.session for running in self._running)

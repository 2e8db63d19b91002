"""The command line of .ci/run and ci/full."""

import argparse
import contextlib
import os
import shlex
import signal
import subprocess
import sys
from pathlib import Path

from . import cache, costs, full, gate
from .job import Job, Kind, select
from .process import shell
from .report import Report
from .scheduler import Scheduler

CHECKOUT = Path(__file__).resolve().parents[2]
PROGRAMS = {"gate": "bash .ci/run", "full": "bash ci/full"}


def parse(pipeline: str, arguments: list[str]) -> argparse.Namespace:
    epilog = (
        f"COREWHEEL_CI_CACHE moves the cache from {cache.DEFAULT_DIRECTORY}. "
        "COREWHEEL, COREWHEEL_SQL and COREWHEEL_CONNECT name programs to test instead of building them."
    )
    parser = argparse.ArgumentParser(prog=PROGRAMS[pipeline], epilog=epilog, allow_abbrev=False)
    parser.add_argument("names", nargs="*", metavar="SECTION[/JOB]", help="run only these, and what they need")
    parser.add_argument("--list", action="store_true", help="print the jobs and their commands")
    parser.add_argument("--no-cache", action="store_true", help="build and install in the checkout's own target directory")
    parser.add_argument("--exec", metavar="COMMAND", help="instead of jobs, run a shell command with their sources, builds and flags")
    # Every run keeps going.
    parser.add_argument("-k", "--keep-going", action="store_true", help=argparse.SUPPRESS)
    parser.set_defaults(quick=False, update_costs=False)
    if pipeline == "gate":
        parser.add_argument("--quick", action="store_true", help="only format, lints, tidy, generated references and unit tests")
        parser.add_argument("--update-costs", action="store_true", help="record the tests' times, which order the queue")
    options = parser.parse_intermixed_args(arguments)
    if options.exec is not None and (options.names or options.quick):
        parser.error("--exec takes one quoted command, and runs no jobs")
    if options.update_costs and options.quick:
        parser.error("--update-costs cannot be combined with --quick")
    return options


def define(pipeline: str, is_quick: bool) -> list[Job]:
    if pipeline == "full":
        return full.jobs()
    return gate.quick_jobs() if is_quick else gate.jobs()


def workspace(uses_cache: bool) -> contextlib.AbstractContextManager[Path]:
    if not uses_cache:
        # Recording the state for incremental builds slows down the first one.
        os.environ.setdefault("CARGO_INCREMENTAL", "0")
        return contextlib.nullcontext(CHECKOUT)
    subprocess.run(shell("apt_install rsync"), cwd=CHECKOUT, check=True)
    return cache.workspace(CHECKOUT, Path(os.environ.get("COREWHEEL_CI_CACHE") or cache.DEFAULT_DIRECTORY).resolve())


def enter(root: Path, logs: Path) -> None:
    """Sets the directory and the environment of all jobs."""
    os.chdir(root)
    os.environ.update(CARGO_TARGET_DIR=str(root / "target"), PYTHONPATH=str(root / "ci"), PYTHONUNBUFFERED="1", CI_LOGS=str(logs))
    # With these variables, the tests of the generated pages and of the query files would rewrite them instead of failing.
    os.environ.pop("UPDATE_REFERENCES", None)
    os.environ.pop("UPDATE_QUERIES", None)
    # A server would take this one for a misspelled setting, and refuse to start.
    os.environ.pop("COREWHEEL_CI_CACHE", None)


def main(pipeline: str, arguments: list[str]) -> int:
    options = parse(pipeline, arguments)
    try:
        defined = define(pipeline, options.quick)
        jobs = select(defined, options.names)
    except (LookupError, FileNotFoundError) as error:
        hint = ", and --quick has only some" if options.quick and isinstance(error, LookupError) else ""
        print(f"error: {error}{hint}", file=sys.stderr)
        return 2
    if options.list:
        print("\n".join(f"{job.name:44} {'; '.join(job.command.splitlines())}" for job in jobs))
        return 0
    logs = CHECKOUT / "target/ci/logs" / pipeline
    with workspace(not options.no_cache) as root:
        enter(root, logs)
        if options.exec is not None:
            return subprocess.run(shell(f"with_clippy eval {shlex.quote(options.exec)}"), check=False).returncode
        cpus = len(os.sched_getaffinity(0))
        print(f"{len(jobs)} jobs on {cpus} CPUs, in {root}")
        report = Report(logs)
        results = Scheduler(report, costs.load(), cpus).run(jobs)
    if options.update_costs:
        costs.update({job.name for job in defined if job.kind is Kind.TEST}, results)
    return 0 if report.summarize(jobs, results) else 1


if __name__ == "__main__":
    # Jobs have their own sessions, so the runner must end them when it is told to stop.
    for number in (signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) is not signal.SIG_IGN:
            signal.signal(number, signal.default_int_handler)
    try:
        sys.exit(main(sys.argv[1], sys.argv[2:]))
    except KeyboardInterrupt:
        sys.exit("CI FAILED: interrupted")
    except BrokenPipeError:
        # Python would fail again when it flushes the output at its exit.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        sys.exit("CI FAILED: the output was closed")

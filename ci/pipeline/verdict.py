"""Decides whether a job passed, from its exit status and its output."""

import re
from dataclasses import dataclass, field
from pathlib import Path

from .job import Job

ALLOWED_SKIPS = Path(__file__).resolve().parents[1] / "allowed-skips.txt"
# A test runner may have printed its progress on the same line.
SKIP = re.compile(r"(?<!\w)SKIP ([\w-]+): .*")
UNITTEST_OMISSION = re.compile(r"^(?:Ran 0 tests|OK \(.*skipped=\d+.*)", re.MULTILINE)
# A line that reports a failure: an exception, a case of ci/judge, or a test of Rust, Node.js or Go.
FAILURE = re.compile(r"^(?:FAIL  |test .* FAILED$| *not ok | *--- FAIL|.* panicked at |.*\(signal: \d+, SIG).*", re.MULTILINE)
EXCEPTION = re.compile(r"Traceback \(most recent call last\):\n(?: .*\n)+(.*)", re.MULTILINE)
# Node.js names the exception in an indented block below the failed test.
NODE_TIMEOUT = re.compile(r"^not ok .*\n(?:  .*\n)*?  name: 'TimeoutError'$", re.MULTILINE)
RUST_TIMEOUT = re.compile(r"^thread '(\S+)' .*panicked at .*\ntimed out waiting for ", re.MULTILINE)
# unittest explains its failures only at the end, so a killed run shows nothing but these marks.
UNITTEST_FAILURE_MARK = re.compile(r"^\.*[FE][.FE]*(?:$|--- |Traceback)|\.\.\. (?:FAIL|ERROR)$", re.MULTILINE)
# The runner ends a job at its time limit with SIGINT.
TIMEOUT = re.compile(
    r"(?:FAIL  \w+: )?"
    r"(?:TimeoutError|(?:judge\.errors\.)?WaitTimeoutError|KeyboardInterrupt|(?:subprocess\.)?TimeoutExpired"
    r"|AssertionError:? timed out waiting for )"
)


@dataclass
class Result:
    # Why the job failed, or None.
    failure: str | None = None
    # The output from the first reported error on.
    errors: str = ""
    # Whether timeouts were all that went wrong.
    is_timeout: bool = False
    was_rerun: bool = False
    skips: list[str] = field(default_factory=list)
    wall_s: float = 0
    cpu_s: float = 0
    mean_processes: float = 1


def allowed_skips() -> set[str]:
    lines = ALLOWED_SKIPS.read_text().splitlines()
    return {line.split()[0] for line in lines if line and not line.startswith("#")}


def with_uniform_timeouts(output: str) -> str:
    """Rewrites the timeouts of Rust and Node.js tests in the form of ci/judge."""
    for test in RUST_TIMEOUT.findall(output):
        output = output.replace(f"test {test} ... FAILED\n", "", 1)
    output = RUST_TIMEOUT.sub("FAIL  rust: TimeoutError ", output)
    return NODE_TIMEOUT.sub("FAIL  node: TimeoutError", output)


def judge(job: Job, status: int | None, output: str, cpu_s: float) -> Result:
    """`status` is None if the job was killed at its time limit."""
    result = Result(cpu_s=cpu_s, skips=[match[0] for match in SKIP.finditer(output)])
    failures = FAILURE.findall(with_uniform_timeouts(output)) + EXCEPTION.findall(output)
    if first_error := EXCEPTION.search(output) or FAILURE.search(output):
        result.errors = output[first_error.start() :]
    has_wrong_result = not all(TIMEOUT.match(line) for line in failures)
    if status is None:
        result.failure = f"killed after {job.timeout_s:g} s"
        result.is_timeout = not has_wrong_result and not UNITTEST_FAILURE_MARK.search(output)
    elif status != 0:
        result.failure = f"exit status {status}"
        result.is_timeout = bool(failures) and not has_wrong_result
    else:
        result.failure = hidden_failure(job, output, cpu_s)
    return result


def hidden_failure(job: Job, output: str, cpu_s: float) -> str | None:
    """What is wrong with a job that reported success."""
    if unlisted := set(SKIP.findall(output)) - allowed_skips():
        return f"skipped {', '.join(sorted(unlisted))}, which ci/allowed-skips.txt does not list"
    if omission := UNITTEST_OMISSION.search(output):
        return f"left out tests: {omission[0]}"
    if job.requires_output and not re.search(job.requires_output, output, re.MULTILINE):
        return f"did not print /{job.requires_output}/, so it may have run no test"
    if job.forbids_output and (forbidden := re.search(job.forbids_output, output, re.MULTILINE)):
        return f"printed: {forbidden[0]}"
    if job.cpu_budget_s is not None and cpu_s > job.cpu_budget_s:
        return f"used {cpu_s:.0f} s of CPU time; its budget is {job.cpu_budget_s:g} s"
    return None

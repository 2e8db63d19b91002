"""Runs the test runners of third-party suites, and reads their results from their output."""

import re
import subprocess
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from .known_failures import Run

# Every supported runner exits with 1 if tests failed. A crash can do the same, so the parsers also require the final summary.
NORMAL_STATUSES = (0, 1)
TAIL_CHARACTERS = 1500
# The options that make pytest print what `parse_pytest` reads.
PYTEST_OPTIONS = ["--verbosity=1", "--capture=fd", "-rfE", "--tb=no", "--color=no", "--maxfail=0"]


@dataclass
class Output:
    text: str
    # None after a timeout.
    status: int | None

    def describe_end(self) -> str:
        cause = "timeout" if self.status is None else f"exit status {self.status}"
        return f"{cause} after:\n{self.text[-TAIL_CHARACTERS:]}"


def capture(command: Sequence[str], folder: str | Path, env: Mapping[str, str], timeout_s: float) -> Output:
    # pytest cuts its failure messages to the terminal's width.
    env = {**env, "COLUMNS": "400"}
    try:
        done = subprocess.run(command, cwd=folder, env=env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=timeout_s)
    except subprocess.TimeoutExpired as timeout:
        return Output((timeout.stdout or b"").decode(errors="replace"), None)
    return Output(done.stdout.decode(errors="replace"), done.returncode)


def parse_pytest(output: Output) -> Run:
    """Reads the run of one file. Names leave out the file."""
    run = Run()
    messages = dict(re.findall(r"^(?:FAILED|ERROR) \S+?::(.+?) - (.*)$", output.text, re.MULTILINE))
    for test, outcome in re.findall(r"^\S+?::(.+?) (PASSED|FAILED|ERROR)\b", output.text, re.MULTILINE):
        if outcome == "PASSED":
            run.record_pass(test)
        else:
            run.record_failure(test, messages.get(test, outcome))
    # A test's own output can break up its progress line, but not its line in the summary.
    for test, message in messages.items():
        run.record_failure(test, message)
    has_summary = re.search(r"^=+ .* in [\d.]+s.* =+$", output.text, re.MULTILINE)
    if output.status not in NORMAL_STATUSES or "[100%]" not in output.text or not has_summary:
        run.interruption = output.describe_end()
    return run


def parse_unittest(output: Output) -> Run:
    """Reads a verbose run."""
    run = Run()
    # A test with a docstring takes two lines.
    for test in re.findall(r"^test\w* \((\S+)\)(?:\n(?!test\w* \().*)? \.\.\. ok$", output.text, re.MULTILINE):
        run.record_pass(test)
    for report in re.split(r"^={70}\n", output.text, flags=re.MULTILINE):
        if heading := re.match(r"(ERROR|FAIL): \w+ \((\S+)\)", report):
            exception = re.search(r"^[\w.]+: .*", report.partition("Traceback")[2], re.MULTILINE)
            run.record_failure(heading[2], exception[0] if exception else heading[1])
    has_summary = re.search(r"^Ran \d+ tests? in ", output.text, re.MULTILINE)
    if output.status not in NORMAL_STATUSES or not has_summary:
        run.interruption = output.describe_end()
    return run


def parse_redis_tcl(output: Output) -> Run:
    run = Run()
    text = re.sub(r"\x1b\[[0-9;]*m", "", output.text)
    for test in re.findall(r"^\[ok\]: (.*?)(?: \(\d+ ms\))?$", text, re.MULTILINE):
        run.record_pass(test.strip())
    for test, message in re.findall(r"^\[err\]: (.*?)(?: in tests/\S+\.tcl)?$(?:\n(?!\[)(.*))?", text, re.MULTILINE):
        run.record_failure(test.strip(), message)
    # The runner prints its summary after its own timeout too, but reports a unit as done only at the unit's end.
    if output.status not in NORMAL_STATUSES or "[1/1 done]" not in text:
        run.interruption = output.describe_end()
    return run

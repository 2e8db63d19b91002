"""Checks a run of a test suite against the list of its known failures.

In a list, each reason starts at the left margin, and the exact names of its tests follow, indented:

    # A comment.
    Values are never shared, so OBJECT REFCOUNT is always 1.
        unit/type/incr: INCR uses shared objects in the 0-9999 range

There are no patterns, because a pattern would also accept new failures.
"""

from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from pathlib import Path


@dataclass
class Run:
    """The results of the tests that ran. A test that the suite skipped is in neither collection."""

    passed: set[str] = field(default_factory=set)
    # The message of each failed test.
    failed: dict[str, str] = field(default_factory=dict)
    # Why the suite ended early, if it did.
    interruption: str | None = None

    def record_pass(self, test: str) -> None:
        # Suites repeat names, in loops or for a teardown. A pass must not hide a failure of the same name.
        if test not in self.failed:
            self.passed.add(test)

    def record_failure(self, test: str, message: str) -> None:
        self.passed.discard(test)
        self.failed.setdefault(test, message)

    def is_empty(self) -> bool:
        return not self.passed and not self.failed

    def restricted_to(self, tests: Iterable[str]) -> "Run":
        """The results of exactly these tests, usually those that a reference server passes. One that did not run has failed."""
        required = set(tests)
        failed = {test: self.failed.get(test, "it did not run") for test in required - self.passed}
        # The filled-in failures would otherwise hide an empty run.
        interruption = self.interruption or ("it reported no result" if self.is_empty() else None)
        return Run(required & self.passed, failed, interruption)


def load(path: Path) -> set[str]:
    """Returns the tests in a list. Raises ValueError if it is malformed."""
    tests: set[str] = set()
    reason_lacks_test = False
    for number, line in enumerate(path.read_text(encoding="utf-8").splitlines(), start=1):
        text = line.strip()
        if not text or line.startswith("#"):
            continue
        is_reason = not line[0].isspace()
        if is_reason:
            if reason_lacks_test:
                raise ValueError(f"{path}:{number}: the previous reason has no test")
        elif not tests and not reason_lacks_test:
            raise ValueError(f"{path}:{number}: the test has no reason")
        elif text in tests:
            raise ValueError(f"{path}:{number}: the test is listed twice")
        else:
            tests.add(text)
        reason_lacks_test = is_reason
    if reason_lacks_test:
        raise ValueError(f"{path}: the last reason has no test")
    return tests


def check(title: str, run: Run, known: Collection[str]) -> bool:
    """Prints a summary and every problem. Returns whether the run is complete and exactly the known tests failed."""
    problems = find_problems(run, known)
    print(f"{title}: {len(run.passed)} passed, {len(run.failed)} failed, {len(known)} listed as known failures", flush=True)
    for problem in problems:
        print(f"FAIL  {title}: {problem}", flush=True)
    return not problems


def find_problems(run: Run, known: Collection[str]) -> list[str]:
    problems = []
    if run.interruption is not None:
        problems.append(f"the suite ended early: {run.interruption}")
    if run.is_empty():
        problems.append("no test ran")
    for test, message in sorted(run.failed.items()):
        if test not in known:
            problems.append(f"unlisted failure: {test}: {message}")
    for test in sorted(known):
        if test in run.passed:
            problems.append(f"listed, but passes: {test}")
        elif test not in run.failed:
            problems.append(f"listed, but not in the suite: {test}")
    return problems

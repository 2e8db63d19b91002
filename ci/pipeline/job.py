"""The unit of work. A pipeline is a list of jobs, and only the runner combines their results."""

import difflib
import enum
from collections.abc import Iterable
from dataclasses import dataclass


class Kind(enum.Enum):
    BUILD = "runs Cargo on the shared target directory, which allows one build at a time"
    SETUP = "installs a tool or reads the sources"
    TEST = "starts once all other kinds have ended, because compilers starve servers"


@dataclass(frozen=True)
class Job:
    # SECTION/CHECK
    name: str
    # Bash code. It runs in the repository's root, under `set -euo pipefail` and with the functions of ci/lib/tools.sh.
    command: str
    needs: tuple["Job", ...] = ()
    kind: Kind = Kind.TEST
    # Bash code that precedes the command of each job that needs this one, to tell it where a program is.
    provides: str = ""
    # Patterns that the output must and must not contain.
    requires_output: str | None = None
    forbids_output: str | None = None
    is_exclusive: bool = False
    timeout_s: float = 900
    cpu_budget_s: float | None = None

    @property
    def section(self) -> str:
        return self.name.partition("/")[0]

    def script(self) -> str:
        provided = [need.provides for need in with_needs(self.needs) if need.provides]
        return "\n".join([*provided, self.command])


def with_needs(jobs: Iterable[Job]) -> list[Job]:
    """The jobs and everything that they need, each once and after its own needs."""
    found: dict[str, Job] = {}
    for job in jobs:
        for each in [*with_needs(job.needs), job]:
            known = found.setdefault(each.name, each)
            assert known == each, f"two jobs are named {each.name}"
    return list(found.values())


def select(jobs: list[Job], names: list[str]) -> list[Job]:
    """The named sections and jobs with their needs, or all jobs if there are no names."""
    available = with_needs(jobs)
    if not names:
        return available
    chosen = []
    for name in names:
        matches = [job for job in available if name in (job.name, job.section)]
        if not matches:
            similar = difflib.get_close_matches(name, {each for job in available for each in (job.name, job.section)}, cutoff=0.5)
            hint = f" (similar: {', '.join(similar)})" if similar else ""
            raise LookupError(f"unknown section or job '{name}'{hint}; --list shows them")
        chosen += matches
    return with_needs(chosen)

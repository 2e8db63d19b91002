"""Measured costs of the tests. They decide the order of the queue and how many tests overlap, but never whether a test runs."""

from pathlib import Path
from typing import NamedTuple

from .verdict import Result

FILE = Path(__file__).with_suffix(".tsv")
HEADER = "job\tseconds\tprocesses"


class Cost(NamedTuple):
    """The defaults are for a test that has not been measured."""

    seconds: int = 60
    processes: int = 6


def load() -> dict[str, Cost]:
    rows = [line.split("\t") for line in FILE.read_text().splitlines() if line != HEADER]
    return {name: Cost(int(seconds), int(processes)) for name, seconds, processes in rows}


def update(tests: set[str], results: dict[str, Result]) -> None:
    """Records the tests that passed, and drops the rows of those that no longer exist."""
    measured = {name: Cost(round(result.wall_s), round(result.mean_processes)) for name, result in results.items() if not result.failure}
    costs = load() | measured
    rows = [f"{name}\t{cost.seconds}\t{cost.processes}" for name, cost in sorted(costs.items()) if name in tests]
    FILE.write_text("\n".join([HEADER, *rows, ""]))

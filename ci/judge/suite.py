"""Runs and reports the cases of a script, which are either functions or `unittest` classes.

Either way, the command line is `SCRIPT [--quick] [NAME...]`, one failure does not stop the other cases, and the exit status is 1 after any.
"""

import contextlib
import functools
import sys
import tempfile
import time
import traceback
import unittest
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TypeAlias, TypeVar

T = TypeVar("T")
Case: TypeAlias = Callable[[], object]
# Whether to run fewer random cases and smaller workloads, as the merge checks do.
QUICK = "--quick" in sys.argv


def run_classes(quick: Sequence[str] | None = None) -> None:
    """Runs the script's `unittest` classes. `quick` names the only ones that --quick runs by default."""
    unittest.main(argv=[sys.argv[0], *_arguments()], defaultTest=quick if QUICK else None)


def run_functions(cases: Sequence[Case], *, threads: int = 1, names: Sequence[str] | None = None) -> None:
    """A case fails by raising. A script that parses options of its own passes `names`, where an empty list selects all cases."""
    chosen = _select(cases, _arguments() if names is None else names)
    if threads == 1:
        # Only the main thread sees the interrupt at a job's time limit, and prints where it was.
        passes = [_run(case) for case in chosen]
    else:
        with ThreadPoolExecutor(threads) as pool:
            passes = list(pool.map(_run, chosen))
    failed = [case.__name__ for case, has_passed in zip(chosen, passes, strict=True) if not has_passed]
    if failed:
        sys.exit(f"{len(failed)} of {len(chosen)} cases failed: {', '.join(failed)}")


def with_fixture(fixture: Callable[[], contextlib.AbstractContextManager[T]], cases: Iterable[Callable[[T], object]]) -> list[Case]:
    """Enters a new `fixture` for each case, and passes its value."""

    def bind(case: Callable[[T], object]) -> Case:
        @functools.wraps(case)
        def run() -> None:
            with fixture() as value:
                case(value)

        return run

    return [bind(case) for case in cases]


def with_arguments(cases: Iterable[Callable[..., object]], *arguments: object) -> list[Case]:
    """Passes the same arguments to each case."""
    return [functools.update_wrapper(functools.partial(case, *arguments), case) for case in cases]


@contextlib.contextmanager
def temporary_directory() -> Iterator[Path]:
    with tempfile.TemporaryDirectory() as directory:
        yield Path(directory)


def _arguments() -> list[str]:
    return [argument for argument in sys.argv[1:] if argument != "--quick"]


def _select(cases: Sequence[Case], names: Sequence[str]) -> list[Case]:
    by_name = {case.__name__: case for case in cases}
    assert cases and len(by_name) == len(cases), "a script needs cases with distinct names"
    if unknown := [name for name in names if name not in by_name]:
        sys.exit(f"unknown cases: {', '.join(unknown)}; the cases are: {', '.join(by_name)}")
    return [by_name[name] for name in names or by_name]


def _run(case: Case) -> bool:
    began = time.monotonic()
    try:
        case()
    # `Server` raises SystemExit if its process does not start.
    except (Exception, SystemExit) as error:
        summary = str(error).partition("\n")[0]
        # One write, so that the reports of concurrent cases do not interleave.
        print(f"{traceback.format_exc()}FAIL  {case.__name__}: {type(error).__name__} {summary:.100}\n", end="", flush=True)
        return False
    print(f"pass  {case.__name__} in {time.monotonic() - began:.1f} s\n", end="", flush=True)
    return True

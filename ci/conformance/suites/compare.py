#!/usr/bin/env python3
"""Test suites of others against a server, judged by what redis-server passes.

    python3 ci/conformance/suites/compare.py --server "target/release/corewheel server" tcl redis_py programs
    python3 ci/conformance/suites/compare.py --cores 0,1 --only unit/type tcl
    python3 ci/conformance/suites/compare.py --markdown results.md

A test counts if redis-server 7 passes it and a server that answers `-ERR` to everything does not. What counts is remembered under
`target/conformance/suites`, so that both are asked once. Exactly the tests in `known_failures/SUITE.txt` must fail, and every
area must run to its end. Suites are fetched when they run, and never kept here.
"""

import argparse
import collections
import concurrent.futures
import contextlib
import json
import os
import sys
import tempfile
import threading
from pathlib import Path

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), "../.."))

from conformance.suites import programs, redis_py, redis_py_json, silence, tcl, tcl_own
from judge import known_failures
from judge.server import Server

SUITES = {"tcl": tcl, "tcl_own": tcl_own, "redis_py": redis_py, "redis_py_json": redis_py_json, "programs": programs}
HERE = os.path.dirname(os.path.abspath(__file__))
HOME = os.path.abspath(os.path.join(HERE, "../../../target/conformance/suites"))

STARTING = threading.Lock()

Row = collections.namedtuple("Row", "suite area counted passed excluded")


def counted(name, suite, folder, area, reference):
    """Names of the tests that count in an area."""
    path = os.path.join(HOME, f"{name}-{getattr(suite, 'VERSION', 0)}.json")
    try:
        with open(path, encoding="utf-8") as file:
            known = json.load(file)
    except OSError:
        known = {}
    if area not in known:
        if starts_servers(suite):
            found = suite.run(folder, reference, area)
            passed = found.passed
        elif not getattr(suite, "HAS_REFERENCE", True):
            with silence.Server(is_redis8=True) as server:
                found = suite.run(folder, server.port, area)
            passed = set(found.failed)
        else:
            with Server(reference) as server:
                found = suite.run(folder, server.port, area)
            with silence.Server(is_redis8=getattr(suite, "NEEDS_RESP3", False)) as server:
                passed = found.passed - suite.run(folder, server.port, area).passed
        if found.interruption:
            sys.exit(f"{name} {area}: the reference run ended early: {found.interruption}")
        if not passed:
            sys.exit(f"{name} {area}: the reference itself passes nothing: {next(iter(found.failed.values()), 'nothing failed')}")
        known[area] = sorted(passed)
        with open(path, "w", encoding="utf-8") as file:
            json.dump(known, file, indent=1)
    return known[area]


def starts_servers(suite):
    """Whether a suite wants a command that starts a server, in place of one."""
    return getattr(suite, "STARTS_SERVERS", False)


def known_failures_by_area(name):
    """Reads a suite's list, whose entries are `AREA: TEST`. A suite without a list has no known failures."""
    path = Path(HERE, "known_failures", f"{name}.txt")
    by_area = {area: set() for area in SUITES[name].AREAS}
    for entry in known_failures.load(path) if path.exists() else ():
        area, _, test = entry.partition(": ")
        if area not in by_area:
            sys.exit(f"{path}: unknown area in {entry!r}")
        by_area[area].add(test)
    return by_area


def judge(name, area, folder, options):
    suite = SUITES[name]
    tests = counted(name, suite, folder, area, options.reference)
    if starts_servers(suite):
        cores = f" --cores {options.cores}" if options.cores and "redis-server" not in options.server else ""
        words = options.server.split()
        found = suite.run(folder, " ".join([os.path.abspath(words[0]) if "/" in words[0] else words[0], *words[1:]]) + cores, area)
    else:
        found = run_with_server(suite, folder, area, options)
    return found.restricted_to(tests)


def run_with_server(suite, folder, area, options):
    """Runs an area on a new server, which must survive it."""
    with contextlib.ExitStack() as stack:
        # One after the other, so that no two find the same port free.
        with STARTING:
            # Redis has a place for its files without being told.
            files = ["--dir", stack.enter_context(tempfile.TemporaryDirectory()), "--durability", "none"]
            server = stack.enter_context(Server(options.server, cores=options.cores, extra=[] if "redis-server" in options.server else files))
        found = suite.run(folder, server.port, area)
        if not server.alive():
            found.interruption = f"the server exited:\n{server.log()}"
        return found


def table(rows):
    """Counts by area, in the form that the documentation shows."""
    lines = ["| suite | area | counted | pass | known failures |", "| --- | --- | ---: | ---: | ---: |"]
    lines += [f"| {row.suite} | {row.area} | {row.counted} | {row.passed} | {row.excluded} |" for row in rows if row.counted]
    for suite in dict.fromkeys(row.suite for row in rows):
        counts = [sum(getattr(row, what) for row in rows if row.suite == suite) for what in ("counted", "passed", "excluded")]
        lines.append(f"| **{suite}** | **all** | **{counts[0]}** | **{counts[1]}** | **{counts[2]}** |")
    return "\n".join(lines)


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("suites", nargs="*", default=[], help=f"some of {', '.join(SUITES)}; all if none is named")
    parser.add_argument("--server", default="target/release/corewheel server", help="command that starts the server under test")
    parser.add_argument("--reference", default="redis-server", help="command that starts the reference")
    parser.add_argument("--cores", default=None, help="cores for the server under test, such as 0,1")
    parser.add_argument("--only", default="", help="areas whose names begin so; several separated by commas")
    parser.add_argument("--jobs", type=int, default=os.cpu_count(), help="areas at a time")
    parser.add_argument("--markdown", help="where to write the table")
    parser.add_argument("--calibrate", action="store_true", help="only find out what counts")
    options = parser.parse_args()

    os.makedirs(HOME, exist_ok=True)
    rows = []
    failed_areas = 0
    for name in options.suites or SUITES:
        suite = SUITES[name]
        known = known_failures_by_area(name)
        os.makedirs(os.path.join(HOME, name), exist_ok=True)
        folder = suite.fetch(os.path.join(HOME, name))
        areas = [area for area in suite.AREAS if area.startswith(tuple(options.only.split(",")))]
        # What counts is remembered in one file: one after the other.
        for area in areas:
            counted(name, suite, folder, area, options.reference)
        if options.calibrate:
            continue
        # Those that start servers keep their files in one place, and each removes at its start what it finds there.
        with concurrent.futures.ThreadPoolExecutor(1 if starts_servers(suite) else options.jobs) as pool:
            for area, run in zip(areas, pool.map(lambda area: judge(name, area, folder, options), areas)):
                rows.append(Row(name, area, len(run.passed) + len(run.failed), len(run.passed), len(known[area])))
                if not known_failures.check(f"{name} {area}", run, known[area]):
                    failed_areas += 1
    if not rows and not options.calibrate:
        sys.exit(f"no area matches --only {options.only}")
    if rows:
        print("\n" + table(rows))
    if options.markdown and rows:
        with open(options.markdown, "w", encoding="utf-8") as file:
            file.write(f"{PREFACE}\n{table(rows)}\n")
    print(f"suites: {failed_areas} of {len(rows)} areas failed")
    return 1 if failed_areas else 0


PREFACE = """# What suites of others say

Tests that redis-server 7.0.15 passes and a server that answers `-ERR` to everything does not, by area. `ci/conformance/suites/compare.py`
fetches the suites and runs them; `known_failures/` beside it gives the reason for each test that is not expected to pass.
"""

if __name__ == "__main__":
    sys.exit(main())

"""Simulated messages and instructions per request, from 1 to 16 groups. Needs valgrind.

    PYTHONPATH=ci python3 ci/perf/group_scaling.py [--simulator TEST_EXECUTABLE] [--quick]

Without `--simulator`, it builds an optimized one. The workload is in ci/sim/src/replica_set/sharding/scaling.rs.
"""

import argparse
import json
import os
import re
import subprocess
import tempfile
from pathlib import Path

from judge.valgrind import limit_mappings


def build() -> str:
    command = ["cargo", "test", "--release", "--test", "simulator", "--no-run", "--message-format=json"]
    messages = map(json.loads, subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout.splitlines())
    return str(next(each["executable"] for each in messages if each.get("executable") and each["target"]["name"] == "simulator"))


def measure(simulator: str, groups: int, rate: int) -> tuple[float, int, float]:
    """Returns the messages per request, those to other groups per second, and the instructions per request."""
    with tempfile.TemporaryDirectory() as folder:
        valgrind = f"valgrind -q --tool=callgrind --instr-atstart=no --toggle-collect=*measured_step* --callgrind-out-file={folder}/counts"
        environment = dict(os.environ, COREWHEEL_SIM_GROUPS=str(groups), COREWHEEL_SIM_RATE=str(rate), COREWHEEL_SIM_CALLGRIND="1")
        environment["LD_PRELOAD"] = limit_mappings(folder)
        command = [*valgrind.split(), simulator, "requests_send_nothing_to_other_groups", "--nocapture"]
        output = subprocess.run(command, env=environment, check=True, stdout=subprocess.PIPE, text=True).stdout
        instructions = int(re.findall(r"^totals: (\d+)", Path(folder, "counts").read_text(), re.MULTILINE)[0])
    seconds, requests, within, across = map(int, re.findall(r"\d+", re.findall(r"Cost \{.*\}", output)[0]))
    return (within + across) / requests, across // seconds, instructions / requests


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--simulator", help="the replica_set test executable")
    parser.add_argument("--groups", type=int, nargs="+", default=[1, 2, 4, 8, 16])
    parser.add_argument("--quick", action="store_true")
    options = parser.parse_args()
    simulator, base = options.simulator or build(), None
    print("| Groups | Peer messages per request | Of these, to other groups, per second | Instructions per request |")
    print("| --- | --- | --- | --- |")
    for groups in options.groups[:2] if options.quick else options.groups:
        messages, across, instructions = measure(simulator, groups, 200 if options.quick else 20_000)
        base = base or (messages, instructions)
        cells = [groups, f"{messages:.4f} ({messages / base[0]:.3f})", across, f"{instructions:,.0f} ({instructions / base[1]:.3f})"]
        print("|", " | ".join(map(str, cells)), "|", flush=True)


if __name__ == "__main__":
    main()

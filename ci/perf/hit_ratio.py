#!/usr/bin/env python3
"""Replays traces against a 16 MiB cache with `corewheel bench --trace`, and prints the hit ratio of each eviction policy."""

import argparse
import json
import os
import subprocess
from pathlib import Path

from judge.server import Server

MAXMEMORY = 16 << 20


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("traces", nargs="+", metavar="FILE:VALUE_BYTES")
    parser.add_argument("--server", default="target/release/corewheel", help="the corewheel binary")
    parser.add_argument("--valkey", default=os.environ.get("VALKEY_SERVER", "valkey-server"))
    options = parser.parse_args()
    # The replay waits for each pipeline, which is much quicker without wakeups across CPUs.
    cpu = min(os.sched_getaffinity(0))
    os.sched_setaffinity(0, {cpu})
    ours, theirs = [options.server, "server"], [options.valkey]
    rows = [("Corewheel", ours, "allkeys-adaptive"), ("Corewheel", ours, "allkeys-lru"), ("Valkey", theirs, "allkeys-lru")]
    for name, command, policy in [*rows, ("Valkey", theirs, "allkeys-lfu")]:
        for path, _, size in (trace.rpartition(":") for trace in options.traces):
            with Server(command, pin=cpu, maxmemory=MAXMEMORY, policy=policy) as server:
                flags = ["--port", str(server.port), "--trace", path, "--value-size", size, "--pipeline", "16", "--json", "-"]
                result = json.loads(subprocess.check_output([options.server, "bench", *flags]))
            print(f"{name}, {policy}, {Path(path).name}: {result['hit_ratio']:.2%}", flush=True)


if __name__ == "__main__":
    main()

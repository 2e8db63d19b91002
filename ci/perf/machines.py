"""Compares state machines with the `rstmdb` on PATH through `corewheel bench machines`, and measures how their cost grows.

Both servers fsync every event before they reply. CPU and memory include Corewheel's gateway. Memory per instance is the growth of the
resident set while instances are created. Corewheel also keeps history in memory, which is reported separately.
"""

import argparse
import json
import os
import subprocess
import tempfile
from pathlib import Path
from typing import Any

from judge.rcp import Standalone, reference
from judge.server import status_bytes


class Target:
    def __init__(self, binary: str, port: int, pid: int) -> None:
        self.binary, self.port = binary, port
        children = subprocess.run(["pgrep", "-P", str(pid)], capture_output=True, check=False).stdout
        self.pids = [pid, *map(int, children.split())]

    def bench(self, instances: int, seconds: int = 0, operation: str = "get") -> Any:
        """By default, only creates the instances."""
        with tempfile.NamedTemporaryFile() as report:
            flags = f"-p {self.port} -c 32 --instances {instances} -d {max(1, seconds * 1000)}ms --operation {operation}"
            subprocess.run([self.binary, "bench", "machines", *flags.split(), "--json", report.name], stdout=subprocess.DEVNULL, check=True)
            return json.load(report)

    def resident_bytes(self) -> int:
        return sum(int(status_bytes(pid, "VmRSS")) for pid in self.pids)

    def cpu_us(self) -> float:
        stats = [Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split() for pid in self.pids]
        return sum(int(stat[11]) + int(stat[12]) for stat in stats) * 1e6 / os.sysconf("SC_CLK_TCK")

    def cost_us(self, instances: int, seconds: int, operation: str) -> float:
        """Server CPU per request, without the run's setup."""
        start = self.cpu_us()
        self.bench(instances)
        middle = self.cpu_us()
        requests = int(self.bench(instances, seconds, operation)["requests"])
        return (self.cpu_us() - middle - (middle - start)) / requests

    def bytes_per_instance(self, small: int, large: int) -> float:
        self.bench(small)
        before = self.resident_bytes()
        self.bench(large)
        return (self.resident_bytes() - before) / (large - small)


def row(name: str, value: float, baseline: float, target: str) -> None:
    print(f"| {name} | {value:,.1f} | {baseline:,.1f} | {value / baseline:.2f} | {target} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--server", default="target/release/corewheel", metavar="BINARY")
    parser.add_argument("--quick", action="store_true")
    options = parser.parse_args()
    small, large, seconds = (1000, 50_000, 2) if options.quick else (10_000, 1_000_000, 10)
    print("| Measure | Corewheel | Baseline | Ratio | Target |\n| --- | --- | --- | --- | --- |")
    with reference(FSYNC_POLICY="every_write") as (port, pid):
        their_rate = Target(options.server, port, pid).bench(small, seconds, "event")["per_second"]
    with reference() as (port, pid):
        their_bytes = Target(options.server, port, pid).bytes_per_instance(small, large)
    with Standalone(options.server) as server, server.client() as client:
        ours = Target(options.server, server.rcp_port, server.pid)
        ours.bench(small)
        before = json.loads(client.call("SM.STATUS"))
        row("Durable events per second, against rstmdb", ours.bench(small, seconds, "event")["per_second"], their_rate, "10 or more")
        after = json.loads(client.call("SM.STATUS"))
        costs = {operation: ours.cost_us(small, seconds, operation) for operation in ("event", "list")}
    with Standalone(options.server) as server:
        ours = Target(options.server, server.rcp_port, server.pid)
        row("Resident bytes per instance, against rstmdb", ours.bytes_per_instance(small, large), their_bytes, "1 or less")
        for name, cost in costs.items():
            row(f"CPU µs per {name} at {large:,} instances, against {small:,}", ours.cost_us(large, seconds, name), cost, "1.5 or less")
    print(f"\nRetained history: {(after['bytes'] - before['bytes']) / (after['records'] - before['records']):.0f} bytes per event")


if __name__ == "__main__":
    main()

"""Compares the SQL server with PostgreSQL 15, both syncing commits, and measures scaling, memory and interference with cache traffic.

Servers and clients share the machine. Servers take turns, and each figure is the median of its rounds. Needs postgresql-15 and psycopg.
Memory is the resident size of both processes after the runs, against the size of PostgreSQL's tables and indexes.
"""

import argparse
import os
import statistics
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial

from judge.server import status_bytes
from judge.sql import Endpoint, Postgres, SqlServer, sql_process
from judge.tpcc import Workload, throughput

CLIENTS = ["-c16", "-j2"]
POINT_QUERY = ["-S", "-M", "prepared"]
ROWS_PER_SCALE = 100_000
HISTORY_S = 10
ROUNDS = 5


@dataclass
class Benchmark:
    binary: str
    cores: int
    seconds: int
    scale: int
    large_scale: int
    workload: Workload

    def corewheel(self) -> SqlServer:
        return SqlServer("--durability", "batch", "--cores", str(self.cores), binary=self.binary)

    def tps(self, endpoint: Endpoint, *options: str) -> float:
        return throughput(endpoint.tool("pgbench", "-n", f"-T{self.seconds}", *options))

    def pgbench(self) -> None:
        with self.corewheel() as ours, postgres() as peer:
            for endpoint in (ours, peer):
                endpoint.tool("pgbench", "-i", f"-s{self.scale}")
            settle(ours)
            with peer.connect() as connection:
                [(size,)] = connection.execute("SELECT sum(pg_total_relation_size(relid))::bigint FROM pg_stat_user_tables")
            for name, options in (("pgbench -S -M prepared", POINT_QUERY), ("pgbench", [])):
                runs = [partial(self.tps, endpoint, *CLIENTS, *options) for endpoint in (ours, peer)]
                report(f"{name}, tps", *alternate(*runs), "PostgreSQL")
            resident = ours.engine.rss_bytes() + status_bytes(sql_process(ours.engine.pid), "VmRSS")
            report("Memory, MB", resident / 1e6, size / 1e6, "PostgreSQL's data")
            latencies = alternate(partial(self.scanning_p99_us, ours), partial(self.get_p99_us, ours))
            report("GET p99 during full scans, µs", *latencies, "no scan")

    def scanning_p99_us(self, server: SqlServer) -> float:
        """The scans come from another process. A thread of this one would delay the measured client by holding Python's lock."""
        with ThreadPoolExecutor() as pool, tempfile.NamedTemporaryFile("w", buffering=1) as script:
            script.write("SELECT bid, sum(abalance) FROM pgbench_accounts GROUP BY bid\n")
            scans = pool.submit(server.tool, "pgbench", "-n", f"-T{self.seconds + 1}", f"-f{script.name}")
            time.sleep(0.5)
            p99 = self.get_p99_us(server)
            assert throughput(scans.result()) > 0
        return p99

    def get_p99_us(self, server: SqlServer) -> float:
        latencies: list[float] = []
        with server.engine.client() as client:
            client.pipeline_raw([["SET", key, "value"] for key in range(100)])
            end = time.perf_counter() + self.seconds
            while (start := time.perf_counter()) < end:
                client.call("GET", len(latencies) % 100)
                latencies.append(time.perf_counter() - start)
                # Without a pause, most samples would fall between the stalls.
                time.sleep(0.0005)
        return 1e6 * statistics.quantiles(latencies, n=100)[98]

    def tpcc(self) -> None:
        with self.corewheel() as ours, postgres() as peer:
            for endpoint in (ours, peer):
                self.workload.load(endpoint)
            settle(ours)
            results = alternate(*(partial(self.workload.run, endpoint, *CLIENTS, f"-T{2 * self.seconds}") for endpoint in (ours, peer)))
            for endpoint in (ours, peer):
                self.workload.check(endpoint)
        report(f"TPC-C style, {self.workload.warehouses} warehouses, new orders/min", *results, "PostgreSQL")

    def scaling(self) -> None:
        costs = []
        with self.corewheel() as server, server.connect() as connection:
            server.tool("pgbench", "-i", "-I", "dtp")
            for branch in range(1, self.large_scale + 1):
                keys = f"generate_series({(branch - 1) * ROWS_PER_SCALE + 1}, {branch * ROWS_PER_SCALE})"
                connection.execute(f"INSERT INTO pgbench_accounts SELECT aid, {branch}, 0, '' FROM {keys} aid")
                connection.execute(f"INSERT INTO pgbench_branches VALUES ({branch}, 0)")
                if branch in (self.scale, self.large_scale):
                    costs.append(1e6 / self.tps(server, *CLIENTS, *POINT_QUERY))
        large, small = (f"{scale * ROWS_PER_SCALE:,} rows" for scale in (self.large_scale, self.scale))
        report(f"Point query at {large}, µs", costs[1], costs[0], small)


def alternate(first: Callable[[], float], second: Callable[[], float]) -> tuple[float, float]:
    firsts, seconds = zip(*((first(), second()) for _ in range(ROUNDS)), strict=True)
    return statistics.median(firsts), statistics.median(seconds)


def settle(server: SqlServer) -> None:
    """Waits while the engine deletes and compacts the copy of each table that ADD PRIMARY KEY leaves."""
    idle_s = 0
    while idle_s <= HISTORY_S:
        before = server.engine.cpu_seconds()
        time.sleep(1)
        idle_s = idle_s + 1 if server.engine.cpu_seconds() - before < 0.1 else 0


def postgres() -> Postgres:
    return Postgres("fsync=on", "shared_buffers=1GB", "max_wal_size=4GB")


def report(name: str, value: float, baseline: float, baseline_name: str) -> None:
    print(f"| {name} | {value:,.1f} | {baseline:,.1f} ({baseline_name}) | {value / baseline:.2f} |", flush=True)


def main() -> None:
    parts = {"pgbench": Benchmark.pgbench, "tpcc": Benchmark.tpcc, "scaling": Benchmark.scaling}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--server", required=True, help="the corewheel binary; corewheel-sql is beside it or named by COREWHEEL_SQL")
    parser.add_argument("--cores", type=int, default=1, help="the engine's cores")
    parser.add_argument("--quick", action="store_true", help="small tables and short runs")
    parser.add_argument("--only", choices=parts, action="append", help="run this part (repeatable)")
    options = parser.parse_args()
    os.environ["PGOPTIONS"] = "-c statement_timeout=0"
    size = (1, 1, 2, Workload(4, customers=30, items=1000)) if options.quick else (3, 10, 100, Workload(4))
    print("| Measure | Corewheel | Baseline | Ratio |\n| --- | --- | --- | --- |")
    for name in options.only or parts:
        parts[name](Benchmark(options.server, options.cores, *size))


if __name__ == "__main__":
    main()

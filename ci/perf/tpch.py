"""Compares the CPU time of TPC-H's queries, COPY and CREATE INDEX with PostgreSQL 15, and shows DuckDB beside them.

Results must equal PostgreSQL's. Needs postgresql-15, and psycopg, duckdb and tpchgen-cli from PyPI. This is not an audited TPC benchmark.
"""

import argparse
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

import duckdb

from judge.sql import Connection, Endpoint, Postgres, SqlServer, sql_process

SOURCES = Path(__file__).with_suffix("")
TABLES = ["region", "nation", "part", "supplier", "partsupp", "customer", "orders", "lineitem"]
INDEXES = [
    "lineitem (l_partkey, l_suppkey)",
    "lineitem (l_suppkey)",
    "orders (o_custkey)",
    "partsupp (ps_suppkey)",
    "customer (c_nationkey)",
]
Clock = Callable[[], float]


def cpu_seconds(pid: int) -> float:
    """The CPU time of a process's threads, including those that have ended."""
    return time.clock_gettime(~pid << 3 | 2)


class Contender:
    def __init__(self, endpoint: Endpoint, processes: Callable[[Connection], list[int]]) -> None:
        self.connection = endpoint.wait_ready()
        self.connection.execute("set statement_timeout = 0")
        self.pids = processes(self.connection)

    def cpu(self) -> float:
        return sum(map(cpu_seconds, self.pids))

    def query(self, sql: str) -> list[tuple[object, ...]]:
        return self.connection.execute(sql, prepare=False).fetchall()

    def copy(self, folder: Path) -> None:
        """Loads in parts, because a transaction's writes and row locks are limited."""
        for table in TABLES:
            with (folder / f"{table}.csv").open("rb") as rows:
                rows.readline()
                while part := rows.readlines(32 << 20):
                    with self.connection.cursor().copy(f"copy {table} from stdin (format csv)") as copy:
                        copy.write(b"".join(part))

    def index(self) -> None:
        for index in INDEXES:
            self.connection.execute(f"create index on {index}")


def measure(clock: Clock, work: Callable[[], object]) -> float:
    before = clock()
    work()
    return clock() - before


def median(clock: Clock, work: Callable[[], object], runs: int) -> float:
    return statistics.median(measure(clock, work) for _ in range(runs))


def report(name: str, ours: float, postgres: float, duck: float | None = None) -> float:
    beside = f"{1e3 * duck:,.1f}" if duck else ""
    print(f"| {name} | {1e3 * ours:,.1f} | {1e3 * postgres:,.1f} | {ours / postgres:.2f} | {beside} |", flush=True)
    return ours / postgres


def compare(contenders: list[Contender], folder: Path, numbers: list[int], runs: int) -> None:
    schema, duck = (SOURCES / "schema.sql").read_text(), duckdb.connect(config={"threads": "1"})
    duck.execute(schema)
    for table in TABLES:
        duck.execute(f"copy {table} from '{folder / table}.csv' (header)")
    print("| CPU milliseconds | Corewheel | PostgreSQL | Ratio | DuckDB |\n| --- | --- | --- | --- | --- |")
    for contender in contenders:
        contender.connection.execute(schema)
    report("COPY", *(measure(contender.cpu, partial(contender.copy, folder)) for contender in contenders))
    report("CREATE INDEX", *(measure(contender.cpu, contender.index) for contender in contenders))
    contenders[1].connection.execute("vacuum analyze")
    # The engine discards the history of the load in the background.
    while measure(contenders[0].cpu, partial(time.sleep, 12)) > 0.2:
        pass
    texts = (SOURCES / "queries.sql").read_text().split(";")[:-1]
    queries = {number: sql for number, sql in enumerate(texts, 1) if not numbers or number in numbers}
    first_runs = []
    for number, sql in queries.items():
        before = contenders[0].cpu()
        ours = contenders[0].query(sql)
        first_runs.append(contenders[0].cpu() - before)
        assert ours == contenders[1].query(sql), f"query {number} has a different result"
    ratios, totals = [], [0.0, 0.0]
    for number, sql in queries.items():
        times = [median(contender.cpu, partial(contender.query, sql), runs) for contender in contenders]
        totals = [total + own for total, own in zip(totals, times, strict=True)]
        ratios.append(report(f"Q{number}", times[0], times[1], median(time.process_time, partial(duck.execute, sql), runs)))
    report("All queries", totals[0], totals[1])
    report("All queries, first run with an empty cache", sum(first_runs), totals[1])
    print(f"Geometric mean of the ratios: {statistics.geometric_mean(ratios):.2f}; highest: {max(ratios):.2f}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--server", required=True, help="the corewheel binary; corewheel-sql is beside it or named by COREWHEEL_SQL")
    parser.add_argument("--scale", default="0.05", help="the scale factor; 1 is six million line items")
    parser.add_argument("--runs", type=int, default=5, help="runs of each query, of which the median counts")
    parser.add_argument("--query", type=int, action="append", default=[], help="run this query (repeatable)")
    options = parser.parse_args()
    # Without workers, all of PostgreSQL's time is in one process, and none is spent on starting them.
    settings = ["fsync=on", "shared_buffers=4GB", "max_wal_size=8GB", "work_mem=256MB", "max_parallel_workers_per_gather=0", "jit=off"]
    with (
        tempfile.TemporaryDirectory() as folder,
        SqlServer("--durability", "batch", "--cores", "1", "--sql-query-memory-mb", "4096", binary=options.server) as server,
        Postgres(*settings, "max_parallel_maintenance_workers=0") as postgres,
    ):
        generator = os.path.join(os.path.dirname(sys.executable), "tpchgen-cli")
        subprocess.run([generator, "csv", "--scale-factor", options.scale, "--output-dir", folder], check=True)
        ours = Contender(server, lambda _: [server.engine.pid, sql_process(server.engine.pid)])
        peer = Contender(postgres, lambda connection: [connection.info.backend_pid])
        compare([ours, peer], Path(folder), options.query, options.runs)


if __name__ == "__main__":
    main()

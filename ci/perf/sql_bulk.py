"""Restores, updates, rewrites, groups and deletes one large table, each in one statement, and reports the peak memory of both processes.

Needs psycopg, and release builds of both programs in COREWHEEL and COREWHEEL_SQL.
Each million rows take about 2 GB of disk space in TMPDIR.
"""

import argparse
import hashlib
import os
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from pathlib import Path

from judge import resp
from judge.server import status_bytes
from judge.sql import Connection, SqlServer, outcome, sql_process, temporary_bytes

MIB = 1 << 20
ROWS_PER_WRITE = 10_000
SAMPLE_INTERVAL_S = 0.1


def restore(connection: Connection, rows: int) -> None:
    """Rows of about 260 bytes, without a key, as pg_restore sends them."""
    with connection.cursor().copy("COPY t FROM STDIN") as copy:
        for first in range(0, rows, ROWS_PER_WRITE):
            numbers = range(first, min(first + ROWS_PER_WRITE, rows))
            copy.write("".join(f"{row}\t{row * 7919 % 1000}\t{hashlib.sha512(b'%d' % row).hexdigest() * 2}\n" for row in numbers))


def measure(pids: list[int], work: Callable[[], object]) -> list[float]:
    """The seconds, the peak resident MiB of each process, and the peak MiB of the first one's temporary files."""
    for pid in pids:
        Path(f"/proc/{pid}/clear_refs").write_text("5")
    is_done = threading.Event()
    file_bytes = [0]

    def sample() -> None:
        while not is_done.wait(SAMPLE_INTERVAL_S):
            file_bytes[0] = max(file_bytes[0], temporary_bytes(pids[0]))

    sampler = threading.Thread(target=sample)
    sampler.start()
    start = time.monotonic()
    try:
        work()
    finally:
        is_done.set()
        sampler.join()
    return [time.monotonic() - start, *(status_bytes(pid, "VmHWM") / MIB for pid in pids), file_bytes[0] / MIB]


def report_less_memory(mib: int) -> None:
    """Makes this process and its children see a machine with that much memory. Nothing enforces it."""
    if "--in-namespace" not in sys.argv:
        os.execvp("unshare", ["unshare", "--mount", sys.executable, *sys.argv, "--in-namespace"])
    with tempfile.NamedTemporaryFile("w", encoding="ascii") as meminfo:
        meminfo.write(f"MemTotal: {mib << 10} kB\nMemAvailable: {mib << 10} kB\n")
        meminfo.flush()
        subprocess.run(["mount", "--bind", meminfo.name, "/proc/meminfo"], check=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=20_000_000)
    parser.add_argument("--maxmemory", default="2gb")
    parser.add_argument("--disk-limit", default="40gb")
    parser.add_argument("--sql-query-memory-mb", help="by default, that of the server")
    parser.add_argument("--sql-mib-max", type=int, help="fail if a statement that writes takes the SQL process above this")
    parser.add_argument("--available-mib", type=int, help="tell the engine that it has this much, and fail if it takes more; needs root")
    parser.add_argument("--in-namespace", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.available_mib:
        report_less_memory(options.available_mib)
    rows = options.rows
    flags = ["--maxmemory", options.maxmemory, "--disk-limit", options.disk_limit]
    flags += ["--sql-query-memory-mb", options.sql_query_memory_mb] if options.sql_query_memory_mb else []
    total = sum(row * 7919 % 1000 for row in range(rows))
    statements: list[tuple[str, object]] = [
        ("ALTER TABLE t ADD PRIMARY KEY (id)", "ALTER TABLE"),
        ("CREATE INDEX ON t (n)", "CREATE INDEX"),
        ("UPDATE t SET n = n + 1", f"UPDATE {rows}"),
        ("ALTER TABLE t ALTER n TYPE numeric", "ALTER TABLE"),
        ("SELECT count(*), sum(total) FROM (SELECT sum(n) AS total FROM t GROUP BY body) s", [(rows, total + rows)]),
        ("DELETE FROM t", f"DELETE {rows}"),
        ("SELECT count(*) FROM t", [(0,)]),
    ]
    with SqlServer(*flags) as server, server.wait_ready() as connection, server.engine.client() as client:
        pids = [sql_process(server.engine.pid), server.engine.pid]
        connection.execute("SET enable_columnar_cache = off; CREATE TABLE t (id int NOT NULL, n int, body text)")
        print(f"{rows:,} rows, {' '.join(flags)}; the idle SQL process has {status_bytes(pids[0], 'VmRSS') // MIB} MiB\n")
        print("| Statement | Seconds | SQL process, MiB | Engine, MiB | Temporary files, MiB | Disk tier afterwards, MiB |")
        print("| --- " * 6 + "|")

        def report(name: str, work: Callable[[], object]) -> None:
            figures = [*measure(pids, work), int(resp.info(client)["spill_file_bytes"]) / MIB]
            print(f"| `{name}` | {' | '.join(f'{figure:,.0f}' for figure in figures)} |", flush=True)
            if options.sql_mib_max and not name.startswith("SELECT"):
                assert figures[1] <= options.sql_mib_max, f"{name} took {figures[1]:.0f} MiB"
            if options.available_mib:
                assert figures[2] <= options.available_mib, f"{name} took {figures[2]:.0f} MiB in the engine"

        report("COPY t FROM STDIN", lambda: restore(connection, rows))
        for sql, expected in statements:

            def run(sql: str = sql, expected: object = expected) -> None:
                result = outcome(connection, sql)
                assert result == expected, f"{sql}: {result}"

            report(sql, run)


if __name__ == "__main__":
    main()

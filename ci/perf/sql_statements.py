"""Compares the CPU time of everyday prepared statements and PL/pgSQL loops with PostgreSQL 15's. Both servers sync their commits.

A server's time is that of all its processes and threads. Servers take turns, and each figure is the median of its rounds.
"""

import argparse
import contextlib
import os
import statistics
import subprocess
import tempfile
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from judge.sql import Endpoint, Postgres, SqlServer

ROWS = 20_000
LOOP_STEPS = 20_000
SCHEMA = f"""CREATE TABLE author (id serial PRIMARY KEY, email text UNIQUE, name text);
    CREATE TABLE post (id serial PRIMARY KEY, author int REFERENCES author, title text);
    CREATE INDEX ON post (author, id);
    CREATE TABLE event (id int PRIMARY KEY, note text);
    CREATE TABLE journal (id int, note text);
    INSERT INTO author (email, name) SELECT n || '@example.com', 'Author ' || n FROM generate_series(1, {ROWS}) n;
    INSERT INTO post (author, title) SELECT id, 'Post ' || n FROM generate_series(1, 8) n, author;
    ANALYZE"""
POINT_READ = "SELECT * FROM author WHERE id = :id"
LAST_POSTS = "SELECT p.id, p.title, a.name FROM post p JOIN author a ON a.id = p.author WHERE a.id = :id ORDER BY p.id DESC LIMIT 5"


@dataclass
class Workload:
    title: str
    sql: str
    clients: int
    executions: int
    # What one execution counts as.
    steps: int = 1


def loop(title: str, statement: str, before: str = "") -> Workload:
    block = f"{before}DO $$ DECLARE found text; BEGIN FOR n IN 1..{LOOP_STEPS} LOOP {statement}; END LOOP; END $$"
    return Workload(title, block, clients=1, executions=1, steps=LOOP_STEPS)


WORKLOADS = {
    "constant": Workload("`SELECT 1`", "SELECT 1", 16, 48_000),
    "read": Workload("Point read", POINT_READ, 16, 48_000),
    "read_alone": Workload("Point read, one client", POINT_READ, 1, 10_000),
    "join": Workload("Five-row join", LAST_POSTS, 16, 16_000),
    "insert": Workload("Insert with `serial` and a foreign key", "INSERT INTO post (author, title) VALUES (:id, 'New')", 16, 16_000),
    "read_loop": loop("PL/pgSQL loop of point reads", "SELECT name INTO found FROM author WHERE id = n"),
    "insert_loop": loop("PL/pgSQL loop of inserts", "INSERT INTO event VALUES (n, 'note')", before="TRUNCATE event;\n"),
    "append_loop": loop("The same without a unique index", "INSERT INTO journal VALUES (n, 'note')"),
}


def cpu_seconds(parent: int) -> float:
    """Of a process and its children, including those that have ended."""
    children = subprocess.run(["pgrep", "-P", str(parent)], capture_output=True, text=True, check=False).stdout.split()
    ticks = 0
    for pid in [parent, *children]:
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
            ticks += sum(map(int, fields[11:15]))
    return ticks / os.sysconf("SC_CLK_TCK")


def meter(endpoint: Endpoint, pid: int) -> Callable[[Workload], float]:
    def cpu_us(workload: Workload) -> float:
        with tempfile.NamedTemporaryFile("w", buffering=1) as script:
            script.write(f"\\set id random(1, {ROWS})\n{workload.sql}\n")
            options = [f"-c{workload.clients}", f"-t{workload.executions // workload.clients}", f"-f{script.name}"]
            before = cpu_seconds(pid)
            endpoint.tool("pgbench", "-n", "-Mprepared", *options)
            return 1e6 * (cpu_seconds(pid) - before) / (workload.executions * workload.steps)

    return cpu_us


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--server", required=True, help="the corewheel binary; corewheel-sql is beside it or named by COREWHEEL_SQL")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--only", choices=WORKLOADS, action="append", help="run this workload (repeatable)")
    options = parser.parse_args()
    os.environ["PGOPTIONS"] = "-c statement_timeout=0"
    server = SqlServer("--durability", "batch", "--threads", "1", binary=options.server)
    with server as ours, Postgres("fsync=on", "shared_buffers=1GB") as peer:
        for endpoint in (ours, peer):
            with endpoint.connect() as connection:
                connection.execute(SCHEMA)
        meters = [meter(ours, ours.engine.pid), meter(peer, peer.process.pid)]
        print("| CPU µs per statement | Corewheel | PostgreSQL | PostgreSQL's / ours |\n| --- | --- | --- | --- |")
        for name in options.only or WORKLOADS:
            workload = WORKLOADS[name]
            rounds = [[cpu_us(workload) for cpu_us in meters] for _ in range(options.rounds)]
            own, theirs = map(statistics.median, zip(*rounds, strict=True))
            print(f"| {workload.title} | {own:.1f} | {theirs:.1f} | {theirs / own:.2f} |", flush=True)


if __name__ == "__main__":
    main()

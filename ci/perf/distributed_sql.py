"""Measures distributed SQL: one partition against no partitions, commits in two groups against PostgreSQL, and a deadlock.

    COREWHEEL=PATH COREWHEEL_SQL=PATH python3 ci/perf/distributed_sql.py [--seconds 5] [--rounds 3]

All servers sync their commits. Each group is one node.
"""

import argparse
import os
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))

from judge.sharded import ShardedCluster
from judge.sql import Connection, Endpoint, Postgres, SqlServer, outcome, partitioned
from judge.tpcc import throughput

SCHEMA = """CREATE TABLE account (id int PRIMARY KEY, balance int); CREATE TABLE history (id int, amount int);
    INSERT INTO account SELECT generate_series(1, 100000), 0"""
SCRIPT = r"""\set id random(1, 100000)
BEGIN;
UPDATE account SET balance = balance + 1 WHERE id = :id;
SELECT balance FROM account WHERE id = :id;
INSERT INTO history VALUES (:id, 1);
COMMIT;
"""
UPDATE = "UPDATE account SET balance = balance + 1 WHERE id = {}"


def compare(name: str, rounds: int, ours: Callable[[], float], other: Callable[[], float]) -> None:
    rates = [(ours(), other()) for _ in range(rounds)]
    ratios, (first, second) = sorted(a / b for a, b in rates), map(statistics.median, zip(*rates, strict=True))
    print(f"{name}: {first:,.0f} / {second:,.0f} per second = {statistics.median(ratios):.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f})")


def one_partition(options: argparse.Namespace) -> None:
    with SqlServer() as server, tempfile.NamedTemporaryFile("w", buffering=1) as script:
        script.write(SCRIPT)
        for database, count in (("spread", 4), ("plain", 0)):
            server.tool("psql", "-c", f"CREATE DATABASE {database}", "-c", rf"\c {database}", "-c", partitioned(SCHEMA, count))

        def run(database: str) -> float:
            return throughput(server.tool("pgbench", "-n", "-Mprepared", "-c8", f"-T{options.seconds}", f"-f{script.name}", database))

        compare("one partition / unpartitioned", options.rounds, lambda: run("spread"), lambda: run("plain"))


def rate(seconds: int, steps: Callable[[int], list[list[tuple[Connection, str]]]]) -> float:
    """Transactions per second of one client, which sends the statements of each step in parallel."""
    started, count = time.monotonic(), 0
    while time.monotonic() < started + seconds:
        for step in steps(count):
            for connection, sql in step:
                connection.pgconn.send_query(sql.encode())
            for connection, _ in step:
                while result := connection.pgconn.get_result():
                    assert not result.error_message, result.error_message
        count += 1
    return count / (time.monotonic() - started)


def two_groups(options: argparse.Namespace) -> None:
    cluster, settings = ShardedCluster(os.environ["COREWHEEL"], groups=2, nodes=1), ("fsync=on", "max_prepared_transactions=4")
    endpoint = Endpoint.enable(cluster.first.nodes[0])
    with cluster, endpoint.wait_ready() as db, Postgres(*settings) as first, Postgres(*settings) as second:
        db.execute(partitioned(SCHEMA, 2))
        db.execute("ALTER TABLE account_1 SET TABLESPACE g1")
        cluster.wait_moved()
        updates = [[UPDATE.format(key) for (key,) in outcome(db, f"SELECT id FROM account_{number} LIMIT 1000")] for number in (0, 1)]
        peers = [first.connect(), second.connect()]
        for peer in peers:
            peer.execute(SCHEMA)

        def ours(count: int) -> list[list[tuple[Connection, str]]]:
            return [[(db, sql)] for sql in (f"BEGIN; {updates[0][count % 1000]}", updates[1][count % 1000], "COMMIT")]

        def theirs(count: int) -> list[list[tuple[Connection, str]]]:
            writes = [[(peer, f"BEGIN; {own[count % 1000]}")] for peer, own in zip(peers, updates, strict=True)]
            return writes + [[(peer, sql) for peer in peers] for sql in ("PREPARE TRANSACTION 't'", "COMMIT PREPARED 't'")]

        compare("two groups / PostgreSQL", options.rounds, lambda: rate(options.seconds, ours), lambda: rate(options.seconds, theirs))
        sessions, crossed = [db, endpoint.connect()], [own[0] for own in updates]
        for session, sql in zip(sessions, crossed, strict=True):
            session.execute(f"BEGIN; {sql}")
        with ThreadPoolExecutor() as pool:
            started = time.monotonic()
            assert "40P01" in list(pool.map(outcome, sessions, reversed(crossed)))
        print(f"deadlock across groups: {time.monotonic() - started:.2f} s")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=int, default=5)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    one_partition(options)
    two_groups(options)


if __name__ == "__main__":
    main()

"""Measures distributed SQL: transactions in one partition and in two groups, a deadlock, queries, and the inputs of the capacity model.

    COREWHEEL=PATH COREWHEEL_SQL=PATH PYTHONPATH=ci python3 ci/perf/distributed_sql.py [--seconds 5] [--rounds 3] [--only NAME]

All servers sync their commits. Each group is one node.
"""

import argparse
import os
import re
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from judge import resp
from judge.sharded import ShardedCluster
from judge.sql import Connection, Endpoint, Postgres, SqlServer, outcome, partitioned
from judge.tpcc import Workload, throughput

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


def queries(options: argparse.Namespace) -> None:
    cluster = ShardedCluster(os.environ["COREWHEEL"], nodes=1)
    second = cluster.create_group("g1")
    endpoint, _ = (Endpoint.enable(group.nodes[0]) for group in (cluster.first, second))
    with cluster, endpoint.wait_ready() as db, endpoint.connect(options="-c enable_distributed_queries=off") as alone:
        cluster.start_group("g1", second)
        db.execute(partitioned("CREATE TABLE t (id int PRIMARY KEY, kind int, amount numeric)", 4))
        db.execute("ALTER TABLE t_1 SET TABLESPACE g1; ALTER TABLE t_3 SET TABLESPACE g1")
        cluster.wait_moved()
        sql = "SELECT kind, count(*), sum(amount) FROM t GROUP BY kind"
        for first, last in ((1, 100_000), (100_001, 1_000_000)):
            db.execute(f"INSERT INTO t SELECT g, g % 10, g FROM generate_series({first}, {last}) g")
            print(f"{last:,} rows:", *re.findall(r"Bytes Sent: \d+", str(outcome(db, f"EXPLAIN ANALYZE {sql}"))))
        for cache in ("on", "off"):
            for session in (db, alone):
                session.execute(f"SET enable_columnar_cache = {cache}; {sql}")
            compare(
                f"aggregate in two groups / on one node, cache {cache}",
                options.rounds,
                lambda: rate(options.seconds, lambda _: [[(db, sql)]]),
                lambda: rate(options.seconds, lambda _: [[(alone, sql)]]),
            )


def capacity(_: argparse.Namespace) -> None:
    for stores in (2, 16):
        with SqlServer("--cores", "0") as server, server.engine.client() as engine:
            workload = Workload(warehouses=16, customers=60, items=1000, partitions=stores)
            workload.load(server)
            engine.call("CONFIG", "RESETSTAT")
            workload.run(server, "-c16", "-t200", "--random-seed=1", "--max-tries=9")
            calls = re.findall(r"cmdstat_sql\S*?:calls=(\d+)", str(engine.call("INFO", "commandstats")))
            print(f"{stores} stores: {sum(map(int, calls)) / 3200:.1f} requests per TPC-C transaction")
            request = f"SQL.CLOCK 5 0 0 0 0 {1 << 40} NEXT".split()
            assert not isinstance(engine.call(*request), resp.Error)
            load = [*f"taskset -c 1 redis-benchmark -p {server.engine.port} --csv -n 1000000 -c 16 -P 16".split(), *request]
            print("timestamps per second:", subprocess.check_output(load, text=True).splitlines()[-1].split(",")[1])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=int, default=5)
    parser.add_argument("--rounds", type=int, default=3)
    parts = {part.__name__: part for part in (one_partition, two_groups, queries, capacity)}
    parser.add_argument("--only", action="append", choices=parts)
    options = parser.parse_args()
    for name in options.only or parts:
        parts[name](options)


if __name__ == "__main__":
    main()

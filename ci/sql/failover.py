"""Bank transfers through every node of a replica set while SQL processes and leaders are killed, and large commits during a crash."""

import contextlib
import itertools
import os
import random
import signal
import threading
import unittest
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import psycopg

from judge.polling import NO_TIMEOUT, wait_for
from judge.process import suspend
from judge.program import COREWHEEL
from judge.replica_set import ReplicaSet
from judge.sharded import MOVES_TIMEOUT_S, PARTITION_SLOTS, ShardedCluster, slot_of
from judge.sql import Connection, Endpoint, SqlServer, outcome, partitioned, sql_process
from judge.sql_data import noise
from judge.suite import QUICK, run_classes

ACCOUNTS = 12
LEVELS = ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"]
ROLLED_BACK = {"40001", "40P01", "57P03"}
# No SQLSTATE means that the connection broke.
UNKNOWN = {None, "08007"}


class Bank:
    """Each transfer also writes a ledger row, from which the balances can be recomputed."""

    def __init__(self, endpoints: list[Endpoint], database: str = "postgres", partitions: int = 0) -> None:
        self.database, self.partitions = database, partitions
        self.endpoints, self.stopping, self.ids = endpoints, threading.Event(), itertools.count()
        self.acknowledged: dict[int, int] = {}
        self.unknown: set[int] = set()

    @contextlib.contextmanager
    def running(self) -> Iterator[Callable[[], None]]:
        """Yields a function that waits until every client has committed again."""
        setup = f"""DROP TABLE IF EXISTS account, ledger; CREATE TABLE account (id int PRIMARY KEY, balance int);
            CREATE TABLE ledger (id int PRIMARY KEY, source int, target int, amount int);
            INSERT INTO account VALUES {", ".join(f"({number}, 0)" for number in range(ACCOUNTS))}"""
        self.retry(partitioned(setup, self.partitions))
        with ThreadPoolExecutor(6) as pool:
            clients = [pool.submit(self.client, number) for number in range(6)]

            def progress() -> None:
                start = len(self.acknowledged) + 20

                def everybody_committed() -> bool:
                    for client in clients:
                        assert not client.done(), client.result()
                    return len(set(list(self.acknowledged.values())[start:])) == len(clients)

                wait_for("commits from every client", everybody_committed)

            try:
                progress()
                yield progress
            finally:
                self.stopping.set()
            for client in clients:
                client.result()
        self.verify()

    def retry(self, sql: str) -> list[tuple[int, ...]]:
        with self.endpoints[0].wait_ready(self.database) as connection:

            def attempt() -> list[Any]:
                """The result is in a list, because it may be empty."""
                result = outcome(connection, sql)
                return [] if str(result) in ROLLED_BACK | UNKNOWN else [result]

            [result] = wait_for("the statement to commit", attempt, NO_TIMEOUT, interval_s=0.1, ignoring=())
        return list(result)

    def client(self, number: int) -> None:
        rng = random.Random(number)
        while not self.stopping.wait(0.05):
            try:
                with contextlib.closing(self.endpoints[number % len(self.endpoints)].connect(dbname=self.database)) as connection:
                    while not self.stopping.is_set():
                        self.acknowledged[self.transfer(connection, rng)] = number
            except psycopg.Error as error:
                assert error.sqlstate in ROLLED_BACK | UNKNOWN, error

    def transfer(self, connection: Connection, rng: random.Random) -> int:
        transfer, level, amount, (source, target) = next(self.ids), rng.choice(LEVELS), rng.randint(1, 99), rng.sample(range(ACCOUNTS), 2)
        assert connection.execute("SELECT sum(balance) FROM account").fetchall() == [(0,)]
        connection.execute(f"BEGIN ISOLATION LEVEL {level}")
        lock = "FOR UPDATE" if level == "READ COMMITTED" else ""
        [(balance,)] = connection.execute(f"SELECT balance FROM account WHERE id = %s {lock}", [source])
        connection.execute("UPDATE account SET balance = %s WHERE id = %s", [balance - amount, source])
        connection.execute("UPDATE account SET balance = balance + %s WHERE id = %s", [amount, target])
        connection.execute("INSERT INTO ledger VALUES (%s, %s, %s, %s)", [transfer, source, target, amount])
        try:
            connection.execute("COMMIT")
        except psycopg.Error as error:
            if error.sqlstate in UNKNOWN:
                self.unknown.add(transfer)
            raise
        return transfer

    def verify_balances(self) -> set[int]:
        """Returns the transfers in the ledger."""
        ledger, balances = self.retry("SELECT * FROM ledger"), dict.fromkeys(range(ACCOUNTS), 0)
        for _, source, target, amount in ledger:
            balances[source] -= amount
            balances[target] += amount
        assert self.retry("SELECT * FROM account ORDER BY id") == list(balances.items())
        return {row[0] for row in ledger}

    def verify(self) -> None:
        assert self.verify_balances() - self.unknown == set(self.acknowledged), "a commit was lost, or a failed one took effect"
        print(f"{len(self.acknowledged)} transfers, {len(self.unknown)} with an unknown outcome")


class Failover(unittest.TestCase):
    def test_bank(self) -> None:
        cluster = ReplicaSet(COREWHEEL)
        bank = Bank([Endpoint.enable(node) for node in cluster.nodes])
        with cluster:
            with bank.running() as progress:
                for index in range(1 if QUICK else 9):
                    os.kill(sql_process(cluster.nodes[index % 3].pid), signal.SIGKILL)
                    progress()
                    leader = cluster.leader()
                    stop, start = (leader.pause, leader.resume) if index % 3 == 2 else (leader.kill, leader.start)
                    stop()
                    cluster.leader()
                    start()
                    progress()
                    if not QUICK:
                        wait_for("a leader transfer", lambda: cluster.call("REPLICASET", "TRANSFER-LEADER"))
                        progress()
            cluster.verify()

    def test_another_node_follows_schema_changes(self) -> None:
        cluster = ReplicaSet(COREWHEEL)
        endpoints = [Endpoint.enable(node) for node in cluster.nodes]
        with cluster, endpoints[0].wait_ready() as writer, endpoints[1].wait_ready() as reader:
            for change, expected in (
                ("CREATE TABLE p (k int) PARTITION BY LIST (k); CREATE TABLE t PARTITION OF p DEFAULT; INSERT INTO p VALUES (1)", [(1,)]),
                ("ALTER TABLE p ADD v int DEFAULT 7", [(1, 7)]),
                ("ALTER TABLE t RENAME TO u; CREATE VIEW t AS SELECT v FROM u", [(7,)]),
                ("DROP VIEW t; ALTER TABLE u RENAME TO t", [(1, 7)]),
                ("DROP TABLE t", "42P01"),
            ):
                writer.execute(change)
                self.assertEqual(outcome(reader, "TABLE t"), expected)
            self.check_dropping_a_database(writer, endpoints[1])

    def check_dropping_a_database(self, admin: Connection, other_node: Endpoint) -> None:
        admin.execute("CREATE DATABASE shop")
        with contextlib.closing(other_node.connect(dbname="shop")) as session:
            session.execute("CREATE TABLE t (k int)")
            self.assertEqual(outcome(admin, "DROP DATABASE shop"), "55006")
            session.execute("BEGIN; INSERT INTO t VALUES (1)")
            admin.execute("DROP DATABASE shop WITH (FORCE)")
            admin.execute("CREATE DATABASE shop")
            self.assertIn(b"C57P01", wait_for("the session to end", lambda: os.read(session.fileno(), 1000)))
        with other_node.connect(dbname="shop") as session:
            self.assertEqual(outcome(session, "TABLE t"), "42P01")
        self.assertEqual(outcome(admin, "DROP DATABASE shop"), "DROP DATABASE")

    def test_a_large_commit_is_atomic(self) -> None:
        rows = 10_000 if QUICK else 100_000
        with SqlServer() as server, ThreadPoolExecutor() as pool:
            server.tool("psql", "-c", "CREATE TABLE t (k int PRIMARY KEY, v int, padding text)")
            server.tool("psql", "-c", "COPY t FROM STDIN", stdin="".join(f"{key}\t0\t{'x' * 200}\n" for key in range(rows)))
            for command in ("sql.stage", "sql.commit"):
                with server.engine.client() as engine, contextlib.closing(server.connect()) as writer, server.connect() as reader:
                    engine.call("CONFIG", "RESETSTAT")
                    [(before,)] = outcome(reader, "SELECT v FROM t WHERE k = 0")
                    update = pool.submit(writer.execute, "UPDATE t SET v = v + 1")
                    while not update.done() and command.encode() not in engine.call("INFO", "commandstats"):
                        first, last = outcome(reader, f"SELECT v FROM t WHERE k IN (0, {rows - 1})")
                        self.assertEqual(first, last)
                    server.restart()
                    error = update.exception()
                    self.assertIsNone(getattr(error, "sqlstate", None))
                with server.wait_ready() as reader:
                    # The first read already shows the outcome. A lock waits for an unapplied commit.
                    [(after,)] = outcome(reader, "SELECT v FROM t WHERE k = 0")
                    self.assertEqual(outcome(reader, "SELECT v FROM t WHERE k = 0 FOR UPDATE"), [(after,)])
                    self.assertIn(after, (before, before + 1) if error else (before + 1,))
                    self.assertEqual(outcome(reader, "SELECT count(*), min(v), max(v) FROM t"), [(rows, after, after)])


class Slow(unittest.TestCase):
    def test_bank_while_its_database_moves_between_groups(self) -> None:
        cluster = ShardedCluster(COREWHEEL, nodes=1)
        endpoint = Endpoint.enable(cluster.first.nodes[0])
        with cluster:
            cluster.add_group("other")
            cluster.rebalance()
            with endpoint.wait_ready() as admin:
                for number in range(16):
                    admin.execute(f"CREATE DATABASE bank{number}")
                stores = admin.execute("SELECT datname, 'sql/' || oid::text FROM pg_database").fetchall()
            database, store = next(row for row in stores if cluster.owner(row[1]) == "other")
            with Bank([endpoint], database).running() as progress:
                cluster.drain("other", wait=False)
                wait_for("the database to move", lambda: cluster.owner(store) == "main", MOVES_TIMEOUT_S)
                progress()

    def test_a_move_finishes_while_the_first_group_is_down(self) -> None:
        with ShardedCluster(COREWHEEL, nodes=1) as cluster:
            group = cluster.create_group("source")
            endpoint = Endpoint.enable(group.nodes[0])
            source = cluster.start_group("source", group).leader()
            cluster.drain("main")
            target = cluster.add_group("target").leader()
            databases = {}
            with endpoint.wait_ready() as admin:
                for number in range(8):
                    admin.execute(f"CREATE DATABASE d{number}")
                for name, store in admin.execute("SELECT datname, 'sql/' || oid::text FROM pg_database WHERE datname LIKE 'd_'").fetchall():
                    databases[slot_of(store) // PARTITION_SLOTS] = connection = self.enterContext(endpoint.connect(dbname=name))
                    connection.execute(f"CREATE TABLE t (v bytea); INSERT INTO t VALUES ({noise(320_000)})")
            cluster.drain("source", "RATE", 100_000, wait=False)

            def moving() -> list[int]:
                return [move["partition"] for move in cluster.map()["active"] if move["to"] == 2 and move["partition"] in databases]

            def sent_bytes() -> int:
                return int(source.call("INFO", "cluster").split(b"partition_bytes_sent:")[1].split()[0])

            [partition], before = wait_for("a database's move", moving, MOVES_TIMEOUT_S), sent_bytes()
            key = next(key for key in map(str, itertools.count()) if slot_of(key) // PARTITION_SLOTS == partition)
            wait_for("the copy to start", lambda: sent_bytes() > before or target.call("EXISTS", key) == 0)
            cluster.first.nodes[0].kill()
            wait_for("the move to finish", lambda: target.call("EXISTS", key) == 0)
            self.assertEqual(outcome(databases[partition], "SELECT length(v) FROM t"), [(320_000,)])

    def test_bank_across_a_snapshot_and_a_crash(self) -> None:
        with SqlServer() as server, Bank([server]).running() as progress:
            with server.engine.client() as engine:
                self.assertEqual(engine.call("SAVE"), b"OK")
            progress()
            server.restart()
            progress()

    def test_an_idle_read_committed_transaction_keeps_no_history(self) -> None:
        with SqlServer() as server, server.connect() as idle, server.connect() as writer, server.engine.client() as engine:

            def used_bytes() -> int:
                return int(engine.call("INFO", "memory").split(b"used_memory:")[1].split()[0])

            writer.execute(f"CREATE TABLE t (k int, v bytea); INSERT INTO t VALUES (0, {noise(1_000_000)})")
            idle.execute("BEGIN; INSERT INTO t VALUES (-1, '')")
            before = used_bytes()
            for _ in range(60):
                writer.execute("UPDATE t SET k = k + 1, v = set_byte(v, 0, k)")
            wait_for("compaction", lambda: used_bytes() < before + 30_000_000)
            idle.execute("COMMIT")
            self.assertEqual(outcome(idle, "SELECT k FROM t ORDER BY k"), [(-1,), (60,)])

    def test_locks_and_snapshots_outlive_the_lease_only_while_their_process_runs(self) -> None:
        cluster = ReplicaSet(COREWHEEL)
        first, second, _ = [Endpoint.enable(node) for node in cluster.nodes]
        with cluster, first.wait_ready() as holder, second.wait_ready() as other:
            holder.execute("CREATE TABLE t (k int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 0), (2, 0)")
            holder.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; UPDATE t SET v = 1 WHERE k = 1")
            other.execute("DELETE FROM t WHERE k = 2")
            self.assertEqual(outcome(other, "SET LOCAL lock_timeout = '14s'; UPDATE t SET v = 2"), "55P03")
            self.assertEqual(outcome(holder, "SELECT * FROM t ORDER BY k"), [(1, 1), (2, 0)])
            process = sql_process(cluster.nodes[0].pid)
            suspend(process)
            try:
                other.execute("UPDATE t SET v = 2")
            finally:
                os.kill(process, signal.SIGCONT)
            self.assertEqual((outcome(holder, "COMMIT"), outcome(holder, "SELECT * FROM t")), ("40001", [(1, 2)]))


if __name__ == "__main__":
    run_classes(quick=["Failover"])

"""A statement that is slow, large or commits many rows does not stop or end other sessions."""

import os
import unittest
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

from judge.polling import wait_for
from judge.sql import Connection, SqlServer, outcome, sql_process
from judge.suite import run_classes

# Each takes minutes or more, and none waits for storage.
SLOW = [
    "SELECT repeat('a', 30000000) LIKE '%' || repeat('a', 20000) || '_b%'",
    "SELECT sum(length(md5(repeat(g::text, 5000000)))) FROM generate_series(1, 1000000) g",
    "SELECT " + ", ".join(["length(sha256(repeat('a', 50000000)::bytea))"] * 1000),
    "SELECT count(*) FROM generate_series(1, 1000000000000)",
]


def insert_values(count: int) -> str:
    return "INSERT INTO t VALUES " + ",".join(f"({number},1)" for number in range(count))


def cancel(connection: Connection, result: Future[object]) -> None:
    def is_cancelled() -> bool:
        connection.cancel_safe()
        return result.done()

    wait_for("the cancellation", is_cancelled)


def peak_mib(server: SqlServer) -> int:
    return int(Path(f"/proc/{sql_process(server.engine.pid)}/status").read_text().split("VmHWM:")[1].split()[0]) >> 10


class Bystanders(unittest.TestCase):
    def start(self, *flags: str) -> Connection:
        self.server = self.enterContext(SqlServer(*flags))
        connection = self.enterContext(self.server.wait_ready())
        connection.execute("CREATE TABLE t (k int PRIMARY KEY, v int); CREATE TABLE other (n int)")
        return connection

    def connect(self) -> Connection:
        return self.enterContext(self.server.connect())

    def test_slow_statements_on_every_cpu_can_be_cancelled(self) -> None:
        other = self.start()
        busy = [self.connect() for _ in range(len(os.sched_getaffinity(0)) + 1)][:9]
        for sql in SLOW:
            with self.subTest(sql[:60]), ThreadPoolExecutor(len(busy)) as pool:
                running = [pool.submit(outcome, connection, sql) for connection in busy]
                answers = [outcome(other, "INSERT INTO other VALUES (1)") for _ in range(20)]
                self.assertEqual(answers, ["INSERT 0 1"] * 20)
                for connection, result in zip(busy, running, strict=True):
                    cancel(connection, result)
                self.assertEqual({result.result() for result in running}, {"57014"})

    def test_text_trees_and_writes_count_toward_the_statement_limit(self) -> None:
        connection = self.start("--sql-query-memory-mb", "64")
        other = self.connect()
        other.execute("BEGIN; INSERT INTO other VALUES (1)")
        before = peak_mib(self.server)
        for sql in (
            insert_values(900_000),
            "SELECT 1 IN (" + "1," * 1_000_000 + "1)",
            "SELECT '" + "x" * 100_000_000 + "'",
        ):
            self.assertEqual(outcome(connection, sql), "53200", sql[:40])
        connection.execute("SET temp_file_limit = '80MB'")
        self.assertEqual(outcome(connection, "INSERT INTO other SELECT generate_series(1, 100000000) RETURNING repeat('x', 1000)"), "53400")
        self.assertEqual(outcome(connection, "SELECT length(%s)", ["x" * 100_000_000]), "53200")
        self.assertEqual(outcome(connection, insert_values(20_000)), "INSERT 0 20000")
        self.assertLess(peak_mib(self.server) - before, 3 * 64)
        self.assertEqual(outcome(other, "COMMIT"), "COMMIT")

    def test_sessions_share_the_limit_of_the_process(self) -> None:
        self.start("--set", "sql-memory-mb=64")
        with self.server.engine.client() as engine:
            engine.call("ACL", "SETUSER", "ann", "on", ">pw", "role=read-write")
        greedy = [self.connect() for _ in range(8)]
        hold = "BEGIN; DECLARE c SCROLL CURSOR FOR SELECT repeat('x', 10000) || g FROM generate_series(1, 1000) g; MOVE ALL c"
        results = [outcome(connection, hold) for connection in greedy]
        self.assertEqual((results[0], results[-1]), ("BEGIN", "53200"))
        with self.server.connect(user="ann", password="pw") as tenant:
            self.assertEqual(outcome(tenant, "SELECT count(DISTINCT g) FROM generate_series(1, 1000) g"), [(1000,)])
        for connection in greedy:
            connection.execute("ROLLBACK")
        self.assertEqual(outcome(greedy[-1], hold), "BEGIN")

    def test_a_large_commit_is_atomic_while_other_tables_change(self) -> None:
        loader, count = self.start(), 40_000
        writer, seen = self.connect(), set()
        loader.execute(f"CREATE INDEX ON t (v); BEGIN; INSERT INTO t SELECT g, g FROM generate_series(1, {count}) g")
        ends = f"SELECT count(*) FROM t WHERE k IN (1, {count}) UNION ALL SELECT count(*) FROM t WHERE v IN (1, {count})"
        with ThreadPoolExecutor() as pool:
            committing = pool.submit(outcome, loader, "COMMIT")
            while not committing.done():
                writer.execute("INSERT INTO other VALUES (1)")
                seen.add(tuple(outcome(writer, ends)))
        self.assertEqual((committing.result(), outcome(writer, ends)), ("COMMIT", [(2,), (2,)]))
        self.assertLessEqual(seen, {((0,), (0,)), ((2,), (2,))})


if __name__ == "__main__":
    run_classes()

"""pgbench, sysbench and a TPC-C-style workload keep their invariants, as do writers that race with DDL and foreign key actions."""

import random
import re
import subprocess
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor

from judge.ports import LOOPBACK
from judge.program import COREWHEEL
from judge.replica_set import ReplicaSet
from judge.sql import Connection, Endpoint, SqlServer, outcome
from judge.suite import QUICK, run_classes
from judge.tpcc import Workload, throughput

ROUNDS = 1 if QUICK else 10


class Workloads(unittest.TestCase):
    def setUp(self) -> None:
        self.server = self.enterContext(SqlServer("--cores", "1"))
        self.connection = self.enterContext(self.server.connect())

    def rows(self, sql: str) -> list[tuple[int, ...]]:
        return sorted(self.connection.execute(sql))

    def test_pgbench(self) -> None:
        if not QUICK:
            self.server.tool("pgbench", "-i", "-I", "dtGvpf")
        self.server.tool("pgbench", "-i")
        for mode in ("simple", "extended", "prepared"):
            throughput(self.server.tool("pgbench", "-n", "-M", mode, "-c4", f"-t{10 * ROUNDS}"))
        [(count, total)] = self.rows("SELECT count(*), sum(delta) FROM pgbench_history")
        self.assertEqual(count, 120 * ROUNDS)
        for table in ("accounts", "branches", "tellers"):
            self.assertEqual(self.rows(f"SELECT sum({table[0]}balance) FROM pgbench_{table}"), [(total,)])
        throughput(self.server.tool("pgbench", "-b", "simple-update", "-b", "select-only", "-c4", f"-t{10 * ROUNDS}"))

    def test_sysbench(self) -> None:
        target = f"--db-driver=pgsql --pgsql-host={LOOPBACK} --pgsql-port={self.server.port} --pgsql-user=default --pgsql-db=postgres"
        size = f"--tables=2 --table-size=1000 --threads=4 --time=0 --events={40 * ROUNDS}"
        for step in ("prepare", "run", "cleanup"):
            result = subprocess.run(f"sysbench oltp_read_write {target} {size} {step}".split(), capture_output=True, text=True, check=False)
            self.assertTrue(result.returncode == 0 and "FATAL" not in result.stdout, result.stdout)
            if step == "run":
                self.assertEqual(self.rows("SELECT id FROM sbtest1 WHERE k >= 0"), [(key,) for key in range(1, 1001)])

    def test_tpcc(self) -> None:
        workload = Workload(warehouses=2, customers=9, items=300)
        workload.load(self.server)
        self.assertGreater(workload.run(self.server, "-c4", f"-t{25 * ROUNDS}", "--random-seed=1"), 0)
        workload.check(self.server)

    def test_round_trips(self) -> None:
        def requests(sql: str) -> int:
            with self.server.engine.client() as engine:
                engine.call("CONFIG", "RESETSTAT")
                self.connection.execute(sql, prepare=False)
                statistics = engine.call("INFO", "commandstats").decode()
            return sum(map(int, re.findall(r"cmdstat_sql\.(?:get|scan|lock|run|commit|release):calls=(\d+)", statistics)))

        self.connection.execute("CREATE TABLE t (k int PRIMARY KEY, v int)")
        self.connection.execute("INSERT INTO t VALUES (1, 0)")
        read, write = "SELECT v FROM t WHERE k = 1", "UPDATE t SET v = v + 1 WHERE k = 1"
        self.assertEqual([requests(sql) for sql in (read, "BEGIN", write, read, "COMMIT")], [1, 0, 1, 0, 1])

    def test_ddl_loses_no_write_from_other_nodes(self) -> None:
        cluster = ReplicaSet(COREWHEEL)
        endpoints = [Endpoint.enable(node) for node in cluster.nodes]
        self.enterContext(cluster)
        self.connection = self.enterContext(endpoints[0].wait_ready())
        sessions = [endpoint.wait_ready() for endpoint in endpoints]
        self.connection.execute("CREATE TABLE t (id serial PRIMARY KEY, n int); CREATE INDEX by_n ON t (n)")
        done = threading.Event()

        def write(connection: Connection) -> list[tuple[int, int]]:
            written: list[tuple[int, int]] = []
            with connection:
                while not done.is_set() or not written:
                    [(key,)] = connection.execute("INSERT INTO t (n) VALUES (0) RETURNING id")
                    self.assertEqual(connection.execute("UPDATE t SET n = n + 1 WHERE id = %s", [key]).rowcount, 1)
                    written.append((key, 1))
            return written

        changes = [
            "ADD x int DEFAULT 1",
            "ALTER n TYPE numeric",
            "DROP CONSTRAINT t_pkey",
            "DROP x",
            "ADD PRIMARY KEY (id)",
            "ALTER n TYPE int",
        ]
        with ThreadPoolExecutor() as pool:
            writers = [pool.submit(write, session) for session in sessions]
            try:
                for change in changes * ROUNDS:
                    for sql in (f"ALTER TABLE t {change}", "DROP INDEX by_n", "CREATE INDEX by_n ON t (n)"):
                        self.connection.execute(sql)
                    self.assertEqual(self.rows("SELECT (SELECT count(*) FROM t) - (SELECT count(*) FROM t WHERE n IN (0, 1))"), [(0,)])
            finally:
                done.set()
        self.assertEqual(self.rows("SELECT id, n FROM t"), sorted(row for writer in writers for row in writer.result()))

    def test_races_leave_no_orphan_or_duplicate(self) -> None:
        self.connection.execute("""CREATE TABLE p (id int PRIMARY KEY, u int UNIQUE);
            CREATE TABLE c (id int PRIMARY KEY, p int REFERENCES p ON DELETE CASCADE ON UPDATE CASCADE,
                u int REFERENCES p (u) INITIALLY DEFERRED)""")
        statements = [
            "INSERT INTO p VALUES ({0}, {1}) ON CONFLICT DO NOTHING",
            "INSERT INTO p VALUES ({0}, {1}) ON CONFLICT (u) DO UPDATE SET id = {0}",
            "INSERT INTO c VALUES ({0}, {1}, {2}) ON CONFLICT (id) DO UPDATE SET p = {1}",
            "UPDATE p SET u = {0} WHERE id = {1}",
            "UPDATE c SET id = {0} WHERE p = {1}",
            "DELETE FROM p WHERE u = {0}",
        ]

        def race(seed: int) -> None:
            rng, level = random.Random(seed), ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"][seed % 3]
            with self.server.connect() as connection:
                connection.execute(f"SET default_transaction_isolation = '{level}'")
                for _ in range(60 * ROUNDS):
                    sql = "; ".join(statement.format(*rng.choices(range(4), k=3)) for statement in rng.choices(statements, k=2))
                    self.assertRegex(outcome(connection, sql), "^(INSERT|UPDATE|DELETE|23503|23505|40001|40P01)")
                    [(ids, uniques, to_ids, to_uniques)] = connection.execute(
                        "SELECT ARRAY(SELECT id FROM p), ARRAY(SELECT u FROM p), ARRAY(SELECT c.p FROM c), ARRAY(SELECT u FROM c)"
                    )
                    self.assertTrue(set(to_ids) <= set(ids) and set(to_uniques) <= set(uniques) and len(set(uniques)) == len(ids))

        with ThreadPoolExecutor() as pool:
            list(pool.map(race, range(4)))


if __name__ == "__main__":
    run_classes()

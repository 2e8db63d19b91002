"""Which statements wait for each other's table locks, and which DDL lets writers continue."""

import contextlib
import unittest
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

from judge.polling import wait_for
from judge.program import COREWHEEL
from judge.replica_set import ReplicaSet
from judge.sql import Connection, Endpoint, Postgres, SqlServer, outcome
from judge.suite import run_classes
from replica_set.upgrade_steps import lead

MODES = [
    "ACCESS SHARE",
    "ROW SHARE",
    "ROW EXCLUSIVE",
    "SHARE UPDATE EXCLUSIVE",
    "SHARE",
    "SHARE ROW EXCLUSIVE",
    "EXCLUSIVE",
    "ACCESS EXCLUSIVE",
]
SETUP = """CREATE TABLE parent (k int PRIMARY KEY); INSERT INTO parent VALUES (1), (2);
    CREATE TABLE t (k int PRIMARY KEY, p int, v int); INSERT INTO t VALUES (1, 1, 1), (2, 2, 2);
    ALTER TABLE t ADD CONSTRAINT positive CHECK (v > 0) NOT VALID;
    ALTER TABLE t ADD CONSTRAINT has_parent FOREIGN KEY (p) REFERENCES parent NOT VALID;
    CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'"""
TRIGGER = "CREATE TRIGGER keep BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION keep()"
HARMLESS = [
    "COMMENT ON TABLE t IS 'a'",
    "COMMENT ON COLUMN t.v IS 'b'",
    "COMMENT ON CONSTRAINT positive ON t IS 'c'",
    "GRANT SELECT ON t TO PUBLIC",
    "GRANT UPDATE (v) ON t TO PUBLIC",
    "ALTER TABLE t VALIDATE CONSTRAINT positive",
    "ALTER TABLE t VALIDATE CONSTRAINT has_parent",
]
STATEMENTS = [
    *(f"LOCK t IN {mode} MODE" for mode in MODES),
    "SELECT * FROM t",
    "SELECT * FROM t WHERE k = 1",
    "INSERT INTO parent SELECT k + 5 FROM t",
    "DECLARE c CURSOR FOR TABLE t",
    "DO 'BEGIN PERFORM FROM t; END'",
    "SAVEPOINT s; TABLE t; ROLLBACK TO s",
    "TABLE t; SAVEPOINT s; TABLE t; ROLLBACK TO s",
    "SELECT * FROM t FOR UPDATE",
    "SELECT * FROM t WHERE k = 1 FOR KEY SHARE",
    "INSERT INTO t VALUES (3, 1, 3)",
    "UPDATE t SET v = 5 WHERE k = 1",
    "SELECT * FROM t FOR UPDATE; DELETE FROM t",
    "COMMENT ON TABLE t IS 'a'",
    "ALTER TABLE t VALIDATE CONSTRAINT positive",
    "ALTER TABLE t VALIDATE CONSTRAINT has_parent",
    "ALTER TABLE t ADD FOREIGN KEY (v) REFERENCES parent",
    "ALTER TABLE t DISABLE TRIGGER USER",
    TRIGGER,
    "ALTER TABLE t ADD w int",
    "TRUNCATE t",
]
# An expression with which a session waits for advisory lock 1, if it has asked to.
PAUSE = """CREATE FUNCTION pause(v int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN
    IF current_setting('application_name') = 'paused' THEN PERFORM pg_advisory_xact_lock_shared(1); END IF; RETURN v; END $$"""
IMPATIENT = "-c lock_timeout=2s"


class Sessions(unittest.TestCase):
    maxDiff = None

    def connect(self, endpoint: Endpoint, **options: Any) -> Connection:
        return self.enterContext(contextlib.closing(endpoint.connect(prepare_threshold=None, **options)))


class Conflicts(Sessions):
    def conflicts(self, endpoint: Endpoint) -> dict[str, str]:
        """For each statement, the modes in which another session then cannot lock `t` and `parent`."""
        holder, other = self.connect(endpoint), self.connect(endpoint)
        holder.execute(SETUP)
        found = {}
        for statement in STATEMENTS:
            holder.execute(f"BEGIN; {statement}")
            found[statement] = ""
            for table in ("t", "parent"):
                for mode in MODES:
                    found[statement] += "x" if outcome(other, f"BEGIN; LOCK {table} IN {mode} MODE NOWAIT") == "55P03" else "."
                    other.execute("ROLLBACK")
            holder.execute("ROLLBACK")
        return found

    def test_statements_conflict_with_the_modes_that_they_do_in_postgresql(self) -> None:
        with SqlServer() as ours, Postgres() as reference:
            self.assertEqual(self.conflicts(ours), self.conflicts(reference))


class Readers(Sessions):
    """Each check runs on PostgreSQL, on one server, and between two nodes of a replica set."""

    SCHEMA = """DROP SCHEMA public CASCADE; CREATE SCHEMA public;
        CREATE TABLE price (cents int); INSERT INTO price VALUES (100); CREATE TABLE sale (cents int); CREATE VIEW shown AS TABLE price;
        CREATE MATERIALIZED VIEW kept AS TABLE price; CREATE UNIQUE INDEX ON kept (cents);
        CREATE TABLE whole (k int) PARTITION BY LIST (k); CREATE TABLE part PARTITION OF whole FOR VALUES IN (1);
        CREATE TABLE loose (k int); CREATE TABLE base (k int); CREATE TABLE heir () INHERITS (base);
        CREATE FUNCTION current_price() RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN (TABLE price); END'"""

    def start(self, session: Connection, sql: str, observer: Connection) -> Future[Any]:
        """Returns once the statement waits for a lock that another session has."""
        running = self.pool.submit(outcome, session, sql)
        blockers = f"SELECT cardinality(pg_blocking_pids({session.info.backend_pid})) > 0"
        wait_for("the statement to wait", lambda: running.done() or outcome(observer, blockers) == [(True,)])
        self.assertFalse(running.done() and [running.result()], sql)
        return running

    def check(self, first: Endpoint, second: Endpoint) -> None:
        a, beside_a, b, beside_b = (self.connect(endpoint) for endpoint in (first, first, second, second))
        a.execute(self.SCHEMA)

        # A reader waits, and then sees what it has waited for.
        reads = ["INSERT INTO sale TABLE price RETURNING *", "TABLE shown", "SELECT current_price()", "CREATE TABLE copied AS TABLE price"]
        for cents, sql in enumerate(reads):
            b.execute("TABLE shown")
            a.execute(f"BEGIN; LOCK price; UPDATE price SET cents = {cents}")
            running = self.start(b, sql, beside_b)
            a.execute("COMMIT")
            result = running.result()
            self.assertEqual(outcome(b, "TABLE copied") if "copied" in sql else result, [(cents,)], sql)

        # Only what changes a reader's results waits for it.
        b.execute("SET lock_timeout = '100ms'")
        for read, change, waits in [
            ("price", "TRUNCATE price", True),
            ("price", "ALTER TABLE price RENAME cents TO euros", True),
            ("shown", "DROP VIEW shown", True),
            ("shown", "ALTER TABLE price ADD w int", True),
            ("whole", "TRUNCATE part", True),
            ("base", "TRUNCATE heir", True),
            ("kept", "REFRESH MATERIALIZED VIEW kept", True),
            ("kept", "REFRESH MATERIALIZED VIEW CONCURRENTLY kept", False),
            ("whole", "ALTER TABLE whole ATTACH PARTITION loose FOR VALUES IN (2)", False),
            ("price", "CREATE INDEX ON price (cents); ANALYZE price; COMMENT ON TABLE price IS 'a'; TRUNCATE sale", False),
        ]:
            a.execute(f"BEGIN; TABLE {read}")
            self.assertEqual(outcome(b, f"BEGIN; {change}") == "55P03", waits, change)
            b.execute("ROLLBACK")
            a.execute("COMMIT")

        # A rollback keeps the lock of an earlier read, also if DDL has asked for the table since.
        a.execute("BEGIN; TABLE price; SAVEPOINT s; DELETE FROM sale")
        self.assertEqual(outcome(b, "TRUNCATE price"), "55P03")
        a.execute("ROLLBACK TO s")
        self.assertEqual(outcome(b, "TRUNCATE price"), "55P03")
        a.execute("COMMIT")
        b.execute("RESET lock_timeout")

        # The reader goes on, also to write, while a new one queues behind the DDL.
        a.execute("BEGIN; TABLE price")
        truncating = self.start(b, "TRUNCATE price", beside_b)
        beside_a.execute("SET lock_timeout = '50ms'")
        wait_for("the DDL to queue", lambda: outcome(beside_a, "TABLE price") == "55P03")
        self.assertEqual([outcome(a, sql) for sql in ("UPDATE price SET cents = 9", "TABLE price")], ["UPDATE 1", [(9,)]])
        a.execute("COMMIT")
        self.assertEqual([truncating.result(), outcome(a, "TABLE price")], ["TRUNCATE TABLE", []])

        # Two readers that both go on to DDL are a deadlock.
        a.execute("BEGIN; TABLE price")
        b.execute("BEGIN; TABLE price")
        truncating = self.start(b, "TRUNCATE price", beside_b)
        self.assertCountEqual([outcome(a, "TRUNCATE price"), truncating.result()], ["40P01", "TRUNCATE TABLE"])
        for session in (a, b):
            session.execute("ROLLBACK")

    def setUp(self) -> None:
        self.pool = ThreadPoolExecutor(1)
        self.addCleanup(self.pool.shutdown, wait=False)

    def test_postgresql(self) -> None:
        server = self.enterContext(Postgres())
        self.check(server, server)

    def test_one_server(self) -> None:
        server = self.enterContext(SqlServer())
        self.check(server, server)

    def test_two_nodes(self) -> None:
        cluster = ReplicaSet(COREWHEEL)
        endpoints = [Endpoint.enable(node) for node in cluster.nodes]
        self.enterContext(cluster)
        for endpoint in endpoints[:2]:
            endpoint.wait_ready().close()
        self.check(*endpoints[:2])
        self.check_failover(cluster, endpoints[0])

    def check_failover(self, cluster: ReplicaSet, endpoint: Endpoint) -> None:
        """A transaction that has lost its lock fails. A new statement takes the lock again."""
        reader, idle = self.connect(endpoint), self.connect(endpoint)
        idle.execute("CREATE TABLE stock AS SELECT 1 n")
        reader.execute("BEGIN; TABLE stock")
        lead(cluster, cluster.followers()[0])
        self.assertEqual(outcome(idle, "TABLE stock"), [(1,)])
        self.assertEqual(outcome(reader, "TABLE stock"), "40001")


class Writers(Sessions):
    def setUp(self) -> None:
        self.server = self.enterContext(SqlServer())
        self.db = self.connect(self.server, options=IMPATIENT)
        self.other = self.connect(self.server, options=IMPATIENT)
        self.db.execute(f"{SETUP}; {PAUSE}")

    def blocked(self) -> int:
        with self.server.engine.client() as client:
            return int(client.call("INFO", "clients").split(b"blocked_clients:")[1].split()[0])

    @contextlib.contextmanager
    def paused(self, statement: str) -> Iterator[list[Any]]:
        """Holds a statement at its first call of `pause`. Afterwards the list has its outcome."""
        session = self.connect(self.server, application_name="paused")
        result: list[Any] = []
        self.other.execute("SELECT pg_advisory_lock(1)")
        with ThreadPoolExecutor(1) as pool:
            running = pool.submit(outcome, session, statement)
            try:
                wait_for("the statement to pause", lambda: running.done() or self.blocked() == 1)
                self.assertFalse(running.done() and running.result())
                yield result
            finally:
                self.other.execute("SELECT pg_advisory_unlock(1)")
            result.append(running.result())

    def test_harmless_ddl_neither_waits_for_writers_nor_blocks_them(self) -> None:
        for key, statement in enumerate(HARMLESS, 10):
            with self.subTest(statement):
                self.other.execute(f"BEGIN; INSERT INTO t VALUES ({key}, 1, 1)")
                self.db.execute(f"BEGIN; {statement}")
                self.other.execute(f"COMMIT; INSERT INTO parent VALUES ({key}); UPDATE t SET p = {key} WHERE k = {key}")
                self.db.execute("COMMIT")
        self.assertEqual(outcome(self.db, "SELECT count(*) FROM pg_constraint WHERE NOT convalidated"), [(0,)])

    def test_validation_ignores_a_family_that_is_deleted_meanwhile_but_finds_an_orphan(self) -> None:
        self.db.execute("BEGIN ISOLATION LEVEL READ COMMITTED; ALTER TABLE t DROP CONSTRAINT has_parent; INSERT INTO t VALUES (3, 9, 3)")
        self.db.execute("ALTER TABLE t ADD CONSTRAINT has_parent FOREIGN KEY (p) REFERENCES parent NOT VALID; COMMIT")
        self.assertEqual(outcome(self.db, "ALTER TABLE t VALIDATE CONSTRAINT has_parent"), "23503")
        self.db.execute("DELETE FROM t WHERE k = 3; ALTER TABLE t ADD CONSTRAINT slow CHECK (pause(v) > 0) NOT VALID")
        with self.paused("ALTER TABLE t VALIDATE CONSTRAINT slow, VALIDATE CONSTRAINT has_parent") as result:
            self.db.execute("DELETE FROM t WHERE k = 2; DELETE FROM parent WHERE k = 2")
        self.assertEqual(result, ["ALTER TABLE"])

    def test_writes_during_a_split_reach_the_new_partitions(self) -> None:
        for key in ("PRIMARY KEY", ""):
            with self.subTest(key):
                self.db.execute(f"""DROP TABLE IF EXISTS s; CREATE TABLE s (k int {key}, v int) PARTITION BY RANGE (k);
                    CREATE TABLE low PARTITION OF s FOR VALUES FROM (0) TO (1000); CREATE UNIQUE INDEX ON low (v);
                    CREATE INDEX ON s (pause(v)); INSERT INTO s SELECT n, n FROM generate_series(1, 900, 3) n""")
                with self.paused("CREATE TABLE high PARTITION OF s FOR VALUES FROM (500) TO (1000) WITH (split)") as result:
                    self.db.execute("""INSERT INTO s VALUES (2, 2), (998, 998); DELETE FROM s WHERE k % 5 = 0;
                        UPDATE s SET k = 999 WHERE k = 1;
                        UPDATE s SET v = -v WHERE k IN (4, 7); UPDATE s SET v = 11 + v WHERE k IN (4, 7)""")
                    expected = outcome(self.db, "SELECT k >= 500, k, v FROM s ORDER BY v")
                self.assertEqual(result, ["CREATE TABLE"])
                self.db.execute("SET enable_seqscan = off")
                for condition in ("true", "pause(v) > -1000"):
                    rows = f"SELECT tableoid = 'high'::regclass, k, v FROM s WHERE {condition} ORDER BY v"
                    self.assertEqual(outcome(self.db, rows), expected)
                self.assertEqual([outcome(self.db, f"INSERT INTO s VALUES (3, {value})") for value in (7, 10)], ["23505", "INSERT 0 1"])

    def test_the_copy_of_a_split_that_is_rolled_back_is_deleted_later(self) -> None:
        def used_bytes() -> int:
            with self.server.engine.client() as client:
                return int(client.call("INFO", "memory").split(b"used_memory:")[1].split()[0])

        self.db.execute("""CREATE TABLE s (k int PRIMARY KEY, v text) PARTITION BY RANGE (k);
            CREATE TABLE low PARTITION OF s FOR VALUES FROM (0) TO (9000);
            INSERT INTO s SELECT n, repeat(md5(n::text), 30) FROM generate_series(1, 4000) n""")
        self.db.execute("BEGIN; CREATE TABLE high PARTITION OF s FOR VALUES FROM (2000) TO (9000) WITH (split)")
        self.assertEqual(outcome(self.db, "SELECT count(*) FROM high"), [(2001,)])
        self.other.execute("DROP TABLE t")
        self.assertEqual(outcome(self.db, "SELECT count(*) FROM high"), [(2001,)])
        self.db.execute("ROLLBACK")
        with_copy = used_bytes()
        self.other.execute("DROP TABLE parent")
        wait_for("the copy to be deleted", lambda: used_bytes() < with_copy - 3_000_000)
        self.assertEqual(outcome(self.db, "SELECT count(*) FROM low"), [(4000,)])


if __name__ == "__main__":
    run_classes()

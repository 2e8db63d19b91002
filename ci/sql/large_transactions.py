"""Transactions and groupings that are many times the memory of a statement: their results, their memory, and kills."""

import contextlib
import io
import os
import signal
import unittest
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import psycopg
import pyarrow as pa
import pyarrow.parquet as pq
from judge import resp
from judge.polling import wait_for
from judge.program import COREWHEEL
from judge.sharded import ShardedCluster
from judge.sql import Connection, Endpoint, Postgres, SqlServer, outcome, partitioned, sql_process, temporary_bytes
from judge.suite import QUICK, run_classes

# The writes spill at a quarter of this, which is about 1,500 rows.
SMALL_MEMORY = ("--sql-query-memory-mb", "2")
ROWS = 2500 if QUICK else 30_000
SOURCE = f"SELECT g, g % 97, repeat(md5(g::text), 6) FROM generate_series(1, {ROWS}) g"
DIGEST = "SELECT count(*), sum(('x' || left(md5(r::text), 8))::bit(32)::int) FROM ({}) r"


class Compared(unittest.TestCase):
    """Runs each statement on PostgreSQL too."""

    server: SqlServer
    postgres: Postgres
    flags = SMALL_MEMORY

    @classmethod
    def setUpClass(cls) -> None:
        cls.server = cls.enterClassContext(SqlServer(*cls.flags))
        cls.postgres = cls.enterClassContext(Postgres())

    def setUp(self) -> None:
        self.ours = self.enterContext(contextlib.closing(self.server.wait_ready()))
        self.theirs = self.enterContext(contextlib.closing(self.postgres.connect()))
        self.succeed("DROP SCHEMA IF EXISTS s CASCADE; CREATE SCHEMA s; SET search_path = s")

    def both(self, sql: str) -> Any:
        result = outcome(self.ours, sql)
        self.assertEqual(result, outcome(self.theirs, sql), sql)
        return result

    def succeed(self, *statements: str) -> None:
        for sql in statements:
            self.assertNotRegex(str(self.both(sql)), r"^\w{5}$(?<!BEGIN)", sql)

    def change(self, tables: Sequence[str], *statements: str) -> None:
        for sql in statements:
            self.succeed(sql, *(DIGEST.format(f"TABLE {table}") for table in tables))


class Writes(Compared):
    def test_a_table_is_restored_changed_and_emptied(self) -> None:
        self.succeed("CREATE TABLE t (id int NOT NULL, n int, body text)")
        for connection in (self.ours, self.theirs):
            with connection.cursor().copy("COPY t FROM STDIN") as copy:
                copy.write("".join(f"{row * 7919 % ROWS}\t{row % 97}\t{row:0200}\n" for row in range(ROWS)))
        self.change(
            ["t"],
            "ALTER TABLE t ADD PRIMARY KEY (id)",
            "CREATE UNIQUE INDEX ON t (body)",
            "UPDATE t SET n = n + 1",
            "ALTER TABLE t ALTER n TYPE numeric",
            "DELETE FROM t WHERE id > 10",
        )
        pid = sql_process(self.server.engine.pid)
        wait_for("the files to be closed", lambda: temporary_bytes(pid) == 0)

    def test_savepoints_and_cursors_see_spilled_writes(self) -> None:
        self.succeed("CREATE TABLE t (id int PRIMARY KEY, n int, body text UNIQUE)", "BEGIN", f"INSERT INTO t {SOURCE}")
        self.assertGreater(temporary_bytes(sql_process(self.server.engine.pid)), 0)
        self.succeed("UPDATE t SET n = -1 WHERE id < 5", "SAVEPOINT a", "DECLARE c CURSOR FOR SELECT id, n FROM t ORDER BY id DESC")
        self.change(["t"], "UPDATE t SET n = n + 1", "SAVEPOINT b", "DELETE FROM t WHERE id % 3 = 0", "ROLLBACK TO b")
        self.succeed("FETCH 700 c")
        self.assertEqual(self.both("INSERT INTO t VALUES (0, 0, repeat(md5('77'), 6))"), "23505")
        undone = "DO $$ BEGIN DELETE FROM t; RAISE 'undone'; EXCEPTION WHEN raise_exception THEN END $$"
        self.change(["t"], "ROLLBACK TO a", undone, "COMMIT")

    def test_a_duplicate_is_found_across_runs(self) -> None:
        self.succeed("CREATE TABLE t (id int, n int, body text)", f"INSERT INTO t {SOURCE}", "INSERT INTO t SELECT * FROM t WHERE id = 5")
        for sql in ("CREATE UNIQUE INDEX ON t (body)", "ALTER TABLE t ADD UNIQUE (body) DEFERRABLE", "ALTER TABLE t ADD PRIMARY KEY (id)"):
            self.assertEqual(self.both(sql), "23505")
        self.succeed("BEGIN", "CREATE INDEX ON t (body)", "DELETE FROM t WHERE id % 2 = 0", "SET enable_seqscan = off")
        for sql in ("SELECT id FROM t WHERE body > 'f8' ORDER BY body DESC", "COMMIT") * 2:
            self.succeed(sql)


class Statements(Compared):
    def test_statements_that_remember_their_rows(self) -> None:
        self.succeed("CREATE TABLE t (id int PRIMARY KEY, n int, body text)", f"INSERT INTO t {SOURCE}")
        twice = f"(SELECT g % {ROWS} + 1 AS id FROM generate_series(1, {2 * ROWS}) g) s"
        self.change(
            ["t"],
            f"UPDATE t SET n = n + 1 FROM {twice} WHERE t.id = s.id",
            "UPDATE t SET id = -id",
            f"INSERT INTO t SELECT g, 0, '' FROM generate_series(-{ROWS // 2}, {ROWS // 2}) g ON CONFLICT (id) DO UPDATE SET n = 7",
            "WITH gone AS (DELETE FROM t WHERE id % 2 = 0) UPDATE t SET n = 8 WHERE id % 2 <> 0",
        )
        repeated = f"(SELECT 2 * (g % {ROWS}) + 1 AS id FROM generate_series(0, {ROWS}) g) s"
        self.assertEqual(self.both(f"INSERT INTO t SELECT id FROM {repeated} ON CONFLICT (id) DO UPDATE SET n = 9"), "21000")
        self.assertEqual(self.both(f"MERGE INTO t USING {repeated} ON t.id = s.id WHEN MATCHED THEN DELETE"), "21000")

    def test_foreign_keys(self) -> None:
        self.succeed(
            "CREATE TABLE parent (id int, n int, body text PRIMARY KEY)",
            "CREATE TABLE child (id int UNIQUE DEFERRABLE, n int, body text)",
            "ALTER TABLE child ADD FOREIGN KEY (body) REFERENCES parent ON UPDATE CASCADE ON DELETE CASCADE DEFERRABLE",
            "CREATE INDEX ON child (body)",
            f"BEGIN; SET CONSTRAINTS ALL DEFERRED; INSERT INTO child {SOURCE}; SAVEPOINT a; INSERT INTO parent {SOURCE} WHERE g <> 9",
        )
        self.assertEqual(self.both("SET CONSTRAINTS ALL IMMEDIATE"), "23503")
        self.succeed("ROLLBACK TO a", f"INSERT INTO parent {SOURCE}", "COMMIT")
        self.assertEqual(self.both("UPDATE child SET id = greatest(id, 2) + 1"), "23505")
        self.assertEqual(self.both("INSERT INTO child SELECT -id, n, body || repeat('x', (id = 3)::int) FROM parent ORDER BY id"), "23503")
        self.change(
            ["parent", "child"],
            "UPDATE parent SET body = body || 'x'",
            "DELETE FROM parent WHERE id % 2 = 0",
            "UPDATE child SET body = (SELECT min(body) FROM parent)",
            "DELETE FROM parent",
        )

    def test_after_triggers(self) -> None:
        self.succeed(
            "CREATE TYPE mood AS ENUM ('low', 'high'); CREATE TABLE t (id int PRIMARY KEY, n int, body text, mood mood DEFAULT 'low')",
            "CREATE TABLE log (position serial, entry text)",
            f"INSERT INTO t {SOURCE}",
            """CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
                IF new.id IS NULL OR new.id % 100 = 0 THEN INSERT INTO log (entry) VALUES (concat(tg_name, old, new)); END IF;
                RETURN NULL; END $$""",
            "CREATE TRIGGER each_row AFTER UPDATE ON t FOR EACH ROW EXECUTE FUNCTION note()",
            "CREATE TRIGGER once AFTER UPDATE ON t EXECUTE FUNCTION note()",
        )
        self.change(["t", "log"], "UPDATE t SET mood = 'high'")


class Results(Compared):
    def setUp(self) -> None:
        super().setUp()
        self.succeed("CREATE TABLE t (id int PRIMARY KEY, n int, body text)", f"INSERT INTO t {SOURCE}", "CREATE TABLE archive (LIKE t)")

    def same_rows(self, sql: str) -> None:
        ours, theirs = (sorted(connection.execute(sql).fetchall()) for connection in (self.ours, self.theirs))
        self.assertEqual(len(ours), ROWS, sql)
        self.assertTrue(ours == theirs, sql)

    def test_returning(self) -> None:
        self.succeed("CREATE TYPE mood AS ENUM ('low'); CREATE TABLE heir () INHERITS (archive)")
        self.same_rows("UPDATE t SET n = n + 1 RETURNING *, t, ROW('low'::mood, n)::text, ARRAY[n * 0.50]")
        self.same_rows("INSERT INTO heir TABLE t RETURNING *")
        self.same_rows("WITH changed AS (UPDATE t SET n = n + 1 RETURNING *) TABLE changed")
        self.same_rows("SELECT *, random() < 2 FROM t")
        self.same_rows("SELECT * FROM t FOR UPDATE")
        self.same_rows("DELETE FROM archive RETURNING *")
        copied = []
        for connection in (self.ours, self.theirs):
            with connection.cursor().copy("COPY (UPDATE t SET n = 0 RETURNING *) TO STDOUT") as copy:
                copied.append(sorted(map(bytes, copy)))
        self.assertTrue(copied[0] == copied[1])
        self.assertEqual(self.both(f"DELETE FROM t RETURNING body, 1 / (id - {ROWS})"), "22012")
        self.succeed("SET temp_file_limit = '100kB'")
        self.assertEqual(outcome(self.ours, "DELETE FROM t RETURNING *"), "53400")
        self.change(["t", "archive"], "SET temp_file_limit = -1")
        pid = sql_process(self.server.engine.pid)
        wait_for("the files to be closed", lambda: temporary_bytes(pid) == 0)

    def test_with_queries(self) -> None:
        self.change(
            ["t", "archive"],
            "WITH moved AS (DELETE FROM t RETURNING *) INSERT INTO archive SELECT * FROM moved",
            "WITH moved AS (DELETE FROM archive RETURNING *) INSERT INTO t SELECT a.id, b.n, b.body FROM moved a JOIN moved b USING (body)",
            "WITH s AS MATERIALIZED (TABLE t) UPDATE t SET n = s.n + 1, body = s.body FROM s WHERE s.id = t.id",
            # These change one table, so the first hands over each row. The last is read once it has ended.
            "WITH a AS (DELETE FROM t RETURNING *), b AS (INSERT INTO t SELECT -id, n, body FROM a RETURNING *) "
            "INSERT INTO archive SELECT * FROM b UNION ALL SELECT * FROM a",
        )

    def test_loops_and_cursors(self) -> None:
        loop = """DO $$ DECLARE r record; BEGIN FOR r IN {} LOOP
            IF r.id % 500 = 0 THEN UPDATE t SET n = n + r.n, body = r.body || 'x' WHERE id IN (r.id, r.id + 500); {} END IF;
            END LOOP; END $$"""
        self.change(
            ["t"],
            loop.format("SELECT * FROM t ORDER BY id", ""),
            loop.format("SELECT * FROM t ORDER BY id", "COMMIT;"),
            loop.format("WITH u AS (UPDATE t SET n = 1 RETURNING *) SELECT * FROM u ORDER BY id", ""),
            loop.format("SELECT * FROM t ORDER BY id FOR UPDATE", "COMMIT;"),
            f"DO $$ DECLARE n int; BEGIN PERFORM * FROM t; GET DIAGNOSTICS n = ROW_COUNT; ASSERT n = {ROWS}; END $$",
        )
        self.succeed("BEGIN", "UPDATE t SET n = 2", "DECLARE c CURSOR FOR TABLE t ORDER BY id")
        self.succeed("DECLARE held CURSOR WITH HOLD FOR TABLE t ORDER BY id", "FETCH 3 held", "DELETE FROM t")
        self.succeed(f"MOVE {ROWS - 5} c", "FETCH ALL c", "COMMIT", f"MOVE {ROWS - 9} held", "FETCH ALL held", "CLOSE held")

    def test_a_dump_is_restored_in_one_transaction(self) -> None:
        self.theirs.execute("INSERT INTO archive TABLE t; ALTER TABLE archive ADD FOREIGN KEY (id) REFERENCES t; CREATE INDEX ON t (body)")
        self.ours.execute("DROP SCHEMA s CASCADE")
        dump = self.postgres.tool("pg_dump", "--no-owner", "--schema=s")
        self.server.tool("psql", "--single-transaction", "-v", "ON_ERROR_STOP=1", "-f", "-", stdin=dump)
        self.change(["t", "archive"], "SELECT 1")

    def test_a_parquet_file(self) -> None:
        self.theirs.execute("INSERT INTO archive TABLE t")
        columns = zip(*self.theirs.execute("TABLE t").fetchall(), strict=True)
        file = io.BytesIO()
        table = pa.table(dict(zip(["id", "n", "body"], map(list, columns), strict=True)))
        pq.write_table(table, file, compression="none", use_dictionary=False, data_page_size=50_000, write_batch_size=100)
        with self.ours.cursor().copy("COPY archive FROM STDIN (FORMAT parquet)") as copy:
            copy.write(file.getvalue())
        self.change(["archive"], "SELECT 1")


class Triggers(Compared):
    def setUp(self) -> None:
        super().setUp()
        self.succeed("CREATE TABLE t (id int PRIMARY KEY, n int, body text)", "CREATE TABLE log (position serial, entry text)")

    def test_transition_tables(self) -> None:
        self.succeed(
            """CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
                INSERT INTO log (entry) SELECT concat(tg_op, count(*), ' ', sum(n), max(c::text)) FROM changed c;
                IF tg_op = 'UPDATE' THEN
                    INSERT INTO log (entry) SELECT concat(count(*), ' ', sum(c.n - e.n)) FROM changed c JOIN earlier e USING (body);
                    EXECUTE 'INSERT INTO log (entry) SELECT count(*) FROM earlier WHERE n > $1' USING 50;
                END IF;
                RETURN NULL; END $$""",
            "CREATE TRIGGER i AFTER INSERT ON t REFERENCING NEW TABLE AS changed EXECUTE FUNCTION note()",
            "CREATE TRIGGER u AFTER UPDATE ON t REFERENCING OLD TABLE AS earlier NEW TABLE AS changed EXECUTE FUNCTION note()",
            "CREATE TRIGGER d AFTER DELETE ON t REFERENCING OLD TABLE AS changed EXECUTE FUNCTION note()",
        )
        # One session alternates between small and large tables, whose plans differ.
        self.change(
            ["t", "log"],
            "INSERT INTO t VALUES (0, 0, '')",
            f"INSERT INTO t {SOURCE}",
            "UPDATE t SET n = n + id",
            "UPDATE t SET n = 0 WHERE id < 3",
            "WITH odd AS (DELETE FROM t WHERE id % 2 = 1) DELETE FROM t WHERE id % 2 = 0 AND id > 0",
            "DELETE FROM t",
        )

    def test_deferred_triggers(self) -> None:
        self.succeed(
            """CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
                IF new.id % 100 = 0 THEN INSERT INTO log (entry) VALUES (concat(tg_name, old, new)); END IF; RETURN NULL; END $$""",
            "CREATE CONSTRAINT TRIGGER a AFTER INSERT OR UPDATE ON t INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION note()",
            "CREATE CONSTRAINT TRIGGER b AFTER INSERT ON t INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION note()",
            "BEGIN",
            "INSERT INTO t VALUES (0, 0, '')",
            "SAVEPOINT first",
            f"INSERT INTO t {SOURCE}",
        )
        self.assertEqual(self.both("ALTER TABLE t ADD extra int"), "55006")
        self.change(
            ["log"],
            "ROLLBACK TO first",
            f"INSERT INTO t {SOURCE}",
            "SAVEPOINT second",
            "UPDATE t SET n = -1",
            "SET CONSTRAINTS b IMMEDIATE",
            "ROLLBACK TO second",
            "UPDATE t SET n = -2 WHERE id < 500",
            "SET CONSTRAINTS a IMMEDIATE",
            "COMMIT",
        )

    def test_deferred_checks_of_many_statements(self) -> None:
        self.succeed(
            "CREATE TABLE child (id int REFERENCES t INITIALLY DEFERRED, n int UNIQUE INITIALLY DEFERRED)",
            "BEGIN",
            f"DO $$ BEGIN FOR i IN 1..{ROWS // 5} LOOP INSERT INTO child VALUES (i, i); END LOOP; END $$",
        )
        self.assertGreater(temporary_bytes(sql_process(self.server.engine.pid)), 0)
        self.succeed(f"INSERT INTO t {SOURCE} WHERE g <> 9", "SAVEPOINT a")
        self.assertEqual(self.both("SET CONSTRAINTS ALL IMMEDIATE"), "23503")
        self.succeed("ROLLBACK TO a", "INSERT INTO t VALUES (9)", "SAVEPOINT b", "INSERT INTO child VALUES (1, 1)")
        self.assertEqual(self.both("SET CONSTRAINTS ALL IMMEDIATE"), "23505")
        self.change(["child"], "ROLLBACK TO b", "SET CONSTRAINTS ALL IMMEDIATE", "ALTER TABLE child ADD extra int", "COMMIT")


class Groups(Compared):
    flags = ("--sql-query-memory-mb", "8")

    def test_more_groups_than_fit(self) -> None:
        rows = f"SELECT g, g % 3 AS few, nullif(g * 7919 % {ROWS}, 5) AS many FROM generate_series(1, {3 * ROWS}) g"
        self.succeed(f"CREATE TABLE t AS SELECT *, repeat(md5(many::text), 20) AS wide FROM ({rows}) s", "SET work_mem = '64kB'")
        queries = [
            "SELECT wide, count(*), sum(g), count(DISTINCT few), string_agg(g::text, ',' ORDER BY g) FROM t GROUP BY wide",
            "SELECT many, max(wide) FROM t GROUP BY many",
            "SELECT many * 0.5, (many % 2)::float8, avg(g)::numeric(20, 2) FROM t GROUP BY 1, 2",
            "SELECT DISTINCT wide FROM t",
            "SELECT count(DISTINCT wide) FROM t",
            "SELECT few, count(*), count(DISTINCT wide) FILTER (WHERE few = 1), sum(DISTINCT many * 0.5) FROM t GROUP BY few",
            "SELECT string_agg(DISTINCT many::text, ','), array_agg(DISTINCT many ORDER BY many DESC), max(DISTINCT g::float8) FROM t",
            "SELECT wide FROM t UNION SELECT wide || 'x' FROM t",
            "SELECT row_number() OVER (), g FROM (SELECT DISTINCT ON (many) g FROM t ORDER BY many, g DESC) s",
            "SELECT few, wide, count(*) FROM (SELECT * FROM t ORDER BY few OFFSET 0) s GROUP BY few, wide ORDER BY few",
        ]
        self.succeed(*map(DIGEST.format, queries))
        self.ours.execute("SET temp_file_limit = '100kB'")
        self.assertEqual(outcome(self.ours, DIGEST.format(queries[0])), "53400")


def info(client: Any, field: str) -> int:
    return int(resp.info(client)[field])


class Kills(unittest.TestCase):
    """Each round adds 1 to every row, and kills a process at one stage. The rows must then agree with each other."""

    def interrupt(self, endpoint: Endpoint, is_due: Callable[[], object], kill: Callable[[], object]) -> None:
        def update(connection: Connection) -> bool:
            try:
                return bool(outcome(connection, "UPDATE t SET n = n + 1") == f"UPDATE {ROWS}")
            except psycopg.OperationalError:
                return False

        def read() -> Any:
            with contextlib.suppress(psycopg.OperationalError), endpoint.wait_ready() as connection:
                connection.execute("SET enable_seqscan = off")
                by_index = outcome(connection, "SELECT n, count(*) FROM t WHERE n >= 0 GROUP BY n")
                connection.execute("RESET enable_seqscan")
                by_row = outcome(connection, "SELECT n + 0, count(body) FROM t GROUP BY 1")
                return isinstance(by_index, list) and isinstance(by_row, list) and (by_index, by_row)

        [(before, _)], _ = wait_for("the rows", read)
        with contextlib.closing(endpoint.wait_ready()) as connection, ThreadPoolExecutor() as pool:
            running = pool.submit(update, connection)
            wait_for("the stage", lambda: running.done() or is_due())
            kill()
            is_acknowledged = running.result()
        by_index, by_row = wait_for("the rows", read)
        self.assertEqual(by_index, by_row)
        # The lock waits for a commit that is still being applied, which the first read must have shown.
        with endpoint.wait_ready() as connection:
            wait_for("the locks", lambda: outcome(connection, "DO $$ BEGIN LOCK t; END $$") == "DO")
            self.assertEqual(outcome(connection, "SELECT n, count(*) FROM t GROUP BY n"), by_row)
        self.assertIn(by_row, [[(before + added, ROWS)] for added in ([1] if is_acknowledged else [0, 1])])

    def stages(self, client: Callable[[], Any], pid: Callable[[], int]) -> list[Callable[[], object]]:
        """While the statement spills, early and late in staging, while the commit is applied, and after it."""

        def has_staged(size: int) -> Callable[[], object]:
            return lambda: info(client(), "mem_sql_staged") > size

        peak = 0

        def is_applying() -> bool:
            nonlocal peak
            staged = info(client(), "mem_sql_staged")
            peak = max(peak, staged)
            if staged < peak - 100_000:
                peak = 0
                return True
            return False

        return [lambda: temporary_bytes(pid()) > 0, has_staged(20 * ROWS), has_staged(100 * ROWS), is_applying, lambda: False]

    def create(self, endpoint: Endpoint, partitions: int) -> None:
        with endpoint.wait_ready() as connection:
            connection.execute(partitioned("CREATE TABLE t (id int PRIMARY KEY, n int, body text)", partitions))
            connection.execute("CREATE INDEX ON t (n)")
            connection.execute(f"INSERT INTO t SELECT g, 0, repeat(md5(g::text), 6) FROM generate_series(1, {ROWS}) g")

    def test_one_server(self) -> None:
        server = self.enterContext(SqlServer(*SMALL_MEMORY, "--maxmemory", "16mb", "--disk-limit", "256mb"))
        self.create(server, 0)

        def pid() -> int:
            return sql_process(server.engine.pid)

        for kill in (server.restart, lambda: os.kill(pid(), signal.SIGKILL)):
            for stage in range(5):
                with self.subTest(stage=stage), server.engine.client() as client:
                    wait_for("no staged writes", lambda: info(client, "mem_sql_staged") < 10_000)
                    self.interrupt(server, self.stages(lambda: client, pid)[stage], kill)

    def test_two_groups(self) -> None:
        cluster = ShardedCluster(COREWHEEL, nodes=1, flags=SMALL_MEMORY)
        second = cluster.create_group("g1")
        nodes = [cluster.first.nodes[0], second.nodes[0]]
        endpoint, _ = map(Endpoint.enable, nodes)
        self.enterContext(cluster).start_group("g1", second)
        self.create(endpoint, 2)
        with endpoint.connect() as connection:
            connection.execute("ALTER TABLE t_0 SET TABLESPACE main")
            connection.execute("ALTER TABLE t_1 SET TABLESPACE g1")
        cluster.wait_moved()

        for node in nodes:
            for stage in range(5):

                def restart(node: Any = node) -> None:
                    os.kill(sql_process(node.pid), signal.SIGKILL)
                    node.kill()
                    node.start()

                with self.subTest(node=nodes.index(node), stage=stage):
                    wait_for("no staged writes", lambda: info(nodes[1], "mem_sql_staged") < 10_000)
                    stages = self.stages(lambda: nodes[1], lambda: sql_process(nodes[0].pid))
                    self.interrupt(endpoint, stages[stage], restart)


class Drops(unittest.TestCase):
    def test_dropping_a_cold_table_does_not_read_it(self) -> None:
        server = self.enterContext(SqlServer("--maxmemory", "8mb", "--disk-limit", "256mb"))
        connection = self.enterContext(server.wait_ready())
        client = self.enterContext(server.engine.client())
        connection.execute("CREATE TABLE kept AS SELECT 1 AS n; CREATE TABLE t (id int PRIMARY KEY, body text)")
        connection.execute("INSERT INTO t SELECT g, repeat(md5(g::text), 30) FROM generate_series(1, 30000) g")
        wait_for("the history to be freed", lambda: info(client, "mem_sql_history") < 10_000)
        entries, reads = info(client, "spill_entries"), info(client, "spill_reads")
        self.assertGreater(entries, 4000)
        with server.connect() as reader:
            reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; TABLE kept")
            connection.execute("DROP TABLE t")
            self.assertEqual(outcome(reader, "TABLE kept"), [(1,)])
        wait_for("the table to be freed", lambda: info(client, "spill_entries") < 20)
        self.assertLess(info(client, "spill_reads") - reads, 20)
        server.restart()
        with server.wait_ready() as connection:
            self.assertEqual(outcome(connection, "TABLE kept"), [(1,)])


if __name__ == "__main__":
    run_classes(quick=["Writes.test_savepoints_and_cursors_see_spilled_writes", "Groups"])

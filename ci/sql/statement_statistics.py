"""pg_stat_statements, compared with PostgreSQL's, and index advice."""

import unittest
from typing import ClassVar

from judge.sql import Connection, Postgres, SqlServer, outcome
from judge.suite import run_classes

ENTRIES_MAX = 5000
WORKLOAD = [
    "INSERT INTO t VALUES (1, 'a'), (2, 'it''s')",
    "INSERT INTO t SELECT g, 'b' FROM generate_series(3, 3000) g",
    "SELECT * FROM t WHERE id = 1",
    "select *  from t where id=2",
    "SELECT * FROM t WHERE id = 0",
    "SELECT name FROM t WHERE id > 5 ORDER BY 1 LIMIT 2500",
    "SELECT a.id FROM t a JOIN t b ON a.id = b.id + 1",
    "UPDATE t SET name = E'x\\n' WHERE id IN (1, 2); DELETE FROM t WHERE id = -1",
    "SELECT 1 / (id - 1) FROM t WHERE id = 1",
    "BEGIN",
    "DELETE FROM t WHERE id < 10 RETURNING id",
    "ROLLBACK",
]
ADVICE = "SELECT indexdef FROM pg_index_advice ORDER BY 1"


class Statistics(unittest.TestCase):
    ours: ClassVar[SqlServer]

    @classmethod
    def setUpClass(cls) -> None:
        cls.ours = cls.enterClassContext(SqlServer())
        with cls.ours.engine.client() as engine:
            engine.call("ACL", "SETUSER", "ann", "on", ">pw", "role=read-write")

    def database(self, name: str, setup: str) -> tuple[Connection, Connection]:
        """A superuser's and an ordinary user's connection to a new database."""
        self.ours.tool("createdb", name)
        admin = self.enterContext(self.ours.connect(dbname=name))
        admin.execute(setup)
        return admin, self.enterContext(self.ours.connect(dbname=name, user="ann", password="pw"))

    def test_columns_text_and_counts_match_postgres(self) -> None:
        reference = self.enterContext(Postgres("shared_preload_libraries=pg_stat_statements"))
        results = []
        for server in (self.ours, reference):
            connection = self.enterContext(server.connect())
            seen = [outcome(connection, "SELECT * FROM pg_stat_statements")]
            connection.execute("CREATE EXTENSION pg_stat_statements; CREATE TABLE t (id int PRIMARY KEY, name text)")
            connection.execute("SELECT pg_stat_statements_reset()")
            for sql in WORKLOAD:
                outcome(connection, sql)
            for number in range(8):
                connection.execute("SELECT name FROM t WHERE id = %s::int AND name <> 'x'", [number], prepare=True)
            with connection.cursor().copy("COPY t FROM STDIN") as copy:
                copy.write("5000\tc\n5001\td\n")
            seen += outcome(connection, "SELECT query, calls, rows, toplevel FROM public.pg_stat_statements ORDER BY query")
            for view in ("pg_stat_statements", "pg_stat_statements_info"):
                seen += [(column.name, column.type_code) for column in connection.execute(f"SELECT * FROM {view}").description or []]
            consistent = "min_exec_time <= mean_exec_time + 1e-9 AND mean_exec_time <= max_exec_time + 1e-9 AND stddev_exec_time >= 0"
            seen += outcome(connection, f"SELECT bool_and({consistent}) FROM pg_stat_statements")
            connection.execute("SELECT pg_stat_statements_reset(userid, dbid, queryid) FROM pg_stat_statements WHERE query LIKE 'INSERT%'")
            seen += outcome(
                connection, "SELECT left(query, 6), count(*) FROM pg_stat_statements WHERE query ~ '^[IUD]' GROUP BY 1 ORDER BY 1"
            )
            connection.execute("DROP EXTENSION pg_stat_statements")
            results.append([*seen, outcome(connection, "SELECT * FROM pg_stat_statements")])
        self.maxDiff = None
        self.assertEqual(*results)

    def test_secrets_and_other_users_statements_are_hidden(self) -> None:
        admin, ann = self.database("hidden", "CREATE EXTENSION pg_stat_statements")
        admin.execute("SELECT pg_stat_statements_reset()")
        for sql in ("SELECT 'secret' /* secret */ AS of_admin", "SET app.key = secret", "DO $$BEGIN PERFORM 'secret'; END$$"):
            admin.execute(sql)
        ann.execute("SELECT $x$secret$x$ AS of_ann")
        texts = str(outcome(admin, "SELECT query FROM pg_stat_statements"))
        self.assertTrue("of_admin" in texts and "of_ann" in texts and "secret" not in texts, texts)
        visible = "SELECT DISTINCT query, queryid IS NULL FROM pg_stat_statements WHERE query ~ 'of_|priv' ORDER BY 1"
        self.assertEqual(outcome(ann, visible), [("<insufficient privilege>", True), ("SELECT $1 AS of_ann", False)])
        self.assertEqual(outcome(ann, "SELECT pg_stat_statements_reset()"), "42501")
        admin.execute("GRANT pg_monitor TO ann")
        self.assertIn("of_admin", str(outcome(ann, visible)))

    def test_one_user_cannot_evict_the_statements_of_another(self) -> None:
        admin, ann = self.database("bounded", "CREATE EXTENSION pg_stat_statements")
        admin.execute("SELECT pg_stat_statements_reset()")
        admin.execute("SELECT 1 AS kept")
        for start in range(0, ENTRIES_MAX + 500, 500):
            ann.execute("".join(f"SELECT 1 AS c{number};" for number in range(start, start + 500)))
        [(count, kept)] = outcome(admin, "SELECT count(*), count(*) FILTER (WHERE query LIKE '%kept') FROM pg_stat_statements")
        self.assertTrue(0.9 * ENTRIES_MAX < count <= ENTRIES_MAX and kept == 1, (count, kept))
        self.assertEqual(outcome(admin, "SELECT dealloc > 0 FROM pg_stat_statements_info"), [(True,)])

    def test_advice_is_valid_and_ends_with_the_index(self) -> None:
        admin, ann = self.database(
            "advised",
            """CREATE SCHEMA "My App"; SET search_path = "My App"; CREATE TABLE parent (id int PRIMARY KEY);
            CREATE TABLE "order" (id int PRIMARY KEY, "a""b" int, at int, email text, tags int[], parent int REFERENCES parent);
            INSERT INTO parent VALUES (1), (2); INSERT INTO "order" SELECT g, g % 50, g, g, ARRAY[g], 1 FROM generate_series(1, 2000) g;
            CREATE TABLE p (k int, v int) PARTITION BY LIST (k); CREATE TABLE p1 PARTITION OF p DEFAULT;
            INSERT INTO p SELECT 1, g FROM generate_series(1, 2000) g; GRANT ALL ON "order" TO ann""",
        )
        queries = {
            """SELECT * FROM "order" WHERE at > 1900 AND "a""b" = 7""": '"order" ("a""b", at)',
            """UPDATE "order" SET at = 0 WHERE lower(email) = '7'""": '"order" (lower(email))',
            """SELECT * FROM "order" WHERE tags @> '{7}'""": '"order" USING gin (tags)',
            "DELETE FROM parent WHERE id = 2": '"order" (parent)',
            "SELECT * FROM p WHERE v IN (1, 2)": "p (v)",
            """SELECT * FROM "order" o JOIN (VALUES ('7'), ('8')) v (email) USING (email)""": '"order" (email)',
            'SELECT tags, count(*) FROM "order" WHERE at < 9 GROUP BY 1': '"order" (at)',
        }
        for sql in [*queries, 'SELECT * FROM "order" WHERE at > 5', 'SELECT * FROM "order" WHERE at + id = 4']:
            admin.execute(sql)
        expected = sorted((f'CREATE INDEX ON "My App".{index}',) for index in queries.values())
        self.assertEqual(outcome(admin, ADVICE), expected)
        self.assertEqual(outcome(admin, "SELECT scans, rows_read, rows_returned FROM pg_index_advice WHERE relname = 'p'"), [(1, 2000, 2)])
        self.assertEqual([outcome(ann, ADVICE), outcome(ann, "SELECT pg_index_advice_reset()")], [[], "42501"])
        admin.execute("BEGIN")
        for position, (definition,) in enumerate(expected):
            admin.execute(definition)
            self.assertEqual(outcome(admin, ADVICE), expected[position + 1 :])
        admin.execute('ROLLBACK; ALTER TABLE "order" DROP at; DROP TABLE p')
        self.assertEqual(len(outcome(admin, ADVICE)), len(expected) - 3)
        admin.execute("SELECT pg_index_advice_reset()")
        self.assertEqual(outcome(admin, ADVICE), [])

    def test_a_restart_keeps_the_extension_and_forgets_the_statements(self) -> None:
        with SqlServer() as server:
            server.tool("psql", "-c", "CREATE EXTENSION pg_stat_statements", "-c", "SELECT 1 AS earlier")
            server.restart()
            with server.wait_ready() as connection:
                connection.execute("SELECT 1 AS later")
                self.assertEqual(outcome(connection, "SELECT query FROM pg_stat_statements"), [("SELECT $1 AS later",)])


if __name__ == "__main__":
    run_classes()

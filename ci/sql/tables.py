r"""DDL, DML, constraints and index lookups, compared with PostgreSQL: rows, column types, tags, SQLSTATEs and constraint names.

In statements/*.sql, `;` ends a message and `\;` separates statements within one. A line that starts with `ann:` runs as that user.
Indented lines continue a statement. `--record` writes the fixture of a new storage format.
"""

import contextlib
import random
import re
import subprocess
import sys
import unittest
from collections.abc import Iterator
from pathlib import Path
from typing import ClassVar

from psycopg import OperationalError, pq

from judge.polling import wait_for
from judge.sql import LOCALE, Connection, Postgres, SqlServer, outcome
from judge.suite import QUICK, run_classes

HERE = Path(__file__).resolve().parent
FIXTURE = HERE.parent / "fixtures/sql"
# The fixtures of each storage format, with the suffix of their scripts.
FORMATS = {"1": "", **{name: f"_v{name}" for name in ("2", "2_columns", "3", "4", "5", "6", "7", "7_bodies")}}
# The OIDs of the types that are not built in differ between servers.
USER_TYPES = 10_000
VALUES = {
    "a": ["-1", "0", "1", "2", "255", "256", "70000"],
    "b": ["''", "'a'", "'a '", "'ab'", "'b'", "'é'", "'B'"],
    "c": ["-1.5", "0", "1", "1.00", "1.01", "10", "'NaN'"],
}
INDEXES = [
    "CREATE INDEX ON r (a, b); CREATE INDEX ON r (c DESC)",
    "ALTER TABLE r ADD PRIMARY KEY (a, b, c)",
    "ALTER TABLE r ADD PRIMARY KEY (b, a), ADD UNIQUE (c, a)",
    "CREATE UNIQUE INDEX ON r (b, c); CREATE INDEX ON r (c) WHERE a > 0; CREATE INDEX ON r (b)",
    'CREATE UNIQUE INDEX ON r (b, c); CREATE INDEX ON r (a, b DESC); ALTER TABLE r ALTER b TYPE varchar COLLATE "sv-x-icu"',
    'CREATE INDEX ON r (b COLLATE "sv-x-icu", a)',
]
CASELESS = "CREATE COLLATION c (provider = icu, locale = 'und-u-ks-level2', deterministic = false)"
OPERATOR = """CREATE TYPE p AS (a int); CREATE FUNCTION alike(p, p) RETURNS bool RETURN true;
    CREATE OPERATOR = (leftarg = p, rightarg = p, function = alike)"""
UNSUPPORTED = {
    "CREATE TABLE x OF y": "typed table",
    "CREATE RULE x AS ON INSERT TO x DO NOTHING": "CREATE RULE",
    "CREATE FUNCTION f() RETURNS int LANGUAGE c AS 'f'": "language",
    "CREATE EXTENSION postgis": "postgis",
    "CREATE CAST (varchar AS json) WITHOUT FUNCTION": "WITHOUT FUNCTION",
    "CREATE TYPE r AS RANGE (subtype = int, canonical = f)": "range type with canonical",
    "CREATE TYPE r AS RANGE (subtype = int); SELECT range_agg(r(1, 2))": "multirange",
    f"{CASELESS}; SELECT array_agg(DISTINCT 'a'::text COLLATE c)": "DISTINCT in an aggregate",
    f"{CASELESS}; SELECT array_position('{{a}}', 'A' COLLATE c)": "array_position",
    f"{CASELESS}; WITH RECURSIVE r (a) AS (SELECT 'a' COLLATE c UNION TABLE r) TABLE r": "recursive UNION",
    f"{CASELESS}; CREATE TABLE x (a text COLLATE c) PARTITION BY LIST (a)": "partition key",
    f"{CASELESS}; CREATE TABLE x (a text COLLATE c, EXCLUDE (a WITH =))": "exclusion constraint",
    f"{CASELESS}; CREATE TABLE x (a text PRIMARY KEY); ALTER TABLE x ALTER a TYPE text COLLATE c": "primary key",
    f"{CASELESS}; CREATE TYPE p AS (a text COLLATE c); CREATE TABLE x (a p UNIQUE)": "unique row",
    f"{CASELESS}; CREATE TYPE p AS (a text COLLATE c); CREATE TABLE x (a p); SELECT FROM x GROUP BY a": "grouping by a row",
    f"{CASELESS}; SELECT min(ARRAY['a' COLLATE c])": "min of type",
    **{
        f"CREATE TABLE x (); {query}": "xmin"
        for query in (
            "SELECT FROM x WHERE xmin::text::bigint > 7",
            "SELECT max(xmin::text::bigint) FROM x",
            "SELECT FROM x ORDER BY xmin",
            "SELECT FROM x WHERE xmin >= ALL ('{7}')",
            "WITH v AS MATERIALIZED (SELECT xmin::text::bigint - 7 n FROM x UNION ALL SELECT 1) SELECT FROM v WHERE n BETWEEN 0 AND 9",
        )
    },
    **{
        f"{OPERATOR}; SELECT '(1)'::p {test}": "user-defined operator"
        for test in ("IN ('(2)'::p, '(3)'::p)", "= ANY (ARRAY['(2)'::p])", "IN (SELECT '(2)'::p)", "IS DISTINCT FROM '(2)'::p")
    },
    """SELECT 'I' COLLATE "tr_TR" ~* 'i'""": "Turkish i",
    "CREATE COLLATION c (lc_collate = 'C', lc_ctype = 'C.UTF-8')": "LC_CTYPE",
    'CREATE TABLE x (a text COLLATE "tr-x-icu") PARTITION BY LIST (lower(a))': "case rules.*partition key",
    "CREATE TABLE x (a tsquery PRIMARY KEY)": "tsquery in a unique key",
    "CREATE TABLE x (a text[] UNIQUE); ALTER TABLE x ALTER a TYPE tsquery[] USING NULL": "tsquery in a unique key",
    "CREATE TABLE x (a tsquery, EXCLUDE (a WITH =))": "exclusion constraint",
    "CREATE TABLE x (a tsquery) PARTITION BY LIST (a)": "partition key of type tsquery",
    "CREATE TABLE x (a tsvector) PARTITION BY RANGE (a)": "partition key of type tsvector",
    "CREATE TEXT SEARCH CONFIGURATION c (copy = simple); ALTER TEXT SEARCH CONFIGURATION c ADD MAPPING FOR tag WITH simple": "token type",
    "CREATE DOMAIN d AS int; SELECT pg_typeof(a) FROM (SELECT 1::d) s (a)": "pg_typeof",
    "SELECT greatest('a'::tsvector, 'b')": "greatest of type tsvector",
    "CREATE COLLATION c (provider = icu, locale = 'de-u-co-phonebk')": "ICU option co-phonebk",
    "CREATE TEXT SEARCH DICTIONARY d (template = ispell)": "template ispell",
    "SET logical_decoding_work_mem = 1000": "work_mem",
    "COPY x FROM 'rows.csv'": "server file",
}


def script(path: Path) -> Iterator[tuple[str, str]]:
    """Each message of a script, with its user."""
    for line in path.read_text().replace("\n ", " ").splitlines():
        for sql in [] if line.startswith("--") else re.split(r"(?<!\\);", line.removeprefix("ann:"))[:-1]:
            yield ("ann" if line.startswith("ann:") else "admin", sql.replace("\\;", ";").strip())


def observe(connection: Connection, sql: str) -> tuple[object, str]:
    """What must be equal on both servers, and the error message, which may differ."""
    result = connection.pgconn.exec_(sql.encode())
    status = connection.pgconn.transaction_status
    if code := result.error_field(pq.DiagnosticField.SQLSTATE):
        return (code, result.error_field(pq.DiagnosticField.CONSTRAINT_NAME), status), result.get_error_message()
    columns = [(result.fname(column), min(result.ftype(column), USER_TYPES)) for column in range(result.nfields)]
    rows = [[result.get_value(row, column) for column in range(result.nfields)] for row in range(result.ntuples)]
    is_ordered = re.search(r"(?i)^fetch|^select.* order by ", sql)
    return (result.command_status, columns, rows if is_ordered else sorted(rows, key=repr), status), ""


def random_statement(rng: random.Random) -> str:
    def value(column: str) -> str:
        return rng.choice([*VALUES[column], "NULL"])

    def condition(column: str) -> str:
        comparison = rng.choice(["<", "<=", ">", ">=", "<>"])
        forms = ["{0} = {1}", "{0} {3} {1}", "{1} {3} {0}", "{0} IN ({1}, {2})", "{0} BETWEEN {1} AND {2}", "{0} IS NULL", "a > 0"]
        forms += ["({0} = {1} OR {0} = {2})", f"b LIKE {value('b')[:-1]}%'".replace("NUL%", "'_%")]
        return rng.choice(forms).format(column, value(column), value(column), comparison)

    where = " AND ".join(condition(column) for column in rng.choices("abc", k=rng.randint(0, 3))) or "true"
    rows = ", ".join(f"({', '.join(map(value, 'abc'))})" for _ in range(rng.randint(1, 3)))
    column, direction = rng.choice("abc"), rng.choice(["", " DESC"])
    keys = rng.sample("abc", rng.randint(1, 3))
    order = ", ".join(key + rng.choice([direction] * 5 + [" DESC NULLS LAST", " NULLS FIRST"]) for key in keys)
    choices = {
        f"INSERT INTO r VALUES {rows} ON CONFLICT DO NOTHING": 10,
        f"UPDATE r SET {column} = {value(column)} WHERE {where} AND a = {value('a')} AND b = {value('b')} RETURNING *": 3,
        f"DELETE FROM r WHERE {where} AND {column} = {value(column)} RETURNING *": 1,
        f"SELECT * FROM r WHERE {where}": 6,
        f"SELECT {', '.join(keys)} FROM r WHERE {where} ORDER BY {order} LIMIT {rng.randint(1, 6)} OFFSET {rng.randint(0, 2)}": 6,
        f"SELECT {rng.choice(['min', 'max', 'count'])}({column}) FROM r WHERE {where}": 2,
        "ROLLBACK; BEGIN": 1,
        "COMMIT": 3,
    }
    return rng.choices(list(choices), list(choices.values()))[0]


def add_user(server: SqlServer) -> None:
    with server.engine.client() as engine:
        engine.call("ACL", "SETUSER", "ann", "on", ">pw", "role=read-write")


class Tables(unittest.TestCase):
    ours: ClassVar[SqlServer]
    reference: ClassVar[Postgres]

    @classmethod
    def setUpClass(cls) -> None:
        cls.ours, cls.reference = (cls.enterClassContext(SqlServer()), cls.enterClassContext(Postgres()))
        add_user(cls.ours)
        with cls.reference.connect() as connection:
            connection.execute("CREATE USER ann")

    def database(self, name: str) -> dict[str, list[Connection]]:
        """Creates a database on both servers, and returns each user's connections to it."""
        sessions: dict[str, list[Connection]] = {"admin": [], "ann": []}
        for endpoint in (self.ours, self.reference):
            with endpoint.connect() as connection:
                connection.execute(f"CREATE DATABASE {name}")
            sessions["admin"].append(self.enterContext(contextlib.closing(endpoint.connect(dbname=name))))
            sessions["ann"].append(self.enterContext(contextlib.closing(endpoint.connect(dbname=name, user="ann", password="pw"))))
        return sessions

    def compare(self, sessions: dict[str, list[Connection]], statements: list[tuple[str, str]]) -> None:
        differences = []
        for user, sql in statements:
            ours, reference = (observe(connection, sql) for connection in sessions[user])
            if ours[0] != reference[0]:
                differences.append(f"\n{sql}\n  ours:       {ours}\n  PostgreSQL: {reference}")
        self.assertTrue(statements and not differences, "".join(differences[:20]))

    def test_scripts(self) -> None:
        for path in sorted((HERE / "statements").iterdir()):
            with self.subTest(path.name):
                self.compare(self.database(path.stem), list(script(path)))

    def test_indexes_do_not_change_results(self) -> None:
        sessions = self.database("generated")
        for seed, indexes in enumerate(INDEXES * (1 if QUICK else 10)):
            rng = random.Random(seed)
            setup = f"ROLLBACK; DROP TABLE IF EXISTS r; CREATE TABLE r (a int, b varchar, c numeric(4, 2)); {indexes}"
            with self.subTest(indexes, seed=seed):
                self.compare(sessions, [("admin", sql) for sql in [setup, *(random_statement(rng) for _ in range(300))]])

    def test_indexes_are_used(self) -> None:
        connection = self.enterContext(self.ours.connect())
        connection.execute("CREATE TABLE e (a int, b bigint, c varchar(9) UNIQUE, PRIMARY KEY (a, b)); CREATE INDEX ON e (lower(c))")
        connection.execute(f"{CASELESS.replace(' c ', ' caseless ')}; ALTER TABLE e ADD d text, ADD f text COLLATE caseless")
        connection.execute("CREATE INDEX ON e (d text_pattern_ops); CREATE INDEX ON e (f)")
        for sql, expected in {
            "SELECT * FROM e WHERE b = 2 AND a = 1": "Index Scan using e_pkey",
            "SELECT * FROM e WHERE a = 1 OR a = 2": "Index Scan using e_pkey",
            "SELECT * FROM e WHERE a = 1 ORDER BY b DESC LIMIT 1": "Index Scan Backward using e_pkey",
            "SELECT max(c) FROM e": "Index Scan Backward using e_c_key",
            # As in PostgreSQL, the texts with one prefix are not adjacent in a language's order.
            "SELECT * FROM e WHERE c LIKE 'ab%'": "Seq Scan" if LOCALE else "Index Scan using e_c_key",
            "SELECT * FROM e WHERE d LIKE 'ab%'": "Index Scan using e_d_idx",
            "SELECT * FROM e WHERE f = 'a'": "Index Scan using e_f_idx",
            "SELECT * FROM e WHERE f IN ('a', 'b')": "Index Scan using e_f_idx",
            "UPDATE e SET b = 1 WHERE c IN ('x', 'y')": "Index Scan using e_c_key",
            "DELETE FROM e WHERE lower(c) = 'x'": "Index Scan using e_lower_idx",
            "SELECT * FROM e WHERE b = 2": "Seq Scan",
        }.items():
            with self.subTest(sql):
                self.assertIn(expected, str(outcome(connection, f"EXPLAIN {sql}")))

    def test_one_statement_can_alter_the_column_that_it_adds(self) -> None:
        """PostgreSQL refuses this."""
        session, _ = self.database("added")["admin"]
        session.execute("CREATE TABLE t (k int, v text); INSERT INTO t VALUES (1, 'old')")
        session.execute("ALTER TABLE t DROP v, ADD v int DEFAULT 7, ALTER v DROP DEFAULT; INSERT INTO t VALUES (2)")
        self.assertEqual(session.execute("SELECT * FROM t ORDER BY k").fetchall(), [(1, 7), (2, None)])

    def test_a_rollback_reports_what_it_cannot_undo(self) -> None:
        session, _ = self.database("lasting")["admin"]
        notices: list[str | None] = []
        session.add_notice_handler(lambda notice: notices.append(notice.message_primary))
        for sql in ["CREATE USER kept PASSWORD 'a'", "BEGIN; ROLLBACK", "BEGIN; ALTER USER kept PASSWORD 'b'; ROLLBACK"]:
            session.execute(sql)
        session.execute("BEGIN; GRANT CONNECT ON DATABASE postgres TO ann; ROLLBACK")
        changes = ["a password", "privileges on another database"]
        self.assertEqual(notices, [f"the rollback did not undo the change of {change}" for change in changes])

    def test_startup_options(self) -> None:
        options = r"-c search_path=a,\ b --lock-timeout=2s -capp.name=x"
        sessions = {"admin": [self.enterContext(endpoint.connect(options=options)) for endpoint in (self.ours, self.reference)]}
        self.compare(sessions, [("admin", f"RESET ALL; SHOW {name}") for name in ("search_path", "lock_timeout", "app.name")])

    def test_a_privileged_startup_option_needs_a_grant(self) -> None:
        sessions = self.database("granted")["admin"]
        login = {"dbname": "granted", "user": "ann", "password": "pw", "options": "-c session_replication_role=replica"}
        for endpoint, admin in zip((self.ours, self.reference), sessions, strict=True):
            admin.execute("GRANT SET ON PARAMETER session_replication_role TO ann")
            with endpoint.connect(**login) as session:
                self.assertEqual(outcome(session, "SHOW session_replication_role"), [("replica",)])
            admin.execute("REVOKE SET ON PARAMETER session_replication_role FROM ann")
            with self.assertRaisesRegex(OperationalError, "permission denied to set parameter"):
                endpoint.connect(**login)

    def test_an_old_snapshot_reads_but_cannot_write_past_ddl(self) -> None:
        old, new = (self.enterContext(self.ours.connect()), self.enterContext(self.ours.connect()))
        for level, change in [
            ("REPEATABLE READ", "CREATE INDEX ON written (k)"),
            ("REPEATABLE READ", "ALTER TABLE seen ADD FOREIGN KEY (k) REFERENCES written"),
            ("SERIALIZABLE", "DROP INDEX seen_k_idx; INSERT INTO seen SELECT k FROM written"),
            ("SERIALIZABLE", "TRUNCATE seen"),
        ]:
            new.execute("""DROP TABLE IF EXISTS seen, written; CREATE TABLE seen (k int); CREATE INDEX ON seen (k);
                CREATE TABLE written (k int PRIMARY KEY); INSERT INTO written VALUES (1)""")
            old.execute("SELECT FROM seen")
            old.execute(f"BEGIN ISOLATION LEVEL {level}; SELECT 1")
            new.execute(change)
            self.assertEqual(outcome(old, "SELECT k FROM seen WHERE k = 1"), [])
            self.assertIn("40001", [outcome(old, "DELETE FROM written"), outcome(old, "COMMIT")], change)

    def test_an_old_snapshot_cannot_read_past_a_new_policy(self) -> None:
        sessions = self.database("restricted")
        admin, ann = sessions["admin"][0], sessions["ann"][0]
        admin.execute("CREATE TABLE t AS SELECT 1 a; GRANT SELECT ON t TO ann")
        for change in ("ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON t USING (true)", "ALTER POLICY p ON t USING (false)"):
            ann.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
            admin.execute(change)
            self.assertEqual(outcome(ann, "TABLE t"), "40001")
            ann.execute("ROLLBACK")

    def test_ddl_on_rows_newer_than_the_snapshot(self) -> None:
        old, new = (self.enterContext(self.ours.connect()), self.enterContext(self.ours.connect()))
        new.execute("CREATE TABLE newer (a text); INSERT INTO newer VALUES ('1')")
        old.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        new.execute("UPDATE newer SET a = '2'")
        self.assertEqual(outcome(old, "CREATE INDEX ON newer (a)"), "40001")
        old.execute("ROLLBACK AND CHAIN; SELECT 1")
        new.execute("DELETE FROM newer")
        old.execute("ALTER TABLE newer ALTER a TYPE int USING a::int, ADD UNIQUE (a)")
        self.assertEqual(outcome(old, "SELECT a + 1 FROM newer"), [])

    def test_a_child_cannot_move_in_an_index_while_its_parent_is_being_removed(self) -> None:
        holder, mover = (self.enterContext(self.ours.connect()), self.enterContext(self.ours.connect()))
        holder.execute("""CREATE TABLE list (id int PRIMARY KEY); CREATE TABLE entry (list int REFERENCES list, place int);
            CREATE INDEX ON entry (list, place); INSERT INTO list VALUES (1); INSERT INTO entry VALUES (1, 1)""")
        holder.execute("BEGIN; SELECT * FROM list FOR UPDATE")
        self.assertEqual(outcome(mover, "SET lock_timeout = 100; UPDATE entry SET place = 0"), "55P03")

    def test_unsupported_features_are_named(self) -> None:
        connection = self.enterContext(self.ours.connect())
        for sql, feature in UNSUPPORTED.items():
            self.assertRegex(str(observe(connection, sql)), f"0A000.*{feature}")

    def test_a_handler_for_all_errors_does_not_hide_a_missing_feature(self) -> None:
        connection = self.enterContext(self.ours.connect())
        named_element = "PERFORM 'a' ~ '[[.hyphen.]]'"
        for statement, condition, expected in [
            (named_element, "OTHERS", "0A000"),
            ("PERFORM to_tsvector('yiddish', 'a')", "OTHERS", "0A000"),
            (named_element, "feature_not_supported", "DO"),
            ("RAISE feature_not_supported", "OTHERS", "DO"),
            ("PERFORM 'NaN'::numeric::int", "OTHERS", "DO"),
        ]:
            self.assertEqual(outcome(connection, f"DO $$BEGIN {statement}; EXCEPTION WHEN {condition} THEN END$$"), expected, statement)

    def test_copy_computes_each_default_after_the_row_before(self) -> None:
        connection = self.enterContext(self.ours.connect())
        connection.execute("""CREATE TABLE copied (number int, note text);
            CREATE FUNCTION next_number() RETURNS int LANGUAGE sql AS 'SELECT count(*)::int + 1 FROM copied';
            ALTER TABLE copied ALTER number SET DEFAULT next_number()""")
        with connection.cursor().copy("COPY copied (note) FROM STDIN") as copy:
            copy.write("a\nb\nc\n")
        self.assertEqual(outcome(connection, "SELECT number FROM copied ORDER BY note"), [(1,), (2,), (3,)])

    def test_every_format_opens(self) -> None:
        for version, suffix in FORMATS.items():
            sessions, server = self.database(f"format{version}"), SqlServer()
            subprocess.run(["tar", "-C", server.engine.folder.name, "-xf", FIXTURE / f"v{version}.tar.xz"], check=True)
            add_user(self.enterContext(server))
            sessions["admin"][0] = self.enterContext(server.connect(dbname="fixture"))
            sessions["ann"][0] = self.enterContext(server.connect(dbname="fixture", user="ann", password="pw"))
            self.reference.tool("psql", "-v", "ON_ERROR_STOP=1", "-f", f"{FIXTURE}/contents{suffix}.sql", f"format{version}")
            self.compare(sessions, list(script(FIXTURE / f"checks{suffix}.sql")))

    def test_stored_commit_counts_and_user_generations_open(self) -> None:
        server, details = SqlServer(), []
        subprocess.run(["tar", "-C", server.engine.folder.name, "-xf", FIXTURE / "v4_recovery.tar.xz"], check=True)
        self.enterContext(server)
        for user, expected in [("kept", [(200,)]), ("early", "42501"), ("late", "42501")]:
            with server.connect(user=user, password="pw") as session:
                self.assertEqual(outcome(session, "SELECT sum(v) FROM t"), expected, user)
        admin = self.enterContext(server.connect())
        admin.add_notice_handler(lambda notice: details.append(str(notice.message_detail)))
        wait_for("the warning", lambda: admin.execute("TABLE t") and details)
        self.assertIn("missing from t_0", details[0])


def record(archive: str) -> None:
    with SqlServer() as server:
        # The second user with this name has a generation to store.
        add_user(server)
        with server.engine.client() as engine:
            engine.call("ACL", "DELUSER", "ann")
        add_user(server)
        contents = f"{FIXTURE}/contents{FORMATS[Path(archive).name.removeprefix('v').removesuffix('.tar.xz')]}.sql"
        server.tool("psql", "-v", "ON_ERROR_STOP=1", "-c", "CREATE DATABASE fixture", "-c", r"\c fixture", "-f", contents)
        # PostgreSQL cannot load these, so they have a database and a test of their own.
        if (vectors := Path(contents.replace(".sql", "_vectors.sql"))).exists():
            server.tool("psql", "-v", "ON_ERROR_STOP=1", "-f", str(vectors))
        server.engine.stop()
        subprocess.run(["tar", "-C", server.engine.folder.name, "--sparse", "-cJf", archive, "data"], check=True)


if __name__ == "__main__":
    if "--record" in sys.argv:
        record(sys.argv[-1])
    else:
        run_classes()

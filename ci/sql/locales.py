"""Case, classes of characters and order in each kind of database locale, compared with PostgreSQL."""

import contextlib
import random
import unittest
from pathlib import Path
from typing import ClassVar

from psycopg.pq import Format

from judge.sql import Connection, Endpoint, Postgres, SqlServer, outcome
from judge.suite import run_classes
from sql.tables import observe, script

LOCALES = {
    "bytes": "LOCALE 'C'",
    "unicode": "LC_COLLATE 'C' LC_CTYPE 'C.UTF-8'",
    "english": "LOCALE 'en_US.UTF-8'",
    "swedish": "LOCALE_PROVIDER icu ICU_LOCALE 'sv-SE' LOCALE 'en_US.UTF-8'",
}
# Latin-1, Latin Extended-A, Greek, Cyrillic, Vietnamese, and dashes and quotes.
BLOCKS = [(0xC0, 0x17F), (0x386, 0x3CE), (0x400, 0x45F), (0x1EA0, 0x1EF9), (0x2010, 0x201F)]


class Locales(unittest.TestCase):
    servers: ClassVar[list[Endpoint]]

    @classmethod
    def setUpClass(cls) -> None:
        cls.servers = [cls.enterClassContext(SqlServer()), cls.enterClassContext(Postgres(locale="en_US.UTF-8"))]

    def database(self, name: str, options: str) -> list[Connection]:
        for server in self.servers:
            with server.connect() as connection:
                connection.execute(f"CREATE DATABASE {name} TEMPLATE template0 {options}")
        return [self.enterContext(contextlib.closing(server.connect(dbname=name))) for server in self.servers]

    def compare(self, sessions: list[Connection], statements: list[str]) -> None:
        results = [(sql, *(observe(session, sql) for session in sessions)) for sql in statements]
        differences = [f"\n{sql}\n  ours:       {ours}\n  PostgreSQL: {theirs}" for sql, ours, theirs in results if ours[0] != theirs[0]]
        self.assertFalse(differences, "".join(differences))

    def test_script(self) -> None:
        for name, options in LOCALES.items():
            with self.subTest(name):
                self.compare(self.database(name, options), [sql for _, sql in script(Path(__file__).with_suffix(".sql"))])

    def test_characters_and_order(self) -> None:
        properties = r"c, lower(c), upper(c), c ~ '\w', unaccent(c), show_trgm(c)"
        statements = [f"SELECT {properties} FROM generate_series({first}, {last}) n, chr(n) c" for first, last in BLOCKS]
        rng = random.Random(1)
        texts = ",".join('"' + "".join(rng.choices("aAábBcçeEé1 -.жЖ", k=rng.randint(1, 6))) + '"' for _ in range(500))
        statements += [f"SELECT t FROM unnest('{{{texts}}}'::text[]) t ORDER BY t {clause}" for clause in ("", 'COLLATE "fr-x-icu"')]
        self.compare(self.database("generated", LOCALES["english"]), ["CREATE EXTENSION unaccent; CREATE EXTENSION pg_trgm", *statements])

    def test_indexes_have_the_order_of_their_collation(self) -> None:
        sessions = self.database("indexed", LOCALES["english"])
        setup = """CREATE TABLE t (id int PRIMARY KEY, a varchar UNIQUE, b text NOT NULL); CREATE INDEX t_b ON t (b, id);
            CREATE INDEX t_pattern ON t (b text_pattern_ops); CREATE INDEX t_swedish ON t (lower(a) COLLATE "sv-x-icu");
            INSERT INTO t SELECT n, a || n / 6, a FROM generate_series(0, 59) n, substr('aBäZ-b', n % 6 + 1, 1) a;
            SET enable_seqscan = off"""
        queries = {
            "SELECT a FROM t ORDER BY a DESC LIMIT 25": "t_a_key",
            "SELECT a FROM t WHERE a BETWEEN 'b' AND 'b5' ORDER BY a": "t_a_key",
            "SELECT max(a) FROM t": "t_a_key",
            "SELECT id FROM t WHERE a IN ('ä1', 'B2')": "t_a_key",
            "SELECT id FROM t WHERE (b, id) > ('b', 30) ORDER BY b, id LIMIT 9": "t_b",
            "SELECT id FROM t WHERE b LIKE 'B%'": "t_pattern",
            """SELECT a FROM t WHERE lower(a) COLLATE "sv-x-icu" > 'z'""": "t_swedish",
        }
        self.compare(sessions, [setup, *queries, "SELECT indexdef FROM pg_indexes WHERE tablename = 't'"])
        for sql, index in queries.items():
            plan = str(outcome(sessions[0], f"EXPLAIN {sql}"))
            self.assertTrue(f"using {index} " in plan and "Sort" not in plan, plan)

    def test_an_index_of_another_version_is_unused_until_it_is_rebuilt(self) -> None:
        sessions = self.database("versions", LOCALES["english"])
        self.compare(sessions, ["CREATE TABLE t (a text); INSERT INTO t VALUES ('B'), ('a'); CREATE TABLE child (a text)"])
        session, ordered = sessions[0], "SELECT a FROM t ORDER BY a LIMIT 2"
        for mend in ["REINDEX TABLE t", "REINDEX INDEX CONCURRENTLY old"]:
            session.execute("""DROP INDEX IF EXISTS old CASCADE; SET debug_collation_version = '1'; CREATE UNIQUE INDEX old ON t (a);
                RESET debug_collation_version; ALTER TABLE child ADD FOREIGN KEY (a) REFERENCES t (a) NOT VALID""")
            self.assertNotIn("old", str(outcome(session, f"EXPLAIN {ordered}")))
            self.assertEqual(outcome(session, ordered), [("a",), ("B",)])
            for sql in ["INSERT INTO t VALUES ('a')", "DELETE FROM t", "INSERT INTO child VALUES ('a')"]:
                self.assertEqual(outcome(session, sql), "55000", sql)
            session.execute(mend)
            self.assertIn("old", str(outcome(session, f"EXPLAIN {ordered}")))
            self.assertEqual(outcome(session, "INSERT INTO child VALUES ('a'); INSERT INTO t VALUES ('a')"), "23505")

    def test_an_index_with_the_letters_of_the_database_is_maintained_until_it_is_rebuilt(self) -> None:
        """Release 0.3.0 builds such indexes. Their version lacks the suffix for case."""
        sessions = self.database("casing", LOCALES["swedish"])
        session = sessions[0]
        setup = """CREATE TABLE t (id int, a text); INSERT INTO t VALUES (1, 'Straße'), (2, 'Maß'); SET enable_seqscan = off;
            CREATE FUNCTION loud(a text) RETURNS text IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN upper(a); END'"""
        self.compare(sessions, [setup])
        session.execute("SELECT set_config('debug_collation_version', collversion, false) FROM pg_collation WHERE collname = 'sv-x-icu'")
        self.compare(sessions, ["CREATE UNIQUE INDEX direct ON t (upper(a)); CREATE UNIQUE INDEX called ON t (loud(a))"])
        session.execute("RESET debug_collation_version")
        queries = {"direct": "SELECT id FROM t WHERE upper(a) = 'STRASSE'", "called": "SELECT id FROM t WHERE loud(a) = 'STRASSE'"}
        writes = ["DELETE FROM t WHERE id = 2", "INSERT INTO t VALUES (2, 'maß')"]
        writes += [f"INSERT INTO t VALUES (3, 'straße') ON CONFLICT ({name}(a)) DO NOTHING" for name in ("upper", "loud")]
        for is_rebuilt in (False, True):
            self.compare(sessions, [*writes, *queries.values()])
            for index, sql in queries.items():
                self.assertEqual("Index Cond" in str(outcome(session, f"EXPLAIN {sql}")), is_rebuilt, index)
            self.assertEqual(outcome(session, "BEGIN; INSERT INTO t VALUES (4, 'MASS')") == "23505", is_rebuilt)
            session.execute("ROLLBACK")
            session.execute("REINDEX TABLE t")

    def test_the_c_library_has_a_turkish_i(self) -> None:
        reference = self.enterContext(Postgres(locale="tr_TR.UTF-8"))
        ours = self.enterContext(SqlServer("--sql-locale", "tr_TR.UTF-8"))
        sessions = [self.enterContext(contextlib.closing(server.connect())) for server in (ours, reference)]
        cased = "SELECT lower(w), upper(w), initcap(w), w ILIKE 'ı%', w ~* '^i', lower(w COLLATE \"C\") FROM unnest('{ISI,iki}'::text[]) w"
        setup = """CREATE EXTENSION pg_trgm; CREATE EXTENSION citext; SET enable_seqscan = off;
            CREATE TABLE t AS SELECT unnest('{ISIRGAN,ısırgan,İzmir,izmir,isirgan}'::text[]) w;
            CREATE INDEX ON t USING gin (w gin_trgm_ops); CREATE INDEX ON t USING gin (to_tsvector('simple', w))"""
        words = "SELECT to_tsvector('turkish', w), to_tsquery('simple', w), show_trgm(w), ts_headline('simple', w, 'ısırgan') FROM t"
        conditions = ["w % 'ısırgan'", "w % 'İZMİR'", "w ILIKE 'ısır%'", "to_tsvector('simple', w) @@ 'ısırgan'"]
        searches = [f"SELECT w FROM t WHERE {condition}" for condition in conditions]
        self.compare(sessions, [cased, setup, words, *searches, "SELECT 'İZMİR'::citext = 'izmir'"])
        self.assertEqual(outcome(sessions[0], "SELECT 'I'::citext = 'i'"), "0A000")

    def test_only_citext_takes_its_letters_from_icu(self) -> None:
        sessions = self.database("mixed", "LOCALE_PROVIDER icu ICU_LOCALE 'el' LOCALE 'C'")
        words = "SELECT to_tsvector('simple', 'É—a'), show_trgm('Éa'), 'ΣΟΦΊΑ'::citext = 'σοφία'"
        self.compare(sessions, ["CREATE EXTENSION pg_trgm; CREATE EXTENSION citext", words])
        for sql in ["SELECT 'ΟΔΟΣ'::citext = 'οδος'", "SELECT chr(304)::citext = 'i'"]:
            self.assertEqual(outcome(sessions[0], sql), "0A000")

    def test_the_configured_locale_is_that_of_new_databases(self) -> None:
        with SqlServer("--sql-locale", "sv_SE.UTF-8") as server, server.connect() as session:
            self.assertEqual(outcome(session, "SELECT 'a' < 'B', 'z' < 'ä', current_setting('lc_collate')"), [(True, True, "sv_SE.UTF-8")])

    def test_defaults_binary_input_and_dumps(self) -> None:
        with SqlServer() as server:
            with server.connect() as session:
                self.assertEqual(outcome(session, "SELECT upper('é'), 'a' < 'B'"), [("É", False)])
                self.assertEqual(outcome(session, "CREATE DATABASE other LOCALE 'xx_YY'"), "42809")
                session.execute('CREATE EXTENSION citext; CREATE TABLE t (a citext UNIQUE, b text COLLATE "en_US.utf8")')
                session.execute("INSERT INTO t VALUES ('émile', 'B'), (NULL, 'a')")
                duplicate = session.pgconn.exec_params(b"INSERT INTO t VALUES ($1)", ["Émile".encode()], None, [Format.BINARY])
                self.assertIn(b"duplicate key", duplicate.error_message)
                session.execute(f"CREATE DATABASE english {LOCALES['english']}")
            server.restart()
            with server.wait_ready("english") as session:
                self.assertEqual(outcome(session, "SELECT 'a' < 'B'"), [(True,)])
            server.tool("createdb", "restored")
            server.tool("psql", "-v", "ON_ERROR_STOP=1", "restored", stdin=server.tool("pg_dump"))
            with server.connect(dbname="restored") as session:
                self.assertEqual(outcome(session, "SELECT b, a = 'ÉMILE' FROM t ORDER BY b"), [("a", None), ("B", True)])


if __name__ == "__main__":
    run_classes()

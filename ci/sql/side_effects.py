"""Locks and volatile functions are evaluated once, row by row, and only for the rows that are read. Compared with PostgreSQL."""

import contextlib
import itertools
import unittest
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import Any, ClassVar

from judge.polling import wait_for
from judge.sql import Connection, Postgres, SqlServer, outcome
from judge.suite import QUICK, run_classes
from sql.protocol import SYNC, RawClient, bind, execute, parse
from sql.protocol import query as simple_query

SETUP = """DROP SCHEMA IF EXISTS test CASCADE; CREATE SCHEMA test; SET search_path = test;
    CREATE TABLE job (id int PRIMARY KEY, state int DEFAULT 0); INSERT INTO job SELECT generate_series(1, 80); ANALYZE job;
    CREATE TABLE log (position serial, id int); CREATE SEQUENCE counter;
    CREATE FUNCTION visit(id int) RETURNS bool LANGUAGE sql AS 'INSERT INTO log (id) VALUES (id) RETURNING true'"""
# What a statement has left behind: advisory locks, calls of visit(), sequence values and row locks.
TRACES = [
    "SELECT array_agg(objid::int ORDER BY objid) FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()",
    "SELECT array_agg(id ORDER BY position) FROM log",
    "SELECT last_value, is_called FROM counter",
    "other:SELECT array_agg(id ORDER BY id) FROM job WHERE id NOT IN (SELECT id FROM job FOR UPDATE SKIP LOCKED)",
]
# Those that the session reads itself. Another one would wait for its DDL.
OWN_TRACES = TRACES[:3]
CLEANUP = ["ROLLBACK", "SELECT pg_advisory_unlock_all()", "ALTER SEQUENCE counter RESTART"]
EFFECTS = ["pg_try_advisory_lock(id)", "visit(id)", "nextval('counter') > 0"]
# Queries of one column, in which `{effect}` is a condition on `id`.
CALLING_QUERIES = [
    "SELECT id FROM job WHERE {effect}",
    "SELECT CASE WHEN {effect} THEN id END AS id FROM job",
    "SELECT id FROM generate_series(1, 80) id WHERE {effect}",
    "WITH due AS MATERIALIZED (SELECT id FROM job ORDER BY id) SELECT id FROM due WHERE {effect}",
    "WITH due AS (SELECT id, {effect} AS taken FROM job) SELECT id FROM due WHERE taken AND id % 2 = 0",
    "SELECT id FROM job WHERE (SELECT {effect})",
    "SELECT id FROM job WHERE {effect} UNION ALL SELECT id FROM job WHERE {effect}",
    "SELECT id FROM generate_series(0, 1) n, LATERAL (SELECT id FROM job WHERE id + n < 9 AND {effect}) found",
    "SELECT id FROM generate_series(0, 3) n LEFT JOIN LATERAL (SELECT id FROM job WHERE id <= n AND {effect} OFFSET 0) found ON true",
    "WITH RECURSIVE chain (id) AS (SELECT 1 UNION ALL SELECT id + 1 FROM chain WHERE id < 70 AND {effect}) SELECT id FROM chain",
]
LOCKING_QUERIES = [
    "SELECT id FROM job ORDER BY id FOR UPDATE SKIP LOCKED",
    "SELECT id FROM job WHERE visit(id) FOR SHARE",
    "WITH due AS (SELECT id FROM job ORDER BY id FOR UPDATE) SELECT id FROM due",
    "SELECT id FROM (SELECT id FROM job ORDER BY id FOR UPDATE) due WHERE id % 2 = 0",
    "SELECT id FROM generate_series(0, 1) n, LATERAL (SELECT id FROM job WHERE id + n < 9 FOR UPDATE) found",
]
QUERIES = [query.format(effect=effect) for query in CALLING_QUERIES for effect in EFFECTS] + LOCKING_QUERIES
# It shares no factor with the number of consumers, so a quick run still meets each of them.
QUICK_STEP = 7


def function(body: str, declarations: str = "") -> list[str]:
    """Defines and calls a function that returns its variable `n`."""
    block = f"DECLARE n int; {declarations} BEGIN {body}; RETURN n; END"
    return [f"CREATE FUNCTION f() RETURNS int LANGUAGE plpgsql AS $${block}$$", "SELECT f()"]


def consumers(query: str) -> dict[str, list[str]]:
    """The ways to read only some rows of a query."""
    return {
        "LIMIT": [f"{query} LIMIT 2"],
        "OFFSET": [f"{query} LIMIT 1 OFFSET 2"],
        "WITH": [f"WITH shared AS ({query}) (TABLE shared LIMIT 1) UNION ALL (TABLE shared LIMIT 3)"],
        "EXISTS": [f"SELECT EXISTS ({query} LIMIT 5)"],
        "ANY": [f"SELECT 2 < ANY ({query})"],
        "cursor": [f"DECLARE c CURSOR FOR {query}", *TRACES, "FETCH 1 c", "MOVE 2 c"],
        "SQL function": [f"CREATE FUNCTION f() RETURNS int LANGUAGE sql AS $${query}$$", "SELECT f()"],
        "set function": [f"CREATE FUNCTION f() RETURNS SETOF int LANGUAGE sql AS $${query}$$", "SELECT f() LIMIT 2"],
        "INTO": function(f"{query} INTO n; GET DIAGNOSTICS n = ROW_COUNT"),
        "FOR": function(f"FOR n IN {query} LOOP PERFORM visit(-n); EXIT WHEN n >= 12; END LOOP"),
        "FOR over a cursor": function("FOR r IN c LOOP n := r.id; EXIT WHEN n >= 2; END LOOP", f"c CURSOR FOR {query};"),
        "OPEN": function(f"OPEN c FOR {query}; FETCH c INTO n; PERFORM visit(-n); FETCH c INTO n", "c refcursor;"),
        "CREATE TABLE AS": [f"CREATE TABLE taken AS WITH due AS ({query}) TABLE due LIMIT 2"],
    }


class SideEffects(unittest.TestCase):
    ours: ClassVar[SqlServer]
    reference: ClassVar[Postgres]

    @classmethod
    def setUpClass(cls) -> None:
        cls.ours = cls.enterClassContext(SqlServer())
        cls.reference = cls.enterClassContext(Postgres())

    def setUp(self) -> None:
        self.sessions = [[self.enterContext(server.wait_ready()) for _ in range(2)] for server in (self.ours, self.reference)]
        for session, other in self.sessions:
            session.execute(SETUP)
            other.execute("SET search_path = test")
            session.prepare_threshold = other.prepare_threshold = None

    def compare(self, script: Iterable[str]) -> None:
        """Also compares the traces. A statement that starts with `other:` runs in a second session."""
        differences = []
        for sql in [*script, *TRACES, *CLEANUP]:
            ours, expected = (outcome(pair[sql.startswith("other:")], sql.removeprefix("other:")) for pair in self.sessions)
            self.assertNotIn(expected, ["42601", "42703", "42P01"], sql)
            if ours != expected:
                differences.append(f"{sql}: {ours!s:.200} instead of {expected!s:.200}")
        self.assertFalse(differences, "\n".join(differences))

    def test_a_consumer_that_stops_stops_the_effects(self) -> None:
        cases = [(query, name, script) for query in QUERIES for name, script in consumers(query).items()]
        for query, name, script in cases[:: QUICK_STEP if QUICK else 1]:
            with self.subTest(name, query=query):
                self.compare(["BEGIN", *script])

    def test_other_clauses(self) -> None:
        for sql in [
            "SELECT * FROM (VALUES (visit(1)), (visit(2)), (visit(3))) list LIMIT 1",
            "SELECT id FROM job WHERE visit(id) AND id % 7 = 0 LIMIT 2",
            "SELECT visit(-id) FROM job WHERE id < 4 AND visit(id)",
            "SELECT count(visit(-id)) FROM generate_series(1, 3) id WHERE visit(id)",
            "SELECT generate_series(id, id + visit(-id)::int) FROM job WHERE visit(id) LIMIT 3",
            "SELECT a FROM generate_series(1, 9) a LEFT JOIN generate_series(1, 2) b ON visit(10 * a + b) LIMIT 3",
            "SELECT n FROM generate_series(1, 2) n WHERE 4 IN (SELECT id + n FROM job WHERE visit(id))",
            "SELECT 1 / (3 - id) FROM job WHERE pg_try_advisory_lock(id)",
            "WITH gone AS (DELETE FROM job WHERE id = 80) SELECT id FROM job WHERE visit(id) LIMIT 1",
            "UPDATE job SET state = nextval('counter') WHERE id < 4 AND nextval('counter') > 0 RETURNING state, currval('counter')",
            "INSERT INTO log (id) SELECT -id FROM job WHERE id < 4 AND visit(id)",
        ]:
            with self.subTest(sql):
                self.compare(["BEGIN", "SAVEPOINT s", sql, *TRACES, "ROLLBACK TO s"])

    def test_a_cursor_locks_the_newest_version_of_the_rows_in_its_snapshot(self) -> None:
        declare = "DECLARE c CURSOR FOR SELECT * FROM job WHERE state < 2 ORDER BY id FOR UPDATE"
        others = "other:UPDATE job SET state = id - 1 WHERE id IN (2, 3); DELETE FROM job WHERE id = 4; INSERT INTO job VALUES (0)"
        own = "UPDATE job SET state = 1 WHERE id = 5"
        self.compare(["BEGIN", "UPDATE job SET state = 1 WHERE id = 6", declare, "FETCH 1 c", others, own, "FETCH 3 c"])
        self.compare(["BEGIN ISOLATION LEVEL REPEATABLE READ", declare, "other:UPDATE job SET state = 0 WHERE id = 0", "FETCH 1 c"])

    def test_a_cursor_writes_with_the_definitions_of_the_fetch(self) -> None:
        declare = "DECLARE c CURSOR FOR SELECT visit(id) FROM job"
        self.compare(["BEGIN", declare, "FETCH 1 c", "ALTER TABLE log ADD CHECK (id < 3)", "FETCH 1 c", "TABLE log", "FETCH 1 c"])

    def test_a_held_cursor_computes_its_other_rows_at_the_commit(self) -> None:
        for effect, end in itertools.product(EFFECTS, ["COMMIT", "ROLLBACK", "CLOSE c; COMMIT"]):
            declare = f"DECLARE c NO SCROLL CURSOR WITH HOLD FOR SELECT id FROM job WHERE id < 6 AND {effect}"
            with self.subTest(effect, end=end):
                self.compare(["BEGIN", declare, "FETCH 2 c", *TRACES, "SELECT visit(0)", end, "FETCH 2 c", "CLOSE ALL"])
        self.compare(["DECLARE c CURSOR WITH HOLD FOR SELECT visit(id) FROM job", "FETCH 2 c", "CLOSE c"])
        self.compare(["BEGIN", "DECLARE c CURSOR WITH HOLD FOR SELECT visit(6 / (3 - id)) FROM job", "COMMIT", "FETCH 1 c"])

    def test_a_set_function_is_lazy_only_in_a_select_list(self) -> None:
        body = "SELECT visit(-n); SELECT id, current_setting('app.a') FROM job WHERE id <= n AND visit(id) FOR UPDATE"
        create = f"CREATE FUNCTION f(n int) RETURNS TABLE (id int, a text) STRICT SET app.a = 'inner' LANGUAGE sql AS $${body}$$"
        for script in [
            ["SELECT * FROM f(5) LIMIT 1"],
            ["SELECT f(n)::text, visit(100), current_setting('app.a') FROM unnest(ARRAY[2, NULL, 0, 5]) n LIMIT 4"],
            ["SELECT f(2)::text, f(3)::text"],
            ["INSERT INTO log (id) SELECT 100 + (f(3)).id"],
            ["DECLARE c CURSOR FOR SELECT f(9)::text", "FETCH 1 c", *TRACES, "FETCH 2 c"],
        ]:
            with self.subTest(script[0]):
                self.compare(["BEGIN", "SET LOCAL app.a = 'outer'", create, *script])

    def test_dml_in_with_changes_each_row_when_it_is_read(self) -> None:
        changes = [
            "INSERT INTO job SELECT -id, nextval('counter') FROM generate_series(1, 4) id",
            "UPDATE job SET state = nextval('counter') WHERE id < 5 AND visit(-id)",
            "DELETE FROM job WHERE id < 5",
        ]
        readers = [
            "SELECT state, nextval('counter'), jobs() FROM changed",
            "SELECT visit(id) FROM changed LIMIT 2",
            "SELECT jobs() WHERE EXISTS (TABLE changed)",
            "SELECT jobs(), (SELECT count(*) FROM changed), jobs()",
            "SELECT 1 / (3 - abs(id)), pg_try_advisory_lock(abs(id)) FROM changed",
            "INSERT INTO log (id) SELECT jobs() FROM changed",
            ", logged AS (INSERT INTO log (id) SELECT jobs() FROM changed RETURNING id) TABLE logged LIMIT 1",
        ]
        self.compare(["CREATE FUNCTION jobs() RETURNS int8 LANGUAGE sql AS 'SELECT sum(1 + state) FROM job'"])
        for change, reader in itertools.product(changes, readers):
            with self.subTest(change, reader=reader):
                sql = f"WITH changed AS ({change} RETURNING *) {reader}"
                self.compare(["BEGIN", "SAVEPOINT s", sql, "SELECT jobs()", *TRACES, "ROLLBACK TO s"])

    def test_dml_in_with_shares_its_table_with_other_parts(self) -> None:
        changes = [
            "UPDATE job SET state = 1 WHERE id < 5",
            "DELETE FROM job WHERE id < 5",
            "INSERT INTO job VALUES (-1), (-2), (-3)",
        ]
        merge = "MERGE INTO job USING (SELECT abs(id) AS other FROM changed) source ON id = other"
        readers = [
            "UPDATE job SET state = 2 WHERE id < 9 AND EXISTS (TABLE changed) RETURNING id",
            "UPDATE job SET state = 10 + (SELECT count(*) FROM changed) WHERE id < 9 RETURNING id",
            "DELETE FROM job WHERE id < 4 RETURNING id, (SELECT count(*) FROM changed)",
            "INSERT INTO job SELECT id + 1, 5 FROM changed",
            "INSERT INTO job SELECT id + 1, 5 FROM changed ON CONFLICT (id) DO UPDATE SET state = 6",
            "INSERT INTO job SELECT id - 1, 5 FROM changed ON CONFLICT DO NOTHING",
            "INSERT INTO job VALUES (2) ON CONFLICT (id) DO UPDATE SET state = 10 + (SELECT count(*) FROM changed)",
            ", same AS (TABLE changed) UPDATE job SET state = 2 WHERE id < 9 AND EXISTS (TABLE same)",
            ", last AS (UPDATE job SET state = 3 WHERE id < 4) TABLE changed LIMIT 1",
            "SELECT id FROM job WHERE id < 6 AND EXISTS (TABLE changed) FOR UPDATE",
            f"{merge} WHEN MATCHED THEN UPDATE SET state = 7 WHEN NOT MATCHED THEN INSERT VALUES (100 + other)",
        ]
        for change, reader in itertools.product(changes, readers):
            with self.subTest(change, reader=reader):
                self.compare(["BEGIN", f"WITH changed AS ({change} RETURNING *) {reader}", "SELECT * FROM job WHERE id < 9 ORDER BY id"])

    def test_triggers_and_defaults_observe_dml_in_with(self) -> None:
        note = "INSERT INTO log (id) SELECT TG_ARGV[0]::int + count(*) FROM job; RETURN coalesce(NEW, OLD)"
        setup = f"""CREATE TABLE done (id int, n int8); CREATE FUNCTION jobs() RETURNS int8 LANGUAGE sql AS 'SELECT count(*) FROM job';
            CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN {note}; END$$"""
        trigger = "CREATE TRIGGER t {} EXECUTE FUNCTION note({});"
        observers = [
            "ALTER TABLE done ALTER n SET DEFAULT jobs()",
            "ALTER TABLE done ADD CHECK (visit(jobs()::int))",
            trigger.format("BEFORE INSERT ON done FOR EACH ROW", 100),
            trigger.format("BEFORE INSERT ON done", 100),
            trigger.format("AFTER INSERT ON done FOR EACH ROW", 100) + trigger.format("AFTER INSERT ON job FOR EACH ROW", 200),
            "ALTER TABLE done ALTER n SET DEFAULT nextval('counter'); ALTER TABLE job ALTER state SET DEFAULT nextval('counter')",
        ]
        readers = [
            "INSERT INTO done (id) SELECT id FROM added",
            "MERGE INTO done USING added ON false WHEN NOT MATCHED THEN INSERT (id) VALUES (added.id)",
        ]
        self.compare([setup])
        for observer, reader in itertools.product(observers, readers):
            with self.subTest(observer, reader=reader):
                sql = f"WITH added AS (INSERT INTO job (id) VALUES (-1), (-2), (-3) RETURNING id) {reader}"
                self.compare(["BEGIN", observer, sql, "TABLE done ORDER BY id", *OWN_TRACES, "ROLLBACK"])

    def test_statement_triggers_fire_once_for_all_parts(self) -> None:
        setup = """CREATE FUNCTION first() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM visit(0); RETURN NULL; END';
            CREATE FUNCTION last() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM visit(count(*)::int) FROM added; RETURN NULL; END';
            CREATE TRIGGER first BEFORE INSERT ON job EXECUTE FUNCTION first();
            CREATE TRIGGER last AFTER INSERT ON job REFERENCING NEW TABLE added EXECUTE FUNCTION last()"""
        for source in ["VALUES (-9)", "SELECT id - 10 FROM a"]:
            sql = f"WITH a AS (INSERT INTO job VALUES (-1), (-2) RETURNING id) INSERT INTO job {source}"
            self.compare(["BEGIN", setup, sql, *OWN_TRACES, "ROLLBACK"])

    def test_a_routine_opens_a_cursor_on_its_own_writes(self) -> None:
        body = "UPDATE job SET state = 7 WHERE id = 3; OPEN c FOR SELECT id FROM job WHERE state = 7 FOR UPDATE; FETCH c INTO n"
        self.compare(["BEGIN", *function(body, "c refcursor;")])

    def test_a_loop_can_change_its_rows_and_commit(self) -> None:
        body = "UPDATE job SET state = state + 1 WHERE id IN (n, n + 1)"
        loop = f"FOR n IN SELECT id FROM job ORDER BY id FOR UPDATE LOOP {body}; END LOOP"
        self.compare(["BEGIN", *function(loop), "TABLE job ORDER BY 1"])
        loop = "FOR n IN SELECT id FROM job WHERE id < 6 AND visit(id) LOOP PERFORM visit(-n); IF n = 2 THEN COMMIT; END IF; END LOOP"
        self.compare([f"DO $$DECLARE n int; BEGIN {loop}; END$$"])

    def test_a_portal_computes_only_the_rows_that_are_asked_for(self) -> None:
        def run(server: SqlServer | Postgres, sql: str) -> list[Any]:
            with contextlib.closing(RawClient(server)) as client, server.connect(options="-c search_path=test") as other:
                client.exchange(simple_query("SET search_path = test; BEGIN"))
                replies = client.exchange(parse(sql), bind(portal="p"), execute("p", 2), SYNC, execute("p", 1), SYNC)
                replies += client.exchange(*map(simple_query, TRACES[:2]))
                locked = outcome(other, TRACES[3].removeprefix("other:"))
                client.exchange(simple_query("ROLLBACK; SELECT pg_advisory_unlock_all()"))
            return [[reply for reply in itertools.chain(*replies) if reply[0] != b"T"], locked]

        for sql in [CALLING_QUERIES[0].format(effect=effect) for effect in EFFECTS[:2]] + LOCKING_QUERIES:
            with self.subTest(sql):
                self.assertEqual(run(self.ours, sql), run(self.reference, sql))

    def test_a_statement_after_ddl_runs_once(self) -> None:
        session, other = self.sessions[0]
        for number, signal in enumerate(["SELECT pg_terminate_backend({})", "DO $$BEGIN ASSERT pg_terminate_backend({}); END$$"]):
            victim = self.enterContext(self.ours.connect())
            session.execute("SELECT 1")
            other.execute(f"CREATE TABLE unrelated_{number} ()")
            self.assertIn(outcome(session, signal.format(victim.info.backend_pid)), ([(True,)], "DO"))
        # A first run on the old catalog would sleep until the timeout.
        session.execute("CREATE VIEW sleeper AS SELECT pg_sleep(1000)::text")
        session.execute("SELECT 1")
        other.execute("CREATE OR REPLACE VIEW sleeper AS SELECT pg_sleep(0)::text")
        self.assertEqual(outcome(session, "SET statement_timeout = '100s'"), "SET")
        self.assertEqual(outcome(session, "TABLE sleeper"), [("",)])

    def test_a_restarted_statement_holds_its_advisory_lock_once(self) -> None:
        session, other = self.sessions[0]
        observer = self.enterContext(self.ours.connect())
        other.execute("BEGIN; ALTER SEQUENCE counter INCREMENT 2")
        with ThreadPoolExecutor(1) as pool:
            result = pool.submit(outcome, session, "SELECT pg_try_advisory_lock(1), nextval('counter')")
            wait_for("the advisory lock", lambda: holds_advisory_lock(observer))
            other.execute("COMMIT")
            self.assertEqual(result.result(), [(True, 1)])
        session.execute("SELECT pg_advisory_unlock(1)")
        self.assertFalse(holds_advisory_lock(observer))

    def restarted(self, sql: str) -> Any:
        """The result of a statement that takes advisory lock 1, and then has to start again when it uses the sequence `late`."""
        session, other = self.sessions[0]
        other.execute("CREATE SEQUENCE IF NOT EXISTS late")
        session.execute("SELECT pg_advisory_unlock_all()")
        other.execute("BEGIN; ALTER SEQUENCE late INCREMENT 2")
        with ThreadPoolExecutor(1) as pool, self.ours.connect() as observer:
            result = pool.submit(outcome, session, sql)
            wait_for("the advisory lock", lambda: holds_advisory_lock(observer))
            other.execute("COMMIT")
            return result.result()

    def test_a_restarted_statement_sees_nothing_of_its_first_attempt(self) -> None:
        session, _ = self.sessions[0]
        restart = "pg_try_advisory_lock(1) AND nextval('late') > 0"
        session.execute("SELECT nextval('counter')")
        sql = f"SELECT currval('counter'), lastval(), nextval('counter') > 1, {restart}"
        self.assertEqual(self.restarted(sql), [(1, 1, True, True)])
        notices: list[object] = []
        session.add_notice_handler(lambda notice: notices.append(notice.message_primary))
        session.execute("CREATE FUNCTION loud() RETURNS bool LANGUAGE plpgsql AS $$BEGIN RAISE NOTICE 'once'; RETURN true; END$$")
        self.assertEqual((self.restarted(f"DO $$BEGIN PERFORM loud(), {restart} FROM job LIMIT 1; END$$"), notices), ("DO", ["once"]))
        self.assertEqual(outcome(session, "SELECT pg_advisory_unlock(1), pg_advisory_unlock(1)"), [(True, False)])

    def test_a_statement_that_has_moved_a_cursor_is_not_restarted(self) -> None:
        session, _ = self.sessions[0]
        session.execute("DECLARE c CURSOR WITH HOLD FOR SELECT id FROM job ORDER BY id")
        session.execute(function("FETCH c INTO n", "c refcursor := 'c';")[0])
        self.assertEqual(self.restarted("SELECT f(), pg_try_advisory_lock(1), nextval('late')"), "40001")


def holds_advisory_lock(observer: Connection) -> bool:
    return bool(outcome(observer, "SELECT FROM pg_locks WHERE locktype = 'advisory' AND granted"))


if __name__ == "__main__":
    run_classes()

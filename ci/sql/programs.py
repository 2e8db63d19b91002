"""A prepared statement is one request to the engine, and means the same as it does without that shortcut. Compared with PostgreSQL."""

import contextlib
import os
import random
import re
import unittest
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import ClassVar
from unittest import mock

import psycopg

from judge.polling import wait_for
from judge.sql import Connection, Endpoint, Postgres, SqlServer, outcome
from judge.suite import QUICK, run_classes
from sql.protocol import SYNC, RawClient, bind, execute, message, parse, query

SCHEMA = """DROP SCHEMA public CASCADE; CREATE SCHEMA public;
    CREATE TABLE author (id serial PRIMARY KEY, email text UNIQUE, name text CHECK (name <> 'bad'));
    CREATE TABLE post (id serial PRIMARY KEY, author int REFERENCES author, title text, score int DEFAULT 0);
    CREATE INDEX ON post (author, id);
    CREATE TABLE tag (post int REFERENCES post DEFERRABLE, name text, PRIMARY KEY (post, name));
    CREATE TABLE visit (email text REFERENCES author (email), page int);
    INSERT INTO author (email, name) SELECT 'a' || n, 'name ' || n % 3 FROM generate_series(1, 12) n;
    INSERT INTO post (author, title, score) SELECT nullif(n % 10, 0), 't' || n % 7, n % 5 FROM generate_series(1, 60) n;
    INSERT INTO tag SELECT id, 'g' || n FROM post, generate_series(1, 3) n WHERE n <= id % 4"""
TABLES = ["author", "post", "tag", "visit"]
LAST_POSTS = "SELECT p.id, p.title, a.name FROM post p JOIN author a ON a.id = p.author WHERE a.email = 'a3' ORDER BY p.id DESC LIMIT 5"
# With the requests of an autocommit execution. A write that must read first commits with a second one.
REQUESTS = {
    "SELECT 1": 0,
    "SELECT * FROM author WHERE id = 3": 1,
    "SELECT * FROM author WHERE email = 'a3'": 1,
    "SELECT title FROM post WHERE author = 3": 1,
    "SELECT count(*) FROM author WHERE name = 'name 1'": 1,
    LAST_POSTS: 2,
    "INSERT INTO post (author) VALUES (9) RETURNING id": 1,
    "INSERT INTO post (author) VALUES (8), (9)": 1,
    "INSERT INTO visit VALUES ('a2', 1)": 1,
    "UPDATE author SET name = 'x' WHERE email = 'a7'": 2,
    "UPDATE post SET score = score + 1 WHERE author = 2": 2,
}
# Each ? is a number from 1 to 14.
QUERIES = [
    "SELECT p.id, a.name FROM post p JOIN author a ON a.id = p.author WHERE a.id = ? ORDER BY p.id DESC LIMIT ? OFFSET ? % 3",
    "SELECT p.id, a.name FROM author a LEFT JOIN post p ON a.id = p.author AND p.score > 2 WHERE a.email = 'a' || ? ORDER BY 1",
    "SELECT p.id, a.email FROM post p LEFT JOIN author a ON a.id = p.author WHERE p.id > ? ORDER BY p.id LIMIT ?",
    "SELECT p.id, a.email FROM post p JOIN author a ON a.id = p.author AND a.name = 'name 1' ORDER BY p.id DESC LIMIT ?",
    "SELECT p.title, t.name, p.id FROM post p JOIN tag t ON t.post = p.id WHERE p.author = ? ORDER BY 1, 2, 3 LIMIT ?",
    "SELECT p.id, t.name FROM post p LEFT JOIN tag t ON t.post = p.id WHERE p.author = ? AND t.name IS NULL ORDER BY 1",
    "SELECT DISTINCT t.name FROM author a, post p, tag t WHERE a.id IN (?, ?) AND p.author = a.id AND t.post = p.id ORDER BY 1",
    "SELECT count(*), sum(p.score) FILTER (WHERE p.id > ?), max(a.email) FROM author a JOIN post p ON p.author = a.id WHERE a.id = ?",
    "SELECT q.id FROM post p JOIN post q ON q.author = p.author AND q.id < p.id WHERE p.id = 40 + ? ORDER BY q.id DESC LIMIT 2",
    "SELECT id, title FROM post WHERE author = ? AND score < ? % 6 ORDER BY id DESC LIMIT ?",
    "SELECT * FROM author WHERE email IN ('a' || ?, 'a' || ?) ORDER BY id",
    "SELECT id FROM post WHERE author = ? ORDER BY id LIMIT 2 FOR UPDATE",
]
WRITES = [
    "INSERT INTO post (author, title) VALUES (?, 't') RETURNING id",
    "INSERT INTO post (author) VALUES (?), (?) RETURNING id, author",
    "INSERT INTO author (email, name) VALUES ('a' || 2 * ?, CASE WHEN ? > 12 THEN 'bad' END) RETURNING id",
    "INSERT INTO tag VALUES (6 * ?, 'g' || ? % 5)",
    "INSERT INTO visit VALUES ('a' || 2 * ?, ?)",
    "UPDATE post SET score = score + 1 WHERE author = ?",
    "UPDATE post SET author = ? WHERE id = 4 * ?",
    "UPDATE author SET email = 'a' || 2 * ? WHERE email = 'a' || ?",
    "UPDATE post SET title = a.name FROM author a WHERE a.id = post.author AND a.email = 'a' || ?",
    "DELETE FROM tag WHERE post = 4 * ?",
    "SELECT nextval('post_id_seq')",
]
CONTROL = ["BEGIN", "BEGIN ISOLATION LEVEL REPEATABLE READ", "COMMIT", "COMMIT", "ROLLBACK"]
CONTROL += ["SAVEPOINT s", "ROLLBACK TO s", "SET CONSTRAINTS ALL DEFERRED"]
LOOPS = [
    "FOR n IN 1..80",
    "FOR n IN 1..80 BY 3",
    "FOR n IN REVERSE 70..1",
    "FOR n IN SELECT id FROM post ORDER BY id",
    "FOR n IN SELECT nextval('author_id_seq') FROM generate_series(1, 70)",
    "FOREACH n IN ARRAY ARRAY[1, 2, 3, 4, 5, 6, 7, 7, 8, 9, 10, 11, 12, 13, 3, 40, 41]",
]
# Each ? is a number from 1 to 90.
LOOP_STEPS = [
    "INSERT INTO post (author, score) VALUES (1 + n % 12, total); k := k + 1;",
    "INSERT INTO post (author) VALUES (CASE n WHEN ? THEN 99 ELSE 1 END), (2); GET DIAGNOSTICS k = ROW_COUNT;",
    "INSERT INTO author (email) VALUES ('b' || n % (20 + ?)); total := total + FOUND::int;",
    "INSERT INTO author (id, name) VALUES (1000 + n, CASE n WHEN ? THEN 'bad' END);",
    "INSERT INTO tag VALUES (n, 'new');",
    "IF n % 3 = 0 THEN INSERT INTO visit VALUES ('a' || n % 12 + 1, n); END IF;",
    "SELECT score INTO k FROM post WHERE id = n; total := total + coalesce(k, 7);",
    "SELECT title INTO label FROM post WHERE id = n + ?; total := total + FOUND::int;",
    "SELECT email INTO STRICT label FROM author WHERE id = 1 + n / 6;",
    "IF n = ? THEN total := total + (SELECT count(*) FROM post) + currval('post_id_seq'); END IF;",
    "IF n % 9 = 0 THEN UPDATE post SET score = 50 WHERE id = n + 1; DELETE FROM tag WHERE post = n; END IF;",
    "IF n = ? THEN RAISE NOTICE 'at %', total; END IF;",
    "k := 100 / (n - ?);",
    "EXIT WHEN n = ?;",
]


def run_routine(connection: Connection, begin: str, routine: str) -> list[object]:
    """What a client can see of a routine's call, which is then rolled back."""
    seen: list[object] = []

    def note(notice: psycopg.errors.Diagnostic) -> None:
        seen.append(notice.message_primary)

    connection.execute(f"{routine}; SELECT setval('author_id_seq', 12), setval('post_id_seq', 60)")
    connection.add_notice_handler(note)
    connection.execute(begin)
    try:
        seen += connection.execute("SELECT run()")
        for table in TABLES:
            seen += connection.execute(f"SELECT * FROM {table} ORDER BY 1, 2")
    except psycopg.Error as error:
        seen += [error.sqlstate, error.diag.message_detail, re.findall(r"line (\d+)", error.diag.context or "")[-1:]]
    connection.execute("ROLLBACK")
    connection.remove_notice_handler(note)
    return seen


class Programs(unittest.TestCase):
    server: ClassVar[SqlServer]
    reference: ClassVar[Postgres]

    @classmethod
    def setUpClass(cls) -> None:
        cls.server = cls.enterClassContext(SqlServer("--threads", "2"))
        cls.reference = cls.enterClassContext(Postgres())

    def setUp(self) -> None:
        self.ours, self.theirs = (self.enterContext(endpoint.connect(prepare_threshold=None)) for endpoint in (self.server, self.reference))
        for connection in (self.ours, self.theirs):
            connection.execute(SCHEMA)

    def requests(self, run: Callable[[], object], server: SqlServer | None = None) -> float:
        """The requests of one execution, once its plan is in use."""
        for _ in range(4):
            run()
        with (server or self.server).engine.client() as client:
            client.call("CONFIG", "RESETSTAT")
            for _ in range(10):
                run()
            lines = client.call("INFO", "commandstats").decode().split()
        counted = (line for line in lines if line.startswith("cmdstat_sql.") and not line.startswith("cmdstat_sql.renew"))
        return sum(int(line.split("calls=")[1].split(",")[0]) for line in counted) / 10

    def test_requests_of_each_protocol(self) -> None:
        raw = self.enterContext(contextlib.closing(RawClient(self.server)))

        def send(*messages: bytes) -> None:
            raw.socket.sendall(b"".join(messages))
            self.assertNotIn(b"E", dict(raw.replies()))

        for number, (sql, expected) in enumerate(REQUESTS.items()):
            send(parse(sql, f"s{number}"), SYNC)
            for protocol, messages in {
                "simple": [query(sql)],
                "prepared": [bind(statement=f"s{number}"), execute(), SYNC],
                "unnamed": [parse(sql), bind(), message("D", b"P", ""), execute(), SYNC],
            }.items():
                with self.subTest(sql=sql, protocol=protocol):
                    self.assertEqual(self.requests(partial(send, *messages)), expected)

    def test_the_statements_of_one_query_keep_their_plans(self) -> None:
        # The engine counts the requests of all sessions, so this one has a server to itself.
        server = self.enterContext(SqlServer("--threads", "2"))
        connection = self.enterContext(server.connect(prepare_threshold=None))
        connection.execute(SCHEMA)
        self.assertEqual(self.requests(partial(connection.execute, f"BEGIN; {LAST_POSTS}; COMMIT"), server), REQUESTS[LAST_POSTS])

    def test_the_statements_of_one_query_keep_their_positions(self) -> None:
        def failure(connection: Connection, sql: str) -> list[object]:
            with self.assertRaises(psycopg.Error) as raised:
                connection.execute(sql)
            connection.execute("ROLLBACK")
            return [raised.exception.sqlstate, raised.exception.diag.statement_position, outcome(connection, "TABLE visit")]

        insert = "INSERT INTO visit VALUES ('a1', length('é;'))"
        for last in ["SELECT missing FROM post", "UPDATE post SET score = 'x' WHERE id = 1", "SELECT 1 / 0", "COMMIT; SELECT FROM FROM"]:
            for _ in range(2):
                with self.subTest(last=last):
                    self.assertEqual(failure(self.ours, f"{insert};\n {last}"), failure(self.theirs, f"{insert};\n {last}"))
        activity = "SELECT query FROM pg_stat_activity WHERE pid = pg_backend_pid() AND 1 = 1; SELECT 2"
        self.assertEqual(outcome(self.ours, activity), [(activity,)])

    def test_each_statement_of_a_transaction_is_one_request(self) -> None:
        for sql in [*(sql for sql in REQUESTS if sql.startswith(("INSERT", "UPDATE"))), "SELECT * FROM post WHERE author = 1 FOR UPDATE"]:
            with self.subTest(sql=sql), self.ours.transaction(force_rollback=True):
                self.assertEqual(self.requests(partial(self.ours.execute, sql)), 1)

    def test_a_routine_sends_no_request_for_an_insert_that_needs_no_lock(self) -> None:
        self.ours.execute("CREATE TABLE staging (id int PRIMARY KEY); CREATE TABLE journal (id int)")
        for before, table in (("TRUNCATE staging;", "staging"), ("", "journal")):
            with self.subTest(table=table):
                block = f"DO $$ BEGIN {before} FOR n IN 1..200 LOOP INSERT INTO {table} VALUES (n); END LOOP; END $$"
                self.assertLess(self.requests(partial(self.ours.execute, block)), 30)
        self.assertEqual(outcome(self.ours, "SELECT count(*) FROM staging UNION ALL SELECT count(*) FROM journal"), [(200,), (2800,)])
        duplicate = "DO $$ BEGIN TRUNCATE staging; FOR n IN 1..9 LOOP INSERT INTO staging VALUES (n % 8); END LOOP; END $$"
        self.assertEqual(outcome(self.ours, duplicate), "23505")

    def test_the_iterations_of_a_loop_share_requests(self) -> None:
        self.ours.execute("INSERT INTO post (author) SELECT 1 FROM generate_series(1, 400)")
        for body in ("INSERT INTO post (author) VALUES (1 + n % 9)", "SELECT title INTO found FROM post WHERE id = n"):
            with self.subTest(body=body):
                block = f"DO $$ DECLARE found text; BEGIN FOR n IN 1..400 LOOP {body}; END LOOP; END $$"
                self.assertLess(self.requests(partial(self.ours.execute, block)), 30)

    def test_random_loops_agree(self) -> None:
        for seed in range(60 if QUICK else 1500):
            rng = random.Random(seed)
            body = "\n".join(rng.choices(LOOP_STEPS, k=rng.randint(1, 3)))
            while "?" in body:
                body = body.replace("?", str(rng.randint(1, 90)), 1)
            loop = f"{rng.choice(LOOPS)} LOOP\n{body}\nEND LOOP;"
            if rng.random() < 0.15:
                loop = f"BEGIN {loop} EXCEPTION WHEN OTHERS THEN total := total + 1000; END;"
            routine = f"""CREATE OR REPLACE FUNCTION run() RETURNS text LANGUAGE plpgsql AS $$
                DECLARE total int := 0; k int := 0; label text; n int; BEGIN\n{loop} RETURN concat_ws(' ', total, k, label); END $$"""
            begin = rng.choice(["BEGIN", "BEGIN", "BEGIN ISOLATION LEVEL REPEATABLE READ", "BEGIN ISOLATION LEVEL SERIALIZABLE"])
            ours, theirs = (run_routine(connection, begin, routine) for connection in (self.ours, self.theirs))
            self.assertEqual(ours, theirs, f"seed {seed}: {begin}; {loop}")

    def test_a_queued_insert_waits_for_a_lock_and_leaves_no_gap(self) -> None:
        other = self.enterContext(self.server.connect())
        pid = self.ours.info.backend_pid
        block = "DO $$ BEGIN FOR n IN 1..50 LOOP INSERT INTO author (email) VALUES ('b' || n); END LOOP; END $$"
        other.execute("BEGIN; INSERT INTO author VALUES (1000, 'b20')")
        with ThreadPoolExecutor() as threads:
            waiting = threads.submit(self.ours.execute, block)
            blocked = f"SELECT FROM pg_stat_activity WHERE pid = {pid} AND wait_event_type = 'Lock'"
            with self.server.connect() as observer:
                wait_for("the lock wait", lambda: observer.execute(blocked).rowcount)
            other.execute("ROLLBACK")
            waiting.result()
        self.assertEqual(outcome(self.ours, "SELECT count(*) FROM author WHERE email = 'b' || id - 12"), [(50,)])

    def test_a_loop_sees_commits_after_a_wait_or_a_repeated_key(self) -> None:
        other = self.enterContext(self.server.connect())
        # The first loop has read ahead beyond row 11 when it waits. The second polls that row.
        wait = "IF n = 10 THEN PERFORM pg_advisory_xact_lock(2); PERFORM pg_advisory_xact_lock(1); END IF;"
        for number, loop in enumerate([
            f"FOR n IN 1..11 LOOP SELECT score INTO seen FROM post WHERE id = n; {wait} END LOOP",
            "PERFORM pg_advisory_xact_lock(2); WHILE seen < 100 OR key < 11 LOOP key := least(key + 1, 11);"
            " SELECT score INTO seen FROM post WHERE id = key; END LOOP",
        ]):  # fmt: skip
            other.execute("UPDATE post SET score = 0; SELECT pg_advisory_lock(1)")
            block = f"DO $$ DECLARE seen int := 0; key int := 0; BEGIN {loop}; ASSERT seen = 100; END $$"
            with self.subTest(number), ThreadPoolExecutor() as threads:
                running = threads.submit(self.ours.execute, block)
                wait_for("the loop", lambda: other.execute("SELECT FROM pg_locks WHERE locktype = 'advisory' AND objid = 2").rowcount)
                other.execute("UPDATE post SET score = 100 WHERE id = 11")
                other.execute("SELECT pg_advisory_unlock(1)")
                running.result()

    def test_random_statements_agree(self) -> None:
        modes = ["", "SET enable_programs = off", "SET plan_cache_mode = force_generic_plan"]
        for seed in range(3 if QUICK else 60):
            rng = random.Random(seed)
            for connection in (self.ours, self.theirs):
                connection.execute(f"RESET ALL; {SCHEMA}")
            self.ours.execute(modes[seed % len(modes)])
            for _ in range(400):
                sql = rng.choice(rng.choice([QUERIES, QUERIES, WRITES, WRITES, WRITES, CONTROL]))
                while "?" in sql:
                    sql = sql.replace("?", str(rng.randint(1, 14)), 1)
                self.assertEqual(outcome(self.ours, sql), outcome(self.theirs, sql), f"seed {seed}: {sql}")
            for sql in ["COMMIT", *(f"SELECT * FROM {table} ORDER BY 1, 2" for table in TABLES)]:
                self.assertEqual(outcome(self.ours, sql), outcome(self.theirs, sql), f"seed {seed}: {sql}")

    def test_a_generic_plan_gives_way_to_the_optimizer_for_many_rows(self) -> None:
        sql = "SELECT count(*), max(a.name) FROM author a JOIN post p ON p.author = a.id WHERE a.id = %s"
        for connection in (self.ours, self.theirs):
            connection.execute("INSERT INTO post (author) SELECT 1 FROM generate_series(1, 2000)")
        for author in [2, 2, 1, 1, 2, 1, 2, 2, 2]:
            self.assertEqual(outcome(self.ours, sql, [author]), outcome(self.theirs, sql, [author]))

    def test_an_insert_waits_for_what_it_has_assumed(self) -> None:
        insert = "INSERT INTO author (email) VALUES (%s) RETURNING id"
        reference = "INSERT INTO post (author) VALUES (%s) RETURNING id"
        other = self.enterContext(self.server.connect())
        for number in range(4):
            self.ours.execute(insert, [f"warm{number}"])
            self.ours.execute(reference, [1])
        pid = self.ours.info.backend_pid
        for held, end, sql, value, expected in [
            ("INSERT INTO author VALUES (100, 'new')", "COMMIT", insert, "new", "23505"),
            ("INSERT INTO author VALUES (101, 'newer')", "ROLLBACK", insert, "newer", [(18,)]),
            ("DELETE FROM author WHERE id = 12", "COMMIT", reference, 12, "23503"),
            ("ALTER TABLE post ALTER title SET DEFAULT 'altered'", "COMMIT", reference, 1, [(66,)]),
        ]:
            with self.subTest(held=held), ThreadPoolExecutor() as pool:
                other.execute(f"BEGIN; {held}")
                waiting = pool.submit(outcome, self.ours, sql, [value])
                with self.server.connect() as watcher:
                    wait_for("the insert to wait", lambda: outcome(watcher, "SELECT pg_blocking_pids(%s)", [pid]) != [([],)])
                other.execute(end)
                self.assertEqual(waiting.result(), expected)
        self.assertEqual(outcome(self.ours, "SELECT title FROM post WHERE id = 66"), [("altered",)])

    def test_concurrent_inserts_leave_no_gap_and_survive_a_crash(self) -> None:
        def insert(worker: int) -> list[int]:
            with self.server.connect() as connection:
                sql = "SELECT nextval('post_id_seq')" if worker == 0 else "INSERT INTO post (author) VALUES (1) RETURNING id"
                values = [outcome(connection, sql)[0][0] for _ in range(100)]
            self.assertEqual(values, sorted(values))
            return values

        with ThreadPoolExecutor(6) as pool:
            drawn = list(pool.map(insert, range(6)))
        self.assertEqual(sorted(value for values in drawn for value in values), list(range(61, 661)))
        self.server.restart()
        with self.server.wait_ready() as connection:
            self.assertEqual(outcome(connection, "SELECT count(*) FROM post WHERE id > 60"), [(500,)])
            self.assertEqual(outcome(connection, "INSERT INTO post DEFAULT VALUES RETURNING id"), [(661,)])

    def test_the_inserts_of_several_io_threads_are_one_request_each(self) -> None:
        inserts = 8 * 100
        with mock.patch.dict(os.environ, TOKIO_WORKER_THREADS="4"), SqlServer() as server, server.engine.client() as engine:
            self.enterContext(server.wait_ready()).execute(SCHEMA)

            def are_predicted() -> bool:
                engine.call("CONFIG", "RESETSTAT")
                server.tool("pgbench", "-n", "-Mprepared", "-c8", "-t100", "-f-", stdin="INSERT INTO post (author) VALUES (1)")
                [programs] = re.findall(r"cmdstat_sql\.run:calls=(\d+)", str(engine.call("INFO", "commandstats")))
                return int(programs) < 1.1 * inserts

            # The first predictions are not trusted yet.
            self.assertTrue(any(are_predicted() for _ in range(5)))

    def test_drivers_can_recognize_a_changed_result_type(self) -> None:
        for connection in (self.theirs, self.ours):
            connection.execute("PREPARE visits AS SELECT * FROM visit")
            connection.execute("ALTER TABLE visit ADD note text")
            with self.assertRaises(psycopg.errors.FeatureNotSupported) as raised:
                connection.execute("EXECUTE visits")
            self.assertEqual(raised.exception.diag.source_function, "RevalidateCachedQuery")

    def test_an_unnamed_statement_is_described_as_it_is_now(self) -> None:
        messages = [parse("SELECT * FROM visit WHERE page = $1"), bind(b"1.5"), message("D", b"P", ""), execute(), SYNC]
        changes = [
            "INSERT INTO visit VALUES ('a1', 1)",
            "ALTER TABLE visit ALTER page TYPE numeric USING 1.5",
            "SELECT",
            "ALTER TABLE visit ADD note text DEFAULT 'added'",
            "ALTER TABLE visit RENAME note TO remark",
            "DROP TABLE visit",
        ]

        def converse(endpoint: Endpoint, connection: Connection) -> list[object]:
            transcript: list[object] = []
            with contextlib.closing(RawClient(endpoint)) as raw:
                for change in changes:
                    connection.execute(change)
                    raw.socket.sendall(b"".join([query("BEGIN"), *messages, query("COMMIT")]))
                    replies = raw.replies() + raw.replies() + raw.replies()
                    # A description has the OID of the table, which differs.
                    transcript.append([(kind, (len(body), b"remark" in body) if kind == b"T" else body) for kind, body in replies])
            return transcript

        self.assertEqual(converse(self.server, self.ours), converse(self.reference, self.theirs))


if __name__ == "__main__":
    run_classes()

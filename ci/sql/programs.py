"""A prepared statement is one request to the engine, and means the same as it does without that shortcut. Compared with PostgreSQL."""

import contextlib
import random
import unittest
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import ClassVar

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

    def requests(self, run: Callable[[], object]) -> float:
        """The requests of one execution, once its plan is in use."""
        for _ in range(4):
            run()
        with self.server.engine.client() as client:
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

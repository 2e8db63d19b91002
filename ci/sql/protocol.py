"""The wire protocol and COPY, compared with PostgreSQL message by message, and the psycopg, node-postgres and psql clients."""

import datetime
import decimal
import random
import socket
import struct
import subprocess
import tempfile
import unittest
import uuid
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path
from typing import Any

import psycopg

from judge.polling import TIMEOUT_S
from judge.ports import LOOPBACK
from judge.sql import Endpoint, Postgres, SqlServer, outcome
from judge.suite import QUICK, run_classes

CASES = 150 if QUICK else 3000


def message(kind: str, *parts: str | bytes) -> bytes:
    body = b"".join(part.encode() + b"\0" if isinstance(part, str) else part for part in parts)
    return kind.encode() + struct.pack("!i", len(body) + 4) + body


def query(sql: str) -> bytes:
    return message("Q", sql)


def parse(sql: str, name: str = "") -> bytes:
    return message("P", name, sql, b"\0\0")


def bind(*values: bytes, portal: str = "", statement: str = "", binary: int = 0) -> bytes:
    formats, encoded = struct.pack("!hh", 1, binary), [struct.pack("!i", len(value)) + value for value in values]
    return message("B", portal, statement, formats, struct.pack("!h", len(values)), *encoded, formats)


def execute(portal: str = "", rows: int = 0) -> bytes:
    return message("E", portal, struct.pack("!i", rows))


def run(sql: str) -> list[bytes]:
    return [parse(sql), bind(), execute()]


SYNC, COPY_DONE = message("S"), message("c")
ROWS = "SELECT k + 0 AS k FROM t ORDER BY 1"
CONVERSATIONS = [
    [query(""), query(" ; -- nothing"), *run(""), message("D", b"P", ""), SYNC],
    [query("INSERT INTO t VALUES (4); SELECT 1 / (k - k) FROM t"), query("INSERT INTO t VALUES (5); SELEC")],
    [query("INSERT INTO t VALUES (4); COMMIT; INSERT INTO t VALUES (5); INSERT INTO t VALUES (1)")],
    [query("BEGIN"), query("SELEC"), query("SELECT 1"), *run("SELECT 1"), SYNC, *run("COMMIT"), SYNC],
    [*run("INSERT INTO t VALUES (4)"), *run("INSERT INTO t VALUES (1)"), *run("INSERT INTO t VALUES (5)"), SYNC],
    [*run("INSERT INTO t VALUES (4)"), parse("SELECT $1::int"), bind(b"x"), execute(), SYNC],
    [parse("SELECT $1 + 1, $2::varchar(3) AS v"), message("D", b"S", ""), bind(b"\0\0\0\7", b"abcd", binary=1), execute(), SYNC],
    [parse("SELECT $1::int"), bind(), SYNC, bind(b"1", binary=2), SYNC, bind(b"12345", binary=1), SYNC, bind(b"\xff"), SYNC],
    [parse(ROWS, "s"), parse(ROWS, "s"), SYNC, message("C", b"S", "s"), bind(statement="s"), SYNC, execute("none"), SYNC],
    [parse(ROWS, "s"), SYNC, query("DEALLOCATE s"), query("DEALLOCATE s"), parse("SELECT 1; SELECT 2"), SYNC],
    [parse(ROWS), bind(binary=1), message("D", b"P", ""), execute(rows=2), execute(rows=1), execute(), execute(), SYNC, execute(), SYNC],
    [parse("SELECT generate_series(1, 1000000000000)"), bind(), execute("", 2), execute("", 9000), SYNC],
    [query("BEGIN"), parse(ROWS), bind(portal="p"), execute("p", 1), SYNC, query("DELETE FROM t"), execute("p"), SYNC, query("END")],
    [*run("INSERT INTO t VALUES (4)"), execute(), SYNC],
    [parse("SELECT * FROM t", "s"), SYNC, query("ALTER TABLE t ADD v int"), bind(statement="s"), execute(), SYNC],
    [query("SET application_name = 'x'"), query("COMMIT"), query("DROP TABLE IF EXISTS absent"), query("SELECT pg_sleep(0)")],
    [message("Q", b"SELECT '\xff'\0"), message("Q", b"SELECT 1"), message("P", "", "SELECT 1"), SYNC, message("D", b"X", ""), SYNC],
    [query("COPY t FROM STDIN"), message("d", b"4\n"), message("f", "no"), query("COPY t FROM STDIN"), message("d", b"1\n"), COPY_DONE],
    [*run("COPY t FROM STDIN"), message("d", b"4\n5"), COPY_DONE, *run("COPY t TO STDOUT (FORMAT binary)"), SYNC],
]
COPY_OPTIONS = [
    "",
    "(DELIMITER ',', NULL 'a', HEADER)",
    "CSV",
    "(FORMAT csv, HEADER, ESCAPE '\\', NULL 'a')",
    "(FORMAT csv, FORCE_NULL (a), FORCE_NOT_NULL (b))",
    "(FORMAT csv, FORCE_QUOTE *, QUOTE '1')",
    "BINARY",
]
BAD_COPY_OPTIONS = [
    "FORMAT xml",
    "DELIMITER 'ab'",
    "QUOTE 'x'",
    "FORMAT binary, NULL 'x'",
    "HEADER 7",
    "DELIMITER 'a'",
    "HEADER, HEADER",
    "X",
]


class RawClient:
    def __init__(self, endpoint: Endpoint) -> None:
        self.socket = socket.create_connection((LOOPBACK, endpoint.port), TIMEOUT_S)
        self.input = self.socket.makefile("rb")
        self.socket.sendall(message("", b"\0\3\0\0", "user", endpoint.user, "database", "postgres", ""))
        self.replies()

    def close(self) -> None:
        self.input.close()
        self.socket.close()

    def replies(self) -> list[tuple[bytes, bytes]]:
        """The messages up to ReadyForQuery, with errors and notices reduced to their SQLSTATE."""
        replies: list[tuple[bytes, bytes]] = []
        while not replies or replies[-1][0] != b"Z":
            kind, length = struct.unpack("!ci", self.input.read(5))
            body = self.input.read(length - 4)
            # A server may notice an error before or after it has bound and described a statement.
            if kind == b"E" and replies and replies[-1][0] in b"2T":
                replies.pop()
            replies.append((kind, body.split(b"\0C")[1][:5] if kind in b"EN" else body))
        return replies

    def exchange(self, *messages: bytes) -> list[list[tuple[bytes, bytes]]]:
        self.socket.sendall(b"".join(messages))
        return [self.replies() for sent in messages if sent[:1] in b"QS"]


class Protocol(unittest.TestCase):
    server: SqlServer
    reference: Postgres
    clients: list[RawClient]
    maxDiff = None

    @classmethod
    def setUpClass(cls) -> None:
        cls.server, cls.reference = cls.enterClassContext(SqlServer()), cls.enterClassContext(Postgres())
        cls.clients = [RawClient(cls.server), RawClient(cls.reference)]
        for client in cls.clients:
            cls.addClassCleanup(client.close)

    def compare(self, *messages: bytes) -> Any:
        ours, reference = (client.exchange(*messages) for client in self.clients)
        with self.subTest(messages=messages):
            self.assertEqual(ours, reference)
        return reference

    def test_conversations(self) -> None:
        setup = query("DEALLOCATE ALL; CREATE TABLE t (k int PRIMARY KEY); INSERT INTO t VALUES (1), (2), (3)")
        for messages in CONVERSATIONS:
            self.compare(setup, *messages, query(ROWS), query("DROP TABLE t"))

    def test_random_copy_data(self) -> None:
        rng = random.Random(1)
        pieces = [*'aN1x ,"\t\n\rü', '""', "\\\\", "\\N", "\\t", "\\101", "\\x4", '\\"']
        self.compare(query("CREATE TABLE c (a text, b text)"), *(query(f"COPY c TO STDOUT ({options})") for options in BAD_COPY_OPTIONS))
        for _ in range(CASES):
            options, values = rng.choice(COPY_OPTIONS), ["".join(rng.choices(pieces, k=rng.randrange(4))) for _ in range(3)]
            insert = "BEGIN; INSERT INTO c VALUES ('{}', '{}'), (NULL, '{}')".format(*values)
            _, replies = self.compare(query(insert), query(f"COPY (SELECT * FROM c ORDER BY a, b) TO STDOUT {options}"))
            data = b"".join(body for kind, body in replies if kind == b"d")
            if options != "BINARY" and rng.random() < 0.6:
                data = ("a,b\n" * ("HEADER" in options) + ("," if options else "\t").join(values[:2])).encode()
            size = rng.choice([1, 7, 1000])
            chunks = [message("d", data[start : start + size]) for start in range(0, len(data), size)]
            load = query(f"ROLLBACK; BEGIN; COPY c FROM STDIN {options}")
            self.compare(load, *chunks, COPY_DONE, query("COPY (SELECT * FROM c ORDER BY a, b) TO STDOUT"), query("ROLLBACK"))

    def test_damaged_messages_leave_the_session_usable(self) -> None:
        rng, client = random.Random(2), self.clients[0]
        client.exchange(query("CREATE TABLE d (k int)"))
        rows = message("d", b"PGCOPY\n\xff\r\n\0", struct.pack("!qhiih", 0, 1, 4, 7, -1))
        for _ in range(CASES):
            messages = [parse("SELECT $1::int"), bind(b"1"), message("D", b"P", ""), execute(), message("C", b"P", ""), rows]
            index = rng.randrange(len(messages))
            body = bytearray(messages[index][5:])
            start = rng.randrange(len(body))
            body[start : start + rng.randrange(4)] = rng.randbytes(rng.randrange(3))
            messages[index] = message(chr(messages[index][0]), bytes(body))
            replies = client.exchange(*messages[:-1], SYNC, query("COPY d FROM STDIN BINARY"), messages[-1], COPY_DONE)
            self.assertNotIn((b"E", b"XX000"), replies[0] + replies[1])

    def test_an_oversized_startup_packet_is_rejected(self) -> None:
        with socket.create_connection((LOOPBACK, self.server.port), TIMEOUT_S) as stream:
            stream.sendall(b"GET / HTTP/1.1\r\n\r\n")
            self.assertIn(b"C08P01", stream.recv(1000))

    def test_psycopg(self) -> None:
        now = datetime.datetime(2024, 2, 29, 1, 2, 3, 4, datetime.UTC)
        values = [True, -(2**63), 0.1, decimal.Decimal("1.50"), "ü", b"\0\xff", now, now.date(), now.time(), uuid.UUID(int=5), [1, None]]
        with self.server.connect(autocommit=False) as connection:
            for placeholder in ("%t", "%b"):
                sql = "SELECT " + ", ".join([placeholder] * len(values))
                self.assertEqual(connection.execute(sql, values, binary=placeholder == "%b", prepare=True).fetchall(), [tuple(values)])
            connection.execute("CREATE TABLE p (k int PRIMARY KEY, v text)")
            connection.cursor().executemany("INSERT INTO p VALUES (%s, %s)", [(key, "x" * 1_900_000 * (key < 2)) for key in range(50)])
            with self.assertRaises(psycopg.errors.UniqueViolation), connection.transaction():
                connection.execute("INSERT INTO p VALUES (50), (1)")
            connection.commit()
            with connection.cursor("named") as cursor:
                self.assertEqual([len(value) for (value,) in cursor.execute("SELECT v FROM p ORDER BY k")], [1_900_000] * 2 + [0] * 48)
            self.assertEqual(outcome(connection, "UPDATE p SET v = repeat(v, 200)"), "54000")

    def test_cancel_and_disconnect(self) -> None:
        with self.server.connect() as holder, self.server.connect() as waiter, ThreadPoolExecutor() as pool:
            holder.execute("CREATE TABLE w (k int); INSERT INTO w VALUES (1)")
            holder.execute("BEGIN; UPDATE w SET k = 2")
            for sql in ("SELECT pg_sleep(100)", "DELETE FROM w", "SELECT count(*) FROM generate_series(1, 100000000000)"):
                result = pool.submit(outcome, waiter, sql)
                while wait([result], 0.2).not_done:
                    waiter.cancel_safe()
                self.assertEqual(result.result(), "57014")
            holder.close()
            self.assertEqual(outcome(waiter, "DELETE FROM w RETURNING k"), [(1,)])

    def test_errors_have_positions(self) -> None:
        cases = ["SELECT 'é', FROM", "SELECT 'é', 1, missing", "SELECT 1; SELECT 2 FROM missing", "SELECT 10 + nothing(1)"]
        with self.server.connect() as ours, self.reference.connect() as reference:
            for sql in [*cases, "SELECT 1 + true", "SELECT 'x'::int", "SELECT 1::nothing"]:
                results = [connection.pgconn.exec_(sql.encode()) for connection in (ours, reference)]
                actual, expected = (result.error_field(psycopg.pq.DiagnosticField.STATEMENT_POSITION) for result in results)
                self.assertEqual(actual, expected, sql)

    def test_row_descriptions_name_their_source(self) -> None:
        with self.server.connect() as connection:
            connection.execute("CREATE TABLE source (a int, b int)")
            [(oid,)] = outcome(connection, "SELECT 'source'::regclass::oid")
            for sql in ("SELECT b, a + 1, a FROM (TABLE source) s", "INSERT INTO source VALUES (1, 2) RETURNING b, a + 1, a"):
                result = connection.pgconn.exec_(sql.encode())
                self.assertEqual([(result.ftable(column), result.ftablecol(column)) for column in range(3)], [(oid, 2), (0, 0), (oid, 1)])

    def test_copy_leaves_out_generated_columns(self) -> None:
        self.server.tool("psql", "-c", "CREATE TABLE doubled (a int, b int GENERATED ALWAYS AS (a * 2) STORED)")
        script = "COPY doubled FROM STDIN;\n5\n\\.\nCOPY doubled TO STDOUT"
        self.assertEqual(self.server.tool("psql", "--quiet", stdin=script), "5\n")

    def test_node_postgres(self) -> None:
        subprocess.run(["node", Path(__file__).with_name("node_client.cjs")], env=self.server.env(), check=True)

    def test_psql_copy(self) -> None:
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        text = 'k,v\n1,"a,""b""\nc"\n2,\n3,""\n'
        (folder / "in").write_text(text)
        script = f"""CREATE TABLE f (k int PRIMARY KEY, v text);
            \\copy f FROM '{folder}/in' (FORMAT csv, HEADER match)
            \\copy f TO '{folder}/binary' BINARY
            TRUNCATE f;
            \\copy f FROM '{folder}/binary' BINARY
            COPY f (k) FROM STDIN;\n4\n\\.
            \\copy (SELECT * FROM f ORDER BY k) TO STDOUT CSV HEADER"""
        self.assertEqual(self.server.tool("psql", "-Xq", "-vON_ERROR_STOP=1", stdin=script), text + "4,\n")


if __name__ == "__main__":
    run_classes()

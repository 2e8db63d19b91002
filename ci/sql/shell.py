"""`corewheel sql`, through pipes and on a pseudo-terminal. psql is the reference for its tables."""

import json
import os
import signal
import socket
import subprocess
import tempfile
import unittest
from pathlib import Path
from typing import ClassVar

from conformance.terminal import CTRL_C, CTRL_D, TAB, Terminal
from judge.polling import TIMEOUT_S, wait_for
from judge.ports import LOOPBACK
from judge.program import COREWHEEL
from judge.sql import SqlServer, outcome
from judge.suite import run_classes

FAILED, USAGE, UNREACHABLE, INTERRUPTED = 1, 2, 6, 130
SET_TITLE = "\x1b]0;title\x07"


class Shell(unittest.TestCase):
    server: ClassVar[SqlServer]
    folder: ClassVar[Path]

    @classmethod
    def setUpClass(cls) -> None:
        cls.folder = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        certificate = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=db -keyout db.key -out db.crt"
        subprocess.run(certificate.split(), cwd=cls.folder, check=True, capture_output=True)
        tls = ("--tls-cert-file", f"{cls.folder}/db.crt", "--tls-key-file", f"{cls.folder}/db.key")
        cls.server = cls.enterClassContext(SqlServer("--threads", "1", *tls))

    def setUp(self) -> None:
        self.connection = self.enterContext(self.server.wait_ready())
        self.connection.execute("DROP TABLE IF EXISTS account; CREATE TABLE account (id int PRIMARY KEY, holder text)")
        self.command = [COREWHEEL, "sql", "-p", str(self.server.port)]
        self.environment = dict(os.environ, XDG_STATE_HOME=str(self.folder), TERM="xterm")

    def sql(self, *arguments: str, stdin: bytes | str = "", status: int = 0, port: int | None = None) -> str:
        """Standard output after a success, and standard error after a failure."""
        command = [COREWHEEL, "sql", "-p", str(port or self.server.port), *arguments]
        given = stdin.encode() if isinstance(stdin, str) else stdin
        done = subprocess.run(command, input=given, capture_output=True, cwd=self.folder, timeout=TIMEOUT_S, check=False)
        self.assertEqual(done.returncode, status, done)
        return (done.stderr if status else done.stdout).decode()

    def ids(self) -> list[int]:
        return [row[0] for row in outcome(self.connection, "SELECT id FROM account ORDER BY id")]

    def wait_sleeping(self) -> None:
        sleeping = "SELECT 1 FROM pg_stat_activity WHERE state = 'active' AND query LIKE 'SELECT pg_sleep%'"
        wait_for("the statement to start", lambda: outcome(self.connection, sleeping))

    def test_output_equals_psql(self) -> None:
        script = r"""
            SELECT E'a\nbb' AS lines, NULL AS nothing, 1.50 AS number, '日本' AS wide, E'x\t\x1b' AS control;
            SELECT n, repeat('x', n) AS text, n * 100 AS last FROM generate_series(1, 12, 11) n; SELECT 1 WHERE false;
            SELECT ';' AS "a;b", $q$ $$; $q$ AS dollars, /* ; /* ; */ */ E'\';' AS escape -- ;
            ;
            BEGIN; INSERT INTO account VALUES (1, 'a') RETURNING id; ROLLBACK
        """
        for flags in ([], ["-A"], ["-t"], ["-qAt"]):
            self.assertEqual(self.sql(*flags, stdin=script), self.server.tool("psql", "-X", *flags, stdin=script), flags)
        expanded = ("-x", "-c", "SELECT n, 'a value of some length' AS a_rather_long_name FROM generate_series(1, 2) n")
        self.assertEqual(self.sql(*expanded), self.server.tool("psql", "-X", *expanded))

    def test_csv_and_json(self) -> None:
        query = """SELECT 1.5 AS n, true AS b, NULL AS z, '' AS e, E'a,"\\n' AS t, '{"k": [1]}'::jsonb AS j"""
        self.assertEqual(self.sql("--csv", "-c", query), self.sql("-c", f"COPY ({query}) TO STDOUT (FORMAT csv, HEADER)"))
        rows = json.loads(self.sql("--json", "-c", "DELETE FROM account", "-c", query))
        self.assertEqual(rows, [{"n": 1.5, "b": True, "z": None, "e": "", "t": 'a,"\n', "j": {"k": [1]}}])

    def test_a_script_stops_at_its_first_error(self) -> None:
        script = "INSERT INTO account VALUES (1);\r\n\r\nSELECT\r\n  nope FROM account;\r\nINSERT INTO account VALUES (2);\r\n"
        (self.folder / "bad.sql").write_text(script, encoding="utf-8-sig", newline="")
        self.assertRegex(self.sql("-1", "-f", "bad.sql", status=FAILED), r"bad.sql:3: ERROR: .*42703.*\nLINE 2:   nope")
        self.assertEqual(self.ids(), [])
        self.assertIn("stdin:1: bad.sql:3", self.sql(stdin="\\i bad.sql\nINSERT INTO account VALUES (3);", status=FAILED))
        self.sql("-c", "INSERT INTO account VALUES (4); SELECT 1 / 0", "-c", "INSERT INTO account VALUES (5)", status=FAILED)
        self.assertIn("unknown command", self.sql(stdin="\\nope\nINSERT INTO account VALUES (6);", status=USAGE))
        self.assertIn("né", self.sql(stdin="SELECT 'né';".encode("utf-16")))
        unfinished = "BEGIN; INSERT INTO account VALUES (7);"
        self.assertIn("rolled back", self.sql("-X", "-v", "ON_ERROR_STOP=1", stdin=unfinished, status=FAILED))
        self.assertEqual(self.ids(), [1])
        (self.folder / "loop.sql").write_text("\\i loop.sql")
        self.assertIn("nested more than 32", self.sql("-f", "loop.sql", status=USAGE))

    def test_a_closed_pipe_does_not_stop_a_script(self) -> None:
        reader, writer = os.pipe()
        os.close(reader)
        self.addCleanup(os.close, writer)
        subprocess.run([*self.command, "-c", "SELECT 1", "-c", "INSERT INTO account VALUES (1)"], stdout=writer, check=True)
        self.assertEqual(self.ids(), [1])

    def test_copy(self) -> None:
        data = "".join(f"{n},holder {n}\n" for n in range(10_000))
        self.assertEqual(self.sql("--tls", "--cacert", "db.crt", "-c", "COPY account FROM STDIN csv", stdin=data), "COPY 10000\n")
        self.sql("-c", "\\copy (SELECT * FROM account ORDER BY id) TO 'the data.csv' csv")
        self.sql("-c", "\\copy missing TO 'the data.csv'", status=FAILED)
        self.assertEqual((self.folder / "the data.csv").read_text(), data)
        script = "DELETE FROM account WHERE id > 1;\n\\copy account TO a.bin (FORMAT binary)\nTRUNCATE account;\n"
        script += "\\copy account FROM a.bin (FORMAT binary)\nCOPY account FROM STDIN;\n7\tit's;\n\\.\nINSERT INTO account VALUES (8)"
        self.sql(stdin=script)
        self.assertIn("22P02", self.sql("-c", "COPY account FROM STDIN csv", stdin=f"x,y\n{data}", status=FAILED))
        dump = self.server.tool("pg_dump", "--clean", "--table", "account")
        self.connection.execute("DELETE FROM account")
        self.sql(stdin=dump)
        self.assertEqual(self.ids(), [0, 1, 7, 8])

    def test_catalog_commands(self) -> None:
        self.connection.execute("CREATE DATABASE shop")
        script = """\\c shop
            CREATE TABLE "Order" (id serial PRIMARY KEY, parent int REFERENCES "Order"); CREATE VIEW recent AS SELECT id FROM "Order";
            CREATE FUNCTION one() RETURNS int LANGUAGE sql AS 'SELECT 1'"""
        self.sql(stdin=script)
        for command, expected in {
            "\\dt": "public|Order|table|default",
            "\\dv public.rec*": "public|recent|view|default",
            "\\di": "public|Order_pkey|index|default",
            "\\ds": "public|Order_id_seq|sequence|default",
            "\\df": "public|one||integer",
            "\\dn": "public|default",
            "\\du def*": "default|t|t",
            "\\l sh?p": "shop|default|UTF8",
        }.items():
            self.assertEqual(self.sql("shop", "-Atc", command), f"{expected}\n")
        described = self.sql("-d", "shop", "-c", '\\d "Order"', "-c", "\\d recent")
        self.assertRegex(described, r"(?s)id +\| integer \| not null \| nextval.*Indexes:.*FOREIGN KEY.*Referenced by:.*Definition:")
        self.assertIn("no relation matches", self.sql("shop", "-c", "\\d order", status=FAILED))

    def test_logins(self) -> None:
        self.connection.execute("CREATE USER app PASSWORD 'p@ss'")
        with self.server.engine.client() as engine:
            engine.call("ACL", "SETUSER", "plain", "on", ">word", "role=read-write")
        who = ("-Atc", "SELECT current_user")
        self.assertEqual(self.sql("-U", "app", "-a", "p@ss", *who), "app\n")
        self.assertEqual(self.sql("--user", "plain", "-a", "word", *who), "plain\n")
        self.assertEqual(self.sql(f"postgres://app:p%40ss@{LOOPBACK}/postgres?sslrootcert=db.crt", *who), "app\n")
        self.assertIn("28P01", self.sql("-U", "app", "-a", "wrong", *who, status=FAILED))
        self.assertIn("needs a password", self.sql("-U", "app", *who, status=FAILED))
        self.assertIn("TLS error", self.sql("--tls", *who, status=UNREACHABLE))
        with Terminal([*self.command, "-U", "app", *who], self.environment) as terminal:
            terminal.until("Password: ")
            terminal.type("p@ss\r")
            self.assertNotIn("p@ss", terminal.until("app\r\n"))

    def test_wrong_ports_say_how_to_start_sql(self) -> None:
        self.assertRegex(self.sql(port=self.server.engine.port, status=UNREACHABLE), "speaks RESP.*--sql-port")
        with socket.socket() as unused:
            unused.bind((LOOPBACK, 0))
            self.assertRegex(self.sql(port=unused.getsockname()[1], status=UNREACHABLE), "nothing listens.*--sql-port")

    def test_ctrl_c_ends_a_script(self) -> None:
        command = [*self.command, "--tls", "--insecure", "-c", "SELECT pg_sleep(600)", "-c", "INSERT INTO account VALUES (1)"]
        with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
            self.addCleanup(process.kill)
            self.wait_sleeping()
            process.send_signal(signal.SIGINT)
            self.assertIn("57014", process.communicate(timeout=TIMEOUT_S)[1])
        self.assertEqual((process.returncode, self.ids()), (INTERRUPTED, []))

    def test_server_text_cannot_control_the_terminal(self) -> None:
        select = f"""SELECT '{SET_TITLE}\x9b' AS "{SET_TITLE}" """
        commands = [select, f"COPY ({select}) TO STDOUT", f"DO $$BEGIN RAISE NOTICE '{SET_TITLE}'; END$$", f"SELECT '{SET_TITLE}'::int"]
        for output in ("aligned", "unaligned", "csv", "json"):
            with Terminal([*self.command, "-o", output, *(f"--command={command}" for command in commands)], self.environment) as terminal:
                self.assertEqual(terminal.ended(), FAILED)
                self.assertRegex(terminal.seen, "(?s)title.*title.*NOTICE.*title.*ERROR.*title")
                self.assertNotRegex(terminal.seen, "[\x1b\x07\x9b]")

    def test_prompt(self) -> None:
        with Terminal(self.command, self.environment) as terminal:

            def enter(text: str, *expected: str) -> None:
                terminal.type(text)
                for pattern in expected:
                    terminal.until(pattern)

            ready = "\n[^\n]*postgres=> "
            terminal.until(ready)
            enter(f"ins{TAB} into acc{TAB} (id, hol{TAB})\r", "postgres-> ")
            enter("values (1, 'a;\r", "postgres'> ")
            enter("b');\r", "INSERT 0 1", ready)
            enter("\\timing\r", "Timing is on", ready)
            enter("COPY account FROM STDIN;\r", r"end with \\\.\)> ")
            enter("\\.\r", "COPY 0", r"Time: [\d.]+ ms", ready)
            enter("BEGIN;\r", r"postgres=\*> ")
            enter("SELECT pg_sleep(600);\r")
            self.wait_sleeping()
            enter(CTRL_C, "57014", "postgres=!> ")
            enter("ROLLBACK;\r", ready)
            enter("CREATE USER typed PASSWORD\r", "postgres-> ")
            enter("'hunter2';\r", "CREATE ROLE", ready)
            enter("\x1b[200~SELECT 1 / 0;\nDELETE FROM account;\x1b[201~\r", "22012", "remaining lines were not run", ready)
            enter("\\c missing\r", "3D000", ready)
            enter("SELECT pg_terminate_backend(pg_backend_pid()), pg_sleep(600);\r", "not connected\\)> ")
            enter("SELECT 6 * 7 \\gx\r", "reconnected", r"\| 42", ready)
            enter(CTRL_D)
            self.assertEqual(terminal.ended(), 0)
            self.assertTrue(terminal.is_restored())
        self.assertEqual(outcome(self.connection, "SELECT holder FROM account"), [("a;\nb",)])
        history = self.folder / "corewheel/sql_history"
        self.assertEqual(history.stat().st_mode & 0o777, 0o600)
        self.assertNotIn("hunter2", history.read_text())
        self.connection.execute("DELETE FROM account")
        with Terminal(self.command, self.environment) as terminal:
            terminal.until(ready)
            # Ctrl-R finds the statement of three lines in the history.
            terminal.type("\x12insert into\r")
            terminal.until("INSERT 0 1")
        self.assertEqual(outcome(self.connection, "SELECT holder FROM account"), [("a;\nb",)])


if __name__ == "__main__":
    run_classes()

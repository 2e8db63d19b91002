"""What outlasts or spans sessions, compared with PostgreSQL: stored settings, database owners and names, shared snapshots, lock waits
and client encodings."""

import concurrent.futures
import contextlib
import unittest
from typing import Any, ClassVar

import psycopg

from judge.polling import wait_for
from judge.sql import Connection, Endpoint, Postgres, SqlServer, outcome

SAMPLES = {"LATIN1": "déjà\x85", "WIN1252": "€ œ", "LATIN5": "ğış", "KOI8R": "привет", "SJIS": "表示 ソ", "GB18030": "中文 🙂"}


class Checks(unittest.TestCase):
    """Each test runs on both servers."""

    server: ClassVar[Endpoint]

    def connect(self, **options: Any) -> Connection:
        return self.enterContext(contextlib.closing(self.server.connect(**options)))

    def setting(self, name: str, **options: Any) -> Any:
        with self.server.connect(**options) as session:
            return session.execute("SELECT setting, source FROM pg_settings WHERE name = %s", [name]).fetchone()

    def test_stored_settings(self) -> None:
        admin = self.connect()
        admin.execute("CREATE DATABASE tuned")
        as_ann = {"dbname": "tuned", "user": "ann", "password": "pw"}
        for statement, expected in [
            ("DO $$ BEGIN EXECUTE 'ALTER DATABASE tuned SET lock_timeout = 1000'; END $$", ("1000", "database")),
            ("ALTER ROLE ann SET lock_timeout = '2s'", ("2000", "user")),
            ("ALTER ROLE ann IN DATABASE tuned SET lock_timeout = '3s'", ("3000", "database user")),
            ("BEGIN; ALTER ROLE ann IN DATABASE tuned RESET ALL; ROLLBACK", ("3000", "database user")),
            ("ALTER ROLE ann IN DATABASE tuned RESET ALL", ("2000", "user")),
        ]:
            admin.execute(statement)
            self.assertEqual(self.setting("lock_timeout", **as_ann), expected, statement)
        self.assertEqual(self.setting("lock_timeout", options="-c lock_timeout=9", **as_ann), ("9", "client"))
        self.assertEqual(self.setting("lock_timeout"), ("0", "default"))
        self.assertEqual(outcome(admin, "SELECT rolconfig FROM pg_roles WHERE rolname = 'ann'"), [(["lock_timeout=2s"],)])
        self.assertEqual(outcome(admin, "ALTER DATABASE tuned SET lock_timeout = 'soon'"), "22023")
        self.assertEqual(outcome(admin, "ALTER DATABASE nosuch SET lock_timeout = 1"), "3D000")

        with self.server.connect(**as_ann) as ann:
            self.assertEqual(outcome(ann, "ALTER ROLE ann RESET lock_timeout"), "ALTER ROLE")
            for denied in ["ROLE ann SET session_replication_role = replica", "DATABASE tuned RESET ALL", "ROLE ALL SET work_mem = 999"]:
                self.assertEqual(outcome(ann, f"ALTER {denied}"), "42501", denied)
        admin.execute("DROP DATABASE tuned")
        self.assertEqual(outcome(admin, "TABLE pg_db_role_setting"), [])

    def test_owner_and_name_of_a_database(self) -> None:
        admin = self.connect()
        admin.execute("CREATE DATABASE first")
        admin.execute("ALTER DATABASE first OWNER TO ann")
        with self.server.connect(dbname="first", user="ann", password="pw") as ann:
            ann.execute("CREATE TABLE t AS SELECT 1 AS n")
        admin.execute("ALTER DATABASE first RENAME TO second")
        self.assertEqual(outcome(admin, "ALTER DATABASE second RENAME TO postgres"), "42P04")
        self.assertEqual(outcome(admin, "SELECT pg_get_userbyid(datdba) FROM pg_database WHERE datname = 'second'"), [("ann",)])
        self.assertEqual(outcome(self.connect(dbname="second"), "SELECT current_database(), n FROM second.public.t"), [("second", 1)])

    def test_an_exported_snapshot_is_shared(self) -> None:
        exporter, importer, writer = self.connect(), self.connect(), self.connect()
        writer.execute("CREATE TABLE shared AS SELECT 1 AS n")
        exporter.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
        [(snapshot,)] = outcome(exporter, "SELECT pg_export_snapshot()")
        writer.execute("INSERT INTO shared VALUES (2); CREATE TABLE too_late ()")
        imports = f"SET TRANSACTION SNAPSHOT '{snapshot}'"
        for start, code in [("BEGIN", "0A000"), ("BEGIN ISOLATION LEVEL REPEATABLE READ; TABLE shared", "25001")]:
            self.assertEqual(outcome(importer, f"{start}; {imports}"), code)
            importer.execute("ROLLBACK")
        importer.execute(f"BEGIN ISOLATION LEVEL REPEATABLE READ; {imports}")
        exporter.execute("COMMIT")
        self.assertEqual(outcome(importer, "TABLE shared"), [(1,)])
        self.assertEqual(outcome(importer, "SELECT FROM pg_class WHERE relname = 'too_late'"), [])
        self.assertEqual(outcome(exporter, f"BEGIN ISOLATION LEVEL REPEATABLE READ; {imports}"), "22023")

    def test_blockers_are_reported(self) -> None:
        holder, waiter, observer = self.connect(), self.connect(), self.connect()
        holder.execute("CREATE TABLE contended AS SELECT 1 AS n")
        waiting = waiter.info.backend_pid
        for statement in ["UPDATE contended SET n = 2", "SELECT pg_advisory_xact_lock(1)"]:
            holder.execute(f"BEGIN; {statement}")
            with concurrent.futures.ThreadPoolExecutor() as pool:
                blocked = pool.submit(waiter.execute, statement)
                try:
                    blockers = wait_for("a blocker", lambda: outcome(observer, f"SELECT pg_blocking_pids({waiting})")[0][0])
                    ungranted = outcome(observer, "SELECT pid FROM pg_locks WHERE NOT granted")
                finally:
                    holder.execute("COMMIT")
                blocked.result()
            self.assertEqual((blockers, ungranted), ([holder.info.backend_pid], [(waiting,)]), statement)

    def test_client_encodings(self) -> None:
        reader = self.connect()
        reader.execute("CREATE TABLE texts (t text)")
        for encoding, text in SAMPLES.items():
            with self.subTest(encoding), self.server.connect(client_encoding=encoding) as session:
                session.execute(f"TRUNCATE texts; INSERT INTO texts VALUES ('{text}')")
                session.execute("INSERT INTO texts VALUES (%t), (%b), ((%b::text[])[1])", [text, text, [text]])
                with session.cursor().copy("COPY texts FROM STDIN") as copy:
                    for byte in f"{text}\n".encode(session.info.encoding):
                        copy.write(bytes([byte]))
                self.assertEqual(outcome(reader, "TABLE texts"), [(text,)] * 5)
                for is_binary in (False, True):
                    cursor = session.execute(f'SELECT t AS "{text}" FROM texts', binary=is_binary)
                    self.assertEqual(([column.name for column in cursor.description or []], cursor.fetchone()), ([text], (text,)))
                self.assertEqual(session.execute("SELECT ARRAY[t] FROM texts", binary=True).fetchone(), ([text],))
                with session.cursor().copy("COPY texts TO STDOUT") as copy:
                    self.assertEqual(b"".join(copy).decode(session.info.encoding), f"{text}\n" * 5)
                with self.assertRaisesRegex(psycopg.errors.UndefinedTable, text):
                    session.execute(f'TABLE "{text}"')
        self.assertEqual(outcome(reader, "SET client_encoding = nosuch"), "22023")
        reader.execute("SET client_encoding = latin1")
        self.assertEqual(outcome(reader, "TABLE texts"), "22P05")

    def test_an_idle_session_ends(self) -> None:
        observer, idle = (self.connect(), self.connect(options="-c idle_session_timeout=50"))
        wait_for("its end", lambda: outcome(observer, f"SELECT FROM pg_stat_activity WHERE pid = {idle.info.backend_pid}") == [])


class Ours(Checks):
    @classmethod
    def setUpClass(cls) -> None:
        cls.server = cls.enterClassContext(SqlServer())
        with cls.server.engine.client() as engine:
            engine.call("ACL", "SETUSER", "ann", "on", ">pw", "role=read-write")


class Reference(Checks):
    @classmethod
    def setUpClass(cls) -> None:
        cls.server = cls.enterClassContext(Postgres())
        with cls.server.connect() as connection:
            connection.execute("CREATE USER ann")


if __name__ == "__main__":
    unittest.main(argv=["server_state", "Ours", "Reference"])

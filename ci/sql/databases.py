"""What belongs to the whole server: copies of databases, and the limits on a role's logins."""

import contextlib
import unittest
from typing import ClassVar

import psycopg

from judge.polling import wait_for
from judge.sql import Connection, SqlServer, outcome
from judge.suite import run_classes

CONTENTS = """
CREATE TYPE mood AS ENUM ('sad', 'glad');
CREATE TABLE item (id serial PRIMARY KEY, name text UNIQUE, mood mood DEFAULT 'glad');
CREATE TABLE log (line text);
CREATE VIEW names AS SELECT name FROM item ORDER BY name;
INSERT INTO item (name) VALUES ('B'), ('a');
INSERT INTO log SELECT n FROM generate_series(1, 3000) n;
COMMENT ON DATABASE original IS 'Only its own'"""


class Databases(unittest.TestCase):
    server: ClassVar[SqlServer]

    @classmethod
    def setUpClass(cls) -> None:
        cls.server = cls.enterClassContext(SqlServer())

    def connect(self, **options: str) -> Connection:
        return self.enterContext(contextlib.closing(self.server.connect(**options)))

    def test_a_copy_has_the_contents_and_is_independent(self) -> None:
        admin = self.connect()
        admin.execute("CREATE DATABASE original LOCALE 'en_US.UTF-8'")
        original = self.connect(dbname="original")
        original.execute(CONTENTS)
        original.execute("BEGIN; INSERT INTO log VALUES ('uncommitted')")
        admin.execute("CREATE DATABASE copy TEMPLATE original")
        original.execute("COMMIT")
        copy = self.connect(dbname="copy")
        self.assertEqual(outcome(copy, "INSERT INTO item (name) VALUES ('c') RETURNING id, mood"), [(3, "glad")])
        self.assertEqual(outcome(copy, "INSERT INTO item (name) VALUES ('a')"), "23505")
        copy.execute("INSERT INTO log SELECT * FROM log; CREATE TABLE more AS TABLE item")
        self.assertEqual(outcome(original, "TABLE names"), [("a",), ("B",)])
        self.assertEqual(outcome(copy, "SELECT shobj_description(oid, 'pg_database') FROM pg_database WHERE datname = 'copy'"), [(None,)])
        self.assertEqual(outcome(admin, "CREATE DATABASE other TEMPLATE original LOCALE 'C'"), "22023")
        self.assertEqual(outcome(admin, "CREATE DATABASE other TEMPLATE nothing"), "3D000")
        admin.execute("CREATE USER stranger CREATEDB PASSWORD 'pw'")
        self.assertEqual(outcome(self.connect(user="stranger", password="pw"), "CREATE DATABASE other TEMPLATE original"), "42501")
        admin.execute("DROP DATABASE original (FORCE)")
        self.server.restart()
        with self.server.wait_ready("copy") as copy:
            self.assertEqual(outcome(copy, "TABLE names"), [("a",), ("B",), ("c",)])
            self.assertEqual(outcome(copy, "SELECT count(*), (SELECT count(*) FROM more) FROM log"), [(6000, 3)])

    def test_login_limits(self) -> None:
        admin = self.connect()
        admin.execute("CREATE USER guest PASSWORD 'pw' CONNECTION LIMIT 1 VALID UNTIL '2100-01-01'")
        limits = "SELECT rolconnlimit, extract(year FROM rolvaliduntil)::int, rolconfig FROM pg_roles WHERE rolname = 'guest'"
        self.assertEqual(outcome(admin, limits), [(1, 2100, None)])
        first = self.connect(user="guest", password="pw")
        self.assertEqual(outcome(first, "ALTER ROLE guest CONNECTION LIMIT -1"), "42501")
        with self.assertRaisesRegex(psycopg.OperationalError, "too many connections for role"):
            self.connect(user="guest", password="pw")
        first.close()

        def logs_in() -> bool:
            with contextlib.suppress(psycopg.OperationalError), self.server.connect(user="guest", password="pw"):
                return True
            return False

        wait_for("the end of the first session", logs_in)
        admin.execute("ALTER ROLE guest CONNECTION LIMIT -1 VALID UNTIL '2001-01-01'")
        with self.assertRaisesRegex(psycopg.OperationalError, "has expired"):
            self.connect(user="guest", password="pw")
        admin.execute("ALTER ROLE guest VALID UNTIL 'infinity'")
        self.assertTrue(logs_in())
        admin.execute("CREATE DATABASE elsewhere")
        admin.execute("ALTER ROLE guest NOLOGIN")
        self.assertEqual(outcome(admin, "SELECT rolcanlogin FROM pg_roles WHERE rolname = 'guest'"), [(False,)])
        for database in ("postgres", "elsewhere"):
            with self.assertRaisesRegex(psycopg.OperationalError, "is not permitted to log in"):
                self.server.connect(dbname=database, user="guest", password="pw")
        admin.execute("ALTER ROLE guest LOGIN")
        self.assertTrue(logs_in())

    def test_copy_with_a_condition(self) -> None:
        session = self.connect()
        session.execute("CREATE TABLE filtered (a int, b int DEFAULT 5)")
        with session.cursor().copy("COPY filtered (a) FROM STDIN WHERE a < b") as rows:
            rows.write("1\n9\n\\N\n")
        self.assertEqual(outcome(session, "TABLE filtered"), [(1, 5)])


if __name__ == "__main__":
    run_classes()

"""The SQL data of every release in ci/fixtures/released gives the replies that the release gave."""

import tempfile
import unittest
from pathlib import Path

from e2e.released import RELEASES, is_query, member_flags, unpack
from judge.ports import reserve_ports
from judge.program import durable_server
from judge.sql import Endpoint, outcome
from judge.suite import run_classes


class ReleasedData(unittest.TestCase):
    def test_services(self) -> None:
        for archive in self.archives("services.tar.xz"):
            with self.subTest(release=archive.parent.name), tempfile.TemporaryDirectory() as scratch:
                expected = unpack(archive, Path(scratch))
                for name, flags in (("standalone", []), ("member", member_flags())):
                    queries = {query: reply for query, reply in expected[name].items() if is_query(query)}
                    self.check_queries(Path(scratch, name), flags, queries)

    def test_features(self) -> None:
        for archive in self.archives("features.tar.xz"):
            with self.subTest(release=archive.parent.name), tempfile.TemporaryDirectory() as scratch:
                expected = unpack(archive, Path(scratch))
                self.check_queries(Path(scratch, "standalone"), expected["flags"], expected["queries"])

    def test_a_released_member_accepts_newer_definitions(self) -> None:
        scratch = Path(self.enterContext(tempfile.TemporaryDirectory()))
        unpack(RELEASES / "9c5a79c/services.tar.xz", scratch)
        endpoint = Endpoint(reserve_ports())
        self.enterContext(durable_server(scratch / "member", 2, *member_flags(), "--sql-port", str(endpoint.port)))
        session = self.enterContext(endpoint.wait_ready())
        session.execute("""CREATE EXTENSION IF NOT EXISTS citext; CREATE SCHEMA s; CREATE TABLE s.t (name citext, data bytea);
            CREATE FUNCTION s.f() RETURNS int LANGUAGE sql AS 'SELECT 1'; CREATE VIEW s.old AS SELECT max(name) FROM s.t;
            REVOKE ALL ON s.t FROM PUBLIC; GRANT ALL ON s.t TO CURRENT_USER; SELECT strpos(name, 'a') FROM s.t""")
        statements = [
            "CREATE INDEX ON s.t (strpos(name, 'a'))",
            "CREATE TABLE s.typed (path jsonpath, at timetz)",
            'CREATE TABLE s.collated (name text COLLATE "de-x-icu")',
            "CREATE INDEX ON s.t (get_bit(data, 0))",
            'CREATE INDEX ON s.t (name COLLATE "de-x-icu")',
            "CREATE VIEW s.tied AS SELECT data FROM s.t ORDER BY 1 FETCH FIRST ROW WITH TIES",
            "CREATE ROLE limited CONNECTION LIMIT 1",
            "CREATE DATABASE english LOCALE 'en_US.UTF-8'",
            "CREATE VIEW s.new AS SELECT max(data) FROM s.t",
            *(f"REVOKE ALL ON {target} FROM CURRENT_USER" for target in ("s.t", "FUNCTION s.f", "SCHEMA s")),
            "ALTER DEFAULT PRIVILEGES REVOKE DELETE ON TABLES FROM CURRENT_USER",
        ]
        for sql in statements:
            session.execute(sql)
        self.assertEqual(outcome(session, "SELECT upper('é'), 'É'::citext = 'é', 'a' < 'B'"), [("é", False, False)])

    def archives(self, name: str) -> list[Path]:
        found = sorted(RELEASES.glob(f"*/{name}"))
        self.assertTrue(found, f"no release has {name}")
        return found

    def check_queries(self, directory: Path, flags: list[str], queries: dict[str, str]) -> None:
        """Opens the released files, and then this build's snapshot of them on another number of cores."""
        self.assertTrue(queries)
        for cores in (2, 3):
            endpoint = Endpoint(reserve_ports())
            with durable_server(directory, cores, *flags, "--sql-port", str(endpoint.port)) as server:
                endpoint.wait_ready().close()
                for query, reply in queries.items():
                    actual = endpoint.tool("psql", "-XAt", "-d", "options=-ctimezone=UTC client_encoding=UTF8", "-c", query)
                    self.assertEqual(actual, reply, f"{directory.name} on {cores} cores: {query}")
                with server.client(timeout=60) as client:
                    self.assertEqual(client.call("SAVE"), b"OK")


if __name__ == "__main__":
    run_classes()

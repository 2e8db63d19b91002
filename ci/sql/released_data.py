"""The SQL data of every release in ci/fixtures/released gives the replies that the release gave."""

import sys
import tempfile
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
from e2e.released import RELEASES, is_query, member_flags, serve, unpack
from judge.replica_set import reserve_ports
from judge.sql import Endpoint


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

    def archives(self, name: str) -> list[Path]:
        found = sorted(RELEASES.glob(f"*/{name}"))
        self.assertTrue(found, f"no release has {name}")
        return found

    def check_queries(self, directory: Path, flags: list[str], queries: dict[str, str]) -> None:
        """Opens the released files, and then this build's snapshot of them on another number of cores."""
        self.assertTrue(queries)
        for cores in (2, 3):
            endpoint = Endpoint(reserve_ports())
            with serve(directory, cores, *flags, "--sql-port", str(endpoint.port)) as server:
                endpoint.wait_ready().close()
                for query, reply in queries.items():
                    actual = endpoint.tool("psql", "-XAt", "-d", "options=-ctimezone=UTC client_encoding=UTF8", "-c", query)
                    self.assertEqual(actual, reply, f"{directory.name} on {cores} cores: {query}")
                with server.client(timeout=60) as client:
                    self.assertEqual(client.call("SAVE"), b"OK")


if __name__ == "__main__":
    unittest.main(argv=sys.argv[:1])

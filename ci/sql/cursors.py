"""Cursors compute rows on demand, and go on seeing what their statement saw. Compared with PostgreSQL."""

import random
import unittest
from collections.abc import Iterable
from typing import ClassVar

from judge.sql import Postgres, SqlServer, outcome
from judge.suite import run_classes

SETUP = """DROP TABLE IF EXISTS t; CREATE TABLE t (k int PRIMARY KEY, v int); CREATE INDEX ON t (v);
    INSERT INTO t SELECT g, -g FROM generate_series(1, 5000) g"""
QUERIES = [
    "SELECT * FROM t ORDER BY k",
    "SELECT * FROM t ORDER BY v",
    "SELECT a.k, b.v FROM t a JOIN t b ON b.k = a.k + 1 ORDER BY a.k",
]


class Cursors(unittest.TestCase):
    ours: ClassVar[SqlServer]
    reference: ClassVar[Postgres]

    @classmethod
    def setUpClass(cls) -> None:
        cls.ours = cls.enterClassContext(SqlServer("--sql-query-memory-mb", "16"))
        cls.reference = cls.enterClassContext(Postgres())

    def compare(self, script: Iterable[str]) -> None:
        """A statement that starts with `other:` runs in a second session."""
        sessions = [[self.enterContext(server.wait_ready()) for _ in range(2)] for server in (self.ours, self.reference)]
        for sql in [SETUP, *script, "ROLLBACK"]:
            ours, expected = (outcome(pair[sql.startswith("other:")], sql.removeprefix("other:")) for pair in sessions)
            self.assertTrue(ours == expected, f"{sql}: {str(ours)[-200:]} instead of {str(expected)[-200:]}")

    def test_later_writes_are_invisible_and_earlier_ones_visible(self) -> None:
        for query in QUERIES:
            before = ["BEGIN", "UPDATE t SET v = 7 WHERE k = 4900", f"DECLARE c CURSOR FOR {query}", "FETCH 3 c"]
            changes = ["DELETE FROM t WHERE k IN (10, 4900, 4950)", "other:UPDATE t SET v = 9 WHERE k IN (20, 4990)"]
            self.compare([*before, *changes, "SAVEPOINT s", "FETCH 1500 c", "ROLLBACK TO s", "SELECT sum(v) FROM t", "FETCH ALL c"])

    def test_scrolling(self) -> None:
        rng, directions = random.Random(1), ["FORWARD", "BACKWARD", "ABSOLUTE", "RELATIVE"]
        for query in QUERIES:
            counts = rng.choices([0, 1, -1, 7, 1024, -1500, 6000], k=40)
            steps = [f"{rng.choice(['FETCH', 'MOVE'])} {rng.choice(directions)} {count} c" for count in counts]
            self.compare(["BEGIN", f"DECLARE c SCROLL CURSOR FOR {query}", *steps])
        self.compare(["BEGIN", f"DECLARE c NO SCROLL CURSOR FOR {QUERIES[0]}", "FETCH 2 c", "FETCH PRIOR c"])

    def test_an_error_surfaces_when_its_row_is_fetched(self) -> None:
        declare = "DECLARE c CURSOR FOR SELECT 1 / (k - 4999) FROM t ORDER BY k"
        self.compare(["BEGIN", declare, "FETCH 5 c", "SAVEPOINT s", "FETCH ALL c", "ROLLBACK TO s", "FETCH c"])

    def test_fetched_rows_count_as_serializable_reads(self) -> None:
        begin = "BEGIN ISOLATION LEVEL SERIALIZABLE"
        skew = f"other:{begin}; UPDATE t SET v = (SELECT v FROM t WHERE k = 1) WHERE k = 4999; COMMIT"
        self.compare([begin, f"DECLARE c CURSOR FOR {QUERIES[0]}", "MOVE ALL c", "UPDATE t SET v = 0 WHERE k = 1", skew, "COMMIT"])

    def test_each_fetch_has_its_own_timeout(self) -> None:
        declare = "DECLARE c NO SCROLL CURSOR FOR SELECT generate_series(1, 1000000000000)"
        self.compare(["BEGIN", declare, "FETCH 2 c", "SET statement_timeout = 200", "MOVE ALL c"])

    def test_only_a_scroll_cursor_must_fit_in_memory(self) -> None:
        with self.ours.wait_ready() as connection:
            for option, expected in (("", ["MOVE 40000", "55000"]), ("SCROLL", ["53200", "25P02"])):
                connection.execute(f"BEGIN; DECLARE c {option} CURSOR FOR SELECT repeat('x', 1000) || g FROM generate_series(1, 40000) g")
                self.assertEqual([outcome(connection, sql) for sql in ("MOVE ALL c", "FETCH FIRST c")], expected)
                connection.execute("ROLLBACK")


if __name__ == "__main__":
    run_classes()

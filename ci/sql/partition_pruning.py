"""A statement visits no more partitions than on PostgreSQL, and gives the same result. `--verbose` prints the counts."""

import random
import re
import sys
import unittest
from collections.abc import Iterator
from typing import Any, ClassVar

from judge.sql import Connection, Postgres, SqlServer
from judge.suite import QUICK, run_classes

PARTITIONS = 40
# What a statement may spend regardless of its partitions, which includes planning, and for each that it reads.
FIXED_REQUESTS, REQUESTS_PER_PARTITION = 14, 2
BACKGROUND_REQUESTS = {"finish", "renew", "stores", "sweep"}
COLUMNS = "(a int, b int, c int)"
STATEMENTS = [
    "SELECT * FROM ranged WHERE a = 55",
    "SELECT * FROM ranged WHERE a BETWEEN 50 AND 69",
    "SELECT * FROM ranged WHERE a IN (5, 55, 9999)",
    "SELECT * FROM ranged WHERE a < 10 OR a >= 390",
    "SELECT * FROM ranged WHERE (a = 5 AND b = 1) OR (a = 55 AND b = 3)",
    "SELECT * FROM ranged WHERE (a, b) IN ((5, 1), (55, 3))",
    "SELECT * FROM ranged WHERE NOT a >= 10",
    "SELECT * FROM ranged WHERE a = (SELECT 55)",
    "SELECT * FROM ranged WHERE a > NULL",
    "SELECT count(*) FROM ranged WHERE a < 10 OR a >= 390 GROUP BY b",
    "SELECT * FROM ranged WHERE c = 7",
    "SELECT a FROM ranged ORDER BY a LIMIT 5",
    "SELECT a FROM ranged WHERE a < 205 ORDER BY a DESC LIMIT 15",
    "SELECT * FROM ranged ORDER BY c DESC LIMIT 5",
    "SELECT max(a) FROM ranged",
    "SELECT r.a FROM ranged r JOIN plain p ON p.a = r.b ORDER BY r.a LIMIT 5",
    "SELECT * FROM plain p JOIN ranged r ON r.a = p.b WHERE p.a = 55",
    "SELECT * FROM ranged r JOIN hashed h ON h.a = r.a WHERE r.a = 55",
    "SELECT * FROM plain p LEFT JOIN hashed h ON h.a = p.a WHERE p.a = 55",
    "SELECT * FROM hashed WHERE a IN (SELECT b FROM plain WHERE a = 55)",
    "UPDATE ranged SET b = b WHERE a < 5 OR a >= 395",
    "DELETE FROM ranged WHERE (a = 5 OR a > 395) AND b < 0",
    "UPDATE ranged r SET b = r.b FROM plain p WHERE p.a = 55 AND r.a = p.a",
    "EXECUTE by_keys(5, 55)",
    "EXECUTE optional(55)",
    "SELECT * FROM listed WHERE a IS NULL",
    "SELECT * FROM listed WHERE a IS NULL OR a = 3",
    "SELECT * FROM listed WHERE a = 9999",
    "SELECT * FROM listed WHERE a < 4 AND a NOT IN (0, 1)",
    "SELECT a FROM listed WHERE a IN (1, 5, 9, 20, 30, 31, 32, 33, 34, 35, 36, 37) ORDER BY a DESC LIMIT 2",
    "SELECT * FROM hashed WHERE a IN (5, 55)",
    f"SELECT * FROM hashed WHERE a IN {tuple(range(30))}",
    f"SELECT * FROM nested WHERE a IN {tuple(range(0, 400, 40))} AND b IN (0, 1)",
    "SELECT * FROM hashed WHERE a IS NULL",
    "SELECT * FROM hashed ORDER BY c LIMIT 5",
    "SELECT * FROM hashed_pairs WHERE a = 55 AND b = 3",
    "SELECT * FROM pairs WHERE a = 1 AND b = 55",
    "SELECT * FROM pairs WHERE a = 1 AND b >= 380",
    "SELECT a, b FROM pairs WHERE a = 1 AND b > 0 ORDER BY a, b LIMIT 5",
    "SELECT * FROM nested WHERE a = 55 AND b = 3",
    "SELECT * FROM nested WHERE b = 3 AND (a < 10 OR a > 390)",
    "SELECT a FROM nested ORDER BY a DESC LIMIT 5",
]
# Bounds with gaps, open ends, interleaved lists and NULLs.
IRREGULAR = {
    "RANGE (a)": ["FROM (MINVALUE) TO (1)", "FROM (1) TO (3)", "FROM (4) TO (5)", "FROM (5) TO (7)"],
    "RANGE (a, b)": ["FROM (0, MINVALUE) TO (1, 3)", "FROM (1, 3) TO (1, 5)", "FROM (1, 6) TO (3, MAXVALUE)", "FROM (5, 2) TO (9, 0)"],
    "LIST (a)": ["IN (0, 1)", "IN (2, 5)", "IN (3, NULL)", "IN (4)", "IN (7)"],
    "HASH (a, b)": [f"WITH (MODULUS 4, REMAINDER {remainder})" for remainder in range(4)],
}
CONDITIONS = ("b IS NULL", "a IS NULL", "a >= 1 AND a < 3", "a <= 4 AND a > 0", "a = 1 AND b > 4", "a IN (1, 5) AND b = 4", "a <> 4")


def partitioned(name: str, key: str, bounds: list[str], has_default: bool = False) -> list[str]:
    clauses = [f"FOR VALUES {bound}" for bound in bounds] + ["DEFAULT"] * has_default
    parts = [f"CREATE TABLE {name}_{number} PARTITION OF {name} {clause}" for number, clause in enumerate(clauses)]
    return [f"CREATE TABLE {name} {COLUMNS} PARTITION BY {key}", *parts]


def schema() -> Iterator[str]:
    numbers = range(PARTITIONS)
    hashes = [f"WITH (MODULUS {PARTITIONS}, REMAINDER {n})" for n in numbers]
    yield from partitioned("ranged", "RANGE (a)", [f"FROM ({10 * n}) TO ({10 * n + 10})" for n in numbers])
    yield from partitioned("listed", "LIST (a)", ["IN (NULL)", *(f"IN ({n})" for n in numbers)], has_default=True)
    yield from partitioned("hashed", "HASH (a)", hashes)
    yield from partitioned("hashed_pairs", "HASH (a, b)", hashes)
    yield from partitioned("pairs", "RANGE (a, b)", [f"FROM (1, {10 * n}) TO (1, {10 * n + 10})" for n in numbers])
    yield f"CREATE TABLE nested {COLUMNS} PARTITION BY RANGE (a); CREATE TABLE plain {COLUMNS}"
    for n in range(10):
        yield f"CREATE TABLE nested_{n} PARTITION OF nested FOR VALUES FROM ({40 * n}) TO ({40 * n + 40}) PARTITION BY LIST (b)"
        yield from (f"CREATE TABLE nested_{n}_{b} PARTITION OF nested_{n} FOR VALUES IN ({b})" for b in range(4))
    values = {"pairs": "1, g % 400", "listed": "nullif(g % 42, 41), g % 4", "plain": "g, g % 4"}
    for table in ("ranged", "listed", "hashed", "hashed_pairs", "pairs", "nested", "plain"):
        yield f"INSERT INTO {table} SELECT {values.get(table, 'g % 400, g % 4')}, g FROM generate_series(0, 1599) g"
        yield f"CREATE INDEX ON {table} (a, b)"
    yield "CREATE INDEX ON ranged (c); CREATE INDEX ON hashed (c); ANALYZE"
    yield "PREPARE by_keys AS SELECT * FROM ranged WHERE a = $1 OR a BETWEEN $2 AND $2 + 1"
    yield "PREPARE optional(int) AS SELECT * FROM ranged WHERE $1 IS NULL OR a = $1"


def scanned(connection: Connection, sql: str) -> set[str]:
    """The partitions that a statement reads, according to its plan."""

    def visit(node: dict[str, Any]) -> Iterator[str]:
        if "Scan" in node["Node Type"] and node.get("Actual Loops") and re.search(r"_\d+$", node.get("Relation Name", "")):
            yield node["Relation Name"]
        for child in node.get("Plans", []):
            yield from visit(child)

    [([plan],)] = connection.execute(f"EXPLAIN (ANALYZE, FORMAT JSON) {sql}").fetchall()
    return set(visit(plan["Plan"]))


def result(connection: Connection, sql: str) -> object:
    cursor = connection.execute(sql, prepare=False)
    rows = cursor.fetchall() if cursor.description else []
    return cursor.statusmessage, rows if "ORDER BY" in sql else sorted(rows, key=repr)


def random_condition(rng: random.Random, depth: int = 2) -> str:
    if depth and rng.random() < 0.7:
        parts = [random_condition(rng, depth - 1) for _ in range(2)]
        return rng.choice(["({} AND {})"] * 3 + ["({} OR {})"] * 2 + ["NOT ({} OR {})"]).format(*parts)
    first, second = (rng.choice([*range(8), *range(8), "NULL"]) for _ in range(2))
    tests = [f"{operator} {first}" for operator in ("=", "=", "=", "<", "<=", ">", ">=", "<>")]
    tests += ["IS NULL", "IS NOT NULL", f"IN ({first}, {second})", f"NOT IN ({first}, {second})", f"BETWEEN {first} AND {second}"]
    return f"{rng.choice('aab')} {rng.choice(tests)}"


class Pruning(unittest.TestCase):
    server: ClassVar[SqlServer]
    ours: ClassVar[Connection]
    reference: ClassVar[Connection]

    @classmethod
    def setUpClass(cls) -> None:
        cls.server = cls.enterClassContext(SqlServer())
        cls.ours = cls.enterClassContext(cls.server.connect())
        # The tables are small, but should be read as large ones would be.
        postgres = Postgres("enable_seqscan=off", "enable_hashjoin=off", "enable_mergejoin=off", "jit=off")
        cls.reference = cls.enterClassContext(cls.enterClassContext(postgres).connect())

    def run_on_both(self, statements: list[str]) -> None:
        for connection in (self.ours, self.reference):
            connection.execute("; ".join(statements))

    def requests(self, sql: str) -> int:
        """The least of two runs, because samples expire."""
        counts = []
        with self.server.engine.client() as engine:
            for _ in range(2):
                engine.call("CONFIG", "RESETSTAT")
                result(self.ours, sql)
                statistics = str(engine.call("INFO", "commandstats"))
                calls = re.findall(r"cmdstat_sql\.(\w+):calls=(\d+)", statistics)
                counts.append(sum(int(count) for name, count in calls if name not in BACKGROUND_REQUESTS))
        return min(counts)

    def test_requests_depend_on_the_partitions_that_can_match(self) -> None:
        self.run_on_both(list(schema()))
        for sql in STATEMENTS:
            with self.subTest(sql):
                self.assertEqual(result(self.ours, sql), result(self.reference, sql))
                partitions, requests = len(scanned(self.reference, sql)), self.requests(sql)
                if "--verbose" in sys.argv:
                    print(f"{requests:4} requests, {partitions:2} partitions on PostgreSQL: {sql}")
                self.assertLessEqual(requests, FIXED_REQUESTS + REQUESTS_PER_PARTITION * partitions)

    def test_random_conditions(self) -> None:
        for number, (key, bounds) in enumerate(IRREGULAR.items()):
            table = f"irregular{number}"
            rows = "SELECT nullif(g / 9, 8), nullif(g % 9, 8), g * 7 % 81 FROM generate_series(0, 80) g"
            indexes = [f"CREATE INDEX ON {table} ({columns})" for columns in ("a, b", "c")]
            self.run_on_both([*partitioned(table, key, bounds, "HASH" not in key), f"INSERT INTO {table} {rows}", *indexes])
            rng = random.Random(number)
            for _ in range(12 if QUICK else 500):
                query = f"SELECT * FROM {table} WHERE {random_condition(rng)}"
                order = rng.choice(["a, b", "a DESC, b DESC", "c", "c DESC"])
                for sql in (query, f"{query} ORDER BY {order} LIMIT {rng.randint(1, 30)} OFFSET {rng.randint(0, 2)}"):
                    self.assertEqual(result(self.ours, sql), result(self.reference, sql), sql)
            for condition in CONDITIONS:
                query = f"SELECT * FROM {table} WHERE {condition}"
                self.assertLessEqual(scanned(self.ours, query), scanned(self.reference, query), query)

    def test_order_with_unusual_partitions(self) -> None:
        """One has its columns in another order, and another lacks the index."""
        bounds = ["FROM (0) TO (100)", "FROM (100) TO (200)"]
        attached = "CREATE TABLE odd_2 (c int, b int, a int); ALTER TABLE odd ATTACH PARTITION odd_2 FOR VALUES FROM (200) TO (300)"
        indexes = [f"CREATE INDEX ON {table} ({column})" for table in ("ONLY odd", "odd_0", "odd_2") for column in "ac"]
        rows = "INSERT INTO odd SELECT g % 300, g % 7, g * 13 % 9000 FROM generate_series(0, 8999) g"
        self.run_on_both([*partitioned("odd", "RANGE (a)", bounds), attached, rows, *indexes])
        for sql in [
            "SELECT a FROM odd WHERE b = 1 ORDER BY a DESC LIMIT 700",
            "SELECT * FROM odd ORDER BY c LIMIT 8500",
            "SELECT b FROM odd WHERE b > (SELECT 4) ORDER BY c DESC LIMIT 50",
            "SELECT * FROM odd ORDER BY c LIMIT 5 FOR UPDATE SKIP LOCKED",
            "SELECT min(c) FROM odd",
        ]:
            self.assertEqual(result(self.ours, sql), result(self.reference, sql), sql)


if __name__ == "__main__":
    run_classes(quick=["Pruning.test_random_conditions", "Pruning.test_order_with_unusual_partitions"])

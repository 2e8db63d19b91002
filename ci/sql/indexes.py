"""Index methods, exclusion constraints and concurrent builds.

Generated statements run on PostgreSQL and on two copies of a table here, one with indexes and one without. All three must agree.
"""

import contextlib
import itertools
import random
import sys
import unittest
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import ClassVar

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
from judge.sql import Connection, Postgres, SqlServer, outcome

QUICK = "--quick" in sys.argv
SEEDS = range(1 if QUICK else 8)
STATEMENTS = 70 if QUICK else 300
Generator = Callable[[random.Random], str]


def one_of(*choices: object) -> Generator:
    return lambda rng: str(rng.choice(choices))


@dataclass
class Case:
    """A table `t`. In a condition, `{name}` stands for a new value from the generator of that name."""

    columns: dict[str, str]
    values: dict[str, Generator]
    # Each variant is tested on its own.
    indexes: Sequence[str]
    # With every variant, each of these must use an index.
    indexed: Sequence[str]
    others: Sequence[str] = ()
    orders: Sequence[str] = ()

    def fill(self, rng: random.Random, template: str, nulls: float = 0.04) -> str:
        parts = template.replace("}", "{").split("{")
        return "".join(
            part if number % 2 == 0 else "NULL" if rng.random() < nulls else self.values[part](rng) for number, part in enumerate(parts)
        )

    def rows(self, rng: random.Random, ids: Sequence[int]) -> str:
        return ", ".join(self.fill(rng, f"({number}, {', '.join(f'{{{name}}}' for name in self.columns)})", 0.1) for number in ids)

    def statement(self, rng: random.Random, ids: "itertools.count[int]") -> str:
        conditions = [self.fill(rng, rng.choice([*self.indexed, *self.others])) for _ in range(rng.choice([1, 1, 1, 2]))]
        where, column = rng.choice([" AND ", " AND ", " OR "]).join(f"({each})" for each in conditions), rng.choice(list(self.columns))
        order, some = rng.choice(self.orders or ["id"]), f"({where}) AND id % 3 = {rng.randrange(3)}"
        choices = {
            f"SELECT id, {column}::text FROM t WHERE {where}": 12,
            f"SELECT count(*) FROM t WHERE {where}": 2,
            f"SELECT id FROM t WHERE {rng.choice([where, where, 'true'])} ORDER BY {order}, id LIMIT 7": 8 if self.orders else 1,
            f"INSERT INTO t VALUES {self.rows(rng, [next(ids) for _ in range(4)])}": 3,
            f"UPDATE t SET {column} = {self.fill(rng, f'{{{column}}}')} WHERE {some} RETURNING id": 3,
            f"UPDATE t SET id = -id WHERE {some} RETURNING id": 1,
            f"DELETE FROM t WHERE {some} AND id % 2 = 0 RETURNING id": 1,
            "ROLLBACK; BEGIN": 1,
            "COMMIT": 2,
        }
        return rng.choices(list(choices), list(choices.values()))[0]


SCALARS = {
    "a": one_of(-300, -1, 0, 1, 2, 3, 256, 70000),
    "b": one_of("''", "'a'", "'a '", "'ab'", "'abc'", "'b'", "'é'"),
    "c": one_of(-1.5, 0, 1, "1.00", 1.01, 10),
    "f": one_of("true", "false"),
}
DIRECTIONS = ["", " DESC", " NULLS FIRST", " DESC NULLS LAST"]
BTREE = Case(
    columns={"a": "int", "b": "text", "c": "numeric", "f": "bool"},
    values=SCALARS,
    indexes=[
        "(a, b); (c); (f)",
        "(a DESC, b); (c NULLS FIRST); (f DESC NULLS LAST); (b DESC NULLS LAST, a DESC)",
        "(a NULLS FIRST, b DESC, c DESC); (c DESC NULLS LAST, a DESC, id); (f, c)",
    ],
    indexed=[
        "a IS NULL",
        "c IS NOT NULL",
        "a = {a} AND b IS NULL",
        "f",
        "NOT f",
        "f IS TRUE",
        "f IS FALSE",
        "a = {a} OR c = {c}",
        "a = {a} OR a IS NULL OR id = 5",
        "a IN ({a}, {a}) OR (c > {c} AND f) OR id < 9",
        "a = {a} AND b = {b} OR (c = {c} OR id = 3) AND b <> {b}",
        "(a, b) IN (({a}, {b}), ({a}, {b}), ({a}, {b}))",
        "(a, b) > ({a}, {b})",
        "(a, b) <= ({a}, {b})",
        "({a}, {b}, {c}) > (a, b, c)",
        "(c, a) >= ({c}, {a})",
        "a = {a} AND (b, c) < ({b}, {c})",
        "a BETWEEN {a} AND {a}",
        "a = {a} AND b LIKE 'a%'",
        "a = (SELECT {a}::int WHERE random() < 2)",
    ],
    others=["f IS NOT TRUE", "b IS NULL", "(b, a) > ({b}, {a})", "b LIKE 'ab%'", "b < {b}", "a = {a} OR b <> {b}"],
    orders=[
        *(f"a{first}, b{second}" for first in DIRECTIONS for second in DIRECTIONS),
        *(f"{column}{direction}" for column in "bc" for direction in DIRECTIONS),
    ],
)


class Servers(unittest.TestCase):
    ours: ClassVar[SqlServer]
    reference: ClassVar[Postgres]

    @classmethod
    def setUpClass(cls) -> None:
        cls.ours, cls.reference = cls.enterClassContext(SqlServer()), cls.enterClassContext(Postgres())

    def connect(self, endpoint: SqlServer | Postgres | None = None, **options: str) -> Connection:
        return self.enterContext(contextlib.closing((endpoint or self.ours).connect(prepare_threshold=None, **options)))

    def plan(self, connection: Connection, sql: str) -> str:
        return str(outcome(connection, f"EXPLAIN {sql}"))

    def check(self, case: Case) -> None:
        indexed, plain, reference = sessions = [self.connect(), self.connect(options="-c search_path=plain,public"), self.connect(self.reference)]
        columns = ", ".join(f"{name} {kind}" for name, kind in case.columns.items())
        plain.execute("CREATE SCHEMA IF NOT EXISTS plain")
        indexed.execute("SET enable_seqscan = off")
        for seed, indexes in itertools.product(SEEDS, case.indexes):
            rng, ids = random.Random(f"{seed} {indexes}"), itertools.count(61)
            rows = case.rows(rng, range(1, 61))
            for session in sessions:
                table = "plain.t (id int" if session is plain else "t (id int PRIMARY KEY"
                session.execute(f"DROP TABLE IF EXISTS {table.split()[0]}; CREATE TABLE {table}, {columns}); INSERT INTO t VALUES {rows}")
            for index in indexes.split("; "):
                indexed.execute(f"CREATE INDEX ON t {index}")
            with self.subTest(indexes, seed=seed):
                for condition in case.indexed:
                    self.assertIn("Index Scan", self.plan(indexed, f"SELECT * FROM t WHERE {case.fill(rng, condition, 0)}"), condition)
                each = [f"SELECT id FROM t WHERE {case.fill(rng, condition, 0)}" for condition in case.indexed]
                for sql in [*(case.statement(rng, ids) for _ in range(STATEMENTS)), "COMMIT", *each]:
                    results = [outcome(session, sql) for session in sessions]
                    results = [sorted(rows, key=repr) if isinstance(rows, list) and "ORDER BY" not in sql else rows for rows in results]
                    self.assertEqual(results[:2], [results[2]] * 2, sql)
            for session in sessions:
                session.execute("ROLLBACK")

    def test_btree(self) -> None:
        self.check(BTREE)

    def test_btree_plans(self) -> None:
        session = self.connect()
        session.execute("""CREATE TABLE e (id int PRIMARY KEY, a int, b int, c int, f bool); CREATE INDEX ab ON e (a DESC, b);
            CREATE INDEX c ON e (c NULLS FIRST); CREATE INDEX f ON e (f); CREATE INDEX partial ON e (b, id) WHERE b IS NOT NULL""")
        for sql, expected in {
            "ORDER BY a DESC, b LIMIT 1": "Index Scan using ab",
            "ORDER BY a, b DESC LIMIT 1": "Index Scan Backward using ab",
            "ORDER BY c DESC NULLS LAST LIMIT 1": "Index Scan Backward using c",
            "WHERE c > 0 ORDER BY c LIMIT 1": "Index Scan using c",
            "WHERE a IS NULL ORDER BY b": "Index Scan using ab",
            "WHERE (b, id) > (1, 2) ORDER BY b, id LIMIT 1": "Index Scan using partial",
            "WHERE NOT f": "Index Scan using f",
            "WHERE id = 1 OR c = 2": "Bitmap Index Scan using c, e_pkey",
            "WHERE (a, b) IN ((1, 2), (3, 4))": "Bitmap Index Scan using ab",
            "WHERE id = (SELECT id FROM e LIMIT 1 FOR UPDATE SKIP LOCKED)": "Index Scan using e_pkey",
            "WHERE id = (random() * 9)::int": "Seq Scan",
            "WHERE c IS NOT NULL": "Seq Scan",
        }.items():
            self.assertIn(expected, self.plan(session, f"SELECT * FROM e {sql}"))
            self.assertNotIn("Sort", self.plan(session, f"SELECT * FROM e {sql}"))
        # The same text each time, so a plan that stayed in the cache would show.
        for settings, expected in [("", "Index Scan"), ("indexscan", "Sort"), ("indexscan bitmapscan", "Seq Scan"), ("", "Index Scan")]:
            session.execute("RESET ALL;" + "".join(f"SET enable_{name} = off;" for name in settings.split()))
            self.assertIn(expected, self.plan(session, "SELECT * FROM e WHERE id > 1 ORDER BY id"))

    def test_a_volatile_subquery_runs_once(self) -> None:
        session = self.connect()
        session.execute("CREATE TABLE once (id serial PRIMARY KEY, a int UNIQUE); INSERT INTO once SELECT g, -g FROM generate_series(1, 9) g")
        next_id = "(SELECT nextval('once_id_seq'))"
        self.assertEqual(outcome(session, f"UPDATE once SET a = 0 WHERE id = {next_id} RETURNING id"), [(1,)])
        self.assertEqual(outcome(session, f"SELECT id FROM once WHERE id = {next_id} OR a = 0 ORDER BY id"), [(1,), (2,)])
        self.assertEqual(outcome(session, f"SELECT {next_id}"), [(3,)])

    def test_a_key_with_mixed_directions_can_be_referenced(self) -> None:
        session = self.connect()
        session.execute("""CREATE TABLE parent (a int, b text); CREATE UNIQUE INDEX ON parent (a DESC, b); INSERT INTO parent VALUES (1, 'x');
            CREATE TABLE child (a int, b text, FOREIGN KEY (b, a) REFERENCES parent (b, a))""")
        statements = ["INSERT INTO child VALUES (1, 'x')", "INSERT INTO child VALUES (1, 'y')", "DELETE FROM parent", "INSERT INTO parent TABLE parent"]
        self.assertEqual([outcome(session, sql) for sql in statements], ["INSERT 0 1", "23503", "23503", "23505"])


if __name__ == "__main__":
    unittest.main(argv=[argument for argument in sys.argv if argument != "--quick"])

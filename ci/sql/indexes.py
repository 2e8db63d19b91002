"""Index methods, exclusion constraints and concurrent builds.

Generated statements run on PostgreSQL and on two copies of a table here, one with indexes and one without. All three must agree.
"""

import contextlib
import itertools
import random
import threading
import unittest
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any, ClassVar

from judge.polling import wait_for
from judge.sql import Connection, Postgres, SqlServer, outcome
from judge.suite import QUICK, run_classes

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
COVERING = Case(
    columns=BTREE.columns,
    values=SCALARS,
    indexes=["(a) INCLUDE (id, b, c); (c DESC, b) INCLUDE (id, f)"],
    indexed=["a = {a}", "a > {a} AND b < {b}", "a IS NULL", "c = {c}", "c < {c} AND f", "a = {a} OR c = {c}"],
    orders=["a", "c DESC, b"],
)
# A prefix that is longer than a term.
LONG = "x" * 200
HASH = Case(
    columns={"a": "int", "b": "varchar", "c": "numeric", "f": "bool"},
    values=SCALARS | {"b": one_of("''", "'a'", "'a '", f"'{LONG}a'", f"'{LONG}b'", "repeat('y', 20000)")},
    indexes=["USING hash (a); USING hash (b); USING hash (c) WITH (fillfactor = 50); USING hash (f)"],
    indexed=["a = {a}", "a = {a}::bigint", "b = {b}", "{c} = c", "a IN ({a}, {a}, {a})", "a = {a} OR b = {b}", "NOT f"],
    others=["a > {a}", "b IS NULL"],
)
ORDERED = Case(
    columns=HASH.columns,
    values=HASH.values,
    indexes=["USING brin (a, b, c, f)", "USING gin (a, b); USING gist (c, f)"],
    indexed=[*HASH.indexed, "a > {a}", "b <= {b}", "b > {b}", "c BETWEEN {c} AND {c}", "a = {a} AND b >= {b} AND c < {c}"],
    others=["b IS NULL", "a <> {a}"],
)


def array(rng: random.Random) -> str:
    return "'{" + ",".join(rng.choices(["1", "2", "3", "4", "5", "NULL"], k=rng.randrange(4))) + "}'"


def document(rng: random.Random, depth: int = 2) -> str:
    kind = rng.randrange(4) if depth else 0
    if kind == 0:
        return rng.choice(["1", "1.0", "2", '"a"', '"b"', "true", "null"])
    if kind == 1:
        return f"[{', '.join(document(rng, depth - 1) for _ in range(rng.randrange(3)))}]"
    return "{" + ", ".join(f'"{key}": {document(rng, depth - 1)}' for key in rng.sample("abc", rng.randrange(3))) + "}"


CONTAINERS = Case(
    columns={"n": "int[]", "j": "jsonb", "k": "jsonb", "h": "hstore"},
    values={
        "n": array,
        "j": lambda rng: f"'{document(rng)}'",
        "k": lambda rng: f"'{document(rng)}'",
        "part": lambda rng: f"'{document(rng, rng.randrange(3))}'",
        "h": lambda rng: "'" + ",".join(f"{key}=>{rng.choice(['1', '2', 'NULL'])}" for key in rng.sample("abc", rng.randrange(3))) + "'",
        "key": one_of("'a'", "'b'", "'z'"),
        "keys": one_of("'{}'", "'{a}'", "'{a,b}'", "'{c,z}'", "'{b,NULL}'"),
    },
    indexes=["USING gin (n, j); USING gin (k jsonb_path_ops); USING gin (h)"],
    indexed=[
        *(f"n {operator} {{n}}" for operator in ("@>", "<@", "&&", "=")),
        *(f"{column} {test}" for column in "jh" for test in ("? {key}", "?| {keys}", "?& {keys}")),
        *("{n} <@ n", "j @> {part}", "{part} <@ j", "k @> {part}", "h @> {h}", "n && {n} OR k @> {part}", "n @> {n} AND j ? {key}"),
    ],
    others=["k ? {key}", "j <@ {j}", "NOT n @> {n}"],
)
WORDS = ["cat", "cats", "catalog", "dog", "Dogma", "bird", "a", "x1", "été", f"{LONG}a", f"{LONG}b"]


def text(rng: random.Random, count: int) -> str:
    return "".join(word + rng.choice("  -_%") for word in rng.choices(WORDS, k=count))[:-1]


def text_query(rng: random.Random, depth: int = 2) -> str:
    if depth and rng.random() < 0.6:
        return f"({text_query(rng, depth - 1)} {rng.choice(['&', '&', '|', '<->'])} {text_query(rng, depth - 1)})"
    return rng.choice(["", "", "", "!"]) + rng.choice([*WORDS[:4], *WORDS[-2:], "ca:*", "do:*", f"{LONG}:*", "none"])


def pattern(rng: random.Random) -> str:
    pieces = ["%", "%", "_", " ", "-", "\\%", "\\_", "cat", "ca", "ats", "dog", "og", "DOG", "ma", "talo", "t", "été"]
    return "'" + rng.choice(["", "%"]) + "".join(rng.choices(pieces, k=rng.randint(1, 3))) + rng.choice(["", "%", "%"]) + "'"


TEXT = Case(
    columns={"v": "tsvector", "s": "varchar"},
    values={
        "v": lambda rng: f"to_tsvector('simple', '{' '.join(rng.choices(WORDS, k=rng.randrange(5)))}')",
        "s": lambda rng: f"'{text(rng, rng.randrange(3))}'",
        "query": lambda rng: f"'{text_query(rng)}'::tsquery",
        "pattern": pattern,
        "near": one_of("'cat'", "'catalo'", "'dog cat'", "'birds'", "'a'", "''", "'dogma x1'"),
    },
    indexes=["USING gin (v); USING gin (s gin_trgm_ops)", "USING gist (v); USING gist (s gist_trgm_ops (siglen = 32))"],
    indexed=[
        "v @@ {query}",
        "{query} @@ v",
        "s LIKE {pattern}",
        "s ILIKE {pattern}",
        "s % {near}",
        "{near} <% s",
        "s %>> {near}",
        "s = {s}",
    ],
    others=["s NOT LIKE {pattern}", "s <% {near}"],
)


def span(values: Sequence[object], ty: str) -> Generator:
    def generate(rng: random.Random) -> str:
        first = rng.randrange(len(values))
        ends = [values[first], values[min(first + rng.choice([0, 1, 1, 2, 5, 99]), len(values) - 1)]]
        lower, upper = ("" if rng.random() < 0.1 else end for end in ends)
        return f"'{rng.choice('[[(')}{lower},{upper}{rng.choice('))]')}'::{ty}"

    return generate


def network(rng: random.Random) -> str:
    if rng.random() < 0.3:
        return f"'{rng.choice(['::', '::a00:', '2001:db8::'])}{rng.randrange(3)}/{rng.choice([0, 32, 64, 127, 128])}'::inet"
    return f"'10.{rng.randrange(2)}.0.{rng.randrange(6)}/{rng.choice([0, 8, 15, 16, 30, 31, 32, 32])}'::inet"


INTEGERS = [-(2**62), -70000, -17, -16, -1, 0, 1, 2, 3, 4, 5, 15, 16, 17, 64, 1000, 2**62]
NUMERICS = ["-Infinity", -1e300, -2.5, 0, "1e-400", 1, "1.00000000000000000001", "1.00000000000000000002", 1.5, 1000, "1e400", "NaN"]
TIMES = ["-infinity", "1999-12-31", *(f"2024-05-01 {hour}:00" for hour in range(8, 16)), "2024-05-01 15:00:00.000001", "infinity"]
RANGE_OPERATORS = ["&&", "@>", "<@", "=", "<<", ">>", "&<", "&>", "-|-"]
RANGES = Case(
    columns={"i": "int8range", "n": "numrange", "w": "tsrange", "h": "inet", "a": "int"},
    values={
        "i": span(INTEGERS, "int8range"),
        "n": span(NUMERICS, "numrange"),
        "w": span(TIMES, "tsrange"),
        "h": network,
        "a": one_of(1, 2, 3),
        "number": one_of(*INTEGERS),
        "time": one_of(*(f"'{time}'" for time in TIMES)),
    },
    indexes=["USING gist (a, i); USING gist (n, w, h inet_ops)", "; ".join(f"USING spgist ({column})" for column in "inwh")],
    indexed=[
        *(f"{column} {operator} {{{column}}}" for column in "inw" for operator in RANGE_OPERATORS),
        *(f"h {operator} {{h}}" for operator in ["<<", "<<=", ">>", ">>=", "&&", "="]),
        *("i @> ({number})::int8", "{time}::timestamp <@ w", "{i} << i", "{h} >>= h", "a = {a} AND i && {i}", "n && {n} AND w && {w}"),
    ],
    others=["a = {a}", "{i} &< i", "isempty(i)"],
)


def coordinates(rng: random.Random) -> str:
    return ",".join(str(rng.choice([-1e15, -300, -1, 0, 5e-7, 0.5, 1, 1.0000005, 2, 3, 4, 700, "Infinity"])) for _ in "xy")


PLANE = Case(
    columns={"p": "point", "b": "box"},
    values={"p": lambda rng: f"point '({coordinates(rng)})'", "b": lambda rng: f"box '{coordinates(rng)},{coordinates(rng)}'"},
    indexes=["USING gist (p, b)", "USING spgist (p); USING spgist (b)"],
    indexed=[
        *(f"p {operator} {{p}}" for operator in ["~=", "<<", ">>", "<<|", "|>>"]),
        *(f"b {operator} {{b}}" for operator in ["&&", "@>", "<@", "~=", "<<", ">>", "<<|", "|>>", "&<", "&>", "&<|", "|&>"]),
        *("p <@ ({b})::box", "({b})::box @> p", "b @> {p}", "{b} << b"),
    ],
    others=["p <@ b", "p[0] > 1", "p ?| {p}"],
)
LEVELS = ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"]
BOOKING = """CREATE TABLE booking (id int PRIMARY KEY, room int, during int8range,
    CONSTRAINT free EXCLUDE USING gist (room WITH =, during WITH &&) {})"""
OVERLAPS = """SELECT count(*) FROM (SELECT during && lag(during) OVER (PARTITION BY room ORDER BY during) AS is_bad FROM booking) pairs
    WHERE is_bad"""


class Servers(unittest.TestCase):
    ours: ClassVar[SqlServer]
    reference: ClassVar[Postgres]

    @classmethod
    def setUpClass(cls) -> None:
        cls.ours, cls.reference = cls.enterClassContext(SqlServer()), cls.enterClassContext(Postgres())
        for endpoint in (cls.ours, cls.reference):
            with endpoint.connect() as connection:
                connection.execute("".join(f"CREATE EXTENSION {name};" for name in ("btree_gin", "btree_gist", "hstore", "pg_trgm")))

    def setUp(self) -> None:
        self.pool, self.observer = self.enterContext(ThreadPoolExecutor()), self.connect()

    def connect(self, endpoint: SqlServer | Postgres | None = None, **options: str) -> Connection:
        return self.enterContext(contextlib.closing((endpoint or self.ours).connect(prepare_threshold=None, **options)))

    def plan(self, connection: Connection, sql: str) -> str:
        return str(outcome(connection, f"EXPLAIN {sql}"))

    def start_waiting(self, session: Connection, sql: str) -> Future[Any]:
        """Starts a statement, and returns once it waits for a lock."""
        activity = f"SELECT 1 FROM pg_stat_activity WHERE pid = {session.info.backend_pid} AND wait_event_type = 'Lock'"
        future = self.pool.submit(outcome, session, sql)
        wait_for("a lock wait", lambda: future.done() or outcome(self.observer, activity))
        self.assertFalse(future.done(), sql)
        return future

    def check(self, case: Case, key_type: str = "int") -> None:
        indexed, plain, reference = sessions = [
            self.connect(),
            self.connect(options="-c search_path=plain,public"),
            self.connect(self.reference),
        ]
        columns = ", ".join(f"{name} {kind}" for name, kind in case.columns.items())
        plain.execute("CREATE SCHEMA IF NOT EXISTS plain")
        indexed.execute("SET enable_seqscan = off")
        for seed, indexes in itertools.product(SEEDS, case.indexes):
            rng, ids = random.Random(f"{seed} {indexes}"), itertools.count(61)
            rows = case.rows(rng, range(1, 61))
            for session in sessions:
                table = f"plain.t (id {key_type}" if session is plain else f"t (id {key_type} PRIMARY KEY"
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

    def test_include(self) -> None:
        self.check(COVERING)
        self.assertIn("Index Only Scan", self.plan(self.observer, "SELECT b, c FROM t WHERE a = 1"))

    def test_hash(self) -> None:
        self.check(HASH)

    def test_scalars_in_other_methods(self) -> None:
        self.check(ORDERED)

    def test_arrays_and_documents(self) -> None:
        self.check(CONTAINERS)

    def test_text_search_and_trigrams(self) -> None:
        self.check(TEXT)

    def test_indexes_that_number_their_rows(self) -> None:
        for case in (CONTAINERS, TEXT):
            self.check(case, "numeric")

    def test_ranges_and_networks(self) -> None:
        self.check(RANGES)

    def test_points_and_boxes(self) -> None:
        self.check(PLANE)

    def test_a_search_reads_only_the_rows_of_its_rarest_term(self) -> None:
        session = self.connect()
        session.execute("""CREATE TABLE rare (tags int[], words tsvector, name text, room int, during int4range, place point);
            INSERT INTO rare SELECT ARRAY[0, g], ('all w' || g)::tsvector, 'common' || g, g % 2, int4range(g / 2, g / 2 + 1),
                point(g % 15, g / 15) FROM generate_series(1, 225) g;
            CREATE INDEX ON rare USING gin (tags, words, name gin_trgm_ops); CREATE INDEX ON rare USING gist (room, during, place);
            CREATE SEQUENCE examined""")
        for condition in [
            "tags @> '{0, 150}'",
            "words @@ 'all & w150'",
            "name LIKE '%mon150%'",
            "tags @> '{0}' AND words @@ 'w150'",
            "room = 0 AND during && '[75,76)'",
            "place <@ box '(2.8,2.8),(3.2,3.2)'",
        ]:
            session.execute("SELECT setval('examined', 1, false)")
            self.assertEqual(
                outcome(session, f"SELECT count(*) FROM rare WHERE nextval('examined') > 0 AND {condition}"), [(1,)], condition
            )
            self.assertEqual(outcome(session, "SELECT currval('examined'), last_value FROM examined"), [(1, 1)], condition)

    def test_joins_and_parameters(self) -> None:
        ours, reference = self.connect(), self.connect(self.reference)
        for session in (ours, reference):
            session.execute("""CREATE TABLE many AS SELECT g AS id, 'k' || g % 900 AS code, ARRAY[g % 700, g % 11] AS tags,
                    int4range(g, g + 3) AS span, g % 500 AS a FROM generate_series(1, 3000) g;
                CREATE INDEX ON many USING hash (code); CREATE INDEX ON many USING gin (tags); CREATE INDEX ON many USING gist (span);
                CREATE INDEX ON many (a) INCLUDE (id); CREATE TABLE few AS SELECT generate_series(100, 102) AS n; ANALYZE many, few""")
        for condition in ["code = 'k' || n", "tags @> ARRAY[n]", "span @> n", "a = n"]:
            sql = f"SELECT n, id FROM few JOIN many ON {condition} ORDER BY 1, 2"
            self.assertRegex(self.plan(ours, sql), "Index (Only )?Scan|Searched Relations: many", sql)
            self.assertEqual(outcome(ours, sql), outcome(reference, sql), sql)
        sql = "SELECT id FROM many WHERE code = %s OR tags && %s::int[] OR span @> %s::int ORDER BY id"
        for parameters in [("k5", [600, 601], 77), (None, [], None), ("none", None, 3002)]:
            self.assertEqual(outcome(ours, sql, parameters), outcome(reference, sql, parameters))

    def test_serializable_searches_notice_phantoms(self) -> None:
        first, second = self.connect(), self.connect()
        first.execute("""CREATE TABLE phantom (tags int[], r int4range);
            CREATE INDEX ON phantom USING gin (tags); CREATE INDEX ON phantom USING gist (r)""")
        for condition in ["tags @> '{1, 2}'", "r && '[5,6)'"]:
            for session in (first, second):
                session.execute(f"BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT FROM phantom WHERE {condition}")
                session.execute("INSERT INTO phantom VALUES ('{1, 2}', '[1,900)')")
            self.assertEqual([outcome(session, "COMMIT") for session in (first, second)], ["COMMIT", "40001"])
            first.execute("DELETE FROM phantom")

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
        session.execute("CREATE TABLE once (id serial PRIMARY KEY, a int UNIQUE)")
        session.execute("INSERT INTO once SELECT g, -g FROM generate_series(1, 9) g")
        next_id = "(SELECT nextval('once_id_seq'))"
        self.assertEqual(outcome(session, f"UPDATE once SET a = 0 WHERE id = {next_id} RETURNING id"), [(1,)])
        self.assertEqual(outcome(session, f"SELECT id FROM once WHERE id = {next_id} OR a = 0 ORDER BY id"), [(1,), (2,)])
        self.assertEqual(outcome(session, f"SELECT {next_id}"), [(3,)])

    def test_a_key_with_mixed_directions_can_be_referenced(self) -> None:
        session = self.connect()
        session.execute("""CREATE TABLE parent (a int, b text); CREATE UNIQUE INDEX ON parent (a DESC, b);
            CREATE TABLE child (a int, b text, FOREIGN KEY (b, a) REFERENCES parent (b, a)); INSERT INTO parent VALUES (1, 'x')""")
        statements = [
            "INSERT INTO child VALUES (1, 'x')",
            "INSERT INTO child VALUES (1, 'y')",
            "DELETE FROM parent",
            "INSERT INTO parent TABLE parent",
        ]
        self.assertEqual([outcome(session, sql) for sql in statements], ["INSERT 0 1", "23503", "23503", "23505"])

    def test_generated_exclusions(self) -> None:
        ours, reference = self.connect(), self.connect(self.reference)
        values = {"a": one_of(1, 2, 3), "w": span(TIMES, "tsrange"), "n": span(NUMERICS, "numrange"), "h": network, "b": PLANE.values["b"]}
        case = Case({"a": "int", "w": "tsrange", "n": "numrange", "h": "inet", "b": "box"}, values, [], [])
        for seed, rule in itertools.product(
            SEEDS,
            [
                "USING gist (a WITH =, w WITH &&)",
                "USING gist (n WITH &&, a WITH <>) WHERE (id % 4 > 0)",
                "USING gist (w WITH -|-, h inet_ops WITH &&)",
                "USING gist (b WITH &&)",
                "USING spgist (w WITH &&)",
                "USING hash ((id % 7) WITH =)",
                "(a WITH =, h WITH =) DEFERRABLE INITIALLY DEFERRED",
            ],
        ):
            rng, columns = random.Random(f"{seed} {rule}"), ", ".join(f"{name} {kind}" for name, kind in case.columns.items())
            statements = [f"ROLLBACK; DROP TABLE IF EXISTS x; CREATE TABLE x (id int PRIMARY KEY, {columns}, EXCLUDE {rule})"]
            for step in range(1, STATEMENTS):
                rows = case.rows(rng, range(2 * step, 2 * step + rng.randint(1, 2)))
                column, one = rng.choice("awnhb"), rng.randrange(2 * step)
                choices = {
                    f"INSERT INTO x VALUES {rows}": 5,
                    f"INSERT INTO x VALUES {rows} ON CONFLICT DO NOTHING RETURNING id": 5,
                    f"UPDATE x SET {column} = {case.fill(rng, f'{{{column}}}')} WHERE id = (SELECT min(id) FROM x WHERE id > {one})": 4,
                    f"UPDATE x SET id = -id WHERE id = (SELECT min(id) FROM x WHERE id > {one})": 1,
                    f"DELETE FROM x WHERE id % 4 = {one % 4} RETURNING id * 0": 1,
                    "BEGIN": 1,
                    "COMMIT": 3,
                }
                statements += rng.choices(list(choices), list(choices.values()))
            for sql in [*statements, "COMMIT", "SELECT id FROM x ORDER BY id"]:
                self.assertEqual(outcome(ours, sql), outcome(reference, sql), f"{rule}: {sql}")

    def test_an_exclusion_waits_for_the_other_writer(self) -> None:
        first, second = self.connect(), self.connect()
        first.execute(f"DROP TABLE IF EXISTS booking; {BOOKING.format('')}")
        insert, delete = "INSERT INTO booking VALUES (2, 1, '[1000,2000)')", "DELETE FROM booking"
        for level, (change, end, clause, expected) in itertools.product(
            LEVELS,
            [
                (insert, "COMMIT", "", "23P01"),
                (insert, "ROLLBACK", "", "INSERT 0 1"),
                (insert, "COMMIT", "ON CONFLICT DO NOTHING", "INSERT 0 0"),
                (insert, "ROLLBACK", "ON CONFLICT ON CONSTRAINT free DO NOTHING", "INSERT 0 1"),
                (delete, "COMMIT", "", "INSERT 0 1"),
                (delete, "ROLLBACK", "", "23P01"),
                ("UPDATE booking SET room = 2", "COMMIT", "ON CONFLICT DO NOTHING", "INSERT 0 1"),
            ],
        ):
            first.execute(delete if change == insert else f"{delete}; {insert}")
            first.execute(f"BEGIN; {change}")
            # Neighbors and other rooms do not wait.
            second.execute(f"BEGIN ISOLATION LEVEL {level}; INSERT INTO booking VALUES (3, 1, '[0,1000)'), (4, 3, '[1000,2000)')")
            waiting = self.start_waiting(second, f"INSERT INTO booking VALUES (5, 1, '[1999,5000)') {clause}")
            first.execute(end)
            is_invisible = expected == "INSERT 0 0" and level != "READ COMMITTED"
            self.assertEqual(waiting.result(), "40001" if is_invisible else expected, (level, change, end, clause))
            second.execute("ROLLBACK")

    def test_concurrent_writers_never_overlap(self) -> None:
        def book(session: Connection, number: int) -> set[str]:
            rng, results = random.Random(number), set()
            session.execute(f"SET default_transaction_isolation = '{LEVELS[number % 3]}'")
            for step in range(STATEMENTS // 2):
                start, key = rng.randrange(3000), 1000 * (number * STATEMENTS + step)
                during = f"int8range({start}, {start + rng.choice([1, 20, 300])})"
                sql = rng.choice(
                    [f"INSERT INTO booking VALUES ({key}, {rng.randrange(2)}, {during})"] * 6
                    + [f"UPDATE booking SET during = {during} WHERE id = (SELECT max(id) FROM booking)"] * 2
                    + [f"INSERT INTO booking SELECT {key} + g, 1, int8range({start} + g, {start} + g + 1) FROM generate_series(1, 70) g"]
                    + [f"DELETE FROM booking WHERE during && int8range({start}, {start} + 600)"]
                )
                results.add(outcome(session, sql))
                self.assertEqual(outcome(session, OVERLAPS) if step % 8 == 0 else [(0,)], [(0,)])
            return results

        for timing in ["", "DEFERRABLE INITIALLY DEFERRED"]:
            self.observer.execute(f"DROP TABLE IF EXISTS booking; {BOOKING.format(timing)}")
            results = set().union(*self.pool.map(book, [self.connect() for _ in range(3)], range(3)))
            self.assertLessEqual({"INSERT 0 1", "23P01"}, results)
            self.assertLessEqual({result for result in results if len(result) == 5}, {"23P01", "40001", "40P01"})
            self.assertEqual(outcome(self.observer, OVERLAPS), [(0,)])

    def busy_table(self, key_type: str = "int") -> None:
        self.observer.execute(f"""DROP TABLE IF EXISTS busy; CREATE TABLE busy (id {key_type} PRIMARY KEY, u int, tags int[]);
            INSERT INTO busy SELECT g, g, ARRAY[g % 7, 7 + g % 5] FROM generate_series(1, 1200) g""")

    def index_states(self) -> Any:
        states = "SELECT indexrelid::regclass::text, indisvalid FROM pg_index WHERE indrelid = 'busy'::regclass AND NOT indisprimary"
        return outcome(self.observer, f"{states} ORDER BY 1")

    def assert_complete(self, *conditions: str) -> None:
        indexed, plain = (
            self.connect(options="-c enable_seqscan=off"),
            self.connect(options="-c enable_indexscan=off -c enable_bitmapscan=off"),
        )
        for sql in (f"SELECT id, u, tags FROM busy WHERE {condition} ORDER BY id + 0" for condition in conditions):
            self.assertRegex(self.plan(indexed, sql), "Index (Only )?Scan")
            self.assertEqual(outcome(indexed, sql), outcome(plain, sql), sql)

    def run_beside_writers(self, *statements: str) -> None:
        def write(session: Connection, number: int) -> None:
            rng = random.Random(number)
            for fresh in itertools.takewhile(lambda _: not stop.is_set(), itertools.count(10_000 * (number + 1))):
                row = f"WHERE id = {rng.randrange(1200)}"
                changes = [f"u = {fresh}", f"id = {-fresh}", f"id = {fresh}", f"tags = ARRAY[{fresh % 9}]"]
                others = [f"DELETE FROM busy {row}", f"INSERT INTO busy VALUES ({fresh}, {fresh}, '{{1}}')"]
                sql = rng.choice([*(f"UPDATE busy SET {change} {row}" for change in changes), *others])
                session.execute(f"BEGIN; {sql}")
                session.execute(rng.choice(["COMMIT", "COMMIT", "ROLLBACK"]))

        stop = threading.Event()
        writers = [self.pool.submit(write, self.connect(), number) for number in range(2)]
        try:
            for sql in statements:
                self.observer.execute(sql)
        finally:
            stop.set()
        self.assertEqual([writer.result() for writer in writers], [None, None])

    def test_concurrent_builds_number_each_row_once(self) -> None:
        self.busy_table("numeric")
        self.run_beside_writers("CREATE INDEX CONCURRENTLY busy_tags ON busy USING gin (tags)", "REINDEX INDEX CONCURRENTLY busy_tags")
        self.assert_complete(*(f"tags @> '{{{tag}}}'" for tag in range(12)))
        self.observer.execute("DELETE FROM busy")
        wait_for("an empty index", lambda: outcome(self.observer, "SELECT pg_relation_size('busy_tags')") == [(0,)])

    def test_concurrent_builds_miss_no_write(self) -> None:
        self.busy_table()
        self.run_beside_writers(
            "CREATE UNIQUE INDEX CONCURRENTLY busy_u ON busy (u) INCLUDE (id, tags)",
            "CREATE INDEX CONCURRENTLY busy_tags ON busy USING gin (tags)",
            "CREATE INDEX CONCURRENTLY busy_sum ON busy ((u + id)) WHERE u > 600",
            "CREATE INDEX CONCURRENTLY busy_dropped ON busy (tags)",
            "REINDEX INDEX CONCURRENTLY busy_sum",
            "DROP INDEX CONCURRENTLY busy_dropped",
        )
        self.assertEqual(self.index_states(), [("busy_sum", True), ("busy_tags", True), ("busy_u", True)])
        self.assert_complete("u > 0", "u > 600 AND u + id IS NOT NULL", *(f"tags @> '{{{tag}}}'" for tag in range(12)))

    def stalled_build(self, builder: Connection, holder: Connection) -> Future[Any]:
        """Starts a build that reaches its last batch, and then waits for the first row, which `holder` has locked."""
        self.busy_table()
        gate = self.connect()
        gate.execute("""SELECT pg_advisory_lock(1); CREATE OR REPLACE FUNCTION gated(int) RETURNS bool IMMUTABLE LANGUAGE sql
            AS 'SELECT $1 <> 1200 OR pg_advisory_xact_lock_shared(1) IS NOT NULL'""")
        build = self.pool.submit(outcome, builder, "CREATE UNIQUE INDEX CONCURRENTLY busy_u ON busy (u) WHERE gated(id)")
        wait_for("the invalid index", self.index_states)
        holder.execute("BEGIN; SELECT FROM busy WHERE id = 1 FOR UPDATE")
        gate.close()
        # Only an entry that has been added makes an insert fail. One that comes too early makes the build skip that row.
        probes = (f"BEGIN; INSERT INTO busy VALUES (0, {value})" for value in itertools.cycle(range(2, 200)))
        wait_for("the other entries", lambda: [outcome(self.observer, sql) for sql in (next(probes), "ROLLBACK")][0] == "23505")
        return build

    def test_writes_continue_while_a_build_waits(self) -> None:
        builder, holder, writer = self.connect(), self.connect(), self.connect()
        self.busy_table()
        holder.execute("BEGIN; UPDATE busy SET u = 0 WHERE id = 1")
        build = self.start_waiting(builder, "CREATE INDEX CONCURRENTLY ON busy (u)")
        self.assertEqual([outcome(writer, f"UPDATE busy SET u = -u WHERE id = {key}") for key in range(2, 30)], ["UPDATE 1"] * 28)
        holder.execute("COMMIT")
        self.assertEqual(build.result(), "CREATE INDEX")
        self.assert_complete("u <= 0")

        build = self.stalled_build(builder, holder)
        self.assertEqual(self.index_states(), [("busy_u", False)])
        self.assertIn("Seq Scan", self.plan(writer, "SELECT * FROM busy WHERE u = 5 AND gated(id)"))
        # The first row has no entry yet, so it can get a duplicate. Removing it must leave that one's entry.
        writer.execute("INSERT INTO busy VALUES (5000, 1)")
        holder.execute("DELETE FROM busy WHERE id = 1; COMMIT")
        self.assertEqual(build.result(), "CREATE INDEX")
        self.assert_complete("u > 0 AND gated(id)")

    def test_a_failed_build_leaves_no_index(self) -> None:
        builder, holder = self.connect(), self.connect()
        build = self.stalled_build(builder, holder)
        self.observer.execute("INSERT INTO busy VALUES (5000, 1)")
        holder.execute("COMMIT")
        self.assertEqual((build.result(), self.index_states()), ("23505", []))

        build = self.stalled_build(builder, holder)
        builder.cancel()
        holder.execute("COMMIT")
        self.assertEqual((build.result(), self.index_states()), ("57014", []))

    def test_a_killed_build_leaves_an_invalid_index(self) -> None:
        build = self.stalled_build(self.connect(), self.connect())
        self.ours.restart()
        self.assertIsNotNone(build.exception())
        self.observer = self.enterContext(self.ours.wait_ready())
        self.assertEqual(self.index_states(), [("busy_u", False)])
        self.assertEqual(outcome(self.observer, "SELECT id FROM busy WHERE u = 1 AND gated(id)"), [(1,)])
        self.observer.execute("REINDEX INDEX CONCURRENTLY busy_u")
        self.assertEqual(self.index_states(), [("busy_u", True)])
        self.assert_complete("u > 0 AND gated(id)")


if __name__ == "__main__":
    run_classes()

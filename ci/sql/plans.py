"""Compares queries with PostgreSQL while each plan type is forced on and off, and tests statistics, EXPLAIN, the cache and spilling."""

import contextlib
import unittest
from collections.abc import Iterator
from typing import Any, TypeAlias

from judge.sql import PARTITIONS, Connection, Postgres, SqlServer, outcome
from judge.suite import QUICK, run_classes
from sql._query_generator import Generator
from sql.queries import compare, run, statements

EVERYTHING = "min_columnar_table_rows=0 min_parallel_table_rows=0"
NO_INDEXES = "enable_indexscan=off enable_bitmapscan=off"
# Settings, the operators that some written query must then use, and those that none may.
MODES = {
    "": ({"Index Scan", "Lookup", "Hash Join", "Columnar", "Incremental Sort", "Merge Append", "GroupAggregate", "Unique"}, {"Gather"}),
    f"{EVERYTHING} {NO_INDEXES} enable_nestloop=off": ({"Gather", "Columnar"}, {"Lookup", "Index Scan"}),
    f"{EVERYTHING} work_mem=64kB enable_nestloop=off enable_columnar_cache=off": ({"Gather", "Spill"}, set()),
    "enable_hashjoin=off enable_seqscan=off enable_sort=off enable_hashagg=off": ({"Lookup", "Lateral", "GroupAggregate"}, {"Gather"}),
    f"{EVERYTHING} debug_serialize_plans=on enable_cardinality_feedback=off": ({"Gather", "Lookup"}, set()),
    "min_columnar_table_rows=1e9 enable_vectorization=off enable_decorrelation=off enable_incremental_sort=off": (
        {"Hash Join"},
        {"Columnar", "Incremental Sort", "Gather"},
    ),
}
MARKERS = {"Lookup Cond": "Lookup", "Columnar Cache Percent": "Columnar", "Temporary File kB": "Spill", "Searched Relations": "Lateral"}
GENERATED = 25 if QUICK else 400
Node: TypeAlias = dict[str, Any]
CORRELATED = """select (select 1 + count(*) from posts p where p.user_id = u.id), exists (select from posts p where p.rank = u.id)
    from users u, spans s where s.id = u.team"""


def nodes(plan: Node) -> Iterator[Node]:
    yield plan
    for child in plan.get("Plans", []):
        yield from nodes(child)


def explain(connection: Connection, sql: str, analyze: bool = False) -> list[Node]:
    """The nodes of a plan, from the top."""
    return list(nodes(outcome(connection, f"explain (format json, analyze {analyze}) {sql}")[0][0][0]["Plan"]))


def operators(connection: Connection, sql: str) -> set[str]:
    result, _ = run(connection, f"explain analyze {sql}")
    text = "\n".join(line.decode() for (line,) in result[2]) if isinstance(result, tuple) else ""
    names = {name for required, _ in MODES.values() for name in required} - set(MARKERS.values())
    return {name for name in names if name in text} | {name for marker, name in MARKERS.items() if marker in text}


def apply(connection: Connection, settings: str) -> None:
    connection.execute("reset all")
    for setting in settings.split():
        connection.execute("select set_config(%s, %s, false)", setting.split("="))


class Case(unittest.TestCase):
    flags: tuple[str, ...] = ()
    server: SqlServer

    @classmethod
    def setUpClass(cls) -> None:
        cls.server = cls.enterClassContext(SqlServer(*cls.flags))
        cls.server.wait_ready().close()

    def setUp(self) -> None:
        self.db, self.other = self.connect(), self.connect()

    def connect(self) -> Connection:
        return self.enterContext(contextlib.closing(self.server.connect()))


class Modes(Case):
    def test_every_plan_type_gives_the_answers_of_postgresql(self) -> None:
        written = statements("plans.sql")
        with Postgres("jit=off") as postgres, postgres.connect() as reference:
            self.assertEqual(compare(self.db, reference, statements("setup.sql") + statements("plans_setup.sql"), valid=True), 0)
            for number, (settings, (required, forbidden)) in enumerate(MODES.items()):
                with self.subTest(settings):
                    apply(self.db, settings)
                    generated = [Generator(10_000 + number * GENERATED + seed).statement() for seed in range(GENERATED)]
                    self.assertEqual(compare(self.db, reference, generated, valid=True), 0)
                    self.assertEqual(compare(self.db, reference, written, valid=False), 0)
                    # The expected operators are those of unpartitioned tables.
                    if PARTITIONS:
                        continue
                    joins = [node for node in explain(self.db, CORRELATED) if node.get("Join Type") == "Left"]
                    self.assertEqual(len(joins), 0 if "enable_decorrelation=off" in settings else 2)
                    used = set().union(*(operators(self.db, sql) for sql in written))
                    self.assertEqual((required - used, forbidden & used), (set(), set()))


class Estimates(Case):
    def assert_near(self, sql: str, factor: float = 1.5) -> None:
        top = explain(self.db, sql, analyze=True)[0]
        self.assertLess(max(top["Plan Rows"], top["Actual Rows"]), factor * min(top["Plan Rows"], top["Actual Rows"]), (sql, top))

    def test_a_plan_shows_the_partitions_that_are_read(self) -> None:
        self.db.execute("create table days (d date) partition by range (d)")
        self.db.execute("create table recent partition of days for values from ('2024-01-01') to (maxvalue)")
        self.db.execute("create table old partition of days for values from (minvalue) to ('2024-01-01')")
        plan = explain(self.db, "select * from days where d > date '2024-03-01' - interval '7 days'")
        self.assertEqual([node["Relation Name"] for node in plan], ["days", "recent"])

    def test_histograms_and_common_values_follow_the_table_without_analyze(self) -> None:
        self.db.execute("set enable_cardinality_feedback = off; create table s (n int, kind text, day date)")
        insert = "insert into s select {}, case when g % 10 < 7 then 'usual' when g % 10 < 9 then 'kind ' || g % 500 end, "
        insert += "date '2020-01-01' + g % 400 from generate_series(1, 4000) g"
        self.db.execute(insert.format("g * g / 1000"))
        conditions = "kind = 'usual'; kind is null; n < 1000; n between 4000 and 9000; kind like 'kind%'; day > '2021-01-01'"
        for condition in conditions.split(";"):
            self.assert_near(f"select * from s where {condition}")
        self.assert_near("select day from s group by day")
        common = "select null_frac between 0.07 and 0.13, most_common_vals[1] from pg_stats where tablename = 's' and attname = 'kind'"
        self.assertEqual(outcome(self.db, common), [(True, "usual")])
        self.other.execute("create role outsider; set role outsider")
        self.assertEqual(outcome(self.other, common), [])
        self.db.execute(insert.format("-g"))
        self.assert_near("select * from s where n < 0")

    def test_materialized_queries_and_grouping_sets_are_estimated(self) -> None:
        self.db.execute("set enable_cardinality_feedback = off; create table z as select g, g % 10 a from generate_series(1, 4000) g")
        self.assert_near("with x as materialized (select * from z) select * from x")
        self.assert_near("with x as materialized (select * from z where a = 1), y as materialized (table x) select * from y")
        self.assert_near("select a, count(*) from z group by rollup (a)", factor=2)
        chain = "".join(f", x{n + 1} as (select l.g from x{n} l join x{n} r using (g))" for n in range(24))
        self.assertEqual(outcome(self.db, f"with x0 as (select g from z where g = 1){chain} table x24"), [(1,)])

    def test_statistics_give_the_mean_width(self) -> None:
        self.db.execute("create table widths as select repeat('x', 100 * (g % 3)) as t from generate_series(1, 300) g")
        self.assertIn(outcome(self.db, "select avg_width from pg_stats where tablename = 'widths'")[0][0], range(100, 105))

    def test_observed_rows_correct_later_estimates(self) -> None:
        self.db.execute("create table c as select g, g % 50 a, g % 50 b from generate_series(1, 5000) g")
        having = "select g from c group by g having sum(a) = sum(b)"
        for sql in ("select * from c where a = 1 and b = 1", "select 1 from c x join c y on x.g = y.g and x.a + 1 = y.b + 1", having):
            first = explain(self.db, sql, analyze=True)[0]
            self.assertGreater(first["Actual Rows"], 10 * first["Plan Rows"])
            self.assertEqual(explain(self.other, sql)[0]["Plan Rows"], first["Actual Rows"])

    def test_explain_shows_conditions_and_costs_as_text_and_as_json(self) -> None:
        self.db.execute('create table e (id int primary key, "Name" text); insert into e values (1, \'a\'), (2, \'b\')')
        sql = """select * from e where id = 1 and "Name" <> 'it''s "x"'"""
        text = ["Index Scan using e_pkey on e", "  Index Cond: (id = 1)", """  Filter: ("Name" <> 'it''s "x"'::text)"""]
        self.assertEqual([line for (line,) in self.db.execute(f"explain (costs off) {sql}")], text)
        self.assertRegex(outcome(self.db, f"explain {sql}")[0][0], r"\(cost=\d+\.\d\d\.\.\d+\.\d\d rows=1 width=36\)$")
        (scan,) = explain(self.db, sql, analyze=True)
        expected = {"Node Type": "Index Scan", "Index Name": "e_pkey", "Index Cond": "(id = 1)", "Actual Rows": 1}
        self.assertEqual({key: scan[key] for key in expected}, expected)
        join = explain(self.db, "select 1 from e x join e y on x.id = y.id + 1", analyze=True)
        self.assertEqual([node["Actual Rows"] for node in join], [1, 2, 2])
        self.assertEqual([node["Node Type"] for node in explain(self.db, "delete from e")], ["ModifyTable", "Seq Scan"])
        self.assertEqual(outcome(self.db, "explain (format xml) select 1"), "0A000")

    def test_analyze_measures_every_operator(self) -> None:
        self.db.execute("""create table m (id int primary key, n int); insert into m select g, g % 3 from generate_series(1, 9) g;
            create table p (id int) partition by list (id);
            create table p1 partition of p for values in (1); create table p2 partition of p for values in (2)""")
        expected = {
            "select distinct n from m where id > 1 order by n limit 1 offset 1": [1, 2, 4, 8],
            "select sum(n) from m where n = 1": [1, 3],
            "select n from m where id = 1": [1],
            "select * from m where n = 5 for update": [0, 0],
            "select * from m x left join m y on y.id = x.n where x.id = 3": [1, 1, 0],
            "update m set n = n where id = 1": [1, 1],
            "update m set n = m.n from m x where x.n = m.n + 1": [6, 18, 9, 9],
            "insert into p values (1), (2), (2)": [3, 3],
            "insert into p select 1 from m order by n limit 2": [2, 2, 2, 9],
            "delete from p": [5, 5, 3, 2],
        }
        for sql, rows in expected.items():
            with self.subTest(sql):
                plan = explain(self.db, sql, analyze=True)
                self.assertEqual([(node["Actual Rows"], node["Actual Loops"]) for node in plan], [(count, 1) for count in rows])


class Cache(Case):
    def create(self, name: str) -> None:
        self.db.execute(f"create table {name} (id int primary key, n int); insert into {name} select g, 1 from generate_series(1, 13000) g")
        self.assertEqual(outcome(self.db, f"select sum(n) from {name}"), [(13000,)])
        self.assertEqual(explain(self.db, f"select sum(n) from {name}")[-1]["Columnar Cache Percent"], 100)

    def test_each_snapshot_sees_its_own_rows(self) -> None:
        self.create("t")
        total = "select sum(n), count(*) from t"
        self.other.execute("begin isolation level repeatable read; select 1 from t limit 1")
        expected = [13000, 13000]
        for change, growth in {
            "update t set n = 5 where id = 5000": (4, 0),
            "insert into t values (0, 2), (20000, 3)": (5, 2),
            "delete from t where id between 4000 and 9000": (-5005, -5001),
            "insert into t values (6000, 1)": (1, 1),
        }.items():
            self.db.execute(change)
            expected = [value + added for value, added in zip(expected, growth, strict=True)]
            self.assertEqual(outcome(self.db, total), [tuple(expected)], change)
            self.assertEqual(outcome(self.other, total), [(13000, 13000)], change)
        self.other.execute("rollback; begin; update t set n = n + 100 where id = 1")
        self.assertEqual(outcome(self.other, total), [(expected[0] + 100, expected[1])])
        self.assertEqual(outcome(self.db, total), [tuple(expected)])

    def test_definitions_that_change_do_not_show_old_columns(self) -> None:
        self.create("d")
        for change, sql, result in (
            ("begin; alter table d add m int default 7", "select sum(m) from d", 91000),
            ("rollback; alter table d add m int default 2", "select sum(m) from d", 26000),
            ("alter table d alter n type text", "select max(n) from d", "1"),
            ("truncate d; insert into d select g, 'x' from generate_series(1, 300) g", "select max(n) from d", "x"),
        ):
            self.db.execute(change)
            self.assertEqual(outcome(self.db, sql), [(result,)], change)

    def test_a_serializable_transaction_depends_on_cached_rows(self) -> None:
        self.create("s")
        self.db.execute("begin isolation level serializable; select sum(n) from s")
        self.other.execute("begin isolation level serializable; select n from s where id = 8; update s set n = 0 where id = 7; commit")
        self.db.execute("update s set n = 0 where id = 8")
        self.assertEqual(outcome(self.db, "commit"), "40001")

    def test_privileges_and_policies_apply_to_rows_that_another_user_has_cached(self) -> None:
        self.create("p")
        self.db.execute("create role reader; alter table p enable row level security; create policy few on p using (id % 1000 = 0)")
        self.assertEqual(outcome(self.db, "select sum(n) from p where id > 0 or n > 0"), [(13000,)])
        self.other.execute("set role reader")
        self.assertEqual(outcome(self.other, "select sum(n) from p"), "42501")
        self.db.execute("grant select on p to reader")
        self.assertEqual(outcome(self.other, "select sum(n) from p where 1 / (id - 1) = 0"), [(13,)])


class SmallMemory(Case):
    flags = ("--sql-query-memory-mb", "8", "--sql-memory-mb", "16")

    @classmethod
    def setUpClass(cls) -> None:
        super().setUpClass()
        with cls.server.connect() as db:
            db.execute("create table wide (id int primary key, t text)")
            for first in range(0, 12000, 1000):
                db.execute(f"insert into wide select g, repeat(md5(g::text), 30) from generate_series({first}, {first + 999}) g")

    def test_a_table_larger_than_the_cache_is_cached_in_part(self) -> None:
        sql = "select count(*) from wide where t like '%c%'"
        self.assertEqual(outcome(self.db, sql), outcome(self.db, sql))
        self.assertIn(explain(self.db, sql)[-1]["Columnar Cache Percent"], range(1, 50))

    def test_sorts_and_joins_larger_than_the_memory_spill_up_to_a_limit(self) -> None:
        for sql in (
            "select count(*) from (select t, lag(t) over (order by t) before from wide) s where coalesce(before < t, true)",
            "select count(*) from wide x join wide y on x.t = y.t",
        ):
            self.assertEqual(outcome(self.db, sql), [(12000,)], sql)
            self.other.execute("set temp_file_limit = '1MB'")
            self.assertEqual(outcome(self.other, sql), "53400", sql)

    def test_a_join_does_not_keep_its_order_if_wide_rows_would_not_fit(self) -> None:
        self.db.execute("set enable_columnar_cache = off; create table wider (k int, t text)")
        for first in range(0, 5000, 1000):
            self.db.execute(f"insert into wider select id, repeat(t, 2) from wide where id between {first} and {first + 999}")
        sql = "select id, length(wider.t) from wide left join wider on k = id order by id limit 2"
        self.assertEqual(outcome(self.db, sql), [(0, 1920), (1, 1920)])


if __name__ == "__main__":
    run_classes()

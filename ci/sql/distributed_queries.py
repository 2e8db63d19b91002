"""Queries whose stages run on three groups: their answers, plans, limits and failures."""

import contextlib
import os
import re
import signal
import unittest
from concurrent.futures import ThreadPoolExecutor

from judge.polling import wait_for
from judge.process import suspend
from judge.sharded import ShardedCluster
from judge.sql import Connection, Endpoint, Postgres, outcome, partitioned, sql_process
from judge.suite import run_classes
from sql.distributed import pin, three_groups
from sql.plans import apply, explain
from sql.queries import compare

SCHEMA = partitioned(
    """create type mood as enum ('sad', 'glad');
    create table customer (id int primary key, nation int, mood mood, code char(4));
    create table sale (customer bigint, id int, seller int, price numeric, weight float8, day timestamptz, primary key (customer, id))""",
    3,
)
ROWS = """; create table nation as select g as id, 'nation ' || g as name from generate_series(0, 4) g;
    insert into customer select g, g % 6, (array['sad', 'glad'])[g % 3]::mood, g % 50 from generate_series(1, 3000) g;
    insert into sale select 1 + g % 3100, g, nullif(g * 7 % 3500, 7), round(g % 9 / 2.0, g % 3), g % 8 / 4.0,
        timestamptz '2024-01-01 00:00+00' + g * interval '1 minute' from generate_series(1, 4000) g"""
# Each query, its exchanges below the collection, and the most rows that may be collected.
QUERIES = [
    ("select count(*), sum(price), avg(price), avg(weight), min(day), sum(id) filter (where id % 2 = 0) from sale", "", 3),
    ("select count(*), avg(weight) from sale where weight < 0", "", 3),
    ("select id from sale where seller = 14", "", 8),
    ("select c.mood::text, count(*) from customer c group by c.mood", "", 9),
    ("select nation, count(*) from customer group by rollup (nation)", "", 21),
    ("select count(distinct weight) from sale", "", 24),
    ("select distinct nation from customer", "", 18),
    ("select id, price from sale order by seller desc, id limit 5 offset 2", "", 21),
    ("select customer from sale group by customer having sum(id) > 4890", "", 5),
    ("select mood::text, sum(price) from customer c join sale s on s.customer = c.id group by 1", "", 9),
    ("select count(c.id), count(s.id) from customer c full join sale s on s.customer = c.id and s.id > 2000", "", 3),
    ("select name, count(*) from customer c left join nation n on n.id = c.nation group by name", "Broadcast", 18),
    ("select count(*), sum(price) from sale s join customer c on c.id = s.seller", "Shuffle Shuffle", 3),
    ("select count(*), count(c.id), count(s.id) from sale s full join customer c on c.id = s.seller", "Shuffle Shuffle", 3),
    ("select count(*) from sale s where not exists (select from customer c where c.id = s.price)", "Shuffle Shuffle", 3),
    ("select count(*) from nation n left join customer c on n.id = c.nation + 3", "Shuffle Shuffle", 3),
    ("select trim_scale(price), percentile_disc(0.5) within group (order by id) from sale group by price", "Shuffle", 9),
    ("select mood::text, count(distinct code) from customer group by 1", "Shuffle", 3),
]
ENDLESS = "select count(*) from sale a, sale b, sale c where a.id + b.id + c.id < 0"
TOTAL = "select sum(id) from sale"


class ThreeGroups(unittest.TestCase):
    cluster: ShardedCluster
    endpoints: list[Endpoint]

    @classmethod
    def setUpClass(cls) -> None:
        cls.cluster, cls.endpoints = cls.enterClassContext(three_groups(1, last_flags=["--sql-query-memory-mb", "16"]))
        with cls.endpoints[0].wait_ready() as db:
            db.execute(SCHEMA)
            pin(cls.cluster, db, "sale")
            db.execute(ROWS)

    def setUp(self) -> None:
        for endpoint in self.endpoints:
            endpoint.wait_ready().close()
        self.db = self.connect()

    def tearDown(self) -> None:
        wait_for("all tasks to end", lambda: self.metric("tasks") == [0, 0, 0])

    def connect(self) -> Connection:
        return self.enterContext(contextlib.closing(self.endpoints[1].connect(options="-c min_distributed_rows=1000")))

    def metric(self, name: str) -> list[int]:
        pages = (node.http("GET", "/metrics")[1].decode() for node in self.cluster.live())
        return [int(value) for page in pages for value in re.findall(rf"(?m)^corewheel_sql_query_{name} (\d+)", page)]

    def sent(self, sql: str) -> int:
        """The bytes that workers send for a query."""
        return sum(node.get("Bytes Sent", 0) for node in explain(self.db, sql, analyze=True))


class Queries(ThreeGroups):
    def test_answers_and_stages(self) -> None:
        self.db.execute("set enable_nestloop = off")
        for sql, exchanges, rows in QUERIES:
            with self.subTest(sql):
                top, *others = (node for node in explain(self.db, sql, analyze=True) if "Stage" in node)
                self.assertEqual((top["Node Type"], top["Groups"], top.get("Ran Locally")), ("Collect", ["g1", "g2", "main"], None))
                self.assertEqual(" ".join(node["Node Type"] for node in others), exchanges)
                self.assertLessEqual(top["Actual Rows"], rows)
        with Postgres() as postgres, postgres.connect() as reference:
            reference.execute(SCHEMA + ROWS)
            for settings in ("", "min_distributed_rows=1 min_parallel_table_rows=0 work_mem=64kB", "enable_hashjoin=off"):
                apply(self.db, settings)
                self.assertEqual(compare(self.db, reference, [sql for sql, *_ in QUERIES], valid=True), 0, settings)
            for zone in ("'Asia/Kolkata'", "-7", "interval '3:30' hour to minute"):
                by_day = [f"set time zone {zone}", "select day::date, count(*) from sale group by 1"]
                self.assertEqual(compare(self.db, reference, by_day, valid=True), 0)
            unusual = ["select sum(1 / (id - 77)) from sale", "select distinct (nation, mood) from customer"]
            self.assertEqual(compare(self.db, reference, unusual, valid=False), 0)

    def test_an_aggregate_sends_as_much_for_any_input(self) -> None:
        few, many = (self.sent(f"select weight, count(*), sum(price) from sale where id <= {rows} group by 1") for rows in (400, 4000))
        self.assertEqual((few, many), (768, 768))
        scans = [node["Actual Rows"] for node in explain(self.db, TOTAL, analyze=True) if "Relation Name" in node]
        self.assertEqual((len(scans), sum(scans)), (3, 4000))
        wait_for("the metrics", lambda: all(self.metric("sent_bytes_total")))

    def test_the_branches_of_a_union_stay_in_order(self) -> None:
        sql = "select 0 union all select 1 from sale union all select 2 from customer"
        self.assertEqual(outcome(self.db, sql), [(0,)] + [(1,)] * 4000 + [(2,)] * 3000)

    def test_estimates_combine_the_partitions(self) -> None:
        self.db.execute("set enable_cardinality_feedback = off")
        plans = [explain(self.db, f"select distinct {name} from customer") for name in ("nation", "code")]
        self.assertEqual([plan[0]["Plan Rows"] for plan in plans], [6, 50])

    def test_pruned_partitions_need_no_worker(self) -> None:
        keys = ", ".join(str(key) for (key,) in outcome(self.db, "select id from customer_2 limit 3"))
        self.db.execute("set min_distributed_rows = 1")
        plan = explain(self.db, f"select weight, count(*) from sale where customer in ({keys}) group by 1")
        self.assertEqual([node["Groups"] for node in plan if "Stage" in node], [["g2"]])

    def test_workers_read_the_snapshot_and_the_client_reads_its_writes(self) -> None:
        other, total = self.connect(), "select sum(seller) from sale"
        self.addCleanup(other.execute, "update sale set seller = null where id = 1")
        self.db.execute("begin isolation level serializable")
        [(before,)] = outcome(self.db, total)
        other.execute("begin isolation level serializable; select * from nation; update sale set seller = 5 where id = 1; commit")
        self.assertEqual((outcome(self.db, total), outcome(other, total), self.sent(total) > 0), ([(before,)], [(before + 5,)], True))
        self.db.execute("insert into nation values (9, 'new')")
        self.assertEqual(outcome(self.db, "commit"), "40001")
        self.db.execute("begin; update sale set seller = seller + 1 where id = 2")
        self.assertEqual(outcome(self.db, total), [(before + 6,)])
        self.db.execute("rollback")

    def test_privileges_and_policies(self) -> None:
        self.db.execute("""create role clerk; grant select on customer to clerk; alter table customer enable row level security;
            create policy own on customer using (nation = current_setting('app.' || left(id || 'x', 0) || 'nation')::int)""")
        self.db.execute("set role clerk; set app.nation = 2")
        sql = "select min(current_user || code), count(*) from customer"
        self.assertEqual((outcome(self.db, sql), self.sent(sql) > 0), ([("clerk0", 500)], True))
        self.assertEqual(outcome(self.db, TOTAL), "42501")

    def test_cancellation_reaches_every_worker(self) -> None:
        with ThreadPoolExecutor() as pool:
            running = pool.submit(outcome, self.db, ENDLESS)
            try:
                wait_for("tasks on all nodes", lambda: all(self.metric("tasks")))
            finally:
                self.db.cancel()
            self.assertEqual(running.result(), "57014")
        self.assertEqual(outcome(self.db, f"set statement_timeout = 300; {ENDLESS}"), "57014")

    def test_a_worker_keeps_its_memory_limit(self) -> None:
        sql = "select count(*) from (select distinct customer, id || repeat('x', 15000) from sale) wide"
        self.assertEqual(outcome(self.db, sql), [(4000,)])
        # Only the worker with the small limit spills.
        self.db.execute("set temp_file_limit = '1MB'")
        self.assertEqual(outcome(self.db, sql), "53400")
        self.db.execute("set enable_distributed_queries = off")
        self.assertEqual(outcome(self.db, sql), [(4000,)])

    def test_a_query_survives_a_stopped_worker(self) -> None:
        expected, process = outcome(self.db, TOTAL), sql_process(self.cluster.live()[2].pid)
        suspend(process)
        try:
            self.assertEqual(outcome(self.db, TOTAL), expected)
            self.assertRegex(str(explain(self.db, TOTAL, analyze=True)), "Ran Locally.*the leader of group g2")
        finally:
            os.kill(process, signal.SIGKILL)
        wait_for("the new worker", lambda: self.sent(TOTAL) > 0 and self.metric("fallbacks_total")[1] > 0)

    def test_the_tasks_of_a_dead_client_node_end(self) -> None:
        self.db.pgconn.send_query(ENDLESS.encode())
        wait_for("tasks on all nodes", lambda: all(self.metric("tasks")))
        os.kill(sql_process(self.cluster.live()[1].pid), signal.SIGKILL)
        wait_for("the tasks to end", lambda: not any(self.metric("tasks")))


class TaskLimit(ThreeGroups):
    """Too slow for --quick."""

    def test_a_node_at_its_task_limit_fails_no_query(self) -> None:
        joins = " ".join(f"left join nation n{number} on n{number}.id = s.id % 5" for number in range(14))
        sql = f"select s.id || repeat('x', 500) from sale s {joins}, generate_series(1, 10000)"
        expected = outcome(self.db, TOTAL)
        with contextlib.ExitStack() as stalled:
            # Results that nobody reads keep their tasks: 17 times 15 on the first group, and one more.
            for query in [sql] * 17 + [sql.replace(joins, "")]:
                greedy = stalled.enter_context(contextlib.closing(self.connect()))
                greedy.execute("set enable_nestloop = off")
                greedy.pgconn.send_query(query.encode())
            wait_for("the tasks", lambda: self.metric("tasks")[0] == 256)
            self.assertEqual(outcome(self.db, TOTAL), expected)
            self.assertIn("256 tasks", str(explain(self.db, TOTAL, analyze=True)))


if __name__ == "__main__":
    run_classes(quick=["Queries"])

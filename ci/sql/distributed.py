"""Databases whose partitions are spread over cores and groups: placement, splits, locks, failures and restores."""

import contextlib
import itertools
import os
import signal
import subprocess
import tempfile
import threading
import time
import unittest
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from judge import resp
from judge.polling import wait_for
from judge.program import COREWHEEL
from judge.sharded import ShardedCluster
from judge.sql import Connection, Endpoint, SqlServer, outcome, partitioned, sql_process
from judge.sql_data import noise
from judge.suite import run_classes
from judge.tpcc import Workload
from sql.failover import Bank

TABLE = partitioned("CREATE TABLE t (k int PRIMARY KEY, v int)", 4) + "; INSERT INTO t SELECT generate_series(1, 100), 0"


@contextlib.contextmanager
def repeating(*actions: Callable[[], object]) -> Iterator[None]:
    """Repeats each action on a thread of its own."""
    stopping = threading.Event()

    def repeat(action: Callable[[], object]) -> None:
        while not stopping.is_set():
            action()

    with ThreadPoolExecutor(len(actions)) as pool:
        threads = [pool.submit(repeat, action) for action in actions]
        try:
            yield
        finally:
            stopping.set()
        for thread in threads:
            thread.result()


class OneServer(unittest.TestCase):
    def setUp(self) -> None:
        self.server = self.enterContext(SqlServer("--cores", "0-1"))
        self.db = self.connect()
        self.db.execute(TABLE)

    def connect(self, **options: str) -> Connection:
        return self.enterContext(contextlib.closing(self.server.connect(**options)))

    def engine(self, *arguments: object) -> Any:
        with self.server.engine.client() as client:
            return client.call(*arguments)

    def test_reading_an_own_write_needs_no_request(self) -> None:
        self.db.execute("BEGIN; UPDATE t SET v = 7 WHERE k = 1; SELECT v FROM t WHERE k = 1")
        outcome(self.db, "SELECT v FROM t WHERE k = 1")
        self.engine("CONFIG", "RESETSTAT")
        self.assertEqual(outcome(self.db, "SELECT v FROM t WHERE k = 1"), [(7,)])
        self.assertNotIn("sql.get", str(self.engine("INFO", "commandstats")))

    def commands(self, sql: str) -> set[str]:
        """Which of some engine commands a statement needs, once it has been planned."""
        self.db.execute(sql)
        self.engine("CONFIG", "RESETSTAT")
        self.db.execute(sql)
        return {name for name in ("get", "clock", "commit", "prepare") if f"sql.{name}:".encode() in self.engine("INFO", "commandstats")}

    def key(self, partition: int) -> int:
        return int(outcome(self.db, f"SELECT min(k) FROM t_{partition}")[0][0])

    def test_partitions_spread_and_equal_bounds_stay_together(self) -> None:
        self.db.execute(partitioned("CREATE TABLE u (k int, v int)", 4))
        summary = "SELECT count(*), count(DISTINCT core), sum(rows), sum(bytes) > 1000, min(group_name) FROM corewheel.placement"
        self.assertEqual(outcome(self.db, summary), [(8, 2, 100, True, "main")])
        self.assertEqual(self.commands("UPDATE t SET v = 1 WHERE k = 7; INSERT INTO u VALUES (7, 1)"), {"clock", "commit"})
        self.assertEqual(self.commands("UPDATE t SET v = 2"), {"clock", "prepare"})
        self.db.execute("SET corewheel.stores = 0;" + partitioned("CREATE TABLE together (k int)", 4))
        self.assertEqual(self.commands("INSERT INTO together SELECT k FROM t"), {"commit"})
        self.assertEqual(outcome(self.db, "SET corewheel.stores = 257;" + partitioned("CREATE TABLE w (k int)", 4)), "22023")

    def test_attaching_moves_only_a_small_table(self) -> None:
        self.db.execute("CREATE TABLE p (k int, v bytea) PARTITION BY LIST (k)")
        # Only a commit outside the home store asks for a timestamp.
        for mib, expected in ((7, {"clock", "commit"}), (9, {"commit"})):
            self.db.execute(f"CREATE TABLE p{mib} AS SELECT {mib} AS k, {noise(1 << 20)} AS v FROM generate_series(1, {mib})")
            self.db.execute(f"ALTER TABLE p ATTACH PARTITION p{mib} FOR VALUES IN ({mib})")
            self.assertEqual(self.commands(f"INSERT INTO p VALUES ({mib}, '')"), expected)
            self.assertEqual(outcome(self.db, f"SELECT sum(length(v)) FROM p WHERE k = {mib}"), [(mib << 20,)])

    def test_a_store_limits_its_commits_in_progress(self) -> None:
        locks = [f"SQL.LOCK busy 1 {number} 0 0 0 TRY 0 0 UPDATE WAIT k{number}".split() for number in range(4097)]
        prepares = [f"SQL.PREPARE busy 1 {number} 0 0 0 0 0 MARK 0".split() for number in range(4097)]
        with self.server.engine.client() as client:
            replies = client.pipeline_raw(locks + prepares)
        self.assertEqual([reply for reply in replies if reply.startswith(b"-")], [replies[-1]])
        self.assertIn(b"at most 4096 commits in progress", replies[-1])

    def test_another_user_sees_no_sizes_and_cannot_pin(self) -> None:
        self.engine("ACL", "SETUSER", "ann", "on", ">pw", "role=read-write")
        ann = self.connect(user="ann", password="pw")
        self.assertEqual(outcome(ann, "SELECT count(*), count(rows), count(bytes) FROM corewheel.placement"), [(4, 0, 0)])
        self.db.execute("ALTER TABLE t_0 OWNER TO ann")
        self.assertEqual([outcome(ann, f"ALTER TABLE {table} SET TABLESPACE main") for table in ("t", "t_0")], ["42501", "42501"])
        self.assertEqual(outcome(ann, "SELECT pg_accept_split_transactions()"), "42501")

    def test_a_deadlock_across_stores_fails_the_younger_transaction(self) -> None:
        other, (first, second) = self.connect(), (f"UPDATE t SET v = v + 1 WHERE k = {self.key(number)}" for number in (0, 1))
        self.db.execute(f"BEGIN; {first}")
        other.execute(f"BEGIN; {second}")
        with ThreadPoolExecutor() as pool:
            self.assertEqual(list(pool.map(outcome, (self.db, other), (second, first))), ["UPDATE 1", "40P01"])

    def test_ddl_waits_for_the_writers_of_every_store_without_a_deadlock(self) -> None:
        with ThreadPoolExecutor() as pool:
            self.db.execute(f"BEGIN; UPDATE t SET v = 1 WHERE k = {self.key(3)}")
            change = pool.submit(outcome, self.connect(), "ALTER TABLE t ADD CHECK (v < 2)")
            wait_for("the DDL to block", lambda: all(b"blocked_clients:1" in self.engine("INFO", "clients") for _ in range(20)))
            self.db.execute(f"UPDATE t SET v = 1 WHERE k = {self.key(0)}; UPDATE t SET v = v + 1; COMMIT")
            self.assertEqual(change.result(), "23514")

    def test_a_point_read_notices_ddl(self) -> None:
        reader = self.connect()
        for change, expected in (("SELECT", [(1, 0)]), ("ALTER TABLE t DROP v", [(1,)]), ("TRUNCATE t", []), ("DROP TABLE t", "42P01")):
            self.db.execute(change)
            self.assertEqual(outcome(reader, "SELECT * FROM t WHERE k = 1"), expected)

    def test_large_commits_and_cached_scans_are_atomic(self) -> None:
        self.db.execute("INSERT INTO t SELECT generate_series(101, 6000), 0")
        self.db.execute("CREATE MATERIALIZED VIEW total WITH (continuous) AS SELECT sum(v) FROM t_1")
        reader = self.connect()
        with repeating(lambda: self.assertEqual(outcome(reader, "SELECT count(DISTINCT v), count(*) FROM t"), [(1, 6000)])):
            for _ in range(3):
                self.db.execute("UPDATE t SET v = v + 1")
        wait_for("the view", lambda: outcome(self.db, "TABLE total") == outcome(self.db, "SELECT 3 * count(*) FROM t_1"))

    def test_splits_lose_no_concurrent_write(self) -> None:
        point, scan, counter = self.connect(), self.connect(), itertools.count()

        def increment(connection: Connection, condition: str) -> None:
            self.assertEqual(outcome(connection, f"UPDATE t SET v = v + 1 WHERE {condition} = {next(counter) % 100 + 1}"), "UPDATE 1")

        with repeating(lambda: increment(point, "k"), lambda: increment(scan, "k + 0")):
            for modulus, remainder in [(8, number) for number in range(4, 8)] + [(16, number) for number in range(8)]:
                bounds = f"FOR VALUES WITH (MODULUS {modulus}, REMAINDER {remainder})"
                self.db.execute(f"CREATE TABLE t_{modulus}_{remainder} PARTITION OF t {bounds} WITH (split)")
        self.assertEqual(outcome(self.db, "SELECT count(*), sum(v), count(DISTINCT tableoid) FROM t"), [(100, next(counter), 16)])

    def test_only_the_split_partition_waits(self) -> None:
        other, keys = self.connect(options="-c lock_timeout=2s"), [self.key(0), self.key(1)]
        self.db.execute("BEGIN; CREATE TABLE half PARTITION OF t FOR VALUES WITH (MODULUS 8, REMAINDER 4) WITH (split)")
        self.assertEqual([outcome(other, f"UPDATE t SET v = 1 WHERE k = {key}") for key in keys], ["55P03", "UPDATE 1"])
        self.assertEqual(outcome(other, "SELECT count(*) FROM t"), [(100,)])

    def test_ranges_lists_and_defaults_split(self) -> None:
        for strategy, whole, wrong, parts in (
            ("RANGE", "FROM (1) TO (5)", "FROM (2) TO (3)", ["FROM (1) TO (2)", "FROM (3) TO (5)", "FROM (5) TO (8)"]),
            ("LIST", "IN (1, 2, 3, 4)", "IN (4, 5)", ["IN (1)", "IN (4, 3)", "IN (5, 6, 7)"]),
        ):
            self.db.execute(f"""DROP TABLE IF EXISTS s; CREATE TABLE s (k int UNIQUE REFERENCES t) PARTITION BY {strategy} (k);
                CREATE TABLE whole PARTITION OF s FOR VALUES {whole}; CREATE TABLE rest PARTITION OF s DEFAULT;
                INSERT INTO s SELECT generate_series(1, 9)""")
            split = "CREATE TABLE s{} PARTITION OF s FOR VALUES {} WITH (split)"
            results = [outcome(self.db, split.format(*part)) for part in enumerate([wrong, whole, *parts])]
            self.assertEqual(results, ["42P17"] * 2 + ["CREATE TABLE"] * 3)
            rows = dict(outcome(self.db, "SELECT tableoid::regclass::text, array_agg(k ORDER BY k) FROM s GROUP BY 1"))
            self.assertEqual(rows, {"s2": [1], "whole": [2], "s3": [3, 4], "s4": [5, 6, 7], "rest": [8, 9]})
            self.assertEqual(outcome(self.db, "INSERT INTO s VALUES (3)"), "23505")
            self.assertEqual(outcome(self.db, "DELETE FROM t WHERE k = 6"), "23503")

    def test_full_memory_refuses_a_whole_commit_but_no_delete(self) -> None:
        self.engine("CONFIG", "SET", "maxmemory", 1)
        self.assertEqual(outcome(self.db, "UPDATE t SET v = 1"), "53200")
        self.assertEqual(outcome(self.db, "DELETE FROM t WHERE k > 50"), "DELETE 50")
        self.assertEqual(outcome(self.db, "SELECT count(*), sum(v) FROM t"), [(50, 0)])

    def test_a_restart_keeps_commits_whole_with_a_periodic_wal(self) -> None:
        self.engine("CONFIG", "SET", "durability", "periodic:10000")
        self.db.execute("UPDATE t SET v = 1")
        self.server.restart()
        with self.server.wait_ready() as db:
            self.assertEqual(outcome(db, "SELECT sum(v) FROM t"), [(100,)])

    def test_without_a_wal_partitions_stay_together(self) -> None:
        self.engine("CONFIG", "SET", "durability", "none")
        self.db.execute(partitioned("CREATE TABLE u (k int)", 4))
        self.assertEqual(self.commands("INSERT INTO u SELECT k FROM t"), {"commit"})
        self.assertEqual([outcome(self.db, sql) for sql in ("UPDATE t SET v = 1", "TRUNCATE t")], ["55000", "55000"])
        self.assertEqual(outcome(self.db, "UPDATE t SET v = v + 1 WHERE k = 1"), "UPDATE 1")
        self.db.execute("SET corewheel.allow_non_atomic_commits = on; UPDATE t SET v = v + 1")
        self.assertEqual(outcome(self.db, "SELECT sum(v) FROM t"), [(101,)])

    def test_dropping_a_database_deletes_all_its_stores(self) -> None:
        self.db.execute("CREATE DATABASE gone")
        self.connect(dbname="gone").execute(TABLE)
        self.engine("CONFIG", "RESETSTAT")
        self.db.execute("DROP DATABASE gone WITH (FORCE)")
        self.assertIn(b"sql.destroy:calls=5,", self.engine("INFO", "commandstats"))


@contextlib.contextmanager
def three_groups(
    nodes: int, archive: str = "", data: str = "", last_flags: Sequence[str] = ()
) -> Iterator[tuple[ShardedCluster, list[Endpoint]]]:
    """The first node of each group serves SQL, and can write to an archive or start from restored data."""
    cluster = ShardedCluster(COREWHEEL, nodes=nodes, flags=["--set", "restore-point-every-s=1"])
    groups = {"main": cluster.first} | {name: cluster.create_group(name) for name in ("g1", "g2")}
    for name, group in groups.items():
        group.nodes[0].flags += ["--archive", f"{archive}/groups/{name}", "--archive-every-s", "1"] if archive else []
        group.nodes[0].dir = Path(data, name) if data else group.nodes[0].dir
    groups["g2"].nodes[0].flags += last_flags
    endpoints = [Endpoint.enable(group.nodes[0]) for group in groups.values()]
    with cluster:
        for name in ("g1", "g2"):
            cluster.start_group(name, groups[name])
        yield cluster, endpoints


def pin(cluster: ShardedCluster, db: Connection, table: str) -> None:
    for number, group in enumerate(cluster.groups):
        db.execute(f"ALTER TABLE {table}_{number} SET TABLESPACE {group}")
    cluster.wait_moved()


class Groups(unittest.TestCase):
    def test_pins_and_the_loss_of_the_home_group(self) -> None:
        with three_groups(1) as (cluster, endpoints), endpoints[1].wait_ready() as db:
            db.execute(TABLE)
            pin(cluster, db, "t")
            groups = outcome(db, "SELECT group_name FROM corewheel.placement ORDER BY table_name")
            self.assertEqual(groups, [("main",), ("g1",), ("g2",), ("main",)])
            self.assertEqual(outcome(db, "ALTER TABLE t SET TABLESPACE nowhere"), "55000")
            self.assertIn("unpin partition", cluster.cli("cluster", "drain", "g2", "--yes").stderr)
            self.assertIn("is pinned to g2", cluster.cli("cluster", "groups").stdout)
            db.execute("UPDATE t SET v = 1; ALTER TABLE t_2 SET TABLESPACE pg_default")
            cluster.drain("g2", wait=False)
            wait_for("the drain", lambda: len(cluster.map()["groups"]) == 2)
            [(key,)] = outcome(db, "SELECT min(k) FROM t_1")
            self.assertEqual(outcome(db, f"SELECT v FROM t WHERE k = {key}"), [(1,)])
            cluster.first.nodes[0].kill()
            self.assertEqual(outcome(db, f"SELECT v FROM t WHERE k = {key}"), [(1,)])
            cluster.first.nodes[0].start()
            self.assertEqual(outcome(db, "SELECT sum(v) FROM t"), [(100,)])
            self.assertEqual(sorted(cluster.map()["pins"].values()), ["g1", "main"])
            self.check_lost_commits(cluster, endpoints[0])

    def check_lost_commits(self, cluster: ShardedCluster, endpoint: Endpoint) -> None:
        """The group that has the partition `t_1` is replaced from an older backup."""

        def warnings(sql: str = "SELECT count(*) FROM t") -> list[str]:
            details: list[str] = []
            with endpoint.connect() as session:
                session.add_notice_handler(lambda notice: details.append(str(notice.message_detail)))
                session.execute(sql)
            return details

        backup = self.enterContext(tempfile.TemporaryDirectory())
        [lost] = cluster.groups["g1"].nodes
        [replacement] = (group := cluster.create_group("g1")).nodes
        for tool in (["backup", "create", "--dir", lost.dir, "--to", backup], ["restore", "--from", backup, "--dir", replacement.dir]):
            subprocess.run([COREWHEEL, *map(str, tool)], capture_output=True, check=True)
        self.assertEqual(warnings("UPDATE t SET v = v + 1") + warnings(), [])
        lost.kill()
        self.addCleanup(group.__exit__, None, None, None)
        replacement.start()
        wait_for("the replacement", lambda: replacement.call("REPLICASET", "FORCE-RECOVER", replacement.status()["id"]))
        self.assertRegex(wait_for("the warning", warnings)[0], "missing from t_1, (t_2, )?and present in")
        # Later commits do not hide the loss.
        self.assertEqual(len(warnings("UPDATE t SET v = v + 1")), 1)
        with endpoint.connect() as db:
            self.assertEqual([outcome(db, "SELECT pg_accept_split_transactions()") for _ in range(2)], [[(True,)], [(False,)]])
        self.assertEqual(warnings(), [])


class Slow(unittest.TestCase):
    tpcc = Workload(warehouses=3, customers=30, items=200, partitions=3)

    @contextlib.contextmanager
    def workloads(self, cluster: ShardedCluster, endpoints: list[Endpoint]) -> Iterator[Callable[[], None]]:
        """Yields a function that waits until both the bank and TPC-C have made progress."""
        runs: list[float] = []

        def run_tpcc() -> None:
            # pgbench ends when it loses its connection, or a transaction fails.
            with contextlib.suppress(AssertionError):
                runs.append(self.tpcc.run(endpoints[len(runs) % 3], "-c3", "-t5"))

        with endpoints[0].wait_ready() as db:
            self.tpcc.load(endpoints[0])
            pin(cluster, db, "warehouse")
        with Bank(endpoints, partitions=6).running() as bank_progress, repeating(run_tpcc):

            def progress() -> None:
                count = len(runs)
                bank_progress()
                wait_for("TPC-C", lambda: len(runs) > count)

            yield progress
        self.tpcc.check(endpoints[0])

    def test_kills_paused_leaders_and_a_rebalance(self) -> None:
        with three_groups(3) as (cluster, endpoints), self.workloads(cluster, endpoints) as progress:
            for group in cluster.groups.values():
                os.kill(sql_process(group.nodes[0].pid), signal.SIGKILL)
                progress()
                for is_killed in (True, False):
                    leader = group.leader()
                    stop, start = (leader.kill, leader.start) if is_killed else (leader.pause, leader.resume)
                    stop()
                    group.leader()
                    start()
                    progress()
            cluster.rebalance()
            progress()
            pins = cluster.map()["pins"]
            self.assertEqual([int(partition) in cluster.partitions_of(group) for partition, group in pins.items()], [True] * 3)

    def test_a_restore_to_any_time_has_whole_transactions(self) -> None:
        archive, times_ms, transfers = self.enterContext(tempfile.TemporaryDirectory()), [], []
        with three_groups(1, archive=archive) as (cluster, endpoints), self.workloads(cluster, endpoints) as progress:
            for _ in range(3):
                time.sleep(3)
                progress()
                times_ms.append(int(time.time() * 1000))
            wait_for("the archives", lambda: all(int(resp.info(node)["archive_until_ms"]) > times_ms[-1] for node in cluster.live()))
        for time_ms in times_ms:
            data = self.enterContext(tempfile.TemporaryDirectory())
            command = [COREWHEEL, "restore", "--cluster", "--from", archive, "--dir", data, "--to-time", str(time_ms)]
            subprocess.run(command, stdout=subprocess.DEVNULL, check=True)
            with three_groups(1, data=data) as (_, endpoints):
                transfers.append(len(Bank(endpoints).verify_balances()))
                self.tpcc.check(endpoints[1])
                self.tpcc.run(endpoints[2], "-c3", "-t5")
        self.assertTrue(0 < transfers[0] < transfers[1] < transfers[2], transfers)


if __name__ == "__main__":
    run_classes(quick=["OneServer", "Groups"])

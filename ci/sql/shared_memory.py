"""Old row versions and staged commits have budgets of their own, and evict no key of a cache in the same server."""

import unittest

from judge import resp
from judge.polling import wait_for
from judge.sql import SqlServer, outcome, partitioned
from judge.sql_data import noise
from judge.suite import run_classes

MIB = 1 << 20
LIMIT_BYTES = 16 * MIB
VALUE_BYTES = MIB // 16
# An update keeps an old copy of the body only if it changes it.
UPDATE = "UPDATE page SET views = views + 1, body = set_byte(body, 0, get_byte(body, 0) # 1)"


class SharedMemory(unittest.TestCase):
    def start(self, *flags: str, cache_mib: int = 4, has_quota: bool = False, partitions: int = 0) -> None:
        """With `has_quota`, the limit is that of namespace 0. Otherwise the cache belongs to another tenant."""
        limit = [] if has_quota else ["--maxmemory", str(LIMIT_BYTES)]
        self.server = self.enterContext(SqlServer("--cores", "0,0", "--maxmemory-policy", "allkeys-lru", *limit, *flags))
        self.db = self.enterContext(self.server.wait_ready())
        self.cache = self.enterContext(self.server.engine.client())
        setup = f"NAMESPACE CONFIG 0 max-memory {LIMIT_BYTES}" if has_quota else "SELECT 1"
        self.assertEqual(self.cache.call(*setup.split()), b"OK")
        self.db.execute(partitioned("CREATE TABLE page (id int PRIMARY KEY, views int, body bytea)", partitions))
        self.db.execute(f"INSERT INTO page VALUES (0, 0, {noise(MIB // 2)})")
        self.keys = cache_mib * MIB // VALUE_BYTES
        for key in range(self.keys):
            self.cache.call("SETRANGE", key, VALUE_BYTES - 100, "x")

    def info(self, field: str) -> int:
        return int(resp.info(self.cache)[field])

    def write_history(self, mib: int) -> None:
        for _ in range(2 * mib):
            self.db.execute(UPDATE)

    def insert(self, mib: int) -> object:
        rows = f"SELECT g, 0, {noise(VALUE_BYTES)} FROM generate_series(1, {mib * MIB // VALUE_BYTES}) g"
        return outcome(self.db, f"INSERT INTO page {rows}")

    def read_across_history(self, mib: int) -> object:
        """Whether a snapshot still shows the same row afterwards, or its error."""
        with self.server.connect() as reader:
            reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
            [(views,)] = outcome(reader, "SELECT views FROM page")
            self.write_history(mib)
            result = outcome(reader, f"SELECT views = {views} FROM page")
            reader.execute("ROLLBACK")
        return result

    def check_budgets(self) -> None:
        self.assertEqual(self.read_across_history(20), "40001")
        self.assertEqual(self.read_across_history(2), [(True,)])
        wait_for("history within the limit", lambda: self.info("mem_sql_history") < LIMIT_BYTES)
        self.assertEqual(self.insert(20), "53200")
        self.assertEqual(self.cache.call("SET", "last", 1), b"OK")
        self.assertEqual(self.cache.call("DBSIZE"), self.keys + 1)

    def test_under_maxmemory(self) -> None:
        self.start()
        self.check_budgets()

    def test_under_a_quota(self) -> None:
        self.start(has_quota=True)
        self.check_budgets()

    def test_with_partitions(self) -> None:
        self.start(partitions=4)
        self.check_budgets()

    def test_the_disk_extends_the_budgets(self) -> None:
        self.start("--disk-limit", "64mb")
        self.assertEqual(self.read_across_history(11), [(True,)])
        self.write_history(16)
        wait_for("history within its bound", lambda: self.info("mem_sql_history") < LIMIT_BYTES * 5 // 4)
        self.assertEqual(self.insert(70), "53200")
        self.assertEqual(self.cache.call("DBSIZE"), self.keys)

    def test_only_committed_rows_displace_a_full_cache(self) -> None:
        self.start(cache_mib=20)
        # The margin covers the estimates of the cores, and what small rows of the database add.
        self.cache.call("DEL", *range(self.keys - 8, self.keys))
        keys = self.cache.call("DBSIZE")
        self.assertEqual(self.read_across_history(2), [(True,)])
        self.write_history(8)
        self.assertEqual(self.cache.call("DBSIZE"), keys)
        self.assertEqual(self.insert(4), "INSERT 0 64")
        wait_for("eviction", lambda: self.cache.call("DBSIZE") < keys - 32)
        self.assertEqual(outcome(self.db, UPDATE), "UPDATE 65")


if __name__ == "__main__":
    run_classes()

"""Statements that write several times `maxmemory` wait for the disk. They neither fail, nor evict keys, nor exceed the limit."""

import unittest

from judge import resp
from judge.polling import wait_for
from judge.sql import SqlServer, outcome
from judge.sql_data import noise
from judge.suite import run_classes

MEMORY_BYTES = 16 << 20
ROWS = 16_000
ROW_BYTES = 4032
KEYS = 200


class LargeStatements(unittest.TestCase):
    def test_an_insert_and_a_rewrite_stay_within_memory(self) -> None:
        flags = f"--cores 1 --maxmemory {MEMORY_BYTES} --disk-limit 1gb --maxmemory-policy allkeys-lru"
        server = self.enterContext(SqlServer(*flags.split()))
        db, cache = self.enterContext(server.wait_ready()), self.enterContext(server.engine.client())
        cache.pipeline_raw([["SET", key, "x" * 1000] for key in range(KEYS)])
        db.execute("set statement_timeout = 0; create table t (id int primary key, body bytea)")
        db.execute(f"insert into t select g, {noise(ROW_BYTES)} from generate_series(1, {ROWS}) g")
        db.execute("alter table t add z float default random()")
        self.assertEqual(outcome(db, "select count(z), sum(octet_length(body)) from t"), [(ROWS, ROWS * ROW_BYTES)])
        wait_for("the old rows to be deleted", lambda: int(resp.info(cache)["spill_live_bytes"]) < 1.2 * ROWS * ROW_BYTES, 300)
        self.assertEqual(cache.call("DBSIZE"), KEYS)
        self.assertLess(int(resp.info(cache)["used_memory_peak"]), 2 * MEMORY_BYTES)


if __name__ == "__main__":
    run_classes()

"""Large values are compressed or stored outside their row, and duplicate index entries share posting lists.

`statements/large_values.sql` compares results with PostgreSQL. This script checks what statements store and read.
"""

import hashlib
import random
import subprocess
import sys
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from psycopg import Error

from judge import resp
from judge.polling import wait_for
from judge.program import COREWHEEL
from judge.sharded import ShardedCluster
from judge.sql import Connection, Endpoint, SqlServer, outcome, partitioned
from judge.sql_data import noise
from judge.suite import run_classes

KIB = 1 << 10
MIB = 1 << 20
BODY_BYTES = 512 * KIB
PAGE = "CREATE TABLE page (id int PRIMARY KEY, views int CHECK (views >= 0), body bytea NOT NULL, owner int)"
POSTINGS_FIXTURE = Path(__file__).parent.parent / "fixtures/sql/postings.tar.xz"
DISK_TIER = ("--maxmemory", "8mb", "--disk-limit", "256mb")


class Case(unittest.TestCase):
    def start(self, *flags: str) -> None:
        self.server = self.enterContext(SqlServer("--cores", "0,0", *flags))
        self.connect()

    def connect(self) -> None:
        self.db = self.enterContext(self.server.wait_ready())
        self.engine = self.enterContext(self.server.engine.client())

    def value(self, sql: str, connection: Connection | None = None) -> object:
        [(value,)] = (connection or self.db).execute(sql).fetchall()
        return value

    def traffic(self, sql: str) -> tuple[int, int]:
        """The bytes that the engine receives and sends for a statement."""
        before = resp.info(self.engine)
        self.db.execute(sql)
        after = resp.info(self.engine)
        received, sent = (int(after[name]) - int(before[name]) for name in ("total_net_input_bytes", "total_net_output_bytes"))
        return received, sent

    def data_bytes(self) -> int:
        """The server's memory without the history of SQL."""
        return int(resp.charged_memory(self.engine))


class Values(Case):
    def create_pages(self, partitions: int = 0) -> None:
        self.db.execute(partitioned(PAGE, partitions))
        self.db.execute(f"INSERT INTO page SELECT g, 0, {noise(BODY_BYTES)}, 1 FROM generate_series(1, 3) g")

    def check_that_unused_columns_stay(self) -> None:
        digests = outcome(self.db, "SELECT md5(body) FROM page")
        for sql in [
            "SELECT views FROM page WHERE id = 1",
            "SELECT sum(views) FROM page",
            "SELECT id FROM page ORDER BY id LIMIT 2 FOR UPDATE",
            "SELECT views FROM page WHERE id = 1 FOR SHARE",
            "SELECT count(*) FROM page a JOIN page b USING (views)",
            "UPDATE page SET views = views + 1 WHERE id = 1",
            "UPDATE page SET views = views + 1 WHERE views < 5 RETURNING id",
            "CREATE INDEX ON page (views)",
            "ANALYZE page",
        ]:
            self.assertLess(max(self.traffic(sql)), BODY_BYTES // 4, sql)
        self.db.execute("""CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN new.owner = 1; RETURN new; END';
            CREATE TRIGGER touch BEFORE UPDATE ON page FOR EACH ROW EXECUTE FUNCTION touch()""")
        # These read the value, and find it unchanged.
        for sql in [
            "UPDATE page SET views = 7",
            "DROP TRIGGER touch ON page; UPDATE page SET body = body",
            "INSERT INTO page VALUES (1, 0, '') ON CONFLICT (id) DO UPDATE SET views = 8",
            "MERGE INTO page USING (VALUES (2)) v (id) ON v.id = page.id WHEN MATCHED THEN UPDATE SET views = 9",
        ]:
            self.assertLess(self.traffic(sql)[0], BODY_BYTES // 4, sql)
        self.assertGreater(self.traffic("SELECT length(body) FROM page WHERE id = 1")[1], BODY_BYTES)
        self.assertEqual(outcome(self.db, "SELECT md5(body) FROM page"), digests)
        self.assertLess(max(self.traffic("DELETE FROM page WHERE id = 3")), BODY_BYTES // 4)

    def test_unused_columns_are_neither_read_nor_copied(self) -> None:
        self.start()
        self.create_pages()
        self.check_that_unused_columns_stay()
        self.assertLess(max(self.traffic("UPDATE page SET id = id + 10")), BODY_BYTES // 4)
        with self.assertRaises(Error) as raised:
            self.db.execute("UPDATE page SET views = -1 WHERE id = 11")
        self.assertEqual(raised.exception.diag.message_detail, "Failing row contains (11, -1, ..., 1).")

    def test_the_same_in_partitions(self) -> None:
        self.start()
        self.create_pages(partitions=2)
        self.check_that_unused_columns_stay()

    def test_every_change_frees_the_chunks_that_it_leaves(self) -> None:
        self.start()
        self.db.execute("CREATE TABLE owner (id int PRIMARY KEY); INSERT INTO owner VALUES (1)")
        self.create_pages()
        self.db.execute("ALTER TABLE page ADD FOREIGN KEY (owner) REFERENCES owner ON DELETE CASCADE")
        self.db.execute(f"INSERT INTO page SELECT g, 0, {noise(BODY_BYTES)} FROM generate_series(4, 7) g")
        for sql, bodies in [
            (f"UPDATE page SET body = {noise(BODY_BYTES, 'other')} WHERE id = 4", 7),
            ("BEGIN; UPDATE page SET body = ''; ROLLBACK", 7),
            ("UPDATE page SET body = '' WHERE id = 1", 6),
            ("INSERT INTO page VALUES (2, 0, '') ON CONFLICT (id) DO UPDATE SET body = excluded.body", 5),
            ("DELETE FROM owner", 4),
            ("MERGE INTO page USING (VALUES (4)) v (id) ON v.id = page.id WHEN MATCHED THEN DELETE", 3),
            ("WITH gone AS (DELETE FROM page WHERE id = 5 RETURNING id) UPDATE page SET views = 1 WHERE id = 6", 2),
            ("ALTER TABLE page DROP body; UPDATE page SET views = 2 WHERE id = 6", 1),
            ("DELETE FROM page", 0),
        ]:
            self.db.execute(sql)
            self.assertEqual(self.value(f"SELECT round(pg_table_size('page') / {BODY_BYTES}.0)"), bodies, sql)
        self.assertEqual(self.value("SELECT pg_table_size('page')"), 0)

    def test_a_template_a_restart_and_a_drop_cover_the_chunks(self) -> None:
        self.start()
        self.create_pages()
        digests = outcome(self.db, "SELECT md5(body) FROM page")
        self.db.execute("CREATE DATABASE copied TEMPLATE postgres")
        self.server.restart()
        self.connect()
        with self.server.connect(dbname="copied") as copied:
            self.assertEqual([outcome(own, "SELECT md5(body) FROM page") for own in (self.db, copied)], [digests] * 2)
        full = self.data_bytes()
        self.db.execute("DROP TABLE page")
        wait_for("the deletion of the chunks", lambda: self.data_bytes() < full - 3 * BODY_BYTES)

    def test_a_snapshot_keeps_its_values_and_a_reader_never_sees_a_mixture(self) -> None:
        self.start()
        self.db.execute(partitioned("CREATE TABLE file (id int PRIMARY KEY, digest text, body bytea)", 2))
        rng = random.Random(1)

        def replace(connection: Connection) -> None:
            body = rng.randbytes(70 * KIB)
            upsert = "INSERT INTO file VALUES (1, %s, %b) ON CONFLICT (id) DO UPDATE SET digest = excluded.digest, body = excluded.body"
            connection.execute(upsert, [hashlib.md5(body).hexdigest(), body])

        replace(self.db)
        with self.server.connect() as old, self.server.connect() as writer, ThreadPoolExecutor() as pool:
            old.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
            first = self.value("SELECT digest FROM file", old)
            writes = pool.submit(lambda: [replace(writer) for _ in range(40)])  # type: ignore[func-returns-value]
            while not writes.done():
                for clause in ("", "FOR KEY SHARE"):
                    self.assertTrue(self.value(f"SELECT md5(body) = digest FROM file WHERE id = 1 {clause}"))
            writes.result()
            self.assertEqual(self.value("SELECT md5(body) FROM file", old), first)

    def test_a_continuous_view_subtracts_the_old_value(self) -> None:
        self.start()
        self.create_pages()
        self.db.execute("CREATE MATERIALIZED VIEW sizes WITH (continuous) AS SELECT sum(length(body)) AS bytes FROM page")
        self.db.execute("UPDATE page SET body = substr(body, 6) WHERE id = 1; DELETE FROM page WHERE id = 2")
        wait_for("the view", lambda: self.value("SELECT bytes FROM sizes") == 2 * BODY_BYTES - 5)

    def test_a_vector_index_reads_large_vectors(self) -> None:
        self.start()
        self.db.execute("""CREATE EXTENSION vector; CREATE TABLE item (id int PRIMARY KEY, v vector(2000));
            INSERT INTO item SELECT g, (SELECT array_agg(g + n % 2) FROM generate_series(1, 2000) n) FROM generate_series(1, 9) g;
            CREATE INDEX ON item USING hnsw (v vector_l2_ops); SET enable_seqscan = off""")
        nearest = "SELECT id FROM item ORDER BY v <-> (SELECT v FROM item WHERE id = 9) LIMIT 2"
        self.assertEqual(outcome(self.db, nearest), [(9,), (8,)])

    def test_a_scan_holds_few_values_at_once(self) -> None:
        self.start("--sql-query-memory-mb", "24")
        self.db.execute("CREATE TABLE t (id int PRIMARY KEY, v text)")
        self.db.execute("INSERT INTO t SELECT g, repeat('x', 1 << 20) FROM generate_series(1, 8) g")
        for first in (8, 16, 24, 32):
            self.db.execute(f"INSERT INTO t SELECT id + {first}, v FROM t WHERE id <= 8")
        self.assertEqual(outcome(self.db, "UPDATE t SET v = v || 'y'"), "UPDATE 40")
        self.assertEqual(self.value("SELECT sum(length(v)) FROM t"), 40 * (MIB + 1))


class PostingLists(Case):
    def test_duplicate_entries_take_a_few_bytes_each(self) -> None:
        self.start()
        self.db.execute("""CREATE EXTENSION pg_trgm; CREATE TABLE t (id int PRIMARY KEY, email text, status int);
            INSERT INTO t SELECT g, 'user' || g || '@example.com', g % 10 FROM generate_series(1, 1000) g""")
        before = self.data_bytes()
        self.db.execute("CREATE INDEX ON t USING gin (email gin_trgm_ops); CREATE INDEX ON t (status)")
        # A row has 22 entries, which would take over 600 bytes as ordinary keys.
        wait_for("the commit to be applied", lambda: self.data_bytes() - before < 100 * 1000)
        self.assertIn(self.value("SELECT pg_indexes_size('t')"), range(1000, 100 * 1000))
        with self.server.connect() as first, self.server.connect() as second:
            # Both add to the same lists, and neither may wait or fail.
            for connection, row in ((first, 1001), (second, 1002)):
                connection.execute("BEGIN ISOLATION LEVEL SERIALIZABLE; SET LOCAL lock_timeout = '60s'")
                connection.execute(f"INSERT INTO t VALUES ({row}, 'user99@example.com', 9)")
            for connection in (second, first):
                connection.execute("COMMIT")
        self.db.execute("DELETE FROM t WHERE id = 999")
        for step in ("WAL", "snapshot", "end"):
            self.db.execute("SET enable_seqscan = off")
            self.assertEqual(self.value("SELECT count(*) FROM t WHERE email LIKE 'user99%'"), 12, step)
            self.assertEqual(self.value("SELECT count(*) FROM t WHERE status = 9"), 101, step)
            if step == "snapshot":
                self.engine.call("SAVE")
            if step != "end":
                self.server.restart()
                self.connect()

    def test_a_long_key_is_not_repeated_in_each_entry(self) -> None:
        self.start()
        self.db.execute("""CREATE EXTENSION pg_trgm; CREATE TABLE t (id uuid PRIMARY KEY, email text); SET enable_seqscan = off;
            INSERT INTO t SELECT md5(g::text)::uuid, 'user' || g || '@example.com' FROM generate_series(1, 1000) g""")
        size = "SELECT pg_relation_size('t_email_idx')"
        self.db.execute("CREATE INDEX ON t USING gin (email gin_trgm_ops)")
        # With the key in each of a row's 22 entries, they would take over 400 bytes.
        self.assertIn(self.value(size), range(1000, 150 * 1000))
        # A copy of the database must not give its new rows the numbers of the old ones.
        self.db.execute("CREATE DATABASE copy TEMPLATE " + str(self.value("SELECT current_database()")))
        with self.server.connect(dbname="copy") as copy:
            copy.execute("SET enable_seqscan = off; INSERT INTO t SELECT gen_random_uuid(), 'newcomer' FROM generate_series(1, 50)")
            copy.execute("DELETE FROM t WHERE email LIKE 'user1%'")
            self.assertEqual(self.value("SELECT count(*) FROM t WHERE email LIKE 'user%'", copy), 888)
            self.assertEqual(self.value("SELECT count(*) FROM t WHERE email LIKE 'newcomer%'", copy), 50)
        with self.server.connect() as reader:
            reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SET LOCAL enable_seqscan = off; TABLE t")
            self.db.execute("UPDATE t SET id = gen_random_uuid() WHERE email LIKE 'user99%'")
            old_keys = "SELECT count(*) FROM t WHERE email LIKE 'user99%' AND id = md5(substring(email FROM '[0-9]+'))::uuid"
            self.assertEqual([self.value(old_keys, reader), self.value(old_keys)], [11, 0])
        self.server.restart()
        self.connect()
        self.db.execute("SET enable_seqscan = off; INSERT INTO t VALUES (gen_random_uuid(), 'user99@example.org')")
        self.assertEqual(self.value("SELECT count(*) FROM t WHERE email LIKE 'user99%'"), 12)
        self.db.execute("UPDATE t SET email = NULL")
        wait_for("an empty index", lambda: self.value(size) == 0)

    def test_the_stored_lists_open_without_the_discarded_table(self) -> None:
        server = SqlServer(*DISK_TIER)
        subprocess.run(["tar", "-C", server.engine.folder.name, "-xf", POSTINGS_FIXTURE], check=True)
        self.server = self.enterContext(server)
        self.connect()
        self.assertLess(self.data_bytes() + 4 * KIB * int(resp.info(self.engine)["spill_entries"]), 2 * MIB)
        self.db.execute("SET enable_seqscan = off; DELETE FROM t WHERE id IN (990, 1990)")
        self.assertEqual(self.value("SELECT count(*) FROM t WHERE email LIKE '%99_@%'"), 18)
        self.assertEqual(self.value("SELECT count(*) FROM t WHERE status = 0"), 198)
        self.assertIn(self.value("SELECT pg_indexes_size('t')"), range(1000, 200 * 1000))


def record_postings() -> None:
    """The snapshot has posting lists and a table on disk. The WAL adds to those lists, and discards that table."""
    add_users = "INSERT INTO t SELECT g, 'user' || g || '@example.com', g % 10 FROM generate_series({}, {}) g"
    with SqlServer(*DISK_TIER) as server, server.wait_ready() as db, server.engine.client() as engine:
        db.execute("""CREATE EXTENSION pg_trgm; CREATE TABLE t (id int PRIMARY KEY, email text, status int);
            CREATE INDEX ON t USING gin (email gin_trgm_ops); CREATE INDEX ON t (status)""")
        db.execute(add_users.format(1, 1000))
        db.execute("CREATE TABLE dropped (body text)")
        # The disk tier's files are encrypted, so the fixture stays small only if little is moved there.
        while int(resp.info(engine)["spill_entries"]) == 0:
            db.execute("INSERT INTO dropped SELECT repeat('x', 1000) FROM generate_series(1, 20)")
        engine.call("SAVE")
        db.execute(add_users.format(1001, 2000))
        db.execute("DROP TABLE dropped")
        wait_for("the table to be freed", lambda: int(resp.charged_memory(engine)) < MIB)
        # Its reply waits for the WAL.
        db.execute("CREATE TABLE last ()")
        server.engine.kill()
        # Recovery does not read the disk tier's working files.
        archive = ["--sparse", "--exclude=data/spill/*", "-cJf", str(POSTINGS_FIXTURE), "data"]
        subprocess.run(["tar", "-C", server.engine.folder.name, *archive], check=True)


class TwoGroups(unittest.TestCase):
    def test_values_of_two_tenants_move_between_groups_and_survive_a_crash(self) -> None:
        cluster = ShardedCluster(COREWHEEL, nodes=1)
        second = cluster.create_group("g1")
        nodes = [cluster.first.nodes[0], second.nodes[0]]
        endpoint, other_endpoint = map(Endpoint.enable, nodes)
        self.enterContext(cluster).start_group("g1", second)
        tenants = ["ann", "bob"]
        digests = {}
        for tenant in tenants:
            with endpoint.wait_ready() as admin:
                admin.execute(f"CREATE DATABASE {tenant}")
            with endpoint.connect(dbname=tenant) as db:
                db.execute("""CREATE TABLE file (region int, id int, body bytea, PRIMARY KEY (region, id)) PARTITION BY LIST (region);
                    CREATE TABLE near PARTITION OF file FOR VALUES IN (1);
                    CREATE TABLE far PARTITION OF file FOR VALUES IN (2)""")
                db.execute("ALTER TABLE near SET TABLESPACE main")
                db.execute("ALTER TABLE far SET TABLESPACE g1")
                cluster.wait_moved()
                db.execute(f"INSERT INTO file SELECT 1, g, {noise(BODY_BYTES, tenant)} || g::text::bytea FROM generate_series(1, 4) g")
                digests[tenant] = outcome(db, "SELECT id, md5(body) FROM file ORDER BY id")
                self.assertEqual(outcome(db, "UPDATE file SET region = 2 WHERE id > 1"), "UPDATE 3")
        self.assertNotEqual(*digests.values())
        for node in nodes:
            node.kill()
            node.start()
        for tenant in tenants:
            with other_endpoint.wait_ready(tenant) as db:
                self.assertEqual(outcome(db, "SELECT id, md5(body) FROM file ORDER BY id"), digests[tenant])
                bodies = f"SELECT round(pg_table_size(name) / {BODY_BYTES}.0) FROM unnest('{{near,far}}'::regclass[]) name"
                self.assertEqual(outcome(db, bodies), [(1,), (3,)])


class Largest(Case):
    def test_a_value_of_256_mib_is_stored_dumped_and_restored(self) -> None:
        self.start()
        body = b"".join(random.Random(seed).randbytes(MIB) for seed in range(256))
        digest = hashlib.md5(body).hexdigest()
        self.db.execute(PAGE)
        self.db.execute("INSERT INTO page VALUES (1, 0, %b)", [body])
        self.assertLess(max(self.traffic("UPDATE page SET views = 1")), MIB)
        self.assertTrue(self.db.execute("SELECT body FROM page", binary=True).fetchall() == [(body,)])
        with self.db.cursor().copy("COPY page TO STDOUT") as copy:
            line = b"".join(copy)
        self.db.execute("TRUNCATE page")
        with self.db.cursor().copy("COPY page FROM STDIN") as copy:
            for start in range(0, len(line), MIB):
                copy.write(line[start : start + MIB])
        self.server.restart()
        self.connect()
        self.assertEqual(self.value("SELECT md5(body) FROM page"), digest)
        self.assertEqual(outcome(self.db, "UPDATE page SET body = body || body"), "54000")
        self.assertEqual(outcome(self.db, "CREATE TABLE t AS SELECT repeat('x', 256 << 20) AS v"), "SELECT 1")
        self.assertEqual(self.value("SELECT length(v) FROM t"), 256 * MIB)


if __name__ == "__main__":
    if "--record" in sys.argv:
        record_postings()
    else:
        run_classes(quick=["Values", "PostingLists"])

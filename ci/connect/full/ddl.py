"""DDL copies only what needs it, while every table keeps streaming."""

import os
import random
import signal
import threading
from concurrent.futures import ThreadPoolExecutor

from judge.connectors import Mirror, Source, call, corewheel, new_source
from judge.polling import wait_for
from judge.suite import run_functions, with_fixture

SEED = int(os.environ.get("SEED", 1))
EVENTS = "CREATE TABLE e (id int PRIMARY KEY, n int) PARTITION BY RANGE (id)"


def a_blocked_copy_delays_no_other_table(source: Source) -> None:
    source.fill(3)
    source.sql("CREATE TABLE u (id int PRIMARY KEY); INSERT INTO u SELECT generate_series(1, 300)")
    with corewheel() as server, Mirror(source, server, "t", "u") as mirror, source.connect() as migration:
        mirror.wait_log()
        mirror.stop()
        source.sql("ALTER TABLE u ADD n int DEFAULT 7")
        migration.execute("BEGIN; UPDATE u SET n = 8 WHERE id = 1")
        mirror.start()
        mirror.wait_log("copying: public.u")
        source.sql("UPDATE t SET n = 1; UPDATE u SET n = 9 WHERE id = 2")
        mirror.wait_equal(source, server)
        wait_for("the change of u", lambda: call(server, "HGET", "u:2", "n") == b"9")
        assert call(server, "HGET", "u:3", "n") is None
        # The unfinished copy survives a crash.
        mirror.stop()
        mirror.start()
        migration.execute("COMMIT; BEGIN; LOCK TABLE u")
        source.sql("UPDATE t SET n = 2")
        mirror.wait_equal(source, server)
        migration.execute("COMMIT")
        mirror.wait_equal(source, server, table="u", prefix="u:")
        assert mirror.log().count("public.t: copied") == mirror.log().count("creating the slot") == 1


def tables_come_and_go_without_a_new_slot(source: Source) -> None:
    source.fill(3)
    source.sql("CREATE TABLE u (id int PRIMARY KEY); INSERT INTO u VALUES (1)")
    with corewheel() as server:
        with Mirror(source, server) as mirror:
            mirror.wait_log()
        with Mirror(source, server, "t", "u") as mirror:
            mirror.wait_log()
            source.sql("CREATE TABLE v (id int PRIMARY KEY); INSERT INTO v VALUES (2)")
            source.sql("ALTER TABLE u RENAME TO old; ALTER TABLE v RENAME TO u")
            mirror.wait_equal(source, server, table="u", prefix="u:")
            source.sql("INSERT INTO u VALUES (3); INSERT INTO old VALUES (4)")
            mirror.wait_equal(source, server, table="u", prefix="u:")
            assert "public.t:" not in mirror.log() and "creating the slot" not in mirror.log()
        with Mirror(source, server) as mirror:
            mirror.wait_log()
            assert source.sql("SELECT tablename FROM pg_publication_tables") == [("t",)] and mirror.copies() == 0


def ddl_that_is_undone_while_the_connector_is_stopped(source: Source) -> None:
    source.sql(f"CREATE TYPE mood AS ENUM ('a'); {EVENTS}; ALTER TABLE e ADD m mood")
    source.sql("CREATE TABLE e0 PARTITION OF e FOR VALUES FROM (0) TO (10)")
    partition = "CREATE TABLE e1 PARTITION OF e FOR VALUES FROM (10) TO (20)"
    with corewheel() as server, Mirror(source, server, "e") as mirror:
        steps = [
            ["ALTER TYPE mood ADD VALUE 'b'", "INSERT INTO e VALUES (1, 1, 'b')", "ALTER TYPE mood RENAME VALUE 'b' TO 'c'"],
            ["ALTER TABLE e RENAME n TO o", "UPDATE e SET o = 2", "ALTER TABLE e RENAME o TO n"],
            [partition, "INSERT INTO e VALUES (11, 1)", "DROP TABLE e1"],
            [partition, "INSERT INTO e VALUES (12, 1)", "TRUNCATE e1"],
            ["ALTER TABLE e DETACH PARTITION e0", "UPDATE e0 SET n = 3", "ALTER TABLE e ATTACH PARTITION e0 FOR VALUES FROM (0) TO (10)"],
        ]
        mirror.wait_log()
        for count, statements in enumerate(steps, 2):
            mirror.stop()
            for statement in statements:
                source.sql(statement)
            mirror.start()
            mirror.wait_log(count=count)
            source.wait_confirmed()
            mirror.wait_equal(source, server, table="e", prefix="e:")


def keys_of_an_extensions_type_are_all_copied(source: Source) -> None:
    source.sql("CREATE SCHEMA ext; CREATE EXTENSION citext SCHEMA ext; CREATE TABLE u (id ext.citext PRIMARY KEY)")
    source.sql("INSERT INTO u SELECT (ARRAY['a', 'B', 'c', 'D'])[i % 4 + 1] || i FROM generate_series(1, 400) i")
    with corewheel() as server, Mirror(source, server, "u") as mirror:
        mirror.wait_log("copied 400 rows")
        mirror.wait_equal(source, server, table="u", prefix="u:")


def random_ddl_under_load(source: Source) -> None:
    """No statement overwrites a body, so a wrong one stays until its row is deleted or copied."""
    rng = random.Random(SEED)
    writes = [
        "INSERT INTO t (id, n, body) VALUES ({a}, {b}, repeat(md5('{b}'), 100)) ON CONFLICT DO NOTHING",
        "UPDATE t SET n = {b} WHERE id BETWEEN {a} AND {a} + 5",
        "UPDATE t SET id = {b} WHERE id = {a} AND NOT EXISTS (SELECT FROM t WHERE id = {b})",
        "DELETE FROM t WHERE id = {a}",
    ]
    migrations = [
        "ALTER TABLE t ADD c{k} int DEFAULT {k}",
        "ALTER TABLE t ADD c{k} int; UPDATE t SET c{k} = id WHERE id % 50 = 0",
        "ALTER TABLE t ALTER n TYPE int USING n + 1",
        "VACUUM FULL t",
    ]

    def write(done: threading.Event, rng: random.Random) -> None:
        with source.connect() as connection:
            while not done.wait(0.005):
                connection.execute(rng.choice(writes).format(a=rng.randrange(3000), b=rng.randrange(3000)))

    source.fill(2000, 3200)
    with corewheel() as server, Mirror(source, server, lock_ttl=5) as mirror, ThreadPoolExecutor() as pool:
        mirror.wait_log()
        for number in range(6):
            done = threading.Event()
            writer = pool.submit(write, done, random.Random(rng.random()))
            try:
                copies = mirror.log().count("t: copied")
                source.sql(rng.choice(migrations).format(k=number))
                source.sql(migrations[0].format(k=100 + number))
                if number % 3 == 0:
                    mirror.stop(signal.SIGKILL)
                    mirror.start()
                mirror.wait_log("t: copied", copies + 1)
            finally:
                done.set()
            writer.result()
            mirror.wait_equal(source, server)
        assert mirror.log().count("creating the slot") == 1


if __name__ == "__main__":
    print(f"SEED={SEED}")
    cases = [
        a_blocked_copy_delays_no_other_table,
        tables_come_and_go_without_a_new_slot,
        ddl_that_is_undone_while_the_connector_is_stopped,
        keys_of_an_extensions_type_are_all_copied,
        random_ddl_under_load,
    ]
    run_functions(with_fixture(new_source, cases))

"""A mirror survives a schema change, or stops with the cause."""

from judge.connectors import TABLE, Mirror, Source, corewheel, new_source
from judge.polling import wait_for
from judge.suite import run_functions, with_fixture


def changes_lead_to_a_new_copy(source: Source) -> None:
    source.fill(300)
    with corewheel() as server, Mirror(source, server) as mirror:
        for statement in [
            "ALTER TABLE t ADD extra int DEFAULT 7",
            "ALTER TABLE t DROP extra, ADD extra int DEFAULT 8",
            "ALTER TABLE t RENAME extra TO other; UPDATE t SET n = 1 WHERE id = 1",
            "ALTER TABLE t ALTER n TYPE int USING n + id",
            "ALTER TABLE t DROP other",
            "CREATE TYPE mood AS ENUM ('a'); ALTER TABLE t ADD m mood DEFAULT 'a'",
            "ALTER TYPE mood RENAME VALUE 'a' TO 'b'",
            "CREATE TYPE pair AS (m mood); ALTER TABLE t DROP m, ADD p pair DEFAULT '(b)'",
            "ALTER TYPE pair ADD ATTRIBUTE n int",
            "ALTER TYPE mood RENAME VALUE 'b' TO 'c'",
            "ALTER PUBLICATION corewheel_m DROP TABLE t; DELETE FROM t WHERE id = 2; ALTER PUBLICATION corewheel_m ADD TABLE t",
            "DROP PUBLICATION corewheel_m; DELETE FROM t WHERE id = 3",
            "TRUNCATE t; INSERT INTO t VALUES (5, 5), (1000, 5)",
            f"DROP TABLE t; {TABLE}; INSERT INTO t VALUES (6, 6)",
        ]:
            mirror.wait_equal(source, server)
            source.sql(statement)
        mirror.wait_equal(source, server)
        mirror.stop()
        source.sql("ALTER TABLE t DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (id, n)")
        mirror.start()
        mirror.wait_equal(source, server, key_columns=2)
        source.sql("DROP TABLE t")
        mirror.wait_failure("does not exist")


def a_table_is_replaced_during_its_lookup(source: Source) -> None:
    source.sql("""CREATE FUNCTION public.to_regclass(name text) RETURNS regclass LANGUAGE plpgsql AS $$
        BEGIN PERFORM pg_advisory_xact_lock(1); RETURN pg_catalog.to_regclass(name); END $$""")
    with corewheel() as server, source.connect() as migration:
        source.sql("ALTER ROLE postgres SET search_path = public, pg_catalog")
        migration.execute("SELECT pg_advisory_lock(1)")
        with Mirror(source, server) as mirror:
            wait_for("the lookup", lambda: source.sql("SELECT 1 FROM pg_locks WHERE locktype = 'advisory' AND NOT granted"))
            migration.execute(f"DROP TABLE t; {TABLE}; INSERT INTO t VALUES (6, 6)")
            migration.execute("SELECT pg_advisory_unlock(1)")
            mirror.wait_equal(source, server)


def harmless_changes_need_no_copy(source: Source) -> None:
    source.fill(10)
    source.sql("CREATE TYPE mood AS ENUM ('a'); ALTER TABLE t ADD m mood")
    source.sql("CREATE TABLE child () INHERITS (t); INSERT INTO child VALUES (99)")
    source.sql("CREATE TABLE e (id int PRIMARY KEY) PARTITION BY RANGE (id); CREATE TABLE unrelated (n int)")
    with corewheel() as server, Mirror(source, server, "t", "e") as mirror, source.connect() as batch:
        mirror.wait_log()
        # A new slot would wait for it.
        batch.execute("BEGIN; INSERT INTO unrelated VALUES (1)")
        for statement in [
            "CREATE INDEX ON t (n)",
            "VACUUM ANALYZE t",
            "ALTER TABLE t ALTER n SET DEFAULT 1",
            "CREATE TABLE e1 PARTITION OF e FOR VALUES FROM (1) TO (2); INSERT INTO e VALUES (1)",
            "ALTER TABLE t ADD extra text",
            "ALTER TYPE mood ADD VALUE 'b'",
            "UPDATE t SET extra = 'x', m = 'b' WHERE id < 5",
            "ALTER TABLE t REPLICA IDENTITY FULL; UPDATE t SET n = 2",
        ]:
            source.sql(statement)
            source.wait_confirmed()
        mirror.wait_equal(source, server, table="ONLY t")
        mirror.wait_equal(source, server, table="e", prefix="e:")
        assert mirror.copies() == 1
        source.sql("ALTER TABLE e ADD n int DEFAULT 1")
        mirror.wait_equal(source, server, table="e", prefix="e:")
        assert mirror.log().count("public.t: copied") == 1


def partitioned_tables(source: Source) -> None:
    source.sql("DROP TABLE t; CREATE TABLE t (id int PRIMARY KEY, n int, body text) PARTITION BY RANGE (id)")
    source.sql("CREATE TABLE low PARTITION OF t FOR VALUES FROM (0) TO (100); ALTER TABLE low ALTER body SET STORAGE EXTERNAL")
    source.sql("CREATE TABLE high (body text, n int, id int NOT NULL); INSERT INTO high VALUES ('x', 1, 500)")
    source.fill(50, 8000)
    with corewheel() as server, Mirror(source, server) as mirror:
        mirror.wait_log()
        for statement in [
            "ALTER TABLE t ATTACH PARTITION high DEFAULT",
            "UPDATE t SET id = id + 100 WHERE id > 25; UPDATE t SET n = 3",
            "TRUNCATE low",
            "ALTER TABLE t DETACH PARTITION high",
        ]:
            source.sql(statement)
            mirror.wait_equal(source, server)
        assert mirror.copies() == 1
        Mirror(source, server, "t", "low", name="other").refuses("public.low twice")


def unsuitable_tables_are_refused(source: Source) -> None:
    with corewheel() as server:
        for definition, cause in [
            ("TABLE u (id int)", "no primary key"),
            ("TABLE u (id int PRIMARY KEY DEFERRABLE)", "deferrable"),
            ("UNLOGGED TABLE u (id int PRIMARY KEY)", "not a logged table"),
            ("TABLE u (id int PRIMARY KEY); ALTER TABLE u REPLICA IDENTITY NOTHING", "replica identity"),
            ("TABLE u (n int, id int GENERATED ALWAYS AS (n) STORED PRIMARY KEY)", "generated"),
        ]:
            source.sql(f"DROP TABLE IF EXISTS u; CREATE {definition}")
            Mirror(source, server, "u").refuses(cause)
        assert not source.sql("SELECT 1 FROM pg_replication_slots UNION SELECT 1 FROM pg_publication")
        source.sql("SELECT pg_create_physical_replication_slot('corewheel_m')")
        Mirror(source, server).refuses("belongs to another")
        with Source("wal_level=replica") as other:
            Mirror(other, server).refuses("wal_level")


def a_lost_replica_identity_does_not_block_writes(source: Source) -> None:
    partition = "CREATE TABLE part PARTITION OF u DEFAULT"
    with corewheel() as server:
        for statement, cause in [
            (f"{partition}; ALTER TABLE part REPLICA IDENTITY NOTHING", "replica identity"),
            (f"{partition}; ALTER TABLE u DROP CONSTRAINT u_pkey", "no primary key"),
        ]:
            source.sql("CREATE TABLE u (id int PRIMARY KEY) PARTITION BY RANGE (id)")
            with Mirror(source, server, "u") as mirror:
                mirror.wait_log()
                source.sql(statement)
                mirror.wait_failure(cause)
            source.sql("UPDATE u SET id = 1; DELETE FROM u; DROP TABLE u")
        source.sql("CREATE USER app REPLICATION; CREATE PUBLICATION corewheel_m FOR TABLE t; ALTER TABLE t REPLICA IDENTITY NOTHING")
        Mirror(source.dsn().replace("postgres@", "app@"), server).refuses("refuses updates of t until you run DROP PUBLICATION")


def writes_are_unblocked_between_checkpoints(source: Source) -> None:
    def check_unblocked(mirror: Mirror, count: int) -> None:
        source.sql("ALTER TABLE t REPLICA IDENTITY NOTHING")
        wait_for("the drop", lambda: mirror.log().count("dropped the publication") == count)
        source.sql("UPDATE t SET n = n + 1; ALTER TABLE t REPLICA IDENTITY DEFAULT")

    source.fill(3)
    with corewheel() as server, Mirror(source, server, checkpoint_ms=3_600_000) as mirror:
        mirror.wait_log()
        check_unblocked(mirror, 1)
        wait_for("the mirror", lambda: mirror.log().count(mirror.READY) == 2 or mirror.process.poll() is not None)
        # It refuses the table if it looks again before the replica identity is back.
        if mirror.process.poll() is not None:
            mirror.wait_failure("replica identity")
            mirror.start()
        mirror.wait_log(count=2)
        server.kill()
        source.sql("UPDATE t SET n = 0")
        mirror.wait_log("retrying: Corewheel")
        check_unblocked(mirror, 2)
        server.start()
        mirror.wait_equal(source, server)


def settings_that_can_stall_the_source(source: Source) -> None:
    def set_standbys(names: str) -> None:
        source.sql(f"ALTER SYSTEM SET synchronous_standby_names = '{names}'")
        source.sql("SELECT pg_reload_conf()")
        wait_for("the setting", lambda: source.sql("SHOW synchronous_standby_names") == [(names,)])

    source.sql("ALTER ROLE postgres SET synchronous_commit = local")
    with corewheel() as server:
        for names in ("*", 'ANY 1 (a,"Corewheel-Connect")'):
            set_standbys(names)
            Mirror(source, server).refuses("synchronous_standby_names")
        set_standbys("corewheel")
        with Mirror(source, server) as mirror:
            mirror.wait_log()
            assert "warning: max_slot_wal_keep_size" in mirror.log()
            mirror.stop()
            set_standbys("*")
            mirror.start()
            mirror.wait_log("warning: synchronous_standby_names")


if __name__ == "__main__":
    cases = [
        changes_lead_to_a_new_copy,
        a_table_is_replaced_during_its_lookup,
        harmless_changes_need_no_copy,
        partitioned_tables,
        unsuitable_tables_are_refused,
        a_lost_replica_identity_does_not_block_writes,
        writes_are_unblocked_between_checkpoints,
        settings_that_can_stall_the_source,
    ]
    run_functions(with_fixture(new_source, cases))

"""A mirror survives a schema change, or stops with the cause."""

from connect._harness import TABLE, Mirror, Source, corewheel, run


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


def harmless_changes_need_no_copy(source: Source) -> None:
    source.fill(10)
    source.sql("CREATE TABLE child () INHERITS (t); INSERT INTO child VALUES (99)")
    with corewheel() as server, Mirror(source, server) as mirror:
        mirror.wait_log()
        for statement in ["CREATE INDEX ON t (n)", "VACUUM ANALYZE t", "ALTER TABLE t ALTER n SET DEFAULT 1", "UPDATE t SET n = 2"]:
            source.sql(statement)
            source.wait_confirmed()
        mirror.wait_equal(source, server, table="ONLY t")
        assert mirror.copies() == 1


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
        assert mirror.copies() == 4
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


run([changes_lead_to_a_new_copy, harmless_changes_need_no_copy, partitioned_tables, unsuitable_tables_are_refused])

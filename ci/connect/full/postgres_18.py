"""PostgreSQL 18 refuses updates if the replica identity has an unpublished generated column. Its `initdb` must be on the PATH."""

import shutil
import subprocess
from pathlib import Path

from judge import sql
from judge.connectors import Mirror, Source, corewheel, new_source
from judge.suite import run_functions, with_fixture

ORDINARY_COLUMNS = "(SELECT id, n FROM t) t"
GENERATED = "g int GENERATED ALWAYS AS (n + 1)"


def stored_columns_need_no_further_copy(source: Source) -> None:
    source.sql(f"DROP TABLE t; CREATE TABLE t ({GENERATED} STORED, id int, n int, PRIMARY KEY (id) INCLUDE (g)) PARTITION BY RANGE (id)")
    source.sql(f"CREATE TABLE part (id int NOT NULL, {GENERATED} STORED, n int); ALTER TABLE t ATTACH PARTITION part DEFAULT")
    with corewheel() as server, Mirror(source, server) as mirror:
        mirror.wait_log()
        for identity in ("DEFAULT", "FULL"):
            source.sql(f"ALTER TABLE part REPLICA IDENTITY {identity}")
            source.sql("INSERT INTO t (id, n) VALUES (1, 5), (2, 6); DELETE FROM t WHERE id <> 1; UPDATE t SET id = 3, n = random() * 999")
            source.wait_confirmed()
            mirror.wait_equal(source, server, table=ORDINARY_COLUMNS)
        assert mirror.copies() == 1


def a_publication_is_replaced_once_it_blocks_writes(source: Source) -> None:
    source.fill(3)
    source.sql(f"ALTER TABLE t DROP body, ADD {GENERATED} STORED")
    source.sql("ALTER TABLE t DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (id) INCLUDE (g)")
    source.sql("CREATE PUBLICATION corewheel_m FOR TABLE t WITH (publish_via_partition_root)")
    with corewheel() as server, Mirror(source, server) as mirror:
        mirror.wait_log()
        source.sql("UPDATE t SET n = 1")
        mirror.wait_equal(source, server, table=ORDINARY_COLUMNS)
        assert "dropped the publication" not in mirror.log()
        source.sql("ALTER TABLE t REPLICA IDENTITY FULL")
        mirror.wait_log(count=2)
        source.sql("UPDATE t SET n = 2")
        mirror.wait_equal(source, server, table=ORDINARY_COLUMNS)


def virtual_columns_need_the_default_identity(source: Source) -> None:
    source.fill(3)
    source.sql(f"ALTER TABLE t DROP body, ADD {GENERATED} VIRTUAL, REPLICA IDENTITY FULL")
    with corewheel() as server:
        Mirror(source, server).refuses("virtual generated column")
        source.sql("UPDATE t SET n = 1; ALTER TABLE t REPLICA IDENTITY DEFAULT")
        with Mirror(source, server) as mirror:
            mirror.wait_log()
            source.sql("UPDATE t SET n = 2")
            mirror.wait_equal(source, server, table=ORDINARY_COLUMNS)
            source.sql("ALTER TABLE t REPLICA IDENTITY FULL")
            mirror.wait_failure("virtual generated column")
            source.sql("UPDATE t SET n = 3; ALTER TABLE t DROP g")
            mirror.start()
            mirror.wait_equal(source, server)


if __name__ == "__main__":
    initdb = shutil.which("initdb")
    assert initdb and " 18." in subprocess.check_output([initdb, "--version"], text=True), "PostgreSQL 18 is not on the PATH"
    sql.POSTGRES_BIN = Path(initdb).parent
    cases = [
        stored_columns_need_no_further_copy,
        a_publication_is_replaced_once_it_blocks_writes,
        virtual_columns_need_the_default_identity,
    ]
    run_functions(with_fixture(new_source, cases))

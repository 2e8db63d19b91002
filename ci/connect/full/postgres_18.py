"""Generated columns in a replica identity, and failover slots. The `initdb` of PostgreSQL 18 must be on the PATH."""

import contextlib
import os
import shutil
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

from judge.connectors import Mirror, Source, corewheel, new_source
from judge.polling import wait_for
from judge.suite import run_functions, temporary_directory, with_fixture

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


@contextlib.contextmanager
def standby_of(primary: Source) -> Iterator[Source]:
    """Configured as the manual says, except for `synchronized_standby_slots`."""
    standby = Source(locale=None)
    user = "postgres" if os.geteuid() == 0 else None
    with temporary_directory() as folder:
        if user:
            shutil.chown(folder, user)
        backup = [f"{primary.programs}/pg_basebackup", "-d", primary.dsn(), "-D", f"{folder}", "-RNC", "--slot=standby", "-cfast"]
        subprocess.run(backup, user=user, cwd="/", check=True)
        settings = [*standby.settings, "sync_replication_slots=on", "hot_standby_feedback=on", "wal_receiver_status_interval=1"]
        command = [f"{primary.programs}/postgres", "-D", f"{folder}", "-p", str(standby.port), *(f"--{each}" for each in settings)]
        with subprocess.Popen(command, user=user, cwd="/", stderr=subprocess.DEVNULL) as standby.process:
            try:
                standby.wait_ready().close()
                yield standby
            finally:
                standby.process.send_signal(signal.SIGQUIT)


def check_failover(loses_a_change: bool) -> None:
    def is_slot_ready() -> bool:
        # The standby keeps a slot only once the primary's has advanced far enough.
        primary.sql("UPDATE t SET n = n + 1")
        primary.sql("SELECT pg_log_standby_snapshot()")
        return bool(standby.sql("SELECT 1 FROM pg_replication_slots WHERE synced AND NOT temporary"))

    with Source(locale=None) as primary, standby_of(primary) as standby, corewheel() as server:
        primary.sql("CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 0)")
        if not loses_a_change:
            primary.sql("ALTER SYSTEM SET synchronized_standby_slots = standby")
            primary.sql("SELECT pg_reload_conf()")
        with Mirror(f"postgres://postgres@127.0.0.1:{standby.port},127.0.0.1:{primary.port}/postgres", server) as mirror:
            mirror.wait_log()
            assert ("synchronized_standby_slots is empty" in mirror.log()) == loses_a_change
            wait_for("the standby's slot", is_slot_ready)
            if loses_a_change:
                standby.sql("ALTER SYSTEM SET primary_conninfo = ''")
                standby.sql("SELECT pg_reload_conf()")
                wait_for("the disconnection", lambda: not standby.sql("SELECT 1 FROM pg_stat_wal_receiver"))
            primary.sql("INSERT INTO t VALUES (2, 0)")
            mirror.wait_equal(primary, server)
            mirror.stop()
            primary.process.send_signal(signal.SIGQUIT)
            standby.sql("SELECT pg_promote()")
            # The new timeline passes the mirror's position.
            standby.sql("CREATE TABLE filler AS SELECT generate_series(1, 20000); INSERT INTO t VALUES (3, 0)")
            mirror.start()
            mirror.wait_equal(standby, server)
            assert ("lost changes in a failover" in mirror.log()) == loses_a_change
            assert mirror.copies() == 1 + loses_a_change


def a_failover_slot_saves_the_copy() -> None:
    check_failover(loses_a_change=False)


def a_failover_that_loses_a_mirrored_change_leads_to_a_copy() -> None:
    check_failover(loses_a_change=True)


if __name__ == "__main__":
    initdb = shutil.which("initdb")
    assert initdb and " 18." in subprocess.check_output([initdb, "--version"], text=True), "PostgreSQL 18 is not on the PATH"
    os.environ["SOURCE_POSTGRES_BIN"] = str(Path(initdb).parent)
    cases = [
        stored_columns_need_no_further_copy,
        a_publication_is_replaced_once_it_blocks_writes,
        virtual_columns_need_the_default_identity,
    ]
    failovers = [a_failover_slot_saves_the_copy, a_failover_that_loses_a_mirrored_change_leads_to_a_copy]
    run_functions([*with_fixture(new_source, cases), *failovers])

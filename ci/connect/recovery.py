"""Slot positions, lost data, full memory and fencing."""

import signal

from judge.connectors import SHORT_LOCK_TTL_S, Mirror, Source, call, corewheel, new_source
from judge.polling import wait_for
from judge.process import suspend
from judge.suite import run_functions, with_fixture


def idle_tables_retain_no_wal(source: Source) -> None:
    with corewheel() as server, Mirror(source, server) as mirror:
        mirror.wait_log()
        source.sql("CREATE DATABASE other")
        source.wait_confirmed()
        # A clean shutdown waits for the connector to confirm everything.
        source.restart(signal.SIGINT)
        source.fill(1)
        mirror.wait_equal(source, server)
        assert mirror.copies() == 1


def lost_slot(source: Source) -> None:
    source.fill(100)
    drop = "SELECT pg_drop_replication_slot('corewheel_m')"
    overflow = ["UPDATE t SET n = n + 1", "SELECT pg_switch_wal()", "CHECKPOINT"] * 3
    with corewheel() as server, Mirror(source, server) as mirror:
        for statements, cause in [
            ([drop], "the slot does not exist"),
            ([drop, "SELECT pg_create_logical_replication_slot('corewheel_m', 'pgoutput')"], "behind the slot"),
            (["ALTER SYSTEM SET max_slot_wal_keep_size = 1", "SELECT pg_reload_conf()", *overflow], "invalidated"),
        ]:
            mirror.wait_log(count=max(mirror.copies(), 1))
            mirror.stop()
            source.wait_slots_free()
            for statement in ["DELETE FROM t WHERE id = (SELECT min(id) FROM t)", *statements]:
                source.sql(statement)
            mirror.start()
            mirror.wait_equal(source, server)
            assert cause in mirror.log()


def lost_data(source: Source) -> None:
    source.fill(100, 8000)
    with corewheel("--durability", "none") as server, Mirror(source, server, lock_ttl=SHORT_LOCK_TTL_S) as mirror:
        mirror.wait_log()
        server.kill()
        server.start()
        mirror.wait_equal(source, server)
        call(server, "FLUSHALL")
        mirror.wait_equal(source, server)
        for change in ("n = 1", "id = -id"):
            call(server, "DEL", "t:1")
            source.sql(f"UPDATE t SET {change}")
            mirror.wait_equal(source, server)
        source.sql("UPDATE t SET n = 2")
        source.wait_confirmed()
        call(server, "SAVE")
        source.sql("DELETE FROM t WHERE id < -50")
        source.wait_confirmed()
        server.kill()
        server.start()
        mirror.wait_equal(source, server)
        assert "behind the slot" in mirror.log()


def full_memory_delays_confirmation(source: Source) -> None:
    for *limit, low in [("CONFIG", "SET", "maxmemory", "32mb"), ("NAMESPACE", "CONFIG", "0", "max-memory", "1mb")]:
        source.sql("TRUNCATE t")
        with corewheel() as server, Mirror(source, server, lock_ttl=SHORT_LOCK_TTL_S) as mirror:
            mirror.wait_log()
            call(server, *limit, low)
            source.fill(5000, 8000)
            [(end,)] = source.sql("SELECT pg_current_wal_lsn()")
            mirror.wait_log("OOM")
            # PostgreSQL gives up on the blocked connector.
            source.wait_slots_free()
            assert source.sql("SELECT confirmed_flush_lsn < %s FROM pg_replication_slots", end) == [(True,)]
            call(server, *limit, "1gb")
            mirror.wait_equal(source, server)
            source.wait_confirmed()
            call(server, *limit, "38mb")
            source.sql("DELETE FROM t WHERE id > 10")
            mirror.wait_equal(source, server)
            assert mirror.copies() == 1


def rows_must_not_be_evicted_or_rejected(source: Source) -> None:
    source.fill(10)
    with corewheel("--maxmemory-policy", "allkeys-lru") as server:
        Mirror(source, server).refuses("requires noeviction")
        call(server, "NAMESPACE", "CONFIG", 0, "eviction", "noeviction", "default-ttl", 10)
        Mirror(source, server).refuses("must not expire")
        call(server, "NAMESPACE", "CONFIG", 0, "default-ttl", 0)
        with Mirror(source, server, rejected_rows_max=0) as mirror:
            mirror.wait_log()
            call(server, "NAMESPACE", "CONFIG", 0, "eviction", "default")
            mirror.wait_failure("requires noeviction")
            call(server, "DEL", "t:1")
            call(server, "NAMESPACE", "CONFIG", 0, "eviction", "noeviction", "max-value-size", 1000)
            mirror.start()
            mirror.wait_equal(source, server)
            source.fill(1, 8000, first=77)
            mirror.wait_failure('key "t:77"')


def deposed_connector_cannot_write(source: Source) -> None:
    source.fill(100)
    # With this TTL, the first connector does not learn from a renewal that it has lost the lock.
    with corewheel() as server, Mirror(source, server, lock_ttl=3600, checkpoint_ms=3_600_000) as first:
        first.wait_log()
        [lease] = call(server, "LEASE.LIST")[-1]
        with Mirror(source, server) as second:
            second.wait_log("standing by")
            suspend(first.process.pid)
            source.sql("UPDATE t SET n = 1")
            [(end,)] = source.sql("SELECT pg_current_wal_lsn()")
            wait_for("the change to be sent", lambda: source.sql("SELECT 1 FROM pg_stat_replication WHERE sent_lsn >= %s", end))
            call(server, "LEASE.REVOKE", lease)
            second.wait_log("is active for PID")
            first.process.send_signal(signal.SIGCONT)
            first.wait_log("FENCED")
            second.wait_equal(source, server)
            assert first.copies() + second.copies() == 1


def standby_replaces_a_frozen_connector(source: Source) -> None:
    source.fill(100)
    with corewheel() as server, Mirror(source, server, lock_ttl=SHORT_LOCK_TTL_S) as first:
        first.wait_log()
        with Mirror(source, server, lock_ttl=3600) as second:
            suspend(first.process.pid)
            for value in (1, 2):
                source.sql("UPDATE t SET n = %s", value)
                second.wait_equal(source, server)
            first.process.send_signal(signal.SIGCONT)
            first.wait_log("standing by")
            second.wait_equal(source, server)
        # SIGTERM has released the long lease.
        source.sql("UPDATE t SET n = 3")
        first.wait_equal(source, server)
        assert first.copies() + second.copies() == 1


if __name__ == "__main__":
    cases = [
        idle_tables_retain_no_wal,
        lost_slot,
        lost_data,
        full_memory_delays_confirmation,
        rows_must_not_be_evicted_or_rejected,
        deposed_connector_cannot_write,
        standby_replaces_a_frozen_connector,
    ]
    run_functions(with_fixture(new_source, cases))

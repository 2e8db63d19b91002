"""A mirror or an invalidator leaves no key whose row is gone, whatever has removed the row."""

import signal
from pathlib import Path

from judge.connectors import TABLE, Mirror, Source, call, corewheel, new_source
from judge.polling import wait_for
from judge.server import Server
from judge.suite import run_functions, with_fixture

PARTITIONED = "CREATE TABLE e (id int PRIMARY KEY) PARTITION BY RANGE (id)"


def stored(server: Server) -> set[str]:
    return {key.decode() for key in call(server, "KEYS", "*") if not key.startswith(b"corewheel:")}


def a_filter_depends_only_on_the_row(source: Source) -> None:
    source.sql("ALTER TABLE t ADD expires timestamptz; CREATE TABLE u (id int)")
    source.sql("CREATE FUNCTION is_listed(int) RETURNS bool STABLE RETURN $1 IN (SELECT id FROM u)")
    source.sql("INSERT INTO t VALUES (1, 1, 'now', 'infinity'), (2, 2, 'now', '2000-01-01')")
    with corewheel(durable=False) as server:
        times = ["now()", "current_date", "'Today'", "$$now$$"]
        for condition in [*(f"expires > {time}" for time in times), "id IN (SELECT id FROM u)", "is_listed(id)"]:
            Mirror(source, server, where=f"t={condition}").refuses("--allow-mutable-filter")
        assert not source.sql("SELECT 1 FROM pg_replication_slots UNION SELECT 1 FROM pg_publication")
        with Mirror(source, server, where="t=expires > '2020-01-01' AND body = 'now' -- comment") as mirror:
            mirror.wait_log()
            assert stored(server) == {"t:1"}
        with Mirror(source, server, where="t=expires < now()", allow_mutable_filter=True) as mirror:
            mirror.wait_log()
            assert stored(server) == {"t:2"}


def ddl_can_change_what_a_filter_means(source: Source) -> None:
    function = "CREATE OR REPLACE FUNCTION is_wanted(int) RETURNS bool {} RETURN {}"
    source.sql(function.format("IMMUTABLE", "$1 < 4") + """; ALTER TABLE t ALTER body TYPE text COLLATE "C" """)
    source.sql("INSERT INTO t VALUES (1, 0, 'A'), (2, 0, 'Z'), (3, 0, 'A')")
    with corewheel(durable=False) as server, Mirror(source, server, where="t=is_wanted(id) AND body < 'b'") as mirror:
        wait_for("the copy", lambda: stored(server) == {"t:1", "t:2", "t:3"})
        source.sql(function.format("IMMUTABLE", "$1 < 3"))
        wait_for("the new function", lambda: stored(server) == {"t:1", "t:2"})
        source.sql('ALTER TABLE t ALTER body TYPE text COLLATE "und-x-icu"')
        wait_for("the new collation", lambda: stored(server) == {"t:1"})
        source.sql(function.format("VOLATILE", "random() < 0.5"))
        mirror.wait_failure("--allow-mutable-filter")


def a_dropped_table_takes_its_keys(source: Source) -> None:
    source.fill(2)
    source.sql(f"{PARTITIONED}; CREATE TABLE e0 PARTITION OF e DEFAULT; INSERT INTO e VALUES (1)")
    with corewheel(durable=False) as server:
        call(server, "SET", "t:1:session", "another client's")
        with Mirror(source, server, "t", "e") as mirror:
            mirror.wait_log()
            source.sql("ALTER TABLE t RENAME TO away")
            mirror.wait_failure("does not exist")
            assert stored(server) == {"t:1:session", "e:1"}
            source.sql("ALTER TABLE away RENAME TO t")
            mirror.start()
            mirror.wait_log(count=2)
        everything = {"t:1:session", "t:1", "t:2", "e:1"}
        assert stored(server) == everything
        Mirror(source, server, "mistyped=t:", "e").refuses("does not exist")
        assert stored(server) == everything
        source.sql("ALTER TABLE e DETACH PARTITION e0; DROP TABLE e")
        Mirror(source, server, "t", "e").refuses("does not exist")
        assert stored(server) == everything - {"e:1"}
        with Mirror(source, server) as mirror:
            mirror.wait_log()
            source.sql("DROP TABLE t")
            mirror.wait_failure("does not exist")
        assert stored(server) == {"t:1:session"}


def a_table_is_renamed_while_the_connector_is_stopped(source: Source) -> None:
    source.fill(1)
    modes: list[dict[str, object]] = [{}, {"name": "cache", "invalidate": True}]
    for flags in modes:
        with corewheel(durable=False) as server:
            with Mirror(source, server, **flags) as mirror:
                mirror.wait_log()
            call(server, "HSET", "t:1", "id", 1)
            source.sql("ALTER TABLE t RENAME TO away")
            Mirror(source, server, **flags).refuses("does not exist")
            assert not stored(server), flags
            source.sql("ALTER TABLE away RENAME TO t")


def an_administrators_publication_may_have_been_used(source: Source) -> None:
    source.sql("CREATE PUBLICATION corewheel_m FOR TABLE t WITH (publish_via_partition_root)")
    with corewheel(durable=False) as server:
        call(server, "MSET", "t:1", "row", "t:1:session", "other")
        with Mirror(source, server, invalidate=True) as mirror:
            mirror.wait_log()
            wait_for("the invalidation", lambda: stored(server) == {"t:1:session"})


def a_prefix_that_is_no_longer_listed_loses_its_keys(source: Source) -> None:
    source.fill(1)
    with corewheel(durable=False) as server:
        call(server, "SET", "a:other", "another client's")
        # A new format needs a new slot and manifest.
        for prefix, kind in [("a:", "hash"), ("b:", "hash"), ("c:", "json")]:
            with Mirror(source, server, f"t={prefix}", format=kind) as mirror:
                mirror.wait_log()
                assert stored(server) == {"a:other", f"{prefix}1"}


def a_partition_is_truncated_by_its_creator(source: Source) -> None:
    source.sql(PARTITIONED)
    with corewheel(durable=False) as server, Mirror(source, server, "e") as mirror:
        mirror.wait_log()
        for row, start in enumerate(["BEGIN", "BEGIN; INSERT INTO t VALUES (1); SAVEPOINT nested"]):
            partition = f"CREATE TABLE e{row} PARTITION OF e FOR VALUES FROM ({row}0) TO ({row}9)"
            source.sql(f"{start}; {partition}; INSERT INTO e VALUES ({row}1); TRUNCATE e{row}; INSERT INTO e VALUES ({row}2); COMMIT")
            mirror.wait_equal(source, server, table="e", prefix="e:")


def an_invalidator_covers_what_the_stream_lacks(source: Source) -> None:
    def drop_table() -> None:
        source.sql("DROP TABLE t")
        mirror.wait_failure("does not exist")

    def lose_all_state() -> None:
        source.sql(TABLE)
        source.wait_slots_free()
        source.sql("SELECT pg_drop_replication_slot('corewheel_m')")
        call(server, "DEL", *call(server, "KEYS", "corewheel:*"))
        mirror.start()
        mirror.wait_log(count=2)

    def fail_over() -> None:
        mirror.stop()
        (Path(source.sql("SHOW data_directory")[0][0]) / "standby.signal").touch()
        source.restart(signal.SIGINT)
        source.sql("SELECT pg_promote()")
        mirror.start()
        mirror.wait_log(count=3)

    with corewheel(durable=False) as server, Mirror(source, server, invalidate=True, invalidate_key="t=user:{id}") as mirror:
        mirror.wait_log()
        for event in (drop_table, lose_all_state, fail_over):
            call(server, "MSET", "user:1", "row", "user:1:session", "other")
            event()
            assert stored(server) == {"user:1:session"}, event.__name__


def truncation_reaches_items_without_the_tables_tag(source: Source) -> None:
    cases: list[tuple[dict[str, object], set[str]]] = [({}, set()), ({"tagged_by_table": True}, {"one", "many"})]
    with corewheel(durable=False) as server:
        for flags, spared in cases:
            with Mirror(source, server, invalidate=True, invalidate_tag="t=row:{id}", **flags) as mirror:
                mirror.wait_log()
                call(server, "HSET", "hash", "field", 1)
                call(server, "SET", "plain", "")
                call(server, "CACHE.SET", "untagged", "x", "EX", 999, "STALE", 999)
                for key, tags in {"one": ["row:1"], "many": [f"row:{id}" for id in range(20)], "both": ["row:1", "t"]}.items():
                    call(server, "CACHE.SET", key, "x", "EX", 999, "TAGS", len(tags), *tags)
                source.sql("TRUNCATE t")
                wait_for("the invalidation", lambda: not call(server, "EXISTS", "both"))
                source.sql("INSERT INTO t VALUES (99)")
                source.wait_confirmed()
                assert stored(server) == {"hash", "plain", "untagged"} | spared


if __name__ == "__main__":
    cases = [
        a_filter_depends_only_on_the_row,
        ddl_can_change_what_a_filter_means,
        a_dropped_table_takes_its_keys,
        a_table_is_renamed_while_the_connector_is_stopped,
        an_administrators_publication_may_have_been_used,
        a_prefix_that_is_no_longer_listed_loses_its_keys,
        a_partition_is_truncated_by_its_creator,
        an_invalidator_covers_what_the_stream_lacks,
        truncation_reaches_items_without_the_tables_tag,
    ]
    run_functions(with_fixture(new_source, cases))

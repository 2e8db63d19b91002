"""`mirror --invalidate` deletes keys and tags."""

import os
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest import mock

from judge.connectors import Mirror, Source, call, connector_status, corewheel, new_source
from judge.polling import wait_for
from judge.program import COREWHEEL
from judge.server import Server
from judge.sharded import ShardedCluster
from judge.suite import run_functions, with_fixture

MANUAL = Path(__file__).parents[3] / "docs/connectors.md"


def cached(server: Server) -> set[str]:
    return {key.decode() for key in call(server, "KEYS", "*") if not key.startswith(b"corewheel:")}


def changes_delete_keys_and_tags(source: Source) -> None:
    def check(statement: str, deleted: set[str]) -> None:
        for key in keys:
            call(server, "SET", key, "x")
        for tag in tags:
            call(server, "CACHE.SET", f"by:{tag}", "x", "EX", 999, "TAGS", 2, tag, "t")
        before = cached(server)
        source.sql(statement)
        wait_for(statement, lambda: before - cached(server) >= deleted)
        source.wait_confirmed()
        assert before - cached(server) == deleted, statement

    keys = {"user:{1}", "user:{2}", "user:{3}", "user:{1}:session", "other"}
    tags = {"n:0", "n:5", "n:9"}
    source.fill(2, 8000)
    flags = {"invalidate": True, "invalidate_key": "t=user:{{{id}}}", "invalidate_tag": "t=n:{n}", "user": "invalidator"}
    acl = next(line for line in MANUAL.read_text().splitlines() if line.startswith("ACL SETUSER invalidator"))
    with corewheel("--maxmemory-policy", "allkeys-lru") as server, mock.patch.dict(os.environ, COREWHEEL_PASSWORD="PASSWORD"):
        call(server, *acl.replace("db=shop", "").split())
        Mirror(source, server, **flags).refuses("replica identity must be FULL")
        Mirror(source, server, invalidate=True, invalidate_key="t={id}").refuses("must start with fixed text", status=2)
        source.sql("ALTER TABLE t REPLICA IDENTITY FULL")
        call(server, "SET", "user:{1}", "from before the first start")
        with Mirror(source, server, **flags) as mirror:
            mirror.wait_log()
            assert cached(server) == {"user:{1}"}
            check("UPDATE t SET n = 5 WHERE id = 1", {"user:{1}", "by:n:0", "by:n:5"})
            check("UPDATE t SET id = 3, n = NULL WHERE id = 2", {"user:{2}", "user:{3}", "by:n:0"})
            check("ALTER TABLE t ADD extra int; DELETE FROM t WHERE id = 1", {"user:{1}", "by:n:5"})
            check("TRUNCATE t", {"user:{1}", "user:{2}", "user:{3}", "by:n:0", "by:n:5", "by:n:9"})
            wait_for("the report", lambda: connector_status(server, "m").get("state") == "streaming")


def gaps_invalidate_the_table(source: Source) -> None:
    source.fill(2)
    with corewheel(durable=False) as server, Mirror(source, server, invalidate=True) as first:
        first.wait_log()
        with Mirror(source, server, invalidate=True) as mirror:
            mirror.wait_log("standing by")
            # As an eviction would.
            [manifest] = call(server, "KEYS", "corewheel:*")
            call(server, "DEL", manifest)
            wait_for("the manifest", lambda: call(server, "EXISTS", manifest))
            call(server, "MSET", "t:1", "x", "t:2", "x", "t:2:session", "x", "t:all", "x")
            first.stop()
            source.sql("DELETE FROM t WHERE id = 1")
            mirror.wait_log()
            source.wait_confirmed()
            assert cached(server) == {"t:2", "t:2:session", "t:all"}
            mirror.stop()
            source.wait_slots_free()
            source.sql("SELECT pg_drop_replication_slot('corewheel_m')")
            mirror.start()
            mirror.wait_log(count=2)
            assert cached(server) == {"t:2:session", "t:all"}


def a_new_partition_invalidates_only_its_rows(source: Source) -> None:
    source.sql("CREATE TABLE e (id int PRIMARY KEY) PARTITION BY RANGE (id); CREATE TABLE e0 PARTITION OF e FOR VALUES FROM (0) TO (10)")
    source.sql("INSERT INTO e VALUES (1); CREATE TABLE e1 (id int PRIMARY KEY); INSERT INTO e1 VALUES (11)")
    with corewheel(durable=False) as server, Mirror(source, server, "e", invalidate=True) as mirror:
        mirror.wait_log()
        call(server, "MSET", "e:1", "row", "e:11", "no such row")
        source.sql("ALTER TABLE e ATTACH PARTITION e1 FOR VALUES FROM (10) TO (20)")
        wait_for("the invalidation", lambda: cached(server) == {"e:1"})


def a_key_is_deleted_only_once_queries_see_the_change(source: Source) -> None:
    def set_standbys(names: str) -> None:
        source.sql(f"ALTER SYSTEM SET synchronous_standby_names = '{names}'")
        source.sql("SELECT pg_reload_conf()")
        wait_for("the setting", lambda: source.sql("SHOW synchronous_standby_names") == [(names,)])

    source.fill(1)
    with corewheel(durable=False) as server, Mirror(source, server, invalidate=True) as mirror, ThreadPoolExecutor() as pool:
        mirror.wait_log()
        call(server, "SET", "t:1", "old")
        set_standbys("absent")
        try:
            pool.submit(source.sql, "UPDATE t SET n = 1")
            is_waiting = "SELECT 1 FROM pg_stat_activity WHERE query = 'SELECT pg_current_snapshot()'"
            wait_for("the connector to wait", lambda: source.sql(is_waiting))
            assert cached(server) == {"t:1"}
        finally:
            set_standbys("")
        wait_for("the invalidation", lambda: not cached(server))


def all_groups_are_invalidated(source: Source) -> None:
    rows = range(1, 301)
    source.fill(len(rows))
    flags = {"invalidate": True, "invalidate_key": "t=k:{id}", "invalidate_tag": "t=row:{id}"}
    with ShardedCluster(COREWHEEL, nodes=1) as cluster, Mirror(source, cluster.live()[0], **flags) as mirror:
        cluster.add_group("g1")
        cluster.rebalance()
        mirror.wait_log()
        for statement in ("UPDATE t SET n = 1", "TRUNCATE t"):
            for row in rows[::20]:
                cluster.call("SET", f"k:{row}", "x")
                cluster.call("CACHE.SET", f"page:{row}", "x", "EX", 999, "TAGS", 2, f"row:{row}", "t")
            source.sql(statement)
            wait_for("the invalidation", lambda: not any(node.call("KEYS", "[kp]*") for node in cluster.live()))
        for node in cluster.live():
            wait_for("the report", lambda: connector_status(node, "m").get("state") == "streaming")  # noqa: B023


def the_mode_changes_only_on_purpose(source: Source) -> None:
    def remove_mirror() -> None:
        source.wait_slots_free()
        for prefix in ("t:", "corewheel:mirror:m:"):
            call(server, "NAMESPACE", "ERASE", 0, prefix)
        source.sql("SELECT pg_drop_replication_slot('corewheel_m'); DROP PUBLICATION corewheel_m")

    source.fill(2)
    with corewheel("--maxmemory-policy", "noeviction") as server:
        modes: list[tuple[dict[str, object], dict[str, object], str]] = [
            ({"invalidate": True}, {}, "start it with --invalidate"),
            ({}, {"invalidate": True}, "start it without --invalidate"),
        ]
        for own, other, advice in modes:
            with Mirror(source, server, **own) as mirror:
                mirror.wait_log()
                wait_for("the copy", lambda: len(cached(server)) == (0 if own else 2))  # noqa: B023
                wait_for("the report", lambda: connector_status(server, "m").get("state") == "streaming")
                before = cached(server)
                Mirror(source, server, **other).refuses(advice)
                assert connector_status(server, "m").get("state") != "failed"
            # Each server's record is enough.
            [(comment,)] = source.sql("SELECT obj_description(oid, 'pg_publication') FROM pg_publication")
            source.sql("COMMENT ON PUBLICATION corewheel_m IS NULL")
            Mirror(source, server, **other).refuses("NAMESPACE ERASE 0 corewheel:mirror:m:")
            assert cached(server) == before
            source.sql(f"COMMENT ON PUBLICATION corewheel_m IS '{comment}'")
            call(server, "FLUSHDB")
            Mirror(source, server, **other).refuses("DROP PUBLICATION corewheel_m")
            with Mirror(source, server, **own) as mirror:
                mirror.wait_log()
            remove_mirror()
        with Mirror(source, server, invalidate=True) as mirror:
            mirror.wait_log()


if __name__ == "__main__":
    cases = [
        changes_delete_keys_and_tags,
        gaps_invalidate_the_table,
        a_new_partition_invalidates_only_its_rows,
        a_key_is_deleted_only_once_queries_see_the_change,
        all_groups_are_invalidated,
        the_mode_changes_only_on_purpose,
    ]
    run_functions(with_fixture(new_source, cases))

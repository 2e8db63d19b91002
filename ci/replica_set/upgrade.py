"""Upgrades clusters of the previous release node by node, and back, while clients use SQL, JSON, the disk tier, links and sinks."""

import argparse
import contextlib
import itertools
import json
import random
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psycopg

from e2e.released import LEVEL, RELEASES, unpack
from judge import memcached, resp
from judge.async_group import async_group, wait_copied
from judge.errors import Refused
from judge.polling import wait_for
from judge.replica_set import Node, ReplicaSet
from judge.sharded import ShardedCluster
from judge.sql import Endpoint, outcome, partitioned, sql_process
from judge.suite import run_functions, with_arguments
from replica_set.upgrade_steps import WORKLOAD, Call, Load, Workload, finalize, lead, restart, under_load, wait_level

DISK_FLAGS = ["--disk-limit", "256mb", "--disk-spill-all", "yes"]
# The old release stores each as a string, a document and a row. They are much larger than what the load writes.
VALUE_BYTES = 8192
VALUES = [random.Random(number).randbytes(VALUE_BYTES // 2).hex() for number in range(40)]
# Only small documents move to disk, so a document holds the start of its value.
DOCUMENT_TEXT_BYTES = 300
SCHEMA = """
    CREATE TABLE archive (id int PRIMARY KEY, body text);
    CREATE TABLE event (id int PRIMARY KEY, detail jsonb, state text);
    CREATE INDEX ON event (state)
"""
# Writes are idempotent, because they are retried when their outcome is unknown.
JSON_WORKLOAD: Workload = [
    ('JSON.SET order:$n $ {"id":$n,"state":"new"}', "JSON.GET order:$n $.id", b"[$n]"),
    ('JSON.MERGE order:$n $ {"state":"paid"}', "JSON.GET order:$n $.state", b'["paid"]'),
]
SQL_WORKLOAD: Workload = [
    ("INSERT INTO event VALUES ($n, '[$n]', 'new') ON CONFLICT DO NOTHING", "SELECT detail->>0 FROM event WHERE id = $n", b"$n"),
    ("UPDATE event SET state = 'paid$n' WHERE id = $n", "SELECT id FROM event WHERE state = 'paid$n'", b"$n"),
]
# Release 0.3.0 computes other values for these than a query does now. Each has the value for 'IŞIK' that a query looks for.
CASED_KEYS = {
    'lower(a COLLATE "tr-x-icu")': "'ışık'",
    "by_clause(a)": "'ışık'",
    "by_call(a)": "'ışık'",
    "by_domain(a)": "'ışık'",
    "by_column(a)": "'ışık'",
    "by_order(a)": "true",
}
CASED_SCHEMA = """
    CREATE DOMAIN turkish AS text COLLATE "tr-x-icu"; CREATE TABLE sample (word text COLLATE "tr-x-icu");
    CREATE FUNCTION by_clause(a text) RETURNS text IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN lower(a COLLATE "tr-x-icu"); END';
    CREATE FUNCTION by_call(a text) RETURNS text IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN by_clause(a); END';
    CREATE FUNCTION by_domain(a text) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT lower(a::turkish)';
    CREATE FUNCTION by_column(a text) RETURNS text IMMUTABLE LANGUAGE plpgsql
        AS 'DECLARE w sample.word%TYPE = a; BEGIN RETURN lower(w); END';
    CREATE FUNCTION by_order(a text) RETURNS bool IMMUTABLE LANGUAGE plpgsql AS $$DECLARE w turkish = a; BEGIN RETURN w > 'a'; END$$;
    CREATE FUNCTION plain(a text) RETURNS text IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN lower(a); END';
    CREATE TABLE cased (id int PRIMARY KEY, a text); INSERT INTO cased VALUES (1, 'IŞIK'), (2, 'IRMAK');
    CREATE INDEX ON cased (plain(a))
"""
# A broken connection, an unknown outcome, a serialization failure, a shutdown and an unavailable leader.
RETRIED_SQLSTATES = {None, "08007", "40001", "57P01", "57P03"}


@dataclass(frozen=True)
class Release:
    server: Path
    sql: Path

    @property
    def command(self) -> list[str]:
        return ["env", f"COREWHEEL_SQL={self.sql}", str(self.server)]


def replica_set(old: Release, new: Release) -> None:
    """Each release opens the other's incremental snapshots, from its own directory and from a leader."""
    group = ReplicaSet(str(old.server), flags=DISK_FLAGS)
    configure(group, old)
    first, second, third = group.nodes
    with group, application(group.call, [group]) as app:
        app.check_cold()
        app.roll(group, [first, second], new)
        print("  an old node runs a routine whose body a new one has bound")
        query(second, "CREATE OR REPLACE FUNCTION archived() RETURNS bigint RETURN (SELECT count(*) FROM archive)")
        assert query(third, "SELECT archived()") == [(len(VALUES),)]
        print("  an old node catches up from a new leader")
        catch_up(group, third)
        app.check_as_leader(group, third)
        print("  a new node catches up from an old leader")
        catch_up(group, first)
        app.check_as_leader(group, first)
        app.roll(group, [third], new)
        print("  rolling back")
        app.roll(group, group.nodes, old)
        print("  upgrading again")
        app.roll(group, group.nodes, new)
        app.finish(new)


def case_mapping(old: Release, new: Release) -> None:
    """Both releases write to the old one's indexes. The new one uses those that it would compute otherwise only after `REINDEX`."""
    group = ReplicaSet(str(old.server), 2)
    configure(group, old)
    upgraded, other = group.nodes
    with group:
        query(other, "; ".join([CASED_SCHEMA, *(f"CREATE UNIQUE INDEX ON cased (({key}), id)" for key in CASED_KEYS)]))
        restart(group, upgraded, *new.command)
        with Endpoint(upgraded.spare_port).wait_ready() as session, Endpoint(other.spare_port).wait_ready() as old_session:

            def check(is_rebuilt: bool) -> None:
                for key, value in {**CASED_KEYS, "plain(a)": "'işik'"}.items():
                    sql = f"SELECT id FROM cased WHERE {key} = {value}"
                    assert outcome(session, sql) == [(3,)], key
                    assert ("Index Cond" in str(outcome(session, f"EXPLAIN {sql}"))) == (is_rebuilt or key not in CASED_KEYS), key

            for connection in (session, old_session):
                connection.execute("SET enable_seqscan = off")
            session.execute("DELETE FROM cased WHERE id = 1; INSERT INTO cased VALUES (3, 'IŞIK')")
            old_session.execute("UPDATE cased SET a = '1' WHERE id = 2")
            check(is_rebuilt=False)
            for key in CASED_KEYS:
                [(value,)] = outcome(old_session, f"SELECT {key} FROM cased WHERE id = 3")
                sql = f"SELECT id FROM cased WHERE {key} = '{value}' AND id <> 2"
                assert "Index Cond" in str(outcome(old_session, f"EXPLAIN {sql}")), key
                assert outcome(old_session, sql) == [(3,)], key
            session.execute("REINDEX TABLE cased")
            check(is_rebuilt=True)
            assert outcome(old_session, "DELETE FROM cased") == "55000"


def delayed_flush(old: Release, new: Release) -> None:
    """The old release could not apply its record."""
    group = ReplicaSet(str(old.server), 2)
    for node in group.nodes:
        node.flags += ["--memcached-port", str(node.spare_port)]
    upgraded, other = group.nodes
    with group:
        restart(group, upgraded, *new.command)
        lead(group, upgraded)
        with memcached.Connection(upgraded.spare_port) as client:
            reply = client.ask("flush_all 1000")
            assert reply.startswith("SERVER_ERROR") and "finalize-upgrade" in reply, reply
        restart(group, other, *new.command)
        finalize(str(new.server), group.leader(), 0, "--yes")
        with memcached.Connection(group.leader().spare_port) as client:
            wait_for("the flush to be accepted", lambda: client.ask("flush_all 1000") == "OK")


def changes_of_users(old: Release, new: Release) -> None:
    """Groups of both releases confirm each other's changes. A new first group replies `UNKNOWN` if an old one lacks a change."""
    with ShardedCluster(str(old.server), groups=3, nodes=1) as cluster:
        main, second, third = cluster.groups.values()

        def add_user(node: Node, user: str) -> None:
            assert wait_for("a change of users", lambda: node.call("ACL", "SETUSER", user, "on")) == b"OK"
            wait_for("its copies", lambda: all(each.call("ACL", "GETUSER", user) for each in cluster.live()))

        for step, (group, release) in enumerate([(second, new), (main, new), (second, old)]):
            restart(group, group.nodes[0], *release.command)
            for number, node in enumerate(cluster.live()):
                add_user(node, f"user{step}{number}")
        third.nodes[0].pause()
        with main.nodes[0].client() as client:
            reply = str(client.call("ACL", "DELUSER", "user00"))
            assert "UNKNOWN" in reply and reply.endswith("do not have it yet: g2"), reply
        third.nodes[0].resume()
        wait_for("the old group to catch up", lambda: third.call("ACL", "GETUSER", "user00") is None)


def sharded(old: Release, new: Release) -> None:
    """SQL spans groups of both releases, and partitions with cold data move between them in both directions."""
    cluster = ShardedCluster(str(old.server), nodes=1, flags=DISK_FLAGS)
    main = cluster.first
    other = cluster.create_group("other")
    configure(main, old)
    configure(other, old)
    with cluster:
        cluster.start_group("other", other)
        cluster.rebalance()
        with application(cluster.call, [main, other]) as app:
            app.roll(other, other.nodes, new)
            cluster.drain("main")
            app.check_cold()
            cluster.rebalance()
            app.check_cold()
            app.roll(main, main.nodes, new)
            print("  rolling back one group")
            app.roll(other, other.nodes, old)
            app.roll(other, other.nodes, new)
            app.finish(new)


def asynchronous_group(old: Release, new: Release) -> None:
    """Each release streams to the other, and has the other as its witness."""
    # Such a group runs no services.
    workload = [step for step in WORKLOAD if not step[0].startswith(("KV.", "JOB."))]
    with async_group(str(old.server)) as group, under_load(group.call, workload) as load:
        *copies, witness = group.nodes
        for release in (new, old):
            for node in copies:
                restart(group, node, *release.command)
                load.advance()
                wait_copied(group)
                lead(group, node)
                load.advance()
            restart(group, witness, *release.command)
            group.verify()


def unfinalized_replica_set(old: Release, new: Release) -> None:
    """The old release runs data of the one before it. A new follower serves nothing, and a new leader raises the level."""
    group = ReplicaSet(str(old.server), 1)
    use_level_4_data(group)
    with group, under_load(group.call):
        group.add()
        upgraded = group.create()
        upgraded.command, upgraded.discovery = new.command, ["--join", group.leader().peer_address]
        upgraded.start()
        group.wait_healthy()
        wait_level(group.nodes, 4)
        with upgraded.client() as client:
            client.call("READONLY")
            wait_for("a refusal", lambda: "finalize-upgrade" in str(client.call("GET", "key:0")))
        lead(group, upgraded)
        wait_level(group.nodes, LEVEL)
        group.call("BF.ADD", "filter", "item")
        lead(group, group.nodes[0])
        assert group.call("BF.EXISTS", "filter", "item") == 1
        group.verify()


def unfinalized_cluster(old: Release, new: Release) -> None:
    """A new leader of the second group has the old leader of the first one raise the level."""
    cluster = ShardedCluster(str(old.server), nodes=1)
    use_level_4_data(cluster.first)
    with cluster:
        other = cluster.add_group("other")
        cluster.rebalance()
        with under_load(cluster.call) as load:
            wait_level(cluster.live(), 4)
            restart(other, other.nodes[0], *new.command)
            wait_level(cluster.live(), LEVEL)
            load.advance()


def use_level_4_data(group: ReplicaSet) -> None:
    """Gives a replica set of one, which has not started, the directory of a member of 0.2.0."""
    unpack(RELEASES / "9c5a79c/services.tar.xz", group.root / "fixture")
    (group.root / "fixture/member").rename(group.nodes[0].dir)


def linked_regions(old: Release, new: Release) -> None:
    """A link and a sink go on while their regions run different releases, and neither takes a restart for a rollback."""
    eu, us = (ReplicaSet(str(old.server), 1, flags=["--region", name]) for name in ("eu", "us"))
    with eu, us:
        for own, other, name in ((eu, us, "us"), (us, eu, "eu")):
            own.call("REGION", "COUNTER", "hits")
            own.call("REGION", "LINK", name, other.nodes[0].peer_address, "STRATEGY", "elements")
        eu.call("SINK", "CREATE", "sink", "from:")
        cursor = b""
        steps = [(eu, old), (eu, new), (us, old), (eu, old), (eu, new), (us, new)]
        for step, (group, release) in enumerate(steps):
            restart(group, group.nodes[0], *release.command)
            exchange(eu, us, step)
            cursor = read_sink_until(eu, cursor, f"from:us:{step}")
        for step, group in enumerate((eu, us), len(steps)):
            finalize(str(new.server), group.leader(), 0, "--yes")
            restart(group, group.nodes[0], *new.command)
            exchange(eu, us, step)
            cursor = read_sink_until(eu, cursor, f"from:us:{step}")
        for step, (own, other, name) in enumerate(((eu, us, "us"), (us, eu, "eu")), len(steps) + 2):
            own.call("REGION", "LINK", name, other.nodes[0].peer_address, "STRATEGY", "increments")
            exchange(eu, us, step)
        for group in (eu, us) * 20:
            group.call("INCR", "plain")
        wait_for("the sum", lambda: all(group.call("GET", "plain") == b"40" for group in (eu, us)))


def exchange(eu: ReplicaSet, us: ReplicaSet, step: int) -> None:
    """Writes keys and increments the counter in each region, and waits until both have all of it."""
    keys = [f"from:eu:{step}", f"from:us:{step}"]
    for group, key in zip((eu, us), keys, strict=True):
        group.call("SET", key, "value", "NX")
        group.call("INCR", f"{key}:number")
        group.call("INCR", "hits")
    keys += [f"{key}:number" for key in keys]
    expected = [b"value", b"value", b"1", b"1", b"%d" % (2 * (step + 1))]
    wait_for(f"the writes of step {step}", lambda: all(group.call("MGET", *keys, "hits") == expected for group in (eu, us)))


def read_sink_until(group: ReplicaSet, cursor: bytes, key: str) -> bytes:
    """Returns the cursor after the page that has `key`."""

    def has_key() -> bool:
        nonlocal cursor
        cursor, *_, entries = group.call("SINK", "READ", "sink", cursor)
        return any(entry[0] == key.encode() for entry in entries)

    wait_for(f"{key} in the sink", has_key)
    return cursor


@dataclass
class Application:
    """The clients of a cluster, and the upgrade steps after which they check their data."""

    call: Call
    groups: Sequence[ReplicaSet]
    loads: Sequence[Load] = ()

    @property
    def nodes(self) -> list[Node]:
        return [node for group in self.groups for node in group.nodes]

    def roll(self, group: ReplicaSet, nodes: Sequence[Node], release: Release) -> None:
        for node in nodes:
            # The next release must open both a snapshot and the log after it.
            node.save()
            self.advance()
            restart(group, node, *release.command)
            self.check_as_leader(group, node)
            assert Path(f"/proc/{node.pid}/exe").samefile(release.server)
            assert Path(f"/proc/{sql_process(node.pid)}/exe").samefile(release.sql)

    def finish(self, release: Release) -> None:
        """Finalizes the upgrade, changes the schema, and restarts at the new level."""
        leader = self.groups[0].leader()
        finalize(str(release.server), leader, 0, "--yes")
        wait_level(self.nodes, leader.status()["highest_feature_level"])
        query(leader, "ALTER TABLE archive ADD IF NOT EXISTS revision int DEFAULT 1")
        for group in self.groups:
            assert saves_incrementally(group.leader())
            self.roll(group, [group.leader()], release)
        assert query(leader, "SELECT sum(revision) FROM archive") == [(len(VALUES),)]

    def check_as_leader(self, group: ReplicaSet, node: Node) -> None:
        if group.leader() is not node:
            lead(group, node)
        self.advance()
        self.check_cold()
        group.verify()

    def advance(self) -> None:
        for load in self.loads:
            load.advance()

    def check_cold(self) -> None:
        """Checks that what the old release stored is intact, and comes from the leaders' disks."""
        with contextlib.ExitStack() as paused:
            # The load's own disk reads would hide a value that is served from memory.
            for load in self.loads:
                paused.enter_context(load.round_lock)
            # SQL compresses a row, at best to the random bytes that its digits spell.
            string_and_row_bytes = len(VALUES) * (VALUE_BYTES + VALUE_BYTES // 2)
            wait_for("cold values", lambda: self.spill_total("spill_live_bytes") >= string_and_row_bytes)
            with self.reading_from_disk("strings"):
                for number, value in enumerate(VALUES):
                    assert self.call("GET", f"string:{number}").decode() == value
            with self.reading_from_disk("documents"):
                for number, value in enumerate(VALUES):
                    assert json.loads(self.call("JSON.GET", f"document:{number}")) == {"text": value[:DOCUMENT_TEXT_BYTES]}
            for node in self.nodes:
                with self.reading_from_disk("rows"):
                    assert query(node, "SELECT id, body FROM archive ORDER BY id") == list(enumerate(VALUES))

    @contextlib.contextmanager
    def reading_from_disk(self, what: str) -> Iterator[None]:
        counters = ("spill_reads", "spill_blocking_reads")
        target = self.spill_total(*counters) + len(VALUES)
        yield
        wait_for(f"a disk read for each of the {what}", lambda: self.spill_total(*counters) >= target)

    def spill_total(self, *fields: str) -> int:
        total = 0
        for group in self.groups:
            with group.leader().client() as client:
                info = resp.info(client, "spill")
            total += sum(int(info[field]) for field in fields)
        return total


@contextlib.contextmanager
def application(call: Call, groups: Sequence[ReplicaSet]) -> Iterator[Application]:
    """Stores `VALUES` and starts the load. At the end, every acknowledged write must be present."""
    app = Application(call, groups)
    with Endpoint(app.nodes[0].spare_port).wait_ready() as connection:
        connection.execute(partitioned(SCHEMA, count=4))
        for number, value in enumerate(VALUES):
            call("SET", f"string:{number}", value)
            call("JSON.SET", f"document:{number}", "$", json.dumps({"text": value[:DOCUMENT_TEXT_BYTES]}))
            connection.execute("INSERT INTO archive VALUES (%s, %s)", [number, value])
    nodes = itertools.cycle(app.nodes)

    def call_sql(*words: str) -> bytes:
        rows = try_query(next(nodes), " ".join(words))
        return ",".join(str(value) for (value,) in rows).encode()

    with under_load(call, [*WORKLOAD, *JSON_WORKLOAD]) as commands, under_load(call_sql, SQL_WORKLOAD) as statements:
        app.loads = [commands, statements]
        yield app


def configure(group: ReplicaSet, release: Release) -> None:
    for node in group.nodes:
        node.command = release.command
        Endpoint.enable(node)


def catch_up(group: ReplicaSet, node: Node) -> None:
    """Empties a follower, which then receives the leader's spill files."""
    node.wipe()
    assert saves_incrementally(group.leader())
    node.start()
    group.wait_healthy()
    group.verify()
    assert list(node.dir.glob("raft/snap-*/*.spill")), sorted(node.dir.rglob("*"))


def saves_incrementally(node: Node) -> bool:
    node.save()
    latest = max(node.dir.glob("snap/*/manifest")).parent
    return any(latest.glob("*.spill"))


def query(node: Node, sql: str) -> list[tuple[Any, ...]]:
    [rows] = wait_for(sql, lambda: [try_query(node, sql)])
    return rows


def try_query(node: Node, sql: str) -> list[tuple[Any, ...]]:
    """Raises `Refused` for the errors that a restart may cause."""
    try:
        with Endpoint(node.spare_port).connect() as connection:
            cursor = connection.execute(sql)
            return cursor.fetchall() if cursor.description else []
    except psycopg.Error as error:
        if error.sqlstate in RETRIED_SQLSTATES:
            raise Refused(error) from error
        raise


def existing_path(argument: str) -> Path:
    path = Path(argument).resolve()
    if not path.exists():
        raise argparse.ArgumentTypeError(f"{argument} does not exist")
    return path


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--old", required=True, type=existing_path, help="the directory with the previous release's programs")
    parser.add_argument("--new", required=True, type=existing_path, help="this build's corewheel")
    parser.add_argument("--new-sql", required=True, type=existing_path, help="this build's corewheel-sql")
    parser.add_argument("cases", nargs="*", help="the cases to run; by default, all")
    arguments = parser.parse_args()
    old = Release(arguments.old / "corewheel", arguments.old / "corewheel-sql")
    cases = [replica_set, sharded, asynchronous_group, unfinalized_replica_set, unfinalized_cluster, linked_regions]
    cases += [case_mapping, delayed_flush, changes_of_users]
    run_functions(with_arguments(cases, old, Release(arguments.new, arguments.new_sql)), names=arguments.cases)


if __name__ == "__main__":
    main()

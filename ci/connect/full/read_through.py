"""A read-through sink with ten times `maxmemory` of data, while each party is killed. Every reply must match a model.

`SEED` selects the faults and the load.
"""

import json
import os
import random
import signal
from collections.abc import Callable, Sequence

from connect._read_through import ReadThrough, Worker, loads, modelled
from connect._sink import Database, Sqlite, connect, pipeline, rows
from judge import resp
from judge.connectors import Source, call, corewheel, crash, new_source
from judge.polling import wait_for
from judge.program import COREWHEEL
from judge.replica_set import Node, ReplicaSet, use_default_elections
from judge.server import Server
from judge.sharded import ShardedCluster
from judge.suite import run_functions, with_fixture

SEED = int(os.environ.get("SEED", 1))
RNG = random.Random(SEED)
MEMORY_BYTES = 8 << 20
EVICTING = ("--maxmemory", str(MEMORY_BYTES), "--maxmemory-policy", "allkeys-lru")
WORKERS = 4


def run_model(sink: ReadThrough, servers: Sequence[Server | Node], *more: Callable[[], object], groups: int = 1) -> None:
    """Kills the connector and PostgreSQL, and runs each of `more`, three times."""
    database = sink.database

    def crash_connector() -> None:
        assert sink.stop(signal.SIGKILL) == -signal.SIGKILL
        sink.start()

    faults = [crash_connector, *more, *([database.restart] if isinstance(database, Source) else [])] * 3
    sink.wait_log()
    workers = [Worker(name, servers, 10 * groups * MEMORY_BYTES // WORKERS, SEED, groups > 1) for name in range(WORKERS)]
    with modelled(database, workers) as advance:
        for fault in RNG.sample(faults, len(faults)):
            advance(RNG.randrange(1, 200))
            fault()
        advance(200)
    print(f"{sum(worker.matched for worker in workers)} replies matched")


def standalone(database: Database, *flags: str) -> None:
    with corewheel(*EVICTING, *flags) as server, ReadThrough(database, server) as sink:
        run_model(sink, [server], lambda: crash(server), lambda: wait_for("a flush", lambda: call(server, "FLUSHDB")))
        assert loads(server)["found"] > 0


def sqlite() -> None:
    standalone(Sqlite())


def random_eviction() -> None:
    """Under this policy, a key that has just been loaded is as likely a victim as any."""
    standalone(Sqlite(), "--set", "maxmemory-policy=allkeys-random")


def replica_set(source: Source) -> None:
    with ReplicaSet(COREWHEEL, flags=EVICTING) as nodes, ReadThrough(source, nodes.leader()) as sink:
        run_model(sink, nodes.nodes, lambda: crash(nodes.leader()))
        nodes.wait_healthy()
        nodes.verify()
        source.sql("INSERT INTO corewheel_keys VALUES ('k:row', 'string', 'v', NULL)")
        with nodes.followers()[0].client() as follower:
            follower.call("READONLY")
            for read in ("GET k:row", "EVAL_RO return(redis.pcall('GET','k:row').err==nil) 0"):
                reply = follower.call(*read.split())
                assert isinstance(reply, resp.Error) and "only the leader" in reply, reply
            assert nodes.call("GET", "k:row") == b"v"
            wait_for("the load on a follower", lambda: follower.call("GET", "k:row") == b"v")


def another_group_disconnects_its_replica() -> None:
    """The first group, which creates the sink, does not know this replica."""

    def link(field: str) -> str:
        with replica.client() as client:
            return str(resp.info(client, "replication").get(field, ""))

    with ShardedCluster(COREWHEEL, nodes=1) as cluster, corewheel(durable=False) as replica:
        cluster.add_group("g1")
        first, second = (group.leader() for group in cluster.groups.values())
        call(replica, "REPLICAOF", "127.0.0.1", second.port)
        wait_for("the link", lambda: link("master_link_status") == "up")
        call(first, "SINK", "CREATE", "rows", "k:", "READTHROUGH", 100, 0)
        wait_for("the refusal", lambda: "read-through sink rows" in link("master_link_trouble"))


def moving_partitions(source: Source) -> None:
    def leaders() -> list[Node]:
        return [group.leader() for group in cluster.groups.values()]

    with ShardedCluster(COREWHEEL, nodes=1, flags=EVICTING) as cluster, ReadThrough(source, leaders()[0]) as sink:
        cluster.add_group("g1")
        moves = iter([cluster.rebalance])
        run_model(sink, cluster.live(), lambda: crash(RNG.choice(leaders())), lambda: next(moves, lambda: None)(), groups=2)
        assert all(cluster.partitions_of(name) for name in cluster.groups)
        assert rows(source)
        report = call(leaders()[0], "NAMESPACE", "ERASE", 0, "k:")
        assert report[report.index(b"complete") + 1] == 1 and not rows(source), report


def a_reset_discards_the_keys_of_every_group() -> None:
    database = Sqlite()
    flags = ["--prefix=k:", "--read-through"]
    stored = {f"k:{index}".encode(): ("string", b"row", None) for index in range(100)}
    with ShardedCluster(COREWHEEL, nodes=1) as cluster:
        cluster.add_group("g1")
        first, second = (group.leader() for group in cluster.groups.values())
        pipeline(first, (["SET", key, "row"] for key in stored))
        connect("sink", database, first, *flags, "--once")
        # A group without partitions has no misses to fail.
        wait_for("the sink", lambda: json.loads(call(second, "CONNECTOR", "STATUS")))
        statuses = [json.loads(call(node, "CONNECTOR", "STATUS"))[0] for node in (first, second)]
        assert [status["read_through"]["serves_loads"] for status in statuses] == [False, None]
        pipeline(first, (["SET", key, "outdated"] for key in stored))
        cluster.rebalance()
        assert call(first, "DBSIZE") > 0 and call(second, "DBSIZE") > 0
        connect("sink", database, first, *flags, "--reset", "--discard-keys")
        connect("sink", database, first, *flags, "--once")
        assert call(first, "DBSIZE") == call(second, "DBSIZE") == 0 and rows(database) == stored


if __name__ == "__main__":
    print(f"SEED={SEED}")
    use_default_elections()
    on_postgres = with_fixture(new_source, [standalone, replica_set, moving_partitions])
    run_functions([sqlite, random_eviction, another_group_disconnects_its_replica, a_reset_discards_the_keys_of_every_group, *on_postgres])

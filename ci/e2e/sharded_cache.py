"""A sharded cache: moves into full groups, weighted plans, client warnings, tracking, and the scope of key events."""

import contextlib
import json
import os
import random
from typing import Any

from judge import resp
from judge.polling import wait_for
from judge.program import COREWHEEL
from judge.replica_set import Node
from judge.sharded import ShardedCluster, key_in
from judge.suite import run_functions

VALUE = b"x" * 4000
HEADROOM_BYTES = 3 << 20


def preview(cluster: ShardedCluster, *command: str) -> Any:
    return json.loads(cluster.live()[0].call("REPLICASET", *command, "DRYRUN"))


def number(node: Node, field: str) -> int:
    return int(resp.info(node)[field])


def set_limit(leader: Node, followers: list[Node], limit: int) -> None:
    """The leader comes last, because it would give way to a follower with a higher limit."""
    command = ["CONFIG", "SET", "maxmemory", limit, "maxmemory-policy", "allkeys-lru"]
    for node in followers:
        node.call(*command)
    wait_for("the followers' limits", lambda: leader.call("INFO", "replication").count(b"value=%d\r" % limit) == len(followers))
    leader.call(*command)


def fill(node: Node, partitions: set[int]) -> None:
    """Writes to these partitions until the node evicts."""
    tags = [key_in(partition) for partition in partitions]
    with node.client() as client:
        while number(node, "evicted_keys") < 100:
            replies = client.pipeline_raw([("SET", f"{{{random.choice(tags)}}}{random.random()}", VALUE) for _ in range(100)])
            assert set(replies) == {b"+OK\r\n"}, set(replies)


def clients_are_warned_about_and_invalidated(cluster: ShardedCluster) -> None:
    main = cluster.first.leader()
    with resp.Client(main.cluster_port) as cluster_client, main.client() as seed:
        cluster_client.call("GET", "k")
        seed.call("CLUSTER", "SLOTS")
        wait_for("no warning", lambda: preview(cluster, "REBALANCE")["warnings"] == [])
        with main.client() as plain:
            plain.call("HELLO", 3)
            plain.call("CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", "cached:")
            plain.call("GET", "cached:1")
            text = cluster.cli("cluster", "rebalance", "--dry-run").stdout
            assert "Warning: Connections to group 'main' that are not in cluster mode: 1, from 127.0.0.1:" in text, text
            cluster.move_until(lambda: len(cluster.partitions_of("g1")) >= 8, "REBALANCE")
            assert plain.value() == [b"invalidate", None]


def key_events(cluster: ShardedCluster) -> None:
    leaders = [group.leader() for group in cluster.groups.values()]
    primaries = {entry[2][1] for entry in resp.Client(leaders[0].cluster_port).call("CLUSTER", "SLOTS")}
    assert len(primaries) == 4, primaries
    keys = [key_in(pick(cluster.partitions_of(name))) for name in cluster.groups for pick in (min, max)]
    for scope, copies in (("cluster", len(primaries)), ("primary", 1)):
        for node in cluster.live():
            node.call("CONFIG", "SET", "notify-keyspace-events", "E$", "notify-keyspace-scope", scope)
        heard = collect_events(cluster, keys, [*primaries, leaders[1].port])
        assert sorted(key for keys in heard[:-1] for key in keys) == sorted(keys * copies), (scope, heard)
        assert heard[-1] == [key for key in keys if scope == "cluster" or cluster.owner(key) == "g1"], (scope, heard)
    for node in cluster.live():
        node.call("CONFIG", "SET", "notify-keyspace-events", "")


def collect_events(cluster: ShardedCluster, keys: list[str], ports: list[int]) -> list[list[str]]:
    """Sets each key, and returns the keys whose event a subscriber on each port gets. An ordinary message follows each event."""
    with contextlib.ExitStack() as stack:
        subscribers = [stack.enter_context(resp.Client(port)) for port in ports]
        for subscriber in subscribers:
            subscriber.call("SUBSCRIBE", "__keyevent@0__:set")
            subscriber.call("SUBSCRIBE", "end")
        heard: list[list[str]] = [[] for _ in ports]
        for key in keys:
            with cluster.groups[cluster.owner(key)].leader().client() as writer:
                assert writer.call("SET", key, 1) == b"OK"
                writer.call("PUBLISH", "end", "")
            for subscriber, events in zip(subscribers, heard, strict=True):
                events.extend(message[2].decode() for message in iter(subscriber.value, [b"message", b"end", b""]))
        return heard


def plans_weigh_load_and_size(cluster: ShardedCluster) -> None:
    main = cluster.first.leader()
    # Equal counts would leave all of these in one group.
    chosen = set(sorted(cluster.partitions_of("main") - {step["partition"] for step in preview(cluster, "REBALANCE")["moves"]})[:16])
    keys = [key_in(partition) for partition in chosen]

    def moves_half(measure: str) -> bool:
        plan = preview(cluster, "REBALANCE")
        moved = chosen & {step["partition"] for step in plan["moves"] if step["to"] == "g1"}
        return measure in plan["weighed"] and len(chosen) / 4 <= len(moved) <= len(chosen) * 3 / 4

    main.call("CONFIG", "SET", "hotkeys-sample", 1)
    with main.client() as client:
        wait_for("a plan by load", lambda: client.pipeline_raw([("GET", key) for key in keys * 100]) and moves_half("load"))
        main.call("CONFIG", "SET", "hotkeys-sample", 0)
        client.pipeline_raw([("SETRANGE", key, (20 << 20) // len(keys), "x") for key in keys])
        assert moves_half("size") and preview(cluster, "REBALANCE")["weighed"] == ["size"]
        client.call("FLUSHALL", "SYNC")


def full_cache_drains(cluster: ShardedCluster) -> None:
    main, other = (group.leader() for group in cluster.groups.values())
    wait_for("the flushed keys to be freed", lambda: number(main, "used_memory") < number(other, "used_memory") + (8 << 20))
    for name, node in (("main", main), ("g1", other)):
        limit = resp.charged_memory(node) + HEADROOM_BYTES
        set_limit(node, cluster.groups[name].followers(), limit)
        fill(node, cluster.partitions_of(name))
    assert "Group 'main' will evict about" in "".join(preview(cluster, "DRAIN", "g1")["warnings"])

    # No key has an expiry time, so this policy cannot make room.
    main.call("CONFIG", "SET", "maxmemory-policy", "volatile-lru")
    assert "do not fit in the target's maxmemory" in cluster.cli("cluster", "drain", "g1", "--yes", node=main).stderr
    main.call("CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
    evicted = number(main, "evicted_keys")
    cluster.drain("g1")
    assert len(cluster.partitions_of("main")) == 256 and number(main, "evicted_keys") > evicted + 100 and main.call("DBSIZE") > 100
    wait_for("the limit to hold", lambda: resp.charged_memory(main) <= number(main, "maxmemory") + (1 << 20))
    cluster.first.verify()


def sharded_cache() -> None:
    cpus = sorted(os.sched_getaffinity(0))
    with ShardedCluster(COREWHEEL, nodes=2, cores=[f"{cpus[0]},{cpus[-1]}"]) as cluster:
        cluster.add_group("g1", 1)
        clients_are_warned_about_and_invalidated(cluster)
        key_events(cluster)
        plans_weigh_load_and_size(cluster)
        full_cache_drains(cluster)


if __name__ == "__main__":
    run_functions([sharded_cache])

"""Partitions move between groups with all their data, and their clients are redirected."""

import contextlib
import itertools
import socket
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from judge import resp
from judge.errors import Refused
from judge.polling import TIMEOUT_S, wait_for
from judge.program import COREWHEEL
from judge.replica_data import CORES, error_of, stale, write_every_type
from judge.replica_set import Node
from judge.sharded import PARTITION_SLOTS, ShardedCluster, key_in, slot_of
from judge.suite import run_functions

BLOCKING = ["BLPOP queue 0", "BLMOVE {m}from {m}to LEFT LEFT 0", "XREAD BLOCK 0 STREAMS stream $", "KV.WATCH other BLOCK 0"]
BLOCKING += ["JOB.CLAIM idle LEASE 1000 BLOCK 0"]
KEYS = [f"counter:{number}" for number in range(64)]


def info(node: Node, name: str) -> int:
    with node.client() as client:
        return int(resp.info(client, "everything")[name])


def contents(node: Node) -> list[Any]:
    commands = ["DEBUG DIGEST", "DBSIZE", "PEXPIRETIME timed", "HPEXPIRETIME hash FIELDS 1 g", "KV.HISTORY versioned", "JOB.GET mail 1"]
    return [node.call(*command.split()) for command in commands]


def drain_with_requests_in_progress(cluster: ShardedCluster, source: Node) -> None:
    """MIGRATE holds no lock while it waits for its target, so only the drain keeps the key that it will delete from moving."""
    # Partition 255 moves first.
    names = (name for name in map(str, itertools.count()) if slot_of(name) // PARTITION_SLOTS == 255)
    key, stream = next(names), next(names)
    source.call("SET", key, "value")
    source.call("XADD", stream, "1-0", "field", "old")
    with contextlib.ExitStack() as stack:
        migrating, *readers = (stack.enter_context(source.client()) for _ in range(13))
        writer = stack.enter_context(resp.Client(source.call("CLUSTER", "SLOTS")[-1][2][1], timeout=TIMEOUT_S))
        blocked = info(source, "blocked_clients")
        for reader in readers:
            reader.send(resp.encode(["XREAD", "BLOCK", "0", "STREAMS", stream, "$"]))
        wait_for("the readers to block", lambda: info(source, "blocked_clients") == blocked + len(readers))
        listener = stack.enter_context(socket.create_server((source.host, 0)))
        listener.settimeout(TIMEOUT_S)
        migrating.send(resp.encode(["MIGRATE", *listener.getsockname(), key, 0, 600_000]))
        peer = stack.enter_context(listener.accept()[0])

        def attempts() -> int:
            return info(source, "partition_moves_aborted") + info(source, "partitions_sent")

        awaited = info(source, "total_blocking_keys")
        cluster.drain("main", wait=False)
        wait_for("the readers to be held", lambda: info(source, "total_blocking_keys") < awaited or attempts())
        # After the abort, a write on the stream's own core overtakes the reads that other cores repeat.
        assert writer.call("XADD", stream, "2-0", "field", "new") == b"2-0"
        wait_for("the attempt to end", attempts)
        assert info(source, "partitions_sent") == 0
        for reader in readers:
            assert reader.value() == [[stream.encode(), [[b"2-0", [b"field", b"new"]]]]]
        source.call("DEL", stream)
        # The replies to SELECT and RESTORE.
        peer.sendall(b"+OK\r\n" * 2)
        assert migrating.value() == b"OK"
    cluster.wait_moved()
    assert cluster.call("EXISTS", key) == 0


def everything_moves(cluster: ShardedCluster, source: Node, target: Node) -> None:
    write_every_type(source)
    source.call("JOB.ADD", "mail", "payload")
    source.call("SADD", "large-set", *range(5000), "text")
    before = contents(source)
    with contextlib.ExitStack() as stack:
        tracking, queued, *blocked = (stack.enter_context(source.client()) for _ in range(2 + len(BLOCKING)))
        tracking.pipeline_raw([["HELLO", "3"], ["CLIENT", "TRACKING", "ON"], ["GET", "string"]])
        queued.pipeline_raw([["MULTI"], ["INCR", "counter"]])
        for client, command in zip(blocked, BLOCKING, strict=True):
            client.send(resp.encode(command.split()) + resp.encode(["PING"]))
        wait_for("the clients to block", lambda: info(source, "blocked_clients") == len(BLOCKING))

        drain_with_requests_in_progress(cluster, source)
        for client in blocked:
            assert str(client.value()).startswith("MOVED ") and client.value() == b"PONG"
        assert tracking.raw() == b">2\r\n$10\r\ninvalidate\r\n*1\r\n$6\r\nstring\r\n"
        assert str(queued.call("EXEC")).startswith("MOVED ")
    assert contents(target) == before
    assert source.call("DBSIZE") == 0 and source.call("KEYS", "*") == []

    # The source recovers its ownership from a snapshot, and the target its data from the log.
    source.call("SAVE")
    for node in (source, target):
        node.kill()
        node.start()
    wait_for("the target's data", lambda: contents(target) == before)
    wait_for("the source to lead", lambda: source.call("DBSIZE") == 0)
    wait_for("the source to redirect", lambda: error_of(source, "GET", "a") == f"MOVED 15495 {target.address}")


def a_full_target_refuses(cluster: ShardedCluster, source: Node, target: Node) -> None:
    """The plan fits, and the limit drops while the rate limit holds up its first moves."""
    before = source.call("DBSIZE")
    wait_for("a plan", lambda: target.call("REPLICASET", "REBALANCE", "RATE", 200))
    target.call("CONFIG", "SET", "maxmemory", 1)
    assert "maxmemory" in wait_for("the refusal", lambda: cluster.map()["error"])
    target.call("CONFIG", "SET", "maxmemory", 0)
    assert source.call("DBSIZE") + target.call("DBSIZE") == before


def writes_survive_a_crash(cluster: ShardedCluster, source: Node, target: Node) -> None:
    acknowledged, unknown, stop = Counter[str](), Counter[str](), threading.Event()

    def write() -> None:
        while not stop.wait(0.01):
            for key, node in ((key, node) for key in KEYS for node in (source, target)):
                try:
                    node.call("INCR", key)
                    acknowledged[key] += 1
                except (Refused, ConnectionRefusedError):
                    pass
                except (OSError, resp.Closed):
                    unknown[key] += 1

    with ThreadPoolExecutor(1) as pool:
        writer, sent = pool.submit(write), info(source, "partitions_sent")
        try:
            wait_for("writes", lambda: len(acknowledged) == len(KEYS))
            cluster.rebalance(wait=False)
            wait_for("some moves", lambda: info(source, "partitions_sent") > sent)
            source.kill()
            source.start()
            cluster.wait_moved()
        finally:
            stop.set()
        writer.result()
    wait_for("the source to serve", lambda: source.call("DBSIZE"))
    for key in KEYS:
        assert 0 <= int(cluster.call("GET", key)) - acknowledged[key] <= unknown[key], key


def only_owned_keys_are_served(node: Node, follower: Node) -> None:
    own = [key for key in KEYS if not error_of(node, "GET", key)]
    foreign = [key for key in KEYS if key not in own]
    assert len(node.call("MGET", *own)) == len(own)
    assert error_of(node, "MGET", *foreign).startswith("MOVED ")
    for key in foreign:
        for command in ("MSET {} 1 {} 1", "RENAME {} {}", "BLPOP {} {} 0", "EVAL return 2 {} {}", "WATCH {} {}"):
            assert error_of(node, *command.format(own[0], key).split()).startswith("CROSSSLOT "), command
        assert "non local key" in error_of(node, "EVAL", "return redis.call('SET', ARGV[1], 1)", 0, key)
    assert error_of(node, "SORT", own[0], "BY", "counter:*").startswith("CROSSSLOT ")
    with node.client() as client:
        replies = client.pipeline_raw([["MULTI"], ["DEL", own[0]], ["DEL", foreign[0]], ["EXEC"], ["EXISTS", own[0]]])
        assert [reply.split()[0] for reply in replies] == [b"+OK", b"+QUEUED", b"-CROSSSLOT", b"-EXECABORT", b":1"], replies
    wait_for("the follower's copy", lambda: stale(follower, "MGET", *own) == node.call("MGET", *own))
    wait_for("the follower to redirect", lambda: error_of(follower, "GET", own[0]).endswith(node.address))
    wait_for("the follower's map", lambda: stale(follower, "GET", foreign[0]) == error_of(node, "GET", foreign[0]))


def a_follower_reports_no_false_miss(cluster: ShardedCluster, leader: Node, follower: Node) -> None:
    """A script holds up the follower's replay of a move, so the reads that it admits meanwhile run after the partition has left."""
    partition = slot_of("kv") // PARTITION_SLOTS
    wait_for("the pin", lambda: leader.call("REPLICASET", "PIN", partition, "main"))
    cluster.wait_moved()
    string, members = key_in(partition, "string:"), key_in(partition, "set:")
    far = key_in(max(cluster.partitions_of("main"), key=lambda other: abs(other - partition)), "far:")
    for command in (f"SET {string} value", f"SADD {members} member", f"SADD {far} member", "KV.PUT moving value"):
        leader.call(*command.split())
    wait_for("the follower's copy", lambda: stale(follower, "KV.GET", "moving") == leader.call("KV.GET", "moving"))
    follower.call("CONFIG", "SET", "busy-reply-threshold", 600_000)
    reads = [f"SMEMBERS {members}", f"MGET {string} {far}", f"SINTER {members} {far}", "KV.GET moving", f"GET {string}"]
    reads += [f"MULTI; SINTER {members} {far}; EXEC", f"EVAL_RO return(redis.call('GET',KEYS[1])) 1 {string}"]
    with leader.client() as client:
        values = {read: [client.call(*command.split()) for command in read.split(";")][-1] for read in reads}
    with contextlib.ExitStack() as stack:

        def admit(commands: list[list[str]]) -> resp.Client:
            client = stack.enter_context(follower.client())
            client.send(b"".join(map(resp.encode, [["READONLY"], *commands])))
            assert client.value() == b"OK"
            return client

        admit([["EVAL_RO", "while true do end", "1", string]])
        wait_for("the plan", lambda: leader.call("REPLICASET", "PIN", partition, "second"))
        wait_for("the release", lambda: error_of(leader, "GET", string).startswith("MOVED "))
        released_index = leader.status()["commit_index"]
        wait_for("the follower's log", lambda: follower.status()["commit_index"] >= released_index)
        clients = [admit([command.split() for command in read.split(";")]) for read in reads]
        follower.call("SCRIPT", "KILL")
        replies = {read: [client.value() for _ in read.split(";")][-1] for read, client in zip(reads, clients, strict=True)}
    assert all(reply == values[read] or "TRYAGAIN" in str(reply) or "MOVED" in str(reply) for read, reply in replies.items()), replies
    cluster.wait_moved()


def partitions_move() -> None:
    with ShardedCluster(COREWHEEL, nodes=1, flags=["--enable-debug-command", "yes"], cores=CORES) as cluster:
        cluster.first.cores = CORES[1:]
        cluster.add_group("second", 1)
        first, second = (cluster.groups[name].leader() for name in ("main", "second"))
        everything_moves(cluster, first, second)
        follower = cluster.groups["main"].add("--learner")
        a_full_target_refuses(cluster, second, first)
        writes_survive_a_crash(cluster, second, first)
        only_owned_keys_are_served(first, follower)
        a_follower_reports_no_false_miss(cluster, first, follower)
        cluster.groups["main"].verify()


if __name__ == "__main__":
    run_functions([partitions_move])

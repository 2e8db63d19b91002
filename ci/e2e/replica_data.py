"""Everything that a leader stores reaches followers with other core counts, and survives failover, demotion and restart."""

import json
import os
import signal
import time

from judge import resp
from judge.polling import wait_for
from judge.program import COREWHEEL
from judge.replica_data import CORES, LIBRARY, error_of, stale, write_every_type
from judge.replica_set import ReplicaSet
from judge.suite import run_functions


def everything_replicates(cluster: ReplicaSet) -> None:
    leader = cluster.leader()
    write_every_type(leader)
    leader.call("CONFIG", "SET", "hll-sparse-max-bytes", 1)
    leader.call("PFADD", "hll", "a", "b", "c")
    assert leader.call("WAIT", 2, 0) == 2
    assert leader.call("WAITAOF", 1, 2, 0) == [1, 2]
    assert leader.call("WAIT", 3, 1000) == 2
    cluster.verify()
    for node in cluster.followers():
        assert node.call("DEBUG", "DIGEST") == leader.call("DEBUG", "DIGEST")
        assert stale(node, "FCALL_RO", "fetch", 1, "string") == b"value"
        assert stale(node, "MGET", "a", "b", "c") == leader.call("MGET", "a", "b", "c")
        assert stale(node, "EVAL", "return {redis.call('GET', 'a'), redis.call('GET', 'b')}", 0) == leader.call("MGET", "a", "b")
        assert stale(node, "PFCOUNT", "hll") == 3
        assert node.call("AUTH", "alice", "secret") == node.call("SELECT", "tenant") == b"OK"
        assert node.call("CONFIG", "GET", "hll-sparse-max-bytes")[1] == b"1"
        for command in ("GET a", "SET a 1", "FLUSHALL", "ACL SETUSER bob", "CONFIG SET requirepass x", "FUNCTION FLUSH", "PSYNC ? -1"):
            assert error_of(node, *command.split()).startswith("READONLY"), command
        assert "READONLY" in stale(node, "EVAL", "return redis.call('SET', 'a', 1)", 0)
        assert "replica set" in error_of(node, "REPLICAOF", leader.host, leader.port)
    cluster.verify()


def follower_reads_are_atomic(cluster: ReplicaSet) -> None:
    keys = [f"atomic:{number}" for number in range(8)]
    with cluster.leader().client() as writer, cluster.followers()[-1].client() as reader:
        reader.call("READONLY")
        for value in (str(number).encode() for number in range(30)):
            writer.send(resp.encode(["MSET", *(word for key in keys for word in (key, value))]))
            seen: set[bytes] = set()
            while seen != {value}:
                for reply in reader.pipeline_raw([["MGET", *keys]] * 8):
                    seen = set(resp.decode(reply)[0])
                    assert len(seen) == 1, reply
            assert writer.value() == b"OK"


def deletions_reach_followers(cluster: ReplicaSet) -> None:
    leader, follower = cluster.leader(), cluster.followers()[0]
    with follower.client() as alice:
        alice.call("AUTH", "alice", "secret")
        leader.call("ACL", "SETUSER", "bob", "on", ">x", "+@all")
        wait_for("the new user", lambda: follower.call("AUTH", "bob", "x"))
        assert alice.call("ACL", "WHOAMI") == b"alice"
        leader.call("ACL", "DELUSER", "alice")
        assert is_closed(alice)
    leader.call("FUNCTION", "FLUSH")
    wait_for("the flush", lambda: stale(follower, "FUNCTION", "LIST") == [])
    leader.call("FUNCTION", "LOAD", LIBRARY)
    keys = leader.call("DBSIZE")
    leader.call("SET", "short-lived", 1, "PX", 50)
    cluster.verify()
    wait_for("expired keys to be freed", lambda: all(stale(node, "DBSIZE") == keys for node in cluster.nodes))


def is_closed(client: resp.Client) -> bool:
    try:
        client.value()
    except (resp.Closed, ConnectionResetError):
        return True
    return False


def a_transfer_needs_no_reload(cluster: ReplicaSet) -> None:
    leader = cluster.leader()
    os.kill(leader.pid, signal.SIGUSR2)
    wait_for("hot restart to be refused", lambda: "one at a time" in leader.log())
    reloads = leader.status()["counters"]["reloads"]
    with leader.client() as blocked:
        blocked.send(resp.encode(["BLPOP", "nothing", "nor this", 0]))
        wait_for("the client to block", lambda: b"blocked_clients:1" in leader.call("INFO", "clients"))
        leader.call("REPLICASET", "TRANSFER-LEADER")
        assert is_closed(blocked)
    assert cluster.leader() is not leader and leader.status()["counters"]["reloads"] == reloads
    assert cluster.call("FCALL", "fetch", 1, "string") == b"value"


def demotion_discards_a_running_script(cluster: ReplicaSet) -> None:
    leader, followers = cluster.leader(), cluster.followers()
    leader.call("SAVE")
    leader.call("INCR", "counter")
    leader.call("CONFIG", "SET", "busy-reply-threshold", 1)
    before = leader.call("MGET", "a", "b", "c", "counter")
    with leader.client() as client:
        client.send(resp.encode(["EVAL", "redis.call('MSET', 'a', 'x', 'b', 'x', 'c', 'x') while true do end", 3, "a", "b", "c"]))
        wait_for("the script to run", lambda: error_of(leader, "GET", "a").startswith("BUSY"))
        for node in followers:
            node.kill()
        assert is_closed(client)
    wait_for("the minority to refuse", lambda: error_of(leader, "SET", "a", 1).startswith("CLUSTERDOWN"))
    assert stale(leader, "MGET", "a", "b", "c", "counter") == before
    for node in followers:
        node.start()
    cluster.wait_healthy()
    assert cluster.call("MGET", "a", "b", "c", "counter") == before
    cluster.verify()


def follower_reads_do_not_expire_keys(cluster: ReplicaSet) -> None:
    leader, follower = cluster.leader(), cluster.followers()[0]
    with leader.client() as client:
        client.pipeline_raw([["MULTI"], ["RPUSH", "renewed", "x"], ["PEXPIRE", "renewed", 1000], ["EXEC"], ["WAIT", 2, 0]])
    with follower.client() as reader:
        reader.call("READONLY")
        follower.pause()
        length = leader.call("PERSIST", "renewed")
        time.sleep(1)
        reader.send(resp.encode(["LLEN", "renewed"]) + resp.encode(["RANDOMKEY"]) * 200)
        follower.resume()
        cluster.verify()
    assert stale(follower, "LLEN", "renewed") == length


def acknowledged_writes_survive_the_leader(cluster: ReplicaSet) -> None:
    leader = cluster.leader()
    count = leader.call("INCR", "counter")
    leader.kill()
    assert cluster.call("INCR", "counter") == count + 1
    leader.start()
    cluster.wait_healthy()
    cluster.verify()
    assert cluster.leader().stop() == 0
    wait_for("the transfer in the history", lambda: json.loads(cluster.call("REPLICASET", "HISTORY"))[-1]["transferred"])
    assert cluster.call("INCR", "counter") == count + 2


def followers_have_all_data() -> None:
    cluster = ReplicaSet(COREWHEEL, cores=CORES)
    cluster.nodes[1].flags += ["--io", "epoll"]
    with cluster:
        everything_replicates(cluster)
        follower_reads_are_atomic(cluster)
        deletions_reach_followers(cluster)
        a_transfer_needs_no_reload(cluster)
        demotion_discards_a_running_script(cluster)
        follower_reads_do_not_expire_keys(cluster)
        acknowledged_writes_survive_the_leader(cluster)


if __name__ == "__main__":
    run_functions([followers_have_all_data])

"""A cache with eviction and expiry keeps equal copies through transfers, pauses and snapshots under load.

Usage: replica_cache.py [ROUNDS [DURABILITY]]
"""

import random
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from judge import resp
from judge.polling import wait_for
from judge.program import COREWHEEL
from judge.replica_data import CORES, error_of
from judge.replica_set import Node, ReplicaSet

# Each `?` becomes a random digit. Keys that expire and are written again diverge if a node frees them too early or too late.
COMMANDS = """INCR n?; INCR n?; PEXPIRE n? 1?; PERSIST n?; MSET n? 1 n? 2 n? 3; MGET n? n?; RENAME n? n?; RANDOMKEY; GET n?; RPUSH l? x
PEXPIRE l? 2?; LMOVE l? l? LEFT RIGHT; BLPOP l? l? 0.01; HINCRBY h? ? 1; HPEXPIRE h? 1? FIELDS 1 ?; HGETALL h?; HLEN h?; PFADD p? ???
PFCOUNT p?; SADD s? ??; SPOP s?; SUNIONSTORE s? s? s?; MULTI,INCR n?,INCR n?,EXEC; EVAL redis.call('INCR','n?')redis.call('INCR','n?') 0
KV.PUT k? ?; LEASE.GRANT 1; XADD x? MAXLEN ~ 9 * f ?; SETRANGE big???? 200000 x""".replace("\n", ";").split(";")


def send_load(node: Node, stop: threading.Event, seed: int) -> None:
    """Sends the same mix in any role: a follower refuses the writes and serves the reads."""
    rng = random.Random(seed)
    while not stop.wait(0.05):
        with suppress(OSError, resp.Closed), node.client() as client:
            client.call("READONLY")
            while not stop.wait(0.01):
                text = "".join(rng.choice("0123456789") if char == "?" else char for char in ",".join(rng.choices(COMMANDS, k=12)))
                client.pipeline_raw([command.split() for command in text.split(",")])


def disturb(cluster: ReplicaSet) -> None:
    leader, followers = cluster.leader(), cluster.followers()
    for node in cluster.nodes:
        error_of(node, "BGSAVE")
    leader.pause()
    cluster.leader(followers)
    leader.resume()
    cluster.wait_healthy()
    cluster.verify()
    wait_for("a transfer", lambda: cluster.call("REPLICASET", "TRANSFER-LEADER"))
    cluster.verify()


def evicted_keys(node: Node) -> int:
    with node.client() as client:
        return int(resp.info(client)["evicted_keys"])


def main(rounds: str = "2", durability: str = "none") -> None:
    flags = ["--durability", durability, "--maxmemory", "64mb", "--maxmemory-policy", "allkeys-lru"]
    stop = threading.Event()
    with ThreadPoolExecutor() as pool, ReplicaSet(COREWHEEL, cores=CORES, flags=flags) as cluster:
        with cluster.leader().client() as client:
            client.pipeline_raw([["SETRANGE", f"filler{number}", 1 << 20, "x"] for number in range(80)])
            assert client.call("WAIT", 2, 0) == 2
            assert evicted_keys(cluster.leader()) > 0 and not any(map(evicted_keys, cluster.followers()))
            cluster.verify()
            client.call("FLUSHALL")
        clients = [pool.submit(send_load, node, stop, seed) for seed, node in enumerate(cluster.nodes)]
        try:
            for _ in range(int(rounds)):
                disturb(cluster)
        finally:
            stop.set()
        for finished in clients:
            finished.result()
        assert all(node.running for node in cluster.nodes)


if __name__ == "__main__":
    main(*sys.argv[1:])
    print("ok")

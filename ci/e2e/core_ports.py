"""Each per-core port behaves as one cluster node, so that cluster tools count and copy everything once."""

import contextlib
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from judge import resp
from judge.polling import wait_strictly
from judge.program import COREWHEEL, resp_server
from judge.redis_cluster import ClusterClient, ask
from judge.server import Server
from judge.sharded import ShardedCluster, slot_of
from judge.suite import run_functions, with_fixture

KEYS = [f"key:{number}" for number in range(300)]
LIBRARY = "#!lua name=lib\nredis.register_function('one', function() return 1 end)"


@contextlib.contextmanager
def filled_server() -> Iterator[Server]:
    with resp_server("--maxmemory", "300mb") as server:
        ask(server, "MSET", *(word for key in KEYS for word in (key, 1)))
        yield server


def ports_of(server: Server) -> list[int]:
    with resp.Client(server.port + 100) as client:
        return [entry[2][1] for entry in client.call("CLUSTER", "SLOTS")]


def call(port: int, *arguments: object) -> Any:
    with resp.Client(port) as client:
        return client.call(*arguments)


def info(port: int) -> Any:
    with resp.Client(port) as client:
        return resp.info(client)


def case_reports(server: Server) -> None:
    ports = ports_of(server)
    ask(server, "MGET", *KEYS)
    nodes = [info(port) for port in ports]
    assert [int(node["tcp_port"]) for node in nodes] == ports
    assert [int(node["db0"].split(",")[0].removeprefix("keys=")) for node in nodes] == [call(port, "DBSIZE") for port in ports]
    for field in ("keyspace_hits", "maxmemory", "used_memory_dataset"):
        assert sum(int(node[field]) for node in nodes) == int(info(server.port)[field]), field
    assert sum(call(port, "CLUSTER", "COUNTKEYSINSLOT", slot_of(KEYS[0])) for port in ports) == 1
    slots = [row for port in ports for row in call(port, "CLUSTER", "SLOT-STATS", "SLOTSRANGE", 0, 16383)]
    assert [slot for slot, _ in slots] == list(range(16384))
    assert sorted(slot for slot, (_, count) in slots for _ in range(count)) == sorted(map(slot_of, KEYS))
    [[_, [_, most]]] = call(ports[0], "CLUSTER", "SLOT-STATS", "ORDERBY", "key-count", "LIMIT", 1)
    assert most >= 1
    with server.client() as subscriber:
        subscriber.call("CLIENT", "SETNAME", "listener")
        subscriber.call("SUBSCRIBE", "news")
        assert sum(call(port, "PUBSUB", "NUMSUB", "news")[1] for port in ports) == 1
        assert sum(call(port, "CLIENT", "LIST").count(b"name=listener") for port in ports) == 1
    ask(server, "CONFIG", "SET", "slowlog-log-slower-than", 0)
    ask(server, "INCR", KEYS[0])
    assert sum(entry[3][0] == b"INCR" for port in ports for entry in call(port, "SLOWLOG", "GET", -1)) == 1


def case_feeds(server: Server) -> None:
    """Each port's next message after the write is its own marker, unless it has the key."""
    ask(server, "CONFIG", "SET", "notify-keyspace-events", "E$")
    for start, text_of in ((["MONITOR"], bytes), (["SUBSCRIBE", "__keyevent@0__:set"], lambda message: message[2])):
        listeners = {port: resp.Client(port) for port in ports_of(server)}
        markers = {port: call(port, "RANDOMKEY") for port in listeners}
        for listener in listeners.values():
            listener.call(*start)
        with ClusterClient(server.port + 100) as client:
            client.call("SET", "written", 1)
            for marker in markers.values():
                client.call("SET", marker, 1)
        assert sum(b"written" in text_of(listener.value()) for listener in listeners.values()) == 1, start
        ask(server, "DEL", "written")


def case_replicas(server: Server) -> None:
    ports = ports_of(server)
    with contextlib.ExitStack() as stack:
        flags = [["--replicaof", "127.0.0.1", str(port)] for port in ports]
        replicas = [stack.enter_context(Server(os.environ["VALKEY_SERVER"], extra=extra)) for extra in flags]
        wait_strictly("the links", lambda: all(b"link_status:up" in ask(replica, "INFO") for replica in replicas))
        ask(server, "FUNCTION", "LOAD", LIBRARY)
        with server.client() as client:
            client.pipeline_raw([["MULTI"], *(["INCR", key] for key in KEYS), ["EXEC"]])
            client.pipeline_raw([["RENAME", key, f"new:{key}"] for key in KEYS[::2]])
            assert client.call("WAIT", 1, 100) == 0, "a replica of one core does not have every write"

        def matches(port: int, replica: Server) -> bool:
            keys = sorted(call(port, "KEYS", "*"))
            return sorted(ask(replica, "KEYS", "*")) == keys and set(ask(replica, "MGET", *keys)) == {b"2"}

        wait_strictly("the writes", lambda: all(map(matches, ports, replicas)))
        assert [len(ask(replica, "FUNCTION", "LIST")) for replica in replicas] == [1] * len(ports)
        assert [info(port)["connected_slaves"] for port in [server.port, *ports]] == ["0", "1", "1", "1"]
        ask(server, "FLUSHALL")
        wait_strictly("the flush", lambda: not any(ask(replica, "DBSIZE") for replica in replicas))


def case_cluster_backup(server: Server) -> None:
    folder = Path(server.folder.name)
    node = f"127.0.0.1:{server.port + 100}"
    subprocess.run(["redis-cli", "--cluster", "backup", node, folder], capture_output=True, timeout=60, check=True)
    assert sum(path.read_bytes().count(b"key:") for path in folder.glob("*.rdb")) == len(KEYS)


def scan_cluster(port: int, *options: object) -> list[str]:
    cursor, found = b"0", []
    with ClusterClient(port) as client:
        while True:
            cursor, keys = client.call("CLUSTERSCAN", cursor, *options)
            found += [key.decode() for key in keys]
            if cursor == b"0":
                return sorted(found)


def case_clusterscan(server: Server) -> None:
    port = server.port + 100
    assert scan_cluster(port, "COUNT", 7) == sorted(KEYS)
    assert scan_cluster(port, "MATCH", "key:29?", "TYPE", "string") == KEYS[290:]
    assert scan_cluster(port, "SLOT", slot_of(KEYS[5]), "COUNT", 1) == [KEYS[5]]
    assert call(port, "CLUSTERSCAN", "nonsense") == "ERR Invalid cursor"
    with ShardedCluster(COREWHEEL, groups=2, nodes=1, cores=["0,1"]) as cluster:
        cluster.call("MSET", *(word for key in KEYS for word in (key, 1)))
        cluster.move_until(lambda: len(cluster.partitions_of("g1")) > 5, "REBALANCE")
        assert scan_cluster(cluster.first.leader().port, "COUNT", 50) == sorted(KEYS)


if __name__ == "__main__":
    run_functions(with_fixture(filled_server, [case_reports, case_feeds, case_replicas, case_cluster_backup, case_clusterscan]))

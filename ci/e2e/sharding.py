"""What clients see of a sharded cluster: topology, definitions, pub/sub and routing, also while the first group is down."""

import json
import subprocess
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from judge import resp
from judge.etcd import Etcd, b64, prefix
from judge.polling import wait_for
from judge.program import COREWHEEL
from judge.rcp import SWITCH, Rcp, wait_ready
from judge.replica_set import Node
from judge.sharded import PARTITION_SLOTS, ShardedCluster
from judge.suite import run_functions

KEYS = [f"key:{number}" for number in range(300)]
LIBRARY = "#!lua name=lib\nredis.register_function('one', function() return 1 end)"


def key_in(cluster: ShardedCluster, group: str, form: str = "{}") -> str:
    return next(key for key in KEYS if cluster.owner(form.format(key)) == group)


def reply(node: Node, *arguments: object) -> Any:
    """Includes error replies."""
    with node.client() as client:
        return client.call(*arguments)


def fields(flat: list[Any]) -> dict[bytes, Any]:
    return dict(zip(flat[::2], flat[1::2], strict=True))


def streams_follow_moves(cluster: ShardedCluster) -> None:
    """Every store moves while a watcher or a blocked call waits on it, through a node of each group."""
    nodes = [cluster.first.leader(), cluster.groups["g1"].followers()[0]]
    for node in nodes:
        wait_ready(node.spare_port + 1)
    etcds, rcps = [Etcd(node.spare_port) for node in nodes], [Rcp(node.spare_port + 1) for node in nodes]
    rcps[1].call("PUT_MACHINE", machine="switch", version=1, definition=SWITCH)
    rcps[1].call("CREATE_INSTANCE", machine="switch", instance_id="a")
    watches = [etcd.watch(**prefix(b"w/")) for etcd in etcds]
    for rcp in rcps:
        rcp.call("WATCH_ALL")
    etcds[1].put(b"w/before")
    assert nodes[0].http("POST", "/v1/queues/mail/jobs", {"payload": "later", "delay_ms": 3_600_000})[0] < 300

    def claim() -> Any:
        status, body = nodes[1].http("POST", "/v1/queues/mail/claims", {"lease_ms": 600_000, "wait_ms": 5000})
        assert status == 200, body
        return body.get("job")

    with ThreadPoolExecutor(1) as pool:
        job = pool.submit(wait_for, "a job", claim, 300)
        try:
            cluster.drain("main")
        finally:
            assert nodes[0].http("POST", "/v1/queues/mail/jobs", {"payload": "now"})[0] < 300
        assert job.result()["payload"] == "now"
    etcds[0].put(b"w/after")
    rcps[0].call("APPLY_EVENT", instance_id="a", event="FLIP")
    for watch, rcp in zip(watches, rcps, strict=True):
        assert [event["kv"]["key"] for event in watch.events(2)] == [b64(b"w/before"), b64(b"w/after")]
        assert rcp.event()["to_state"] == "on"
        watch.close()
        rcp.close()
    assert cluster.cli("machine", "history", "a").returncode == 0
    cluster.rebalance()


def topology(cluster: ShardedCluster) -> None:
    owners = cluster.map()["owners"]
    for node in cluster.live():
        ranges = node.call("CLUSTER", "SLOTS")
        assert [row[0] for row in ranges] == [0] + [row[1] + 1 for row in ranges[:-1]] and ranges[-1][1] == 16383
        for first, _, *servers in ranges:
            members = cluster.groups[["main", "g1"][owners[first // PARTITION_SLOTS]]].nodes
            assert all(any(port - member.cluster_port in (0, 1) for _, port, *_ in servers) for member in members)
            assert len(servers) == len(members)
        expected = sorted((row[0], row[1], row[2][2]) for row in ranges)
        lines = [line.split() for line in node.call("CLUSTER", "NODES").splitlines()]
        shards = [fields(shard) for shard in node.call("CLUSTER", "SHARDS")]
        listed = [(*map(int, slots.split(b"-")), line[0]) for line in lines for slots in line[8:]]
        assert sorted(listed) == expected and len(lines) == sum(len(shard[b"nodes"]) for shard in shards) == 5
        assert sorted(slot for shard in shards for slot in shard[b"slots"]) == [slot for row in expected for slot in row[:2]]
        assert resp.info(node, "cluster")["cluster_enabled"] == "1"


def routing(cluster: ShardedCluster) -> None:
    pair = [key_in(cluster, group) for group in cluster.groups]
    queues = [key_in(cluster, group, "job/{}") for group in cluster.groups]
    wait_for("the gateways", lambda: all(node.http("GET", "/readyz")[0] == 200 for node in cluster.live()))
    for node in cluster.live():
        operations = [{"op": "set", "key": key, "value": key} for key in KEYS] + [{"op": "get", "key": key} for key in KEYS]
        results = node.http("POST", "/v1/batch", {"operations": operations})[1]["results"]
        assert [result["value"] for result in results[len(KEYS) :]] == KEYS
        for limit in (7, 1000):
            found: list[str] = []
            page: Any = {"cursor": ""}
            while "cursor" in page:
                page = node.http("GET", f"/v1/keys?prefix=key:&limit={limit}&cursor={page['cursor']}")[1]
                found.extend(page["keys"])
            assert sorted(found) == sorted(KEYS)
        spanning = {"atomic": True, "operations": [{"op": "delete", "key": key} for key in pair]}
        assert node.http("POST", "/v1/batch", spanning)[1]["code"] == "crossslot"
        for key, queue in zip(pair, queues, strict=True):
            assert node.http("POST", "/v1/batch", {"atomic": True, "operations": [{"op": "get", "key": key}]})[1]["results"][0]["done"]
            for command in (["getex", key], ["EVAL", "return redis.call('GET', KEYS[1])", "1", key]):
                assert node.http("POST", "/v1/commands", {"command": command})[1] == {"reply": key}
            assert key.encode() in grpc_get(node, key)
            assert node.http("POST", f"/v1/queues/{queue}/jobs", {"payload": "x"})[0] < 300
        assert [entry["queue"] for entry in node.http("GET", "/v1/queues")[1]["queues"]] == sorted([*queues, "mail"])


def grpc_get(node: Node, key: str) -> bytes:
    curl = "curl -sf --noproxy * --http2-prior-knowledge -H content-type:application/grpc --data-binary @-".split()
    message, url = bytes([10, len(key)]) + key.encode(), f"http://{node.host}:{node.grpc_port}/kvstore.v1.KVStore/Get"
    return subprocess.run([*curl, url], input=len(message).to_bytes(5) + message, capture_output=True, check=True).stdout


def users_and_functions(cluster: ShardedCluster) -> None:
    first, other = (group.leader() for group in cluster.groups.values())
    assert other.call("ACL", "SETUSER", "app", "on", ">pw", "~key:*", "+@read") == b"OK"
    assert b"app" in first.call("ACL", "USERS") and b"app" in other.call("ACL", "USERS")
    assert first.http("GET", f"/v1/keys/{key_in(cluster, 'g1')}", login="app:pw")[0] == 200
    assert first.http("DELETE", f"/v1/keys/{key_in(cluster, 'g1')}", login="app:pw")[0] == 403
    assert other.http("DELETE", "/v1/users/app", login="app:pw")[0] == 403
    assert "Syntax error" in reply(other, "ACL", "SETUSER", "app", "nonsense")
    assert first.address in reply(other, "CONFIG", "SET", "requirepass", "x")
    wait_for("the caller in the audit log", lambda: "forwarded:127.0.0.1:" in first.dir.with_suffix(".audit").read_text())
    with other.client() as client:
        steps = [["ACL", verb, f"gone{number}"] for number in range(5) for verb in ("SETUSER", "DELUSER")]
        client.pipeline_raw([["MULTI"], *steps, ["ACL", "SETUSER", "last"]])
        client.send(resp.encode(["EXEC"]))
    wait_for("the transaction of a closed connection", lambda: b"last" in first.call("ACL", "USERS"))
    assert first.call("ACL", "USERS") == [b"app", b"default", b"last"]
    # Cluster clients send these to every primary.
    primaries = [resp.Client(node.cluster_port) for node in (first, other)]
    for command, expected in ((["LOAD", LIBRARY], b"lib"), (["DELETE", "lib"], b"OK"), (["LOAD", LIBRARY], b"lib")):
        assert [primary.call("FUNCTION", *command) for primary in primaries] == [expected] * 2
    assert "already exists" in primaries[1].call("FUNCTION", "LOAD", LIBRARY + " ")
    assert "already exists" in reply(other, "FUNCTION", "LOAD", LIBRARY)
    assert first.call("FCALL", "one", 0) == other.call("FCALL", "one", 0) == 1


def namespaces(cluster: ShardedCluster) -> None:
    first, other = (group.leader() for group in cluster.groups.values())
    assert other.http("PUT", f"/v1/keys/{key_in(cluster, 'g1')}?namespace=1", b"")[0] < 300
    assert first.call("NAMESPACE", "CREATE", "shop") == 2
    batch = {"operations": [{"op": "set", "key": key, "value": ""} for key in KEYS]}
    assert other.http("POST", "/v1/batch?namespace=shop", batch)[0] == 200
    assert fields(other.call("NAMESPACE", "ERASE", "shop", "key:1"))[b"keys"] == 111
    assert other.call("NAMESPACE", "DROP", "shop") == b"OK"
    assert all(
        "db2" not in resp.info(node, "keyspace") and "no namespace" in reply(node, "NAMESPACE", "INFO", "shop") for node in (first, other)
    )
    cluster.groups["g1"].verify()


def publish(cluster: ShardedCluster) -> None:
    subscribers = [node.client() for node in cluster.live()]
    for client in subscribers:
        client.call("SUBSCRIBE", "news")
    for node in cluster.live():
        messages = [b"%d:%d" % (node.port, number) for number in range(50)]
        with node.client() as publisher:
            publisher.pipeline_raw([["PUBLISH", "news", message] for message in messages])
        assert all([client.value()[-1] for _ in messages] == messages for client in subscribers)


def first_group_down(cluster: ShardedCluster) -> None:
    [first], other, key = cluster.first.nodes, cluster.groups["g1"], key_in(cluster, "g1")
    for node in cluster.live():
        node.kill()
    for node in other.nodes:
        node.start()
    assert cluster.call("SET", key, "new") == b"OK" and other.call("FCALL", "one", 0) == 1
    wait_for("HTTP", lambda: other.followers()[0].http("GET", f"/v1/keys/{key}", login="app:pw") == (200, b"new"))
    assert reply(other.leader(), "ACL", "DELUSER", "app").startswith("CLUSTERDOWN")
    assert reply(other.leader(), "GET", key_in(cluster, "main")).startswith("CLUSTERDOWN")
    report = cluster.cli("cluster", "groups", "-o", "json")
    assert report.returncode == 1 and not json.loads(report.stdout)["is_current"]
    wait_for("the metric", lambda: b'corewheel_group_up{group="main"} 0' in other.leader().http("GET", "/metrics")[1])
    assert "group main has no reachable leader" in cluster.cli("status").stdout
    first.start()
    assert cluster.call("ACL", "DELUSER", "app") == 1
    wait_for("the deletion on all nodes", lambda: all(b"app" not in node.call("ACL", "USERS") for node in cluster.live()))


def clients_of_a_sharded_cluster() -> None:
    # The long timeout keeps members in place on a busy machine.
    cluster = ShardedCluster(COREWHEEL, nodes=1, flags=["--peer-suspect-ms", "10000"])
    other, secret = cluster.create_group("g1", 2), cluster.first.root / "secret"
    secret.write_text("a sufficiently long secret")
    for node in (*cluster.first.nodes, *other.nodes):
        node.flags += [f"--etcd-port={node.spare_port}", f"--rcp-port={node.spare_port + 1}", f"--peer-secret-file={secret}"]
        node.flags += ["--audit-log", str(node.dir.with_suffix(".audit"))]
    with cluster:
        cluster.start_group("g1", other)
        for case in (streams_follow_moves, topology, routing, users_and_functions, namespaces, publish, first_group_down):
            case(cluster)


if __name__ == "__main__":
    run_functions([clients_of_a_sharded_cluster])

"""What clients see of a replica set over mutual TLS: roles, Sentinel, Cluster, pub/sub, and HTTP and gRPC on any node."""

import json
import os
import re
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from judge import resp
from judge.polling import wait_for
from judge.program import COREWHEEL
from judge.replica_set import Node, ReplicaSet
from judge.suite import run_functions

ALERTS = Path(__file__).resolve().parents[2] / "packaging/observe/alerts.yaml"


def tls_flags(folder: Path) -> list[str]:
    """Creates a CA and a node certificate."""
    folder.mkdir(exist_ok=True)
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    leaf = "-CA ca-cert -CAkey ca-key -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
    for arguments in (f"-subj /CN={folder.name} -keyout ca-key -out ca-cert", f"-subj /CN=node -keyout key -out cert {leaf}"):
        subprocess.run(f"{request} {arguments}".split(), cwd=folder, check=True, capture_output=True)
    return [f"--peer-tls-{name}-file={folder / name}" for name in ("cert", "key", "ca-cert")]


def fields(flat: list[Any]) -> dict[bytes, Any]:
    return dict(zip(flat[::2], flat[1::2], strict=True))


def roles(cluster: ReplicaSet) -> None:
    leader, followers = cluster.leader(), cluster.followers()
    assert {int(replica[1]) for replica in leader.call("ROLE")[2]} == {node.port for node in followers}
    assert fields(leader.call("HELLO"))[b"role"] == b"master" and leader.http("GET", "/leaderz")[0] == 200
    info = resp.info(leader, "replication")
    assert (info["role"], info["connected_slaves"]) == ("master", "2") and "state=online" in info["slave1"], info
    for node in followers:
        assert node.call("ROLE")[:4] == [b"slave", b"127.0.0.1", leader.port, b"connected"]
        assert fields(node.call("HELLO"))[b"role"] == b"replica" and node.http("GET", "/leaderz")[0] == 503
        info = resp.info(node, "replication")
        assert (info["role"], info["master_port"], info["master_link_status"]) == ("slave", str(leader.port), "up"), info
        with node.client() as client:
            assert client.call("GET", "none").startswith("READONLY")
            assert (client.call("READONLY"), client.call("GET", "none")) == (b"OK", None)


def sentinel(cluster: ReplicaSet) -> None:
    leader = cluster.leader()
    for node in cluster.nodes:
        assert node.call("SENTINEL", "get-master-addr-by-name", "mymaster") == [b"127.0.0.1", b"%d" % leader.port]
        assert node.call("SENTINEL", "get-master-addr-by-name", "other") is None
        assert fields(node.call("SENTINEL", "masters")[0]).items() >= {b"flags": b"master", b"quorum": b"2", b"num-slaves": b"2"}.items()
        for subcommand, absent in (("replicas", leader), ("sentinels", node)):
            ports = {int(fields(server)[b"port"]) for server in node.call("SENTINEL", subcommand, "mymaster")}
            assert ports == {other.port for other in cluster.nodes if other is not absent}


def slots(cluster: ReplicaSet) -> None:
    follower = cluster.followers()[0]
    ranges = follower.call("CLUSTER", "SLOTS")
    assert [row[:2] for row in ranges] == [[0, 8191], [8192, 16383]]
    for key, (_, _, primary, *replicas) in zip("ba", ranges, strict=True):
        with resp.Client(primary[1]) as client:
            assert client.call("SET", key, "1") == b"OK"
        cluster.verify()
        assert len(replicas) == 2
        for replica in replicas:
            with resp.Client(replica[1]) as client:
                assert client.call("CLUSTER", "MYID") == replica[2]
                assert client.call("GET", key) == f"MOVED {client.call('CLUSTER', 'KEYSLOT', key)} 127.0.0.1:{primary[1]}"
                assert (client.call("READONLY"), client.call("GET", key)) == (b"OK", b"1")
    lines = [line.split() for line in follower.call("CLUSTER", "NODES").splitlines()]
    primaries = {line[0] for line in lines if line[2] == b"master"}
    assert primaries == {row[2][2] for row in ranges} and all(line[3] in primaries for line in lines if line[0] not in primaries)
    assert sum(len(fields(shard)[b"nodes"]) for shard in follower.call("CLUSTER", "SHARDS")) == len(lines) == 5


def publish(cluster: ReplicaSet) -> None:
    subscribers = [node.client() for node in cluster.nodes]
    for client in subscribers:
        client.call("PSUBSCRIBE", "*news")
        client.call("SSUBSCRIBE", "shard")

    def expect(*messages: bytes) -> None:
        for client in subscribers:
            assert tuple(client.value()[-1] for _ in messages) == messages

    for node in cluster.nodes:
        messages = [b"%d" % number for number in range(50)]
        with node.client() as publisher:
            publisher.pipeline_raw([*(["PUBLISH", "news", message] for message in messages), ["SPUBLISH", "shard", ""]])
        expect(*messages, b"")
        node.call("CONFIG", "SET", "notify-keyspace-events", "K$")
    cluster.call("SET", "news", "1")
    expect(b"set")
    cluster.call("EVAL", "redis.call('PUBLISH', 'news', 'script')", 0)
    expect(b"script")


def grpc(node: Node, method: str, message: bytes) -> bytes:
    curl = "curl -sf --noproxy * --http2-prior-knowledge -H content-type:application/grpc --data-binary @-".split()
    url = f"http://{node.host}:{node.grpc_port}/kvstore.v1.KVStore/{method}"
    return subprocess.run([*curl, url], input=len(message).to_bytes(5) + message, capture_output=True, check=True).stdout[5:]


def forwarding(cluster: ReplicaSet) -> None:
    leader, (first, second) = cluster.leader(), cluster.followers()
    value = os.urandom(300_000)
    assert first.http("PUT", "/v1/keys/app:1", value)[0] < 300
    assert second.http("GET", "/v1/keys/app:1") == (200, value)
    grpc(first, "Set", b"\x0a\x01k\x12\x01v")
    assert grpc(second, "Get", b"\x0a\x01k") == b"\x0a\x01v\x10\x01"
    assert first.http("GET", "/v1/status")[1]["pid"] == first.pid

    assert first.http("PUT", "/v1/users/app", {"rules": ["on", ">pw", "~app:*", "+@read"]})[0] < 300
    assert second.http("GET", "/v1/keys/app:1", login="app:pw")[0] == 200
    assert second.http("GET", "/v1/keys/k", login="app:pw")[0] == 403
    assert second.http("GET", "/v1/keys/app:1", login="app:wrong")[0] == 401
    assert second.http("DELETE", "/v1/users/app", login="app:pw")[0] == 403
    cluster.verify()
    assert second.http("POST", "/v1/cluster/transfer-leader", {}, login="app:pw")[0] == 403

    def audited(node: Node, command: str) -> bool:
        lines = node.dir.with_suffix(".audit").read_text().splitlines()
        return any(command in line.lower() and "127.0.0.1:" in line and json.loads(line)["user"] == "app" for line in lines)

    wait_for("the caller in the audit logs", lambda: audited(leader, "deluser") and audited(second, "transfer-leader"))


def blocking_call(cluster: ReplicaSet) -> None:
    leader, (first, second) = cluster.leader(), cluster.followers()
    for lease in "12":
        assert first.http("POST", "/v1/leases", {"ttl_ms": 600_000, "id": lease})[0] < 300
    assert first.http("POST", "/v1/locks/deploy?lease=1")[0] == 200
    with ThreadPoolExecutor(1) as pool:
        waiter = pool.submit(second.http, "POST", "/v1/locks/deploy?lease=2&wait_ms=50000")
        wait_for("the call to block on the leader", lambda: resp.info(leader, "clients")["blocked_clients"] == "1")
        assert second.http("DELETE", "/v1/leases/1")[0] < 300
        assert waiter.result()[0] == 200


def metrics(cluster: ReplicaSet) -> None:
    text = cluster.leader().http("GET", "/metrics")[1].decode()
    assert "\ncorewheel_raft_is_leader 1\n" in text and text.count("\ncorewheel_raft_member_lag_entries{") == 3
    assert all(f"\n{name}" in text for name in re.findall(r"corewheel_raft_\w+", ALERTS.read_text()))


def transfer_under_load(cluster: ReplicaSet) -> None:
    old, new = cluster.leader(), cluster.followers()[0]
    subscribers = [node.client() for node in cluster.nodes]
    for client in subscribers:
        client.call("SUBSCRIBE", "+switch-master")
    idle = old.client()
    idle.call("GET", "k")
    with ThreadPoolExecutor(4) as pool:
        transfer = pool.submit(old.call, "FAILOVER", "TO", new.host, new.port)

        def increment(node: Node) -> list[int]:
            statuses: list[int] = []
            while not transfer.done() or len(statuses) < 20:
                statuses.append(node.http("POST", "/v1/counters/hits")[0])
                statuses.append(node.http("POST", "/v1/batch", {"atomic": True, "operations": [{"op": "increment", "key": "hits"}]})[0])
            return statuses

        statuses = [status for some in pool.map(increment, cluster.nodes) for status in some]
    assert transfer.result() == b"OK" and set(statuses) == {200}, statuses
    assert int(new.call("GET", "hits")) == len(statuses)
    for client in subscribers:
        assert client.value()[2].decode() == f"mymaster {old.host} {old.port} {new.host} {new.port}"
    assert idle.file.read() == b""
    assert old.call("CLUSTER", "FAILOVER") == b"OK" and cluster.leader() is old


def foreign_certificate(cluster: ReplicaSet) -> None:
    stranger = cluster.add("--learner", *tls_flags(cluster.root / "foreign"))
    wait_for("the refusal", lambda: "certificate" in (stranger.status()["problem"] or ""))
    assert len(cluster.leader().status()["members"]) == 3
    shutil.copytree(cluster.root / "tls", cluster.root / "foreign", dirs_exist_ok=True)
    wait_for("the replaced certificates to be used", lambda: stranger.status()["role"] == "learner")
    stranger.kill()


def minority(cluster: ReplicaSet) -> None:
    leader, (other, survivor) = cluster.leader(), cluster.followers()
    leader.kill()
    other.kill()
    wait_for("the loss of the leader", lambda: survivor.status()["leader"] is None)
    assert survivor.call("SENTINEL", "get-master-addr-by-name", "mymaster") is None
    assert b"cluster_state:fail" in survivor.call("CLUSTER", "INFO")
    assert resp.info(survivor, "replication")["master_link_status"] == "down"
    assert [survivor.http("GET", path)[0] for path in ("/livez", "/readyz", "/leaderz", "/v1/cluster")] == [200, 503, 503, 200]
    status, problem = survivor.http("PUT", "/v1/keys/k", b"refused")
    assert (status, problem["code"]) == (503, "clusterdown"), problem


def clients_of_a_replica_set() -> None:
    # A member that stalls on a busy machine must not be reported as down.
    cluster = ReplicaSet(COREWHEEL, flags=["--peer-suspect-ms", "5000"])
    tls = tls_flags(cluster.root / "tls")
    for node in cluster.nodes:
        node.flags += [*tls, "--audit-log", str(node.dir.with_suffix(".audit"))]
    with cluster:
        wait_for("readiness", lambda: all(node.http("GET", "/readyz")[0] == 200 for node in cluster.nodes))
        steady = (roles, sentinel, slots, publish, forwarding, blocking_call, metrics)
        for case in (*steady, transfer_under_load, foreign_certificate, minority):
            case(cluster)


if __name__ == "__main__":
    run_functions([clients_of_a_replica_set])

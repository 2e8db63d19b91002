"""kube-apiserver creates, lists and watches objects on a Corewheel replica set whose leader is killed, and moves in from etcd."""

import contextlib
import http.client
import json
import re
import ssl
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from etcd import migration
from judge.etcd import Etcd, reference, replicated
from judge.polling import wait_for
from judge.ports import LOOPBACK, reserve_ports
from judge.process import process
from judge.program import COREWHEEL
from judge.replica_set import ReplicaSet, use_default_elections
from judge.suite import run_functions

CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"
NAMES = [f"map-{index:03}" for index in range(200)]


class Kubernetes:
    def __init__(self, port: int, certificate: Path) -> None:
        self.port, self.tls = port, ssl.create_default_context(cafile=certificate)

    def open(self, method: str, path: str, body: object = None) -> http.client.HTTPResponse:
        connection = http.client.HTTPSConnection(LOOPBACK, self.port, context=self.tls, timeout=120)
        headers = {"Authorization": "Bearer test", "Content-Type": "application/json", "Connection": "close"}
        connection.request(method, path, None if body is None else json.dumps(body), headers)
        return connection.getresponse()

    def call(self, method: str, path: str, body: object = None, status: int = 200) -> Any:
        with self.open(method, path, body) as response:
            assert response.status == status, response.read()
            return json.load(response)

    def create(self, name: str) -> None:
        # A write that was in flight during the failover has an unknown outcome, so its retry may find the object.
        wait_for(name, lambda: self.open("POST", CONFIG_MAPS, {"metadata": {"name": name}}).status in (201, 409))


@contextlib.contextmanager
def apiserver(cluster: ReplicaSet, *other_store: Etcd) -> Iterator[Kubernetes]:
    endpoints = other_store or [Etcd(node.spare_port) for node in cluster.nodes]
    port = reserve_ports()
    request = f"openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=test -addext subjectAltName=IP:{LOOPBACK} -keyout key -out cert"
    subprocess.run(request.split(), cwd=cluster.root, check=True, capture_output=True)
    (cluster.root / "tokens").write_text("test,admin,1,system:masters\n")
    command = f"""kube-apiserver --etcd-servers {",".join(endpoint.url for endpoint in endpoints)}
        --bind-address {LOOPBACK} --advertise-address {LOOPBACK} --endpoint-reconciler-type none --secure-port {port}
        --cert-dir . --tls-cert-file cert --tls-private-key-file key --token-auth-file tokens --authorization-mode RBAC
        --service-account-key-file key --service-account-signing-key-file key --service-account-issuer https://{LOOPBACK}:{port}
        --service-cluster-ip-range 10.0.0.0/24 --etcd-compaction-interval 20s"""
    with process(command.split(), cwd=cluster.root):
        kube = Kubernetes(port, cluster.root / "cert")
        wait_for("kube-apiserver", lambda: kube.open("GET", "/readyz").status == 200, 300)
        yield kube


def objects_survive_the_move() -> None:
    paths = [CONFIG_MAPS, "/api/v1/namespaces", "/apis/rbac.authorization.k8s.io/v1/clusterroles"]
    with replicated(COREWHEEL) as cluster, reference() as members:
        [source], port = members.values(), cluster.nodes[0].port
        with contextlib.ExitStack() as importing, apiserver(cluster, source) as kube:
            for name in NAMES[:100]:
                kube.create(name)
            importing.enter_context(migration.following(source, port))
            for name in NAMES[100:]:
                kube.create(name)
            kube.call("DELETE", f"{CONFIG_MAPS}/{NAMES[0]}")
            before = [kube.call("GET", path)["items"] for path in paths]
        migration.run(migration.command(source, port))
        last = migration.current(source)
        with apiserver(cluster) as kube:
            assert [kube.call("GET", path)["items"] for path in paths] == before and len(before[0]) == len(NAMES) - 1
            updated = kube.call("PUT", f"{CONFIG_MAPS}/{NAMES[1]}", before[0][0] | {"data": {"key": "value"}})
            assert int(updated["metadata"]["resourceVersion"]) > last
    print(f"kube-apiserver: {sum(map(len, before))} objects kept their UIDs and resource versions through the move")


def a_watch_survives_a_failover() -> None:
    with replicated(COREWHEEL) as cluster, apiserver(cluster) as kube, ThreadPoolExecutor(4) as writers:
        start = kube.call("GET", CONFIG_MAPS)["metadata"]["resourceVersion"]
        watch = kube.open("GET", f"{CONFIG_MAPS}?watch=1&resourceVersion={start}")
        leader = cluster.leader()
        creations = writers.map(kube.create, NAMES)
        events = [json.loads(watch.readline()) for _ in NAMES[:50]]
        leader.kill()
        events += [json.loads(watch.readline()) for _ in NAMES[50:]]
        list(creations)
        assert sorted((event["type"], event["object"]["metadata"]["name"]) for event in events) == [("ADDED", name) for name in NAMES]
        versions = [int(event["object"]["metadata"]["resourceVersion"]) for event in events]
        assert versions == sorted(set(versions))

        # After a write to another resource, a consistent list from the watch cache needs a progress request.
        kube.call("POST", "/api/v1/namespaces", {"metadata": {"name": "other"}}, 201)
        first = kube.call("GET", f"{CONFIG_MAPS}?limit=150")
        kube.call("DELETE", f"{CONFIG_MAPS}/{NAMES[-1]}")
        rest = kube.call("GET", f"{CONFIG_MAPS}?limit=150&continue={first['metadata']['continue']}")
        assert [item["metadata"]["name"] for item in first["items"] + rest["items"]] == NAMES
        metrics = kube.open("GET", "/metrics").read().decode()
        assert re.search(r'watch_cache_consistent_read_total.fallback="false".*"configmaps",success="true"', metrics)
        for value, status in (("new", 200), ("stale", 409)):
            kube.call("PUT", f"{CONFIG_MAPS}/{NAMES[0]}", first["items"][0] | {"data": {"key": value}}, status)
        assert [json.loads(watch.readline())["type"] for _ in range(2)] == ["DELETED", "MODIFIED"]

        wait_for("kube-apiserver to compact", lambda: cluster.leader().http("GET", "/v1/store")[1]["compacted"] > 1, 120)
        assert len(kube.call("GET", CONFIG_MAPS)["items"]) == len(NAMES) - 1
    print(f"kube-apiserver: one watch saw {len(events)} objects created across a failover")


if __name__ == "__main__":
    use_default_elections()
    run_functions([a_watch_survives_a_failover, objects_survive_the_move])

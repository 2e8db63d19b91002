"""Peers on Unix sockets, the failure detectors, and a node that is configured in XML."""

import subprocess

from judge.polling import wait_for
from judge.program import COREWHEEL
from judge.replica_set import Node, ReplicaSet
from judge.suite import run_functions


def health(observer: Node, member_id: str) -> str:
    return str(next(member["health"] for member in observer.status()["members"] if member["id"] == member_id))


def unix_peers_fail_over_and_rejoin() -> None:
    cluster = ReplicaSet(COREWHEEL)
    sockets = sorted(f"unix:{slashes}{node.dir}.sock" for node, slashes in zip(cluster.nodes, ["//", "", ""], strict=True))
    for node, socket, backend in zip(cluster.nodes, sockets, ["auto", "epoll", "auto"], strict=True):
        config = node.dir.with_suffix(".xml")
        config.write_text(f"<corewheel><io>{backend}</io>{''.join(f'<peers>{peer}</peers>' for peer in sockets)}</corewheel>")
        node.peer_socket, node.discovery = socket, ["--config", str(config)]
    with cluster:
        assert sorted(member["peer_address"] for member in cluster.leader().status()["members"]) == sockets
        cluster.call("SET", "key", "value")
        assert all(node.http("GET", "/v1/keys/key") == (200, b"value") for node in cluster.nodes)
        leader = cluster.leader()
        second = [COREWHEEL, "server", "--dir", f"{cluster.root}/other", "--port", str(leader.spare_port), "--peer-listen"]
        for address, cause in [(leader.peer_address, "in use"), ("unix:relative", "absolute path"), (f"unix:/{'x' * 200}", "at most 107")]:
            done = subprocess.run([*second, address], capture_output=True, text=True, check=False, timeout=60)
            assert done.returncode != 0 and cause in done.stderr, done
        leader.kill()
        assert cluster.call("GET", "key") == b"value"
        leader.start()
        cluster.wait_healthy()
        cluster.verify()


def detectors_differ_as_documented() -> None:
    cluster = ReplicaSet(COREWHEEL, flags=["--peer-suspect-ms", "1000", "--peer-dead-ms", "1000"])
    quorum, accrual, victim = cluster.nodes
    quorum.flags += ["--peer-detector", "quorum"]
    accrual.flags = ["--peer-detector", "phi-accrual", "--peer-suspect-ms", "1800000", "--peer-dead-ms", "3600000"]
    with cluster:
        victim_id = victim.status()["id"]
        victim.pause()
        wait_for("the phi-accrual detector, long before its timeouts", lambda: health(accrual, victim_id) == "suspect")
        wait_for("the other voter to confirm the silence", lambda: health(quorum, victim_id) == "dead")
        accrual.pause()
        wait_for("the confirmation to expire", lambda: health(quorum, victim_id) == "suspect")
        accrual.resume()
        victim.resume()
        cluster.wait_healthy()


if __name__ == "__main__":
    run_functions([unix_peers_fail_over_and_rejoin, detectors_differ_as_documented])

"""Members that are half alive: who leads, what the probes and tools report, and what happens to clients."""

import os
from pathlib import Path

from judge import resp
from judge.polling import wait_for
from judge.program import COREWHEEL, tool_outcome
from judge.replica_set import Node, ReplicaSet
from judge.suite import run_functions

# A busy machine stalls a healthy process for up to three seconds.
FLAGS = ["--peer-election-ms", "4000", "--peer-stall-ms", "5000"]


def tool(node: Node, *arguments: str) -> tuple[int, str]:
    return tool_outcome(node.port, *arguments, timeout_s=60)


def probe(node: Node, path: str) -> int:
    return node.http("GET", path)[0]


def wait_ready(cluster: ReplicaSet) -> None:
    wait_for("readiness", lambda: all(probe(node, "/readyz") == 200 for node in cluster.live()))


def is_closed(client: resp.Client) -> bool:
    try:
        client.call("PING")
    except (OSError, resp.Closed):
        return True
    return False


def endless_script_on_the_leader() -> None:
    with ReplicaSet(COREWHEEL, flags=FLAGS) as cluster:
        wait_ready(cluster)
        leader, others = cluster.leader(), cluster.followers()
        with leader.client() as client:
            client.send(resp.encode(["EVAL", "redis.call('SET', KEYS[1], 'half done') while true do end", 1, "k"]))
            successor = cluster.leader(others)
            assert successor.call("GET", "k") is None and successor.call("SET", "k", "v")
        wait_ready(cluster)
        assert "a core is stuck" in leader.log()
        cluster.verify()


def endless_script_on_a_follower() -> None:
    with ReplicaSet(COREWHEEL, flags=FLAGS) as cluster:
        wait_ready(cluster)
        leader, (busy, healthy) = cluster.leader(), cluster.followers()
        with busy.client() as client:
            client.call("READONLY")
            client.send(resp.encode(["EVAL_RO", "while true do end", 0]))
            wait_for("the problem", lambda: any(member["problem"] for member in leader.status()["members"]))
            assert [probe(node, "/readyz") for node in (busy, leader, healthy)] == [503, 200, 200]
            for command in ("status", "doctor", "cluster status"):
                status, output = tool(leader, *command.split())
                assert status != 0 and busy.peer_address in output and "stuck" in output, (command, output)
            metrics = leader.http("GET", "/metrics")[1].decode()
            assert f'peer="{busy.peer_address}",problem="core_stalled"}} 1' in metrics
            for force in ([], ["--force"]):
                assert "cannot lead: a core is stuck" in tool(healthy, "cluster", "transfer-leader", busy.peer_address, *force)[1]
            assert busy.call("SCRIPT", "KILL")
        wait_for("the recovery", lambda: tool(leader, "cluster", "status")[0] == 0)
        target = healthy.status()["id"]
        wait_for("the transfer", lambda: leader.http("POST", "/v1/cluster/transfer-leader", {"member": target, "force": True})[0] == 200)
        assert cluster.leader() is healthy and "system clock" in tool(leader, "cluster", "reset-clock")[1]


def isolated_leader() -> None:
    with ReplicaSet(COREWHEEL, flags=FLAGS) as cluster:
        leader, others = cluster.leader(), cluster.followers()
        with leader.client() as plain, leader.client() as subscriber, leader.client() as stale:
            assert plain.call("SET", "k", "v") and subscriber.call("SUBSCRIBE", "news") and stale.call("READONLY")
            for node in others:
                node.pause()
            wait_for("the connections to close", lambda: is_closed(plain) and is_closed(subscriber))
            assert not is_closed(stale)
        with leader.client() as returning:
            assert "CLUSTERDOWN" in str(returning.call("GET", "k")) and is_closed(returning)


def replacement_waits_for_readiness() -> None:
    with ReplicaSet(COREWHEEL, flags=FLAGS) as cluster:
        leader, (first, second) = cluster.leader(), cluster.followers()
        leader.call("SET", "k", "v")
        first.wipe()
        first.start()
        wait_for("readiness", lambda: probe(first, "/readyz") == 200)
        assert first.status()["role"] != "learner"
        second.kill()
        assert cluster.call("SET", "k", "w") and probe(first, "/readyz") == 200
        # With one voter down, restarting another after this one would cost the majority.
        first.stop()
        first.start()
        wait_for("the reason", lambda: "would cost the majority" in (first.status()["not_ready"] or ""))
        second.start()
        wait_ready(cluster)


def first_node_loses_its_disk() -> None:
    cluster = ReplicaSet(COREWHEEL, 1, flags=FLAGS)
    (first,) = cluster.nodes
    first.discovery = ["--group", "first"]
    with cluster:
        first.call("SET", "k", "v")
        others = [cluster.add(), cluster.add()]
        wait_ready(cluster)
        first.wipe()
        cluster.leader(others)
        # Peers that cannot reach it in time stop the second replica set when they do.
        for node in others:
            node.pause()
        first.start()
        cluster.leader([first])
        for node in others:
            node.resume()
        wait_for("the refusal to serve", lambda: "another replica set" in (first.status()["problem"] or ""))
        wait_for("the demotion", lambda: first.status()["leader"] is None)
        assert probe(first, "/leaderz") == probe(first, "/readyz") == 503
        cluster.leader(others)
        first.wipe()
        first.start()
        wait_ready(cluster)
        assert len({node.status()["cluster_id"] for node in cluster.nodes}) == 1 and cluster.call("GET", "k") == b"v"


def damaged_snapshot() -> None:
    def flip_a_bit(folder: Path) -> None:
        path = max(folder.glob("*.snap"), key=lambda path: path.stat().st_size)
        data = bytearray(path.read_bytes())
        data[data.index(b"x" * 100)] ^= 1
        path.write_bytes(data)

    def truncate(folder: Path) -> None:
        os.truncate(next(folder.glob("*.snap")), 4096)

    def remove_manifest(folder: Path) -> None:
        (manifest,) = [path for path in folder.iterdir() if path.suffix != ".snap"]
        manifest.unlink()

    with ReplicaSet(COREWHEEL, 1, flags=[*FLAGS, "--peer-catch-up-bytes", "0"]) as cluster:
        leader = cluster.leader()
        for number in range(20):
            leader.call("SET", number, "x" * 20_000)
        leader.call("SAVE")
        for count, damage in enumerate((flip_a_bit, truncate, remove_manifest), 1):
            damage(leader.dir / wait_for("a snapshot", lambda: leader.status()["snapshot"])["dir"])
            learner = cluster.add("--learner", "--follower-reads")
            wait_for("the learner's data", lambda node=learner: node.call("DBSIZE") == 20)  # type: ignore[misc]
            assert leader.log().count("replacing the damaged snapshot") == count
            wait_for("the problem to clear", lambda: leader.status()["problem"] is None)
            learner.kill()


if __name__ == "__main__":
    cases = [
        first_node_loses_its_disk,
        endless_script_on_a_follower,
        endless_script_on_the_leader,
        replacement_waits_for_readiness,
        damaged_snapshot,
        isolated_leader,
    ]
    # The cases mostly wait for timeouts.
    run_functions(cases, threads=3)

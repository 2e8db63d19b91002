"""Kills the leader of a replica set under RCP load: events apply once, timeouts fire once, and watchers see both without gaps."""

import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from judge.polling import wait_for
from judge.program import COREWHEEL
from judge.rcp import SWITCH, Rcp, RcpError, frame, operation, replicated, request, wait_ready
from judge.replica_set import Node, ReplicaSet, use_default_elections
from judge.suite import run_functions

WRITERS = 3
# A timeout that fired twice would flip the switch back.
TIMER = {**SWITCH, "timeouts": [{"state": "off", "after": "500ms", "event": "FLIP"}]}


def retry(client: Rcp, op: str, **params: object) -> Any:
    def attempt() -> Any:
        try:
            return client.call(op, **params)
        except RcpError as error:
            assert error.retryable, error
            raise

    return wait_for(op, attempt)


def write(node: Node, name: str, stop: threading.Event, done: list[tuple[str, int]]) -> None:
    """Each step flips the writer's switch and starts a timer, atomically."""
    with Rcp(node.spare_port) as client:
        retry(client, "CREATE_INSTANCE", machine="switch", instance_id=name, idempotency_key=name)
        steps: list[tuple[object, Any]] = []
        while not stop.wait(0.01):
            key = f"{name}-{len(steps)}"
            flip = operation("APPLY_EVENT", instance_id=name, event="FLIP", idempotency_key=key)
            ops = [flip, operation("CREATE_INSTANCE", machine="timer", instance_id=key, idempotency_key=key)]
            result = retry(client, "BATCH", mode="atomic", ops=ops)["results"][0]["result"]
            steps.append((ops, result))
            done.append((key, result["wal_offset"]))
        for sent, result in steps:
            assert retry(client, "BATCH", mode="atomic", ops=sent)["results"][0]["result"] == result | {"replayed": True}


def fail_over(cluster: ReplicaSet, label: str) -> None:
    leader, followers, stop = cluster.leader(), cluster.followers(), threading.Event()
    done: list[tuple[str, int]] = []
    watchers = [Rcp(node.spare_port) for node in followers]
    [start] = {retry(watcher, "WATCH_ALL")["wal_offset"] for watcher in watchers}
    with ThreadPoolExecutor(WRITERS) as pool:
        writers = [pool.submit(write, followers[index % 2], f"{label}{index}", stop, done) for index in range(WRITERS)]
        try:
            wait_for("the first timeouts", lambda: retry(watchers[0], "PING") and any("timeout" in each for each in watchers[0].events))
            leader.kill()
            target = len(done) + 30
            wait_for("writes on the new leader", lambda: len(done) > target)
        finally:
            stop.set()
            for writer in writers:
                writer.result()
    leader.start()
    wait_ready(leader.spare_port)
    watchers.append(Rcp(leader.spare_port))
    retry(watchers[-1], "WATCH_ALL", from_offset=start)
    for watcher in watchers:
        events = [watcher.event() for _ in range(2 * len(done))]
        assert [event["wal_offset"] for event in events if "timeout" not in event] == sorted(offset for _, offset in done)
        assert sorted(event["instance_id"] for event in events if "timeout" in event) == sorted(key for key, _ in done)
        assert retry(watcher, "READ_EVENTS", from_offset=events[-1]["wal_offset"] + 1)["events"] == []
        watcher.close()
    cluster.wait_healthy()
    print(f"{len(done)} events and as many timeouts happened exactly once across a failover")


def lose_quorum(cluster: ReplicaSet) -> None:
    """A write that no follower has is not acknowledged, replayed, read or pushed."""
    leader, followers = cluster.leader(), cluster.followers()
    watcher, *clients = (Rcp(leader.spare_port) for _ in range(4))
    subprocess.run([cluster.binary, "machine", "create", "switch", "lonely", "-p", str(followers[0].port)], check=True)
    retry(watcher, "WATCH_INSTANCE", instance_id="lonely")
    for node in followers:
        node.kill()
    for client, op in zip(clients, ["APPLY_EVENT", "APPLY_EVENT", "GET_INSTANCE"], strict=True):
        client.socket.sendall(frame(request(op, instance_id="lonely", event="FLIP", idempotency_key="k")))
    for client in clients:
        try:
            reply = client.receive()
            assert reply["result"].get("state") == "off", reply
        except RcpError as error:
            assert error.retryable, error
    assert watcher.call("PING") and not watcher.events
    for node in followers:
        node.start()
    result = retry(clients[0], "APPLY_EVENT", instance_id="lonely", event="FLIP", idempotency_key="k")
    assert (result["to_state"], result["wal_offset"]) == ("on", watcher.event()["wal_offset"])
    cluster.wait_healthy()


def events_apply_once_across_failovers() -> None:
    with replicated(COREWHEEL) as cluster:
        with Rcp(cluster.followers()[0].spare_port) as client:
            retry(client, "PUT_MACHINE", machine="switch", version=1, definition=SWITCH)
            retry(client, "PUT_MACHINE", machine="timer", version=1, definition=TIMER)
        for label in "ab":
            fail_over(cluster, label)
        lose_quorum(cluster)
        cluster.verify()


if __name__ == "__main__":
    use_default_elections()
    run_functions([events_apply_once_across_failovers])

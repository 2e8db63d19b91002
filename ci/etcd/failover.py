"""Keys, leases, locks, tokens and watches survive the loss of the leader, and watches resume on any node."""

import argparse
import contextlib
import subprocess
import tempfile
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from judge.errors import Refused
from judge.etcd import Etcd, EtcdError, Stream, b64, prefix, replicated
from judge.polling import wait_for
from judge.process import process
from judge.program import COREWHEEL
from judge.replica_set import QUICK_ELECTIONS, ReplicaSet


def write_until(stop: threading.Event, etcd: Etcd, name: bytes, acknowledged: dict[str, int]) -> None:
    index = 0
    while not stop.wait(0.005):
        index += 1
        try:
            acknowledged[b64(b"%s%d" % (name, index))] = etcd.put(b"%s%d" % (name, index))
        except EtcdError as error:
            assert error.args[0] == 14, error


def fail_over(cluster: ReplicaSet, name: bytes, stack: contextlib.ExitStack, has_secret: bool) -> None:
    leader, followers = cluster.leader(), cluster.followers()
    token = Etcd(leader.spare_port).login("app", "pw").headers
    first, second = (Etcd(node.spare_port, **token) for node in followers)
    members = first.call("cluster/member/list")["members"]
    assert {member["clientURLs"][0] for member in members} == {Etcd(node.spare_port).url for node in cluster.nodes}, members
    assert first.call("maintenance/status")["leader"] == Etcd(leader.spare_port).call("maintenance/status")["header"]["member_id"]

    data, lock, lease = name + b"/data/", name + b"/lock", first.grant()
    live = stack.enter_context(contextlib.closing(first.watch(**prefix(data))))
    start = first.put(data + b"start")
    held = first.call("lock/lock", name=lock, lease=lease)["key"]
    waiter = stack.enter_context(contextlib.closing(second.start("lock/lock", name=lock, lease=second.grant())))
    wait_for("the waiter to queue", lambda: first.count(lock) == 2)
    pipes: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    watch_tool = stack.enter_context(process([cluster.binary, "watch", "-p", leader.port, data.decode()], **pipes))
    lock_tool = stack.enter_context(
        process([cluster.binary, "lock", "-p", followers[0].port, "--ttl", "60", "tool", "--", "sh", "-c", "echo; cat"], **pipes)
    )
    assert watch_tool.stdout and lock_tool.stdout and watch_tool.stdout.readline() and lock_tool.stdout.readline()

    acknowledged: dict[str, int] = {}
    stop = threading.Event()
    writer = stack.enter_context(ThreadPoolExecutor()).submit(write_until, stop, second, data, acknowledged)
    stack.callback(stop.set)
    wait_for("writes", lambda: len(acknowledged) > 20)
    first.put(name + b"/ephemeral", lease=first.grant(5))
    leader.kill()
    before = len(acknowledged)
    wait_for("writes to the new leader", lambda: len(acknowledged) > before + 20 or writer.done())
    stop.set()
    writer.result()

    stored = first.call("kv/range", **prefix(data), sort_target="MOD")["kvs"]
    assert acknowledged.items() <= {entry["key"]: int(entry["mod_revision"]) for entry in stored}.items()
    assert [event["kv"] for event in live.events(len(stored))] == stored
    assert all(watch_tool.stdout.readline().split()[0].decode() == entry["mod_revision"] for entry in stored[1:])
    assert second.call("lease/keepalive", ID=lease)["TTL"] == "600"
    assert second.call("election/leader", name=lock)["kv"]["key"] == held
    first.call("lease/revoke", ID=lease)
    assert waiter.next()["key"] == first.call("election/leader", name=lock)["kv"]["key"] != held
    wait_for("the short lease to expire", lambda: first.count(name + b"/ephemeral") == 0)
    assert first.count(b"tool/") == 1
    lock_tool.communicate()
    assert (lock_tool.returncode, first.count(b"tool/")) == (0, 0)

    leader.start()
    cluster.wait_healthy()
    if not has_secret:
        token = first.login("app", "pw").headers
    for node in cluster.nodes:
        Etcd(node.spare_port).wait_healthy()
        resumed = stack.enter_context(contextlib.closing(Etcd(node.spare_port, **token).watch(**prefix(data), start_revision=start)))
        assert [event["kv"] for event in resumed.events(len(stored))] == stored


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--peer-secret", action="store_true", help="share a secret, so that tokens also survive restarts")
    options = parser.parse_args()
    secret = tempfile.NamedTemporaryFile(buffering=0)
    secret.write(b"the secret of this replica set\n")
    flags = ["--peer-secret-file", secret.name] if options.peer_secret else []
    with secret, replicated(COREWHEEL, *QUICK_ELECTIONS, *flags) as cluster:
        cluster.call("ACL", "SETUSER", "app", "on", ">pw", "~*", "+@read", "+@write")
        for index in range(options.rounds):
            with contextlib.ExitStack() as stack:
                fail_over(cluster, b"%d" % index, stack, options.peer_secret)
        cluster.verify()
        leader = cluster.leader()
        watch = Etcd(leader.spare_port, hasleader="true").watch(key=b"k")
        strict = Etcd(leader.spare_port, hasleader="true")
        lease = strict.grant()
        renewals = Stream(strict.port, "lease/keepalive", strict.headers, {"ID": lease}, keep_open=True)
        assert renewals.next()["TTL"] == "600"
        for node in cluster.followers():
            node.kill()
        wait_for("a minority to report ill health", lambda: Etcd(leader.spare_port).get("/health")["health"] == "false")
        assert (strict.fetch("/livez")[0], strict.fetch("/readyz")[0]) == (200, 503)
        for stream in (watch, renewals):
            with contextlib.closing(stream), unittest.TestCase().assertRaisesRegex(EtcdError, "etcdserver: no leader"):
                stream.next()
        with unittest.TestCase().assertRaisesRegex(EtcdError, "etcdserver: no leader"):
            strict.put(b"k")
        # A leader without a majority must not confirm a renewal, although it needs no commit.
        with unittest.TestCase().assertRaisesRegex(Refused, "CLUSTERDOWN"):
            leader.call("LEASE.RENEW", lease)
    print(f"failover: {options.rounds} leaders killed")


if __name__ == "__main__":
    main()

"""An edit of a member's configured users, password or namespaces takes effect in its replica set and cluster, as on one server."""

import functools
import hashlib
import json
import os
import shutil
import signal
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from judge import resp
from judge.polling import wait_for
from judge.program import COREWHEEL, run_tool
from judge.replica_set import Node, ReplicaSet
from judge.sharded import ShardedCluster
from judge.suite import run_functions

# Polling for a new password fails logins, which would lock that user out.
NO_LOCKOUT = ["--login-failures-max=0"]
ADMIN = "user default on >admin ~* &* +@all"


def accepts(node: Node, *login: str) -> bool:
    with resp.Client(node.port) as client:
        return bool(client.call("AUTH", *login) == b"OK")


def wait_for_logins(nodes: Sequence[Node], valid: Sequence[str], invalid: Sequence[str]) -> None:
    """Each login is a password, or a user and a password."""
    expected = dict.fromkeys(valid, True) | dict.fromkeys(invalid, False)
    wait_for(f"{expected}", lambda: all(accepts(node, *login.split()) == wanted for node in nodes for login, wanted in expected.items()))


def source(node: Node) -> Path:
    return node.dir.with_suffix(".access")


def configure(cluster: ReplicaSet, flag: str, *lines: str) -> None:
    for node in cluster.nodes:
        node.flags = [*node.flags, flag, str(source(node))]
        source(node).write_text("\n".join(lines))


def restart(node: Node, *lines: str) -> None:
    """With lines, it returns once the node has dealt with the edit."""
    record = node.dir / "corewheel.access"
    wait_for("the access file", record.exists)
    node.kill()
    if lines:
        source(node).write_text("\n".join(lines))
    length = len(node.log())
    node.start()
    wait_for("the comparison", lambda: not lines or "configuration's edits" in node.log()[length:])


def has_compared(node: Node) -> bool:
    record = node.dir / "corewheel.access"
    return record.exists() and b"uncompared" not in record.read_bytes()


def use_password(nodes: Sequence[Node], password: str) -> None:
    for node in nodes:
        node.password = password


def a_password_is_replaced() -> None:
    cluster = ReplicaSet(COREWHEEL, flags=[*NO_LOCKOUT, "--acl-password-hash=argon2id"], password="leaked")
    configure(cluster, "--requirepass-file", "leaked")
    with cluster:
        nodes, leader, (edited, outdated) = cluster.nodes, cluster.leader(), cluster.followers()
        use_password(nodes, "new")
        restart(edited, "new")
        wait_for_logins(nodes, ["new"], ["leaked"])

        # Neither a restart with the old file nor a failover to it is an edit.
        restart(outdated)
        cluster.wait_healthy()
        leader.call("REPLICASET", "TRANSFER-LEADER", outdated.peer_address)
        wait_for("the failover", lambda: cluster.leader() is outdated)
        wait_for_logins(nodes, ["new"], ["leaked"])

        # The same edit on another member does not undo a later change.
        cluster.call("CONFIG", "SET", "requirepass", "later")
        use_password(nodes, "later")
        restart(leader, "new")
        wait_for_logins(nodes, ["later"], ["new"])

        for node, password, before in ((edited, "leaked", "later"), (outdated, "last", "leaked")):
            source(node).write_text(password)
            assert node.process
            node.process.send_signal(signal.SIGHUP)
            wait_for_logins(nodes, [password], [before])

        # A new member inherits, whatever it is configured with.
        cluster.password = "other"
        newcomers = [cluster.add()]
        wait_for("the warning", lambda: "ignores its configured source/requirepass" in newcomers[0].log())
        cluster.password = None
        newcomers.append(cluster.add())
        wait_for_logins(nodes, ["last"], ["other"])
        restart(newcomers[0])
        use_password(nodes, "last")
        cluster.wait_healthy()
        wait_for_logins(nodes, ["last"], ["other"])


def only_edited_users_change() -> None:
    cluster = ReplicaSet(COREWHEEL, flags=NO_LOCKOUT)
    keys = cluster.root / "keys"
    keys.write_text("1 " + "ab" * 32)
    for node in cluster.nodes:
        node.flags += ["--encryption-key-file", str(keys)]
    configure(cluster, "--aclfile", ADMIN, "user app on >app", "user gone on >gone +ping")
    use_password(cluster.nodes, "admin")
    with cluster:
        nodes, leader, (first, second) = cluster.nodes, cluster.leader(), cluster.followers()
        leader.call("ACL", "SETUSER", "saved", "on", ">saved")
        leader.call("ACL", "SETUSER", "app", "resetpass", ">rotated")
        leader.call("ACL", "SAVE")
        edited = (ADMIN, "user app on >app", "role reader +get ~*", "user added on >added role=reader")
        with resp.Client(leader.port) as session:
            assert session.call("AUTH", "gone", "gone") == b"OK"
            restart(first, *edited)
            assert session.socket.recv(1) == b""
        wait_for_logins(nodes, ["saved saved", "app rotated", "added added"], ["gone gone", "app app"])

        leader.call("ACL", "DELUSER", "added", "saved")
        restart(second, *edited)
        restart(leader)
        cluster.wait_healthy()
        wait_for_logins(nodes, ["app rotated"], ["added added", "saved saved", "gone gone"])

        record = first.dir / "corewheel.access"
        before = record.read_bytes()
        assert record.stat().st_mode & 0o077 == 0 and b"added" not in before
        assert hashlib.sha256(b"admin").hexdigest().encode() not in before
        keys.write_text(keys.read_text() + "\n2 " + "cd" * 32)
        first.call("CONFIG", "SET", "encryption-reload", "yes")
        wait_for("the new key", lambda: record.read_bytes()[8] == 2)
        cluster.verify()


def loading_users_keeps_a_replaced_password() -> None:
    cluster = ReplicaSet(COREWHEEL, flags=NO_LOCKOUT, password="leaked")
    configure(cluster, "--requirepass-file", "leaked")
    users = cluster.root / "users"
    users.write_text("user app on >app")
    for node in cluster.nodes:
        node.flags += ["--aclfile", str(users)]
    with cluster:
        # A member that compares only after the edits would report its outdated files as a difference.
        wait_for("the first comparisons", lambda: all(map(has_compared, cluster.nodes)))
        follower = cluster.followers()[0]
        use_password(cluster.nodes, "new")
        restart(follower, "new")
        wait_for_logins(cluster.nodes, ["new"], ["leaked"])
        users.write_text("user added on >added")
        cluster.call("ACL", "LOAD")
        wait_for_logins(cluster.nodes, ["new", "added added"], ["leaked", "app app"])

        # After an upgrade, no member has an access file. A difference is an edit once all have it.
        users.write_text("user last on >last")
        for node in cluster.nodes:
            wait_for_logins([cluster.leader()], ["new", "added added"], ["upgraded", "last last"])
            node.kill()
            (node.dir / "corewheel.access").unlink()
            source(node).write_text("upgraded")
            node.start()
            wait_for("the comparison", functools.partial(has_compared, node))
        use_password(cluster.nodes, "upgraded")
        wait_for_logins(cluster.nodes, ["upgraded", "last last"], ["new", "added added"])


def only_edited_namespaces_change() -> None:
    def setting(*definitions: str) -> str:
        return f"namespaces = {json.dumps(definitions)}"

    def wait_for_namespaces(*definitions: str) -> None:
        expected = "; ".join(definitions).encode()
        wait_for(f"{definitions}", lambda: all(node.call("CONFIG", "GET", "namespaces")[1] == expected for node in cluster.nodes))

    def ask(database: int, *command: object) -> Any:
        with cluster.leader().client() as client:
            assert client.call("SELECT", database) == b"OK"
            return client.call(*command)

    def reload(node: Node, text: str) -> None:
        path(node).write_text(text)
        count = node.log().count("SIGHUP")
        os.kill(node.pid, signal.SIGHUP)
        wait_for("the reload", lambda: node.log().count("SIGHUP") > count)

    def path(node: Node) -> Path:
        return node.dir.with_suffix(".toml")

    day, minute = "1 name=shop retention=s:86400", "1 name=shop retention=s:60"
    original = setting(day, "2 name=gone", "3 name=tuned")
    cluster = ReplicaSet(COREWHEEL)
    for node in cluster.nodes:
        node.flags += ["--config", str(path(node))]
        path(node).write_text(original)
    with cluster:
        leader, (first, second) = cluster.leader(), cluster.followers()
        cluster.call("NAMESPACE", "CONFIG", "tuned", "max-keys", 500)
        cluster.call("ACL", "SETUSER", "tenant", "on", ">pw", "db=gone", "~*", "+@all")
        assert ask(2, "SET", "kept", "v") == b"OK"
        edited, tuned = setting(minute, "3 name=tuned"), "3 name=tuned max-keys=500"
        path(first).write_text(edited)
        restart(first)
        wait_for_namespaces(minute, tuned)
        assert ask(1, "SET", "session", "v") == b"OK" and 0 < ask(1, "TTL", "session") <= 60
        # A removal revokes access, and leaves the data.
        assert ask(2, "GET", "kept") == b"v"
        with resp.Client(leader.port) as tenant:
            assert tenant.call("AUTH", "tenant", "pw") == b"OK" and "NOPERM" in str(tenant.call("SELECT", 2))

        # Neither the old file, nor the same edit, nor an empty setting undoes a later change.
        cluster.call("NAMESPACE", "CONFIG", "shop", "retention", "s:600")
        reload(leader, original)
        reload(second, edited)
        wait_for("the comparison", lambda: "another member has applied" in second.log())
        reload(first, setting())
        reload(second, setting(minute, "3 name=tuned", "4 name=added"))
        wait_for_namespaces("1 name=shop retention=s:600", tuned, "4 name=added")

        # What a member has written itself is no edit.
        second.call("CONFIG", "REWRITE")
        wait_for("the access file", lambda: b"s:600" in (second.dir / "corewheel.access").read_bytes())
        cluster.call("NAMESPACE", "CONFIG", "shop", "retention", "s:900")
        path(second).write_text(path(second).read_text().replace("added", "renamed"))
        restart(second)
        wait_for_namespaces("1 name=shop retention=s:900", tuned, "4 name=renamed")
        cluster.verify()


def any_group_restores_access() -> None:
    with ShardedCluster(COREWHEEL, nodes=1, flags=NO_LOCKOUT, password="lost") as cluster:
        (first,), (other,) = cluster.first.nodes, cluster.add_group("g1", 1).nodes
        cluster.call("SET", "k", "v")
        wait_for("the first comparison", lambda: has_compared(first))
        other.password = "found"
        restart(other)
        wait_for_logins([first, other], ["found"], ["lost"])
        restart(first)
        wait_for_logins([first, other], ["found"], ["lost"])
        first.password = "found"
        assert cluster.call("GET", "k") == b"v"


def founding_on_data_applies_edits() -> None:
    with ReplicaSet(COREWHEEL, 1, flags=NO_LOCKOUT, password="old") as cluster:
        (node,) = cluster.nodes
        node.call("SET", "k", "v")
        node.save()
        backup = cluster.root / "backup"
        run_tool("backup", "create", "--dir", node.dir, "--to", backup)
        node.kill()
        shutil.rmtree(node.dir)
        run_tool("restore", "--from", backup, "--dir", node.dir)
        node.password = "new"
        node.start()
        wait_for_logins([node], ["new"], ["old"])
        assert cluster.call("GET", "k") == b"v"


if __name__ == "__main__":
    cases = [
        a_password_is_replaced,
        only_edited_users_change,
        loading_users_keeps_a_replaced_password,
        only_edited_namespaces_change,
        any_group_restores_access,
        founding_on_data_applies_edits,
    ]
    run_functions(cases)

"""The user `rescue` restores access to a replica set and its cluster, and other configured users do not."""

from judge import resp
from judge.polling import wait_for
from judge.program import COREWHEEL
from judge.replica_set import Node
from judge.sharded import ShardedCluster
from judge.suite import run_functions


def accepts(node: Node, *login: str) -> bool:
    with resp.Client(node.port) as client:
        return bool(client.call("AUTH", *login) == b"OK")


def restart_with(nodes: list[Node], *users: str) -> None:
    for node in nodes:
        node.kill()
        # Polling for a new user fails logins until a leader is elected, which would lock that user out.
        node.flags = ["--login-failures-max=0", *(f"--user={user}" for user in users)]
    for node in nodes:
        node.start()


def change_as_rescue(nodes: list[Node], password: str, *command: str) -> None:
    def attempt(node: Node) -> bool:
        with resp.Client(node.port) as client:
            return client.call("AUTH", "rescue", password) == b"OK" and not isinstance(client.call(*command), resp.Error)

    wait_for(command[1], lambda: any(map(attempt, nodes)))


def rescue_restores_access() -> None:
    with ShardedCluster(COREWHEEL, password="lost") as cluster:
        first, other = cluster.first.nodes, cluster.add_group("g1", 1).nodes
        cluster.call("SET", "k", "v")
        for node in first + other:
            node.password = "found"

        restart_with(first, "rescue on >key role=admin", "intruder on >key role=admin")
        wait_for("the rescue user", lambda: all(accepts(node, "rescue", "key") for node in first + other))
        assert not any(accepts(node, "intruder", "key") or accepts(node, "found") for node in first + other)
        change_as_rescue(first, "key", "ACL", "SETUSER", "default", "resetpass", ">found")
        wait_for("the new password", lambda: all(accepts(node, "found") and not accepts(node, "lost") for node in first + other))
        cluster.call("ACL", "DELUSER", "rescue")

        # A line that was left in place does not bring the user back, and no other group can add it.
        restart_with(first, "rescue on >key role=admin")
        restart_with(other, "rescue on >other role=admin")
        wait_for("the leaders", lambda: all(group.leader().call("DBSIZE") >= 0 for group in cluster.groups.values()))
        assert cluster.call("GET", "k") == b"v"
        assert not any(accepts(node, "rescue", password) for node in first + other for password in ("key", "other"))

        restart_with(first, "rescue on >again role=admin")
        change_as_rescue(first, "again", "ACL", "SETUSER", "app")
        cluster.first.verify()


if __name__ == "__main__":
    run_functions([rescue_restores_access])

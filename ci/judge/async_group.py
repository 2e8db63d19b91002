"""Starts asynchronous groups of real processes: `with async_group(binary) as group: group.call("SET", "k", "v")`."""

from .polling import wait_for
from .replica_set import QUICK_ELECTIONS, Node, ReplicaSet, use_default_elections

ASYNC = ["--replication", "async", *QUICK_ELECTIONS]


def async_group(binary: str, *flags: str, copies: int = 2, has_default_elections: bool = False) -> ReplicaSet:
    """`copies` members that hold data. If that number is even, the last node is a witness."""
    if has_default_elections:
        use_default_elections()
    mode = ["--replication", "async"] if has_default_elections else ASYNC
    group = ReplicaSet(binary, copies | 1, flags=[*mode, *flags])
    if copies % 2 == 0:
        group.nodes[-1].flags.append("--witness")
    return group


def data_nodes(group: ReplicaSet) -> list[Node]:
    return [node for node in group.nodes if "--witness" not in node.flags]


def data_followers(group: ReplicaSet) -> list[Node]:
    return [node for node in group.followers() if "--witness" not in node.flags]


def wait_copied(group: ReplicaSet) -> None:
    """Waits until every live follower has applied all writes so far, and reports that it is ready."""
    count = len(data_followers(group))
    wait_for("the followers' copies", lambda: group.call("WAIT", count, 1000) == count)
    wait_for("ready members", lambda: all(node.status()["not_ready"] is None for node in group.live()))


def full_syncs(node: Node) -> int:
    """How many this process has received."""
    count: int = node.status()["counters"]["snapshots_received"]
    return count

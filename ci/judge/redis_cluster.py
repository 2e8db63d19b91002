"""A Redis or Valkey cluster of real processes: `with RedisCluster(binary) as cluster: cluster.call("SET", "a", 1)`."""

import contextlib
from collections.abc import Sequence
from typing import Any, Self

from . import resp
from .polling import wait_for
from .ports import LOOPBACK, reserve_ports
from .server import Server

SLOT_COUNT = 16384
FORMING_TIMEOUT_S = 60.0
# Errors after which a command has not run.
RETRIED = ("CLUSTERDOWN", "TRYAGAIN", "LOADING")


def ask(server: Server, *arguments: object) -> Any:
    with server.client() as client:
        reply = client.call(*arguments)
    assert not isinstance(reply, resp.Error), (arguments[:3], reply)
    return reply


class ClusterClient:
    """Follows `MOVED` and `ASK`. It serves any cluster, also a sharded Corewheel."""

    def __init__(self, port: int) -> None:
        self.port = port
        self._connections: dict[int, resp.Client] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for connection in self._connections.values():
            connection.close()

    def call(self, *arguments: object) -> Any:
        asked_port = None

        def attempt() -> list[Any]:
            nonlocal asked_port
            connection = self._connection(asked_port or self.port)
            if asked_port:
                connection.call("ASKING")
            asked_port = None
            reply = connection.call(*arguments)
            if not isinstance(reply, resp.Error):
                return [reply]
            if reply.startswith("MOVED"):
                self.port = int(reply.rpartition(":")[2])
            elif reply.startswith("ASK"):
                asked_port = int(reply.rpartition(":")[2])
            else:
                assert reply.startswith(RETRIED), (arguments[:3], reply)
            return []

        [reply] = wait_for(f"a node that serves {arguments[:2]}", attempt, interval_s=0, ignoring=())
        return reply

    def _connection(self, port: int) -> resp.Client:
        if port not in self._connections:
            self._connections[port] = resp.Client(port)
        return self._connections[port]


class RedisCluster:
    """Primaries with equal slot ranges. If `has_replica`, the first has a replica."""

    def __init__(self, binary: str, primaries: int = 3, *, has_replica: bool = False, flags: Sequence[str] = ()) -> None:
        self._bus_ports = [reserve_ports() for _ in range(primaries + has_replica)]
        common = ["--cluster-enabled", "yes", "--repl-diskless-sync-delay", "0", "--cluster-node-timeout", "5000", *flags]
        self.nodes = [Server(binary, extra=[*common, "--cluster-port", str(port)]) for port in self._bus_ports]
        self._primary_count = primaries
        self._stack = contextlib.ExitStack()

    def __enter__(self) -> Self:
        with self._stack:
            for node in self.nodes:
                self._stack.enter_context(node)
            self._form()
            started = self._stack.pop_all()
        self._stack = started
        return self

    def __exit__(self, *error: Any) -> None:
        self._stack.__exit__(*error)

    def _form(self) -> None:
        for index, node in enumerate(self.nodes[: self._primary_count]):
            first, end = (at * SLOT_COUNT // self._primary_count for at in (index, index + 1))
            ask(node, "CLUSTER", "ADDSLOTSRANGE", first, end - 1)
            ask(node, "CLUSTER", "SET-CONFIG-EPOCH", index + 1)
        for index, node in enumerate(self.nodes):
            for other, bus_port in zip(self.nodes[:index], self._bus_ports, strict=False):
                ask(node, "CLUSTER", "MEET", LOOPBACK, other.port, bus_port)

        def is_formed(node: Server) -> bool:
            known = ask(node, "CLUSTER", "NODES")
            knows_all = b"handshake" not in known and known.count(b"\n") == len(self.nodes)
            return knows_all and b"cluster_state:ok" in ask(node, "CLUSTER", "INFO")

        wait_for("the cluster to form", lambda: all(map(is_formed, self.nodes)), FORMING_TIMEOUT_S)
        for replica in self.nodes[self._primary_count :]:
            ask(replica, "CLUSTER", "REPLICATE", ask(self.nodes[0], "CLUSTER", "MYID"))
        wait_for("the replica", lambda: all(b"link_status:down" not in ask(node, "INFO") for node in self.nodes), FORMING_TIMEOUT_S)

    @property
    def url(self) -> str:
        return f"redis://{LOOPBACK}:{self.nodes[1].port}"

    def primaries(self) -> list[Server]:
        return [node for node in self.nodes if ask(node, "ROLE")[0] == b"master"]

    def move_slot(self, slot: int, source: Server, target: Server) -> None:
        """Moves a slot key by key, as `redis-cli --cluster reshard` does."""
        source_id, target_id = (ask(node, "CLUSTER", "MYID") for node in (source, target))
        ask(target, "CLUSTER", "SETSLOT", slot, "IMPORTING", source_id)
        ask(source, "CLUSTER", "SETSLOT", slot, "MIGRATING", target_id)
        while keys := ask(source, "CLUSTER", "GETKEYSINSLOT", slot, 3):
            ask(source, "MIGRATE", LOOPBACK, target.port, "", 0, 10_000, "KEYS", *keys)
        for node in (target, source):
            ask(node, "CLUSTER", "SETSLOT", slot, "NODE", target_id)

    def fail_over(self) -> None:
        """The replica of the first primary takes over."""
        replica = self.nodes[-1]

        def has_taken_over() -> bool:
            if ask(replica, "ROLE")[0] == b"master":
                return True
            ask(replica, "CLUSTER", "FAILOVER")
            return False

        wait_for("the failover", has_taken_over, FORMING_TIMEOUT_S, interval_s=1)

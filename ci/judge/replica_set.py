"""Starts a replica set of real processes: `with ReplicaSet(binary) as cluster: cluster.call("SET", "k", "v")`."""

import base64
import contextlib
import json
import os
import random
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Sequence
from http.client import HTTPConnection
from pathlib import Path
from typing import Any, Self, TypeVar

from . import resp
from .server import wait_unheard

T = TypeVar("T")
TIMEOUT_S = 60.0
LOOPBACK = "127.0.0.1"
# A node's ports, from its main port: peers, HTTP, gRPC, four for the test's own use, then one per core.
PORTS_PER_NODE = 16
# With the server's default, a busy machine deposes leaders. A node's own flags take precedence.
_election_flags = ["--peer-election-ms", "5000"]
# For a test that waits for many failovers.
QUICK_ELECTIONS = ["--peer-election-ms", "2000"]
_reservations: list[socket.socket] = []


class Refused(Exception):
    """An error reply."""


def use_default_elections() -> None:
    """Leaves the election timeout to the server. This is for benchmarks and fault tests, which have the machine to themselves."""
    _election_flags.clear()


def wait_for(what: str, probe: Callable[[], T | None], timeout_s: float = TIMEOUT_S) -> T:
    """Polls until `probe` returns a true value. Connection errors and error replies count as false."""
    deadline = time.monotonic() + timeout_s
    while True:
        last: object
        try:
            if result := probe():
                return result
            last = result
        except (OSError, resp.Closed, Refused) as error:
            last = error
        assert time.monotonic() < deadline, f"timed out waiting for {what}; last result: {last!r}"
        time.sleep(0.05)


def reserve_ports() -> int:
    """The first of a block of free TCP ports. A UDP socket keeps concurrent tests from taking it while its node is down."""
    for first in random.SystemRandom().sample(range(10_000, 19_000, PORTS_PER_NODE), 200):
        reservation = socket.socket(type=socket.SOCK_DGRAM)
        try:
            reservation.bind((LOOPBACK, first))
            for port in range(first, first + PORTS_PER_NODE):
                socket.create_server((LOOPBACK, port)).close()
        except OSError:
            reservation.close()
            continue
        _reservations.append(reservation)
        return first
    raise RuntimeError("no free ports")


class Node:
    """One server. `command`, `host`, `peer_socket`, `cores`, `discovery` and `flags` may be changed while it is stopped."""

    def __init__(self, binary: str, directory: Path, cores: str, flags: Sequence[str], password: str | None) -> None:
        self.command = [binary]
        self.dir, self.cores, self.flags, self.password = directory, cores, list(flags), password
        self.host = LOOPBACK
        self.port = reserve_ports()
        self.peer_port, self.http_port, self.grpc_port, self.spare_port = range(self.port + 1, self.port + 5)
        self.cluster_port = self.port + 8
        self.peer_socket = ""
        self.discovery: list[str] = []
        self.process: subprocess.Popen[bytes] | None = None
        self.paused = False

    @property
    def address(self) -> str:
        return f"{self.host}:{self.port}"

    @property
    def peer_address(self) -> str:
        return self.peer_socket or f"{self.host}:{self.peer_port}"

    @property
    def pid(self) -> int:
        assert self.process
        return self.process.pid

    @property
    def running(self) -> bool:
        return self.process is not None and self.process.poll() is None

    def start(self) -> None:
        """Returns once the node answers, which may be before it has joined."""
        for port in (self.port, self.peer_port, self.cluster_port):
            wait_unheard(port)
        flags = f"--bind {self.host} --port {self.port} --http-port {self.http_port} --grpc-port {self.grpc_port} --cores {self.cores}"
        flags += f" --cluster-port-first {self.cluster_port} --peer-listen {self.peer_address}"
        command = [*self.command, "server", "--dir", str(self.dir), *flags.split(), *self.discovery, *self.flags]
        if "--peer-election-ms" not in command:
            command += _election_flags
        environment = dict(os.environ, COREWHEEL_REQUIREPASS=self.password) if self.password else None
        with self.dir.with_suffix(".log").open("ab") as log:
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environment)

        def answers() -> bool:
            assert self.running, f"{self.address} exited:\n{self.log()[-2000:]}"
            with resp.Client(self.port, self.host) as client:
                return bool(client.call("PING"))

        wait_for(f"{self.address} to start", answers)

    def stop(self, how: signal.Signals = signal.SIGTERM) -> int:
        """Returns the exit status."""
        assert self.process
        self.process.send_signal(how)
        self.paused = False
        return self.process.wait(TIMEOUT_S)

    def kill(self) -> None:
        self.stop(signal.SIGKILL)

    def pause(self) -> None:
        self.paused = True
        os.kill(self.pid, signal.SIGSTOP)

    def resume(self) -> None:
        os.kill(self.pid, signal.SIGCONT)
        self.paused = False

    def wipe(self) -> None:
        self.kill()
        shutil.rmtree(self.dir)

    def log(self) -> str:
        return self.dir.with_suffix(".log").read_text(errors="replace")

    def client(self, timeout: float = TIMEOUT_S) -> resp.Client:
        client = resp.Client(self.port, self.host, timeout=timeout)
        if self.password:
            client.call("AUTH", self.password)
        return client

    def call(self, *arguments: object) -> Any:
        """Runs one command on a new connection. Raises `Refused` for an error reply."""
        with self.client() as client:
            reply = client.call(*arguments)
        if isinstance(reply, resp.Error):
            raise Refused(reply)
        return reply

    def http(self, method: str, path: str, body: object = None, login: str | None = None) -> tuple[int, Any]:
        """Returns the status and the body. JSON is encoded and decoded; `login` is USER:PASSWORD."""
        headers = {"Content-Type": "application/json"}
        if login := login or (self.password and f"default:{self.password}"):
            headers["Authorization"] = "Basic " + base64.b64encode(login.encode()).decode()
        with contextlib.closing(HTTPConnection(self.host, self.http_port, timeout=TIMEOUT_S)) as connection:
            self._connect_to_gateway(connection)
            connection.request(method, path, body if body is None or isinstance(body, bytes) else json.dumps(body), headers)
            response = connection.getresponse()
            return response.status, json.load(response) if "json" in response.getheader("Content-Type", "") else response.read()

    def _connect_to_gateway(self, connection: HTTPConnection) -> None:
        """The gateway is a child process, so it may not listen yet when the node already answers."""

        def connect() -> bool:
            if self.running:
                connection.connect()
            return True

        wait_for(f"the gateway of {self.address}", connect)

    def status(self) -> Any:
        return json.loads(self.call("REPLICASET", "STATUS"))


class ReplicaSet:
    """`size` voters. They take their `--cores` values from `cores` in turn; by default, one or two cores each."""

    def __init__(
        self, binary: str, size: int = 3, *, flags: Sequence[str] = (), cores: Sequence[str] = (), password: str | None = None
    ) -> None:
        cpus = sorted(os.sched_getaffinity(0))
        self.binary, self.flags, self.password = os.path.abspath(binary), flags, password
        self.cores = cores or [f"{cpus[0]},{cpus[-1]}", str(cpus[-1]), f"{cpus[-1]},{cpus[0]}"]
        self._folder = tempfile.TemporaryDirectory(prefix="corewheel-replica-set-")
        self.root = Path(self._folder.name)
        self.nodes: list[Node] = []
        for _ in range(size):
            self.create()

    def __enter__(self) -> Self:
        try:
            for node in self.nodes:
                node.discovery = node.discovery or ["--peers", ",".join(peer.peer_address for peer in self.nodes)]
                node.start()
            self.wait_healthy()
        except BaseException as error:
            self.__exit__(error)
            raise
        return self

    def __exit__(self, error: object, *_: object) -> None:
        for node in self.nodes:
            if node.process:
                node.kill()
                if error:
                    print(f"--- log of {node.address}\n{node.log()[-3000:]}")
        self._folder.cleanup()

    def create(self, *flags: str) -> Node:
        """A new node that is not yet started."""
        index = len(self.nodes)
        node = Node(self.binary, self.root / f"node{index}", self.cores[index % len(self.cores)], [*self.flags, *flags], self.password)
        self.nodes.append(node)
        return node

    def add(self, *flags: str) -> Node:
        """Starts a node with `--join`."""
        node = self.create(*flags)
        node.discovery = ["--join", self.live()[0].peer_address]
        node.start()
        return node

    def live(self) -> list[Node]:
        return [node for node in self.nodes if node.running and not node.paused]

    def leader(self, among: Sequence[Node] = ()) -> Node:
        """Waits until exactly one node serves as leader."""

        def find() -> Node | None:
            leaders = [node for node in among or self.live() if node.call("ROLE")[0] == b"master"]
            return leaders[0] if len(leaders) == 1 else None

        return wait_for("a leader", find)

    def followers(self) -> list[Node]:
        leader = self.leader()
        return [node for node in self.live() if node is not leader]

    def call(self, *arguments: object) -> Any:
        """Runs one command on the leader, without retrying."""
        return self.leader().call(*arguments)

    def wait_healthy(self) -> None:
        """Waits until the live nodes know the same leader and see each other as alive, and all but permanent learners vote."""

        def is_healthy() -> bool:
            statuses = [node.status() for node in self.live()]
            ids = {status["id"] for status in statuses}
            leaders = [status["id"] for status in statuses if status["role"] == "leader"]
            for status in statuses:
                joined = [member for member in status["members"] if member["role"] != "learner" or member["permanent_learner"]]
                if [status["leader"]] != leaders or not ids <= {member["id"] for member in joined if member["health"] == "alive"}:
                    raise Refused(status)
            return True

        wait_for("a healthy replica set", is_healthy)

    def verify(self) -> None:
        """Asserts that all members have the same data. After a partition, a member may be unreachable at first."""

        def compare() -> Any:
            result = json.loads(self.call("REPLICASET", "VERIFY"))
            digests = {member["digest"] for member in result["members"]}
            if None in digests and len(digests) <= 2:
                raise Refused(result)
            return result

        result = wait_for("a digest from every member", compare)
        assert result["consistent"], result

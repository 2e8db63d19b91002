"""Starts a replica set of real processes: `with ReplicaSet(binary) as cluster: cluster.call("SET", "k", "v")`."""

import base64
import contextlib
import json
import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Sequence
from http.client import HTTPConnection
from pathlib import Path
from typing import Any, Self

from . import resp
from .errors import Refused
from .polling import TIMEOUT_S, wait_for  # The exempt scripts of ci/durable import wait_for from this module.
from .ports import LOOPBACK, reserve_ports
from .process import suspend
from .server import wait_unheard

# With the server's default, a busy machine deposes leaders. A node's own flags take precedence.
_election_flags = ["--peer-election-ms", "5000"]
# For a test that waits for many failovers.
QUICK_ELECTIONS = ["--peer-election-ms", "2000"]


def use_default_elections() -> None:
    """Leaves the election timeout to the server. This is for benchmarks and fault tests, which have the machine to themselves."""
    _election_flags.clear()


class Node:
    """One server. `command`, `host`, `peer_socket`, `cores`, `discovery` and `flags` may be changed while it is stopped."""

    def __init__(self, binary: str, directory: Path, cores: str, flags: Sequence[str], password: str | None) -> None:
        self.command = [binary]
        self.dir, self.cores, self.flags, self.password = directory, cores, list(flags), password
        self.host = LOOPBACK
        # The main port is followed by those for peers, HTTP and gRPC, four for the test's own use, and one per core.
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
        suspend(self.pid)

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

    def save(self) -> None:
        # `SAVE` fails while the node writes a snapshot of its own accord.
        wait_for("a snapshot", lambda: self.call("SAVE"))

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

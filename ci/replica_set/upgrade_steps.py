"""The steps of a rolling upgrade, and the checked load that runs during it."""

import contextlib
import itertools
import subprocess
import threading
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from judge.polling import wait_for
from judge.replica_set import Node, ReplicaSet

Call = Callable[..., Any]
Workload = Sequence[tuple[str, str, object]]
# A write of each subsystem, and the read that shows it. `$n` is the number of the round.
WORKLOAD: Workload = [
    ("SET key:$n $n EX 3600", "GET key:$n", b"$n"),
    ("HSET doc:$n body text$n", "HGET doc:$n body", b"text$n"),
    ("MSET {$n}a 1 {$n}b 2", "MGET {$n}a {$n}b", [b"1", b"2"]),
    ("KV.PUT /k/$n $n", "KV.GET /k/$n", b"$n"),
    ("JOB.ADD queue$n payload KEY once", "JOB.GET queue$n 1", b"payload"),
    ("ACL SETUSER user$n on nopass ~key:* +get", "ACL GETUSER user$n", b"~key:*"),
]


class Load(threading.Thread):
    """Writes until it is stopped, and records the acknowledged rounds."""

    def __init__(self, call: Call, workload: Workload) -> None:
        super().__init__(daemon=True)
        self.call = call
        self.workload = workload
        self.rounds = 0
        self.stopped = threading.Event()
        # Holding it pauses the load.
        self.round_lock = threading.Lock()

    def run(self) -> None:
        for number in itertools.takewhile(lambda _: not self.stopped.wait(0.05), itertools.count()):
            with self.round_lock:
                for write, _, _ in self.workload:
                    self.retry(write.replace("$n", str(number)))
            self.rounds = number + 1

    def retry(self, command: str) -> Any:
        return wait_for(command, lambda: [self.call(*command.split())])[0]

    def advance(self) -> None:
        target = self.rounds + 3
        wait_for("more writes", lambda: self.rounds >= target)

    def check(self) -> None:
        assert self.is_alive(), "a write failed for good"
        self.stopped.set()
        self.join()
        for number, (_, read, expected) in itertools.product(range(self.rounds), self.workload):
            wanted = expected.replace(b"$n", b"%d" % number) if isinstance(expected, bytes) else expected
            reply = self.retry(read.replace("$n", str(number)))
            assert reply == wanted or (isinstance(reply, list) and wanted in reply), (read, number, reply)
        print(f"  all {self.rounds * len(self.workload)} acknowledged writes are present")


@contextlib.contextmanager
def under_load(call: Call, workload: Workload = WORKLOAD) -> Iterator[Load]:
    load = Load(call, workload)
    load.start()
    try:
        load.advance()
        yield load
        load.check()
    finally:
        load.stopped.set()


def restart(group: ReplicaSet, node: Node, *command: str) -> None:
    assert node.stop() == 0, node.log()
    node.command = list(command)
    node.start()
    wait_for("/readyz", lambda: node.http("GET", "/readyz")[0] == 200)
    group.wait_healthy()


def lead(group: ReplicaSet, node: Node) -> None:
    wait_for("a transfer", lambda: group.call("REPLICASET", "TRANSFER-LEADER", node.peer_address) and group.leader() is node)


def finalize(new: str, node: Node, status: int, *flags: str) -> str:
    command = [new, "cluster", "finalize-upgrade", *flags, "-p", str(node.port)]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == status, done
    return done.stdout + done.stderr


def wait_level(nodes: Sequence[Node], level: int) -> None:
    wait_for(f"level {level}", lambda: all(node.status()["feature_level"] == level for node in nodes))

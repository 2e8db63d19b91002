"""Clients of every service, each of which repeats a checked cycle on a bounded set of names."""

import http.client
import itertools
import json
import threading
from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Any, Self

from judge.errors import Refused, WaitTimeoutError
from judge.polling import UNAVAILABLE, wait_for
from judge.replica_set import Node, ReplicaSet
from replica_set.workload import NOT_EXECUTED, executed

# The soak also blocks cores with scripts.
REFUSALS = (*NOT_EXECUTED, "BUSY")
NAMES = 200
INTERVAL_S = 0.05
TIMEOUT_S = 2.0
MACHINE = {"states": ["open", "closed"], "initial": "open", "transitions": [{"from": "open", "event": "CLOSE", "to": "closed"}]}
SET_UP = [
    "KV.RETENTION REVISIONS 500",
    "SM.CONFIG HISTORY 500 KEYTTL 1000",
    f"SM.DEFINE ticket 1 {json.dumps(MACHINE, separators=(',', ':'))}",
    "FT.CREATE documents PREFIX 1 document: SCHEMA body TEXT number NUMERIC",
]
CREATE_TABLE = "CREATE TABLE IF NOT EXISTS item (id int PRIMARY KEY, number int)"
Call = Callable[..., Any]


def cache(call: Call, number: int) -> None:
    call("SET", f"cached:{number}", "x" * 2000, "PX", 3000)
    call("XADD", "events", "MAXLEN", NAMES, "*", "number", number)
    call("PUBLISH", "news", number)


def coordination(call: Call, number: int) -> None:
    lease = call("LEASE.GRANT", 15_000)[1]
    key = f"service/{number % NAMES}"
    call("KV.PUT", key, number, "LEASE", lease)
    call("LEASE.RENEW", lease)
    assert call("KV.GET", key)[1] == b"%d" % number
    assert call("LOCK.ACQUIRE", f"lock{number}", lease)
    call("LEASE.REVOKE", lease)
    assert call("KV.GET", key) is None


def machines(call: Call, number: int) -> None:
    call("SM.CREATE", "ticket", "ID", number)
    call("SM.APPLY", number, "CLOSE")
    assert json.loads(call("SM.GET", number))["state"] == "closed"
    call("SM.DELETE", number)


def jobs(call: Call, number: int) -> None:
    call("JOB.ADD", "work", number, "KEEP", 1000)
    while job := call("JOB.CLAIM", "work", "LEASE", 15_000):
        call("JOB.HEARTBEAT", "work", *job[:2])
        call("JOB.ACK", "work", *job[:2])


def search(call: Call, number: int) -> None:
    key = f"document:{number % NAMES}"
    call("HSET", key, "body", f"word{number}", "number", number)
    assert call("FT.SEARCH", "documents", f"word{number}", "NOCONTENT") == [1, key.encode()]


def query(node: Node, statements: str) -> Any:
    status, body = node.http("POST", "/v1/sql", {"database": "postgres", "query": statements})
    if status != 200:
        raise Refused(body)
    return body["results"][-1]["rows"]


def sql(node: Node, number: int) -> None:
    row = number % NAMES
    upsert = f"INSERT INTO item VALUES ({row}, {number}) ON CONFLICT (id) DO UPDATE SET number = excluded.number"
    assert query(node, f"{upsert}; SELECT number FROM item WHERE id = {row}") == [[str(number)]]


def over_resp(cycle: Callable[[Call, int], None], node: Node, number: int) -> None:
    with node.client(TIMEOUT_S) as client:
        cycle(lambda *arguments: executed(client.call(*arguments), REFUSALS), number)


class Services:
    """A cycle that a fault interrupts is abandoned, and the next one tries another node."""

    def __init__(self, cluster: ReplicaSet, *, with_sql: bool) -> None:
        self.cluster = cluster
        self.cycles: dict[str, Callable[[Node, int], None]] = {
            cycle.__name__: partial(over_resp, cycle) for cycle in (cache, coordination, machines, jobs, search)
        }
        if with_sql:
            self.cycles["sql"] = sql
        self.completed: Counter[str] = Counter(dict.fromkeys(self.cycles, 0))
        self.failures: list[str] = []
        self.stopped = threading.Event()
        self.threads = [threading.Thread(target=self.run, args=[name]) for name in self.cycles]

    def __enter__(self) -> Self:
        for command in SET_UP:
            self.cluster.call(*command.split())
        if "sql" in self.cycles:
            wait_for("SQL", lambda: query(self.cluster.leader(), f"{CREATE_TABLE}; SELECT 1"))
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stopped.set()
        for thread in self.threads:
            thread.join()
        assert not self.failures, self.failures

    def run(self, name: str) -> None:
        numbers = itertools.count()
        for node in itertools.cycle(self.cluster.nodes):
            try:
                while not self.stopped.wait(INTERVAL_S):
                    self.cycles[name](node, next(numbers))
                    self.completed[name] += 1
                return
            except Exception as error:
                is_interruption = isinstance(error, (*UNAVAILABLE, http.client.HTTPException))
                # A gateway that never listens is a failure, although that timeout is an OSError.
                if is_interruption and not isinstance(error, WaitTimeoutError):
                    continue
                self.failures.append(f"{name} on {node.address}: {error!r}")
                return

    def wait_for_progress(self) -> None:
        before = self.completed.copy()
        wait_for("a cycle of every service", lambda: self.failures or all(self.completed[name] > before[name] + 1 for name in self.cycles))
        assert not self.failures, self.failures

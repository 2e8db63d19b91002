"""A rate-limited workload that checks a replica set's guarantees. Every node gets requests, whatever its role.

A write atomically increments a group of counters on different cores and appends a unique token to the group's list. Each node has its
own group, so reads of the other groups on a deposed leader do not wait behind its uncommitted writes. The checks:

- No stale read or lost write: an operation sees at least the highest value that any client had seen before it started.
- Atomicity: the counters of a group are always equal, as are the keys of one MSET.
- At the end, each acknowledged token is at the position that its reply gave, no refused token is present, and none appears twice.
- Increments forwarded over HTTP obey the same ordering, and are applied at most once.
"""

import contextlib
import http.client
import itertools
import json
import threading
from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Any, Self

from judge import resp
from judge.errors import Refused
from judge.polling import wait_for
from judge.replica_set import Node, ReplicaSet

INTERVAL_S = 0.03
TIMEOUT_S = 1.0
NOT_EXECUTED = ("READONLY", "CLUSTERDOWN", "LOADING", "EXECABORT", "TRYAGAIN")
# These hash tags fall into the four quarters of the slot range.
TAGS = "bcda"
MSET_KEYS = [f"{{{tag}}}mset" for tag in TAGS]
SCRIPT = "local r = {} for i = 1, 4 do r[i] = redis.call('INCR', KEYS[i]) end r[5] = redis.call('RPUSH', KEYS[5], ARGV[1]) return r"


class Group:
    """The keys written through one node, and what clients know of them."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.keys = [f"{{{tag}}}{name}" for tag in TAGS]
        self.highest = 0
        self.acknowledged: dict[bytes, int] = {}
        self.refused: set[bytes] = set()
        self.lock = threading.Lock()

    def observe(self, values: list[Any], at_least: int) -> None:
        assert len(set(values)) == 1, f"{self.name}: a write was not atomic: {values}"
        value = int(values[0] or 0)
        assert value >= at_least, f"{self.name}: stale read or lost write: {value} instead of at least {at_least}"
        with self.lock:
            self.highest = max(self.highest, value)


def executed(reply: Any, refusals: tuple[str, ...]) -> Any:
    if isinstance(reply, resp.Error):
        assert reply.startswith(refusals), f"unexpected error: {reply}"
        raise Refused(reply)
    return reply


class Workload:
    def __init__(self, cluster: ReplicaSet, refusals: tuple[str, ...] = NOT_EXECUTED) -> None:
        self.cluster = cluster
        self.executed = partial(executed, refusals=refusals)
        self.groups = {node: Group(f"group{index}") for index, node in enumerate(cluster.nodes)}
        self.http_group = Group("http")
        self.tokens = itertools.count()
        self.totals: Counter[str] = Counter()
        self.totals_lock = threading.Lock()
        self.failures: list[str] = []
        self.stopped = threading.Event()
        self.threads: list[threading.Thread] = []

    def __enter__(self) -> Self:
        for node, group in self.groups.items():
            connect = partial(node.client, TIMEOUT_S)
            others = [other for other in self.groups.values() if other is not group]
            for step in (partial(self.write, group), partial(self.write, group), partial(self.read, [group]), partial(self.read, others)):
                self.spawn(node, connect, step)
            self.spawn(node, connect, self.mset)
            self.spawn(node, partial(http.client.HTTPConnection, node.host, node.http_port, timeout=15), self.increment_over_http)
        return self

    def __exit__(self, *_: object) -> None:
        self.stopped.set()
        for thread in self.threads:
            thread.join()
        assert not self.failures, self.failures

    def spawn(self, node: Node, connect: Callable[[], Any], step: Callable[[Any], None]) -> None:
        def run() -> None:
            while not self.stopped.wait(5 * INTERVAL_S):
                try:
                    with contextlib.closing(connect()) as client:
                        while not self.stopped.wait(INTERVAL_S):
                            step(client)
                except (OSError, resp.Closed, Refused, http.client.HTTPException):
                    self.count("refused or interrupted")
                except Exception as error:
                    self.failures.append(f"{node.host}: {error!r}")
                    return

        self.threads.append(threading.Thread(target=run))
        self.threads[-1].start()

    def count(self, name: str, amount: int = 1) -> None:
        with self.totals_lock:
            self.totals[name] += amount

    def write(self, group: Group, client: resp.Client) -> None:
        number, floor = next(self.tokens), group.highest
        token = b"%d" % number
        if number % 2:
            reply = client.call("EVAL", SCRIPT, 5, *group.keys, group.name, token)
        else:
            commands = [["MULTI"], *(["INCR", key] for key in group.keys), ["RPUSH", group.name, token], ["EXEC"]]
            reply = resp.decode(client.pipeline_raw(commands)[-1])[0]
        if isinstance(reply, resp.Error):
            group.refused.add(token)
        group.observe(self.executed(reply), floor + 1)
        group.acknowledged[token] = reply[0]
        self.count("acknowledged writes")

    def read(self, groups: list[Group], client: resp.Client) -> None:
        number = next(self.tokens)
        group = groups[number // 2 % len(groups)]
        floor = group.highest
        if number % 2:
            group.observe(self.executed(client.call("MGET", *group.keys)), floor)
        else:
            group.observe([self.executed(client.call("GET", group.keys[number // 4 % len(TAGS)]))], floor)
        self.count("reads")

    def mset(self, client: resp.Client) -> None:
        # Reading first checks what a failover left of the previous write.
        values = self.executed(client.call("MGET", *MSET_KEYS))
        assert len(set(values)) == 1, f"an MSET was not atomic: {values}"
        value = b"%0200d" % next(self.tokens)
        self.executed(client.call("MSET", *(word for key in MSET_KEYS for word in (key, value))))

    def increment_over_http(self, connection: http.client.HTTPConnection) -> None:
        self.stopped.wait(3 * INTERVAL_S)
        floor = self.http_group.highest
        connection.request("POST", "/v1/counters/http")
        self.count("HTTP unknown")
        response = connection.getresponse()
        body = response.read()
        assert response.status in (200, 502, 503, 504), (response.status, body)
        if response.status in (200, 503):
            self.count("HTTP unknown", -1)
        if response.status == 200:
            self.http_group.observe([json.loads(body)["value"]], floor + 1)
            self.count("HTTP acknowledged")

    def wait_for_writes(self, nodes: list[Node]) -> None:
        """Waits until these nodes have acknowledged more writes than can have been in flight."""

        def acknowledged() -> int:
            assert not self.failures, self.failures
            return sum(len(self.groups[node].acknowledged) for node in nodes)

        target = acknowledged() + 10
        wait_for("acknowledged writes", lambda: acknowledged() >= target)

    def check_final_state(self) -> None:
        for group in self.groups.values():
            tokens = self.cluster.call("LRANGE", group.name, 0, -1)
            group.observe([len(tokens), *(int(value or 0) for value in self.cluster.call("MGET", *group.keys))], group.highest)
            positions = {token: position for position, token in enumerate(tokens, 1)}
            assert len(positions) == len(tokens), f"{group.name}: a write was applied twice"
            assert not (lost := group.acknowledged.items() - positions.items()), f"{group.name}: acknowledged writes are lost: {lost}"
            assert not (applied := group.refused & positions.keys()), f"{group.name}: refused writes were applied: {applied}"
        surplus = int(self.cluster.call("GET", "http")) - self.totals["HTTP acknowledged"]
        assert 0 <= surplus <= self.totals["HTTP unknown"], f"HTTP increments were lost or repeated: {surplus}, {self.totals}"
        assert self.totals["reads"], "no read succeeded"

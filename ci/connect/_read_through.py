"""A read-through sink, and clients that compare every reply with a model of their own keys."""

import contextlib
import random
import re
import threading
import urllib.error
import urllib.request
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, TypeAlias

from connect._sink import Database, Sink, rows
from judge import resp
from judge.connectors import call, corewheel
from judge.errors import Refused
from judge.polling import TIMEOUT_S, UNAVAILABLE, wait_for
from judge.replica_set import Node
from judge.server import Server

Value: TypeAlias = bytes | list[bytes] | dict[bytes, bytes] | None
Commands: TypeAlias = list[list[object]]
# Commands that run atomically, the reply to the last, and the new values.
Step: TypeAlias = tuple[Commands, object, dict[str, Value]]
# The errors of a command that has had no effect.
REJECTED = re.compile(r"(EXECABORT .*)?(TRYAGAIN the key is not in memory|OOM )")
# After these, or a lost connection, a command may or may not have run.
UNKNOWN = re.compile(r"(EXECABORT .*)?(TRYAGAIN|MOVED|READONLY|CLUSTERDOWN|LOADING|MASTERDOWN)")
TRANSFER = "redis.call('DECR', KEYS[1]) return redis.call('INCR', KEYS[2])"
UNDECLARED_TRANSFER = TRANSFER.replace("KEYS", "ARGV")
VALUE_BYTES = 16 << 10


class ReadThrough(Sink):
    def __init__(self, database: Database, server: Server | Node, prefix: str = "k:", **flags: object) -> None:
        super().__init__(database, server, prefix, read_through=True, **flags)


def exchange(client: resp.Client, line: str) -> list[Any]:
    return [resp.decode(reply)[0] for reply in client.pipeline_raw([command.split() for command in line.split(";")])]


def assert_fenced(server: Server, cause: str) -> None:
    """No kind of request may use the prefix `k:`, on one shard or on several. Other keys are not affected."""
    others = [f"free:{index}" for index in range(8)]
    wait_for("a write", lambda: call(server, "SET", others[0], "kept"))
    requests: list[Sequence[object]] = [
        *([name, "k:balance"] for name in ("GET", "INCR", "DEL", "UNLINK", "TTL", "CACHE.GET")),
        ["SET", "k:balance", 1],
        ["BLPOP", "k:list", 0],
        ["MGET", *others, "k:balance"],
        ["MSET", *(word for key in [*others, "k:balance"] for word in (key, "lost"))],
        ["DEL", *others, "k:balance"],
        ["RENAME", others[0], "k:balance"],
        ["EVAL", "return redis.call('GET', 'k:balance')", 0],
    ]
    for request in requests:
        assert cause in error_of(server, *request), request
    with server.client() as client:
        replies = [client.call(*request) for request in (["MULTI"], ["DEL", others[0]], ["GET", "k:balance"], ["EXEC"])]
        assert cause in str(replies[-1]), replies
    assert call(server, "MGET", *others[:2]) == [b"kept", None]


def error_of(server: Server, *command: object) -> str:
    with server.client() as client:
        reply = client.call(*command)
    assert isinstance(reply, resp.Error), reply
    return reply


@contextlib.contextmanager
def cache(database: Database, *server_flags: str, cpus: Sequence[int] = (), **flags: object) -> Iterator[tuple[Server, ReadThrough]]:
    flags = {"load_timeout_ms": 60_000} | flags
    with corewheel(*server_flags, cpus=cpus) as server, ReadThrough(database, server, "k:", **flags) as sink:
        sink.wait_log()
        yield server, sink


def http_get(server: Server, path: str) -> tuple[int, bytes]:
    try:
        with urllib.request.urlopen(f"http://127.0.0.1:{server.port + 2000}{path}", timeout=TIMEOUT_S) as response:
            return response.status, response.read()
    except urllib.error.HTTPError as error:
        return error.code, error.read()


def loads(server: Server) -> Counter[str]:
    """The numbers of loads by outcome."""
    text = wait_for("the metrics", lambda: http_get(server, "/metrics"))[1].decode()
    found: Counter[str] = Counter()
    for outcome, count in re.findall(r'^corewheel_sink_loads_total\{.*outcome="(\w+)"\} (\d+)', text, re.MULTILINE):
        found[outcome] += int(count)
    return found


class Worker:
    """The only client of its keys. With `groups`, each command has one key, and follows redirects."""

    def __init__(self, name: int, servers: Sequence[Server | Node], data_bytes: int, seed: int, groups: bool = False) -> None:
        self.rng, self.servers, self.groups = random.Random(f"{seed}/{name}"), servers, groups
        count = data_bytes // VALUE_BYTES + 1
        self.keys = {kind: [f"k:{kind}:{name}:{index}" for index in range(count if kind == "s" else 40)] for kind in "snhl"}
        self.model: dict[str, Value] = {key: None for keys in self.keys.values() for key in keys}
        self.client: resp.Client | None = None
        self.matched = 0

    def fill(self) -> None:
        for key in self.keys["s"]:
            self.insist(key, self.text())

    def insist(self, key: str, value: bytes) -> None:
        wait_for("a write", lambda: self.attempt([["SET", key, value]]) == b"OK")
        self.model[key] = value

    def text(self) -> bytes:
        return self.rng.randbytes(VALUE_BYTES // 2).hex().encode()

    def run(self, done: threading.Event) -> None:
        while not done.is_set():
            commands, expected, changes = self.rng.choice([self.on_string, self.on_string, self.on_counter, self.on_collection])()
            try:
                reply = self.attempt(commands)
            except UNAVAILABLE as error:
                if not REJECTED.match(str(error)):
                    self.settle(commands, changes)
                done.wait(0.02)
                continue
            assert reply == expected, f"{commands!r:.200} returned {reply!r:.100}, not {expected!r:.100}"
            self.model.update(changes)
            self.matched += 1

    def settle(self, commands: Commands, changes: dict[str, Value]) -> None:
        found = {key: self.read(key) for key in changes}
        assert found in (changes, {key: self.model[key] for key in changes}), f"{commands!r:.200} left {found!r:.300}"
        self.model.update(found)

    def verify(self, stored: dict[bytes, Any]) -> bool:
        """Whether the table's rows are the model."""
        return all((stored[key.encode()][1] if key.encode() in stored else None) == value for key, value in self.model.items())

    def read(self, key: str) -> Value:
        kind = key.split(":")[1]
        reads: dict[str, list[object]] = {"h": ["HGETALL", key], "l": ["LRANGE", key, 0, -1]}
        [reply] = wait_for(key, lambda: [self.attempt([reads.get(kind, ["GET", key])])])
        value: Value = dict(zip(reply[::2], reply[1::2], strict=True)) if kind == "h" else reply
        return value or None

    def attempt(self, commands: Commands) -> Any:
        for _ in self.servers:
            reply = self.exchange(commands)
            if not (isinstance(reply, resp.Error) and reply.startswith("MOVED")):
                break
            self.close()
            self.client = resp.Client(int(reply.rpartition(":")[2]))
        if not isinstance(reply, resp.Error):
            return reply
        assert REJECTED.match(reply) or UNKNOWN.match(reply), f"{commands!r:.200}: {reply}"
        if not REJECTED.match(reply) or "only the leader" in reply:
            self.close()
        raise Refused(reply)

    def exchange(self, commands: Commands) -> Any:
        try:
            self.client = self.client or resp.Client(self.rng.choice(self.servers).port)
            replies = [resp.decode(reply)[0] for reply in self.client.pipeline_raw(commands)]
        except (OSError, resp.Closed):
            self.close()
            raise
        # A command that is refused while it is queued names the cause.
        return next((reply for reply in replies if isinstance(reply, resp.Error)), replies[-1])

    def close(self) -> None:
        if self.client:
            self.client.close()
        self.client = None

    def on_string(self) -> Step:
        key, other = self.rng.sample(self.keys["s"], 2)
        old, other_old, new = self.model[key], self.model[other], self.text()
        assert old is None or isinstance(old, bytes)
        extended = (old or b"") + b"+"
        steps: list[Step] = [
            ([["GET", key]], old, {}),
            ([["EXISTS", key]], int(old is not None), {}),
            ([["SET", key, new]], b"OK", {key: new}),
            ([["SET", key, new, "NX"]], None if old else b"OK", {key: old or new}),
            ([["SET", key, new, "GET"]], old, {key: new}),
            ([["APPEND", key, "+"]], len(extended), {key: extended}),
            ([["DEL", key]], int(old is not None), {key: None}),
            ([["PEXPIREAT", key, 1]], int(old is not None), {key: None}),
        ]
        if not self.groups:
            steps.append(([["MGET", key, other]], [old, other_old], {}))
            steps.append(([["COPY", key, other]], int(bool(old and not other_old)), {other: other_old or old}))
            created: dict[str, Value] = {} if old or other_old else {key: new, other: new}
            steps.append(([["MSETNX", key, new, other, new]], int(bool(created)), created))
        return self.rng.choice(steps)

    def on_counter(self) -> Step:
        key, other = self.rng.sample(self.keys["n"], 2)
        lower, higher = self.count(key) - 1, self.count(other) + 1
        changes: dict[str, Value] = {key: b"%d" % lower, other: b"%d" % higher}
        steps: list[Step] = [([["INCR", other]], higher, {other: changes[other]})]
        if not self.groups:
            steps.append(([["MULTI"], ["DECR", key], ["INCR", other], ["EXEC"]], [lower, higher], changes))
            steps.append(([["EVAL", TRANSFER, 2, key, other]], higher, changes))
            steps.append(([["EVAL", UNDECLARED_TRANSFER, 0, key, other]], higher, changes))
        return self.rng.choice(steps)

    def count(self, key: str) -> int:
        value = self.model[key] or b"0"
        assert isinstance(value, bytes)
        return int(value)

    def on_collection(self) -> Step:
        name, queue = self.rng.choice(self.keys["h"]), self.rng.choice(self.keys["l"])
        fields, elements = self.model[name] or {}, self.model[queue] or []
        assert isinstance(fields, dict) and isinstance(elements, list)
        field, value = b"%d" % self.rng.randrange(8), b"%d" % self.rng.randrange(1000)
        steps: list[Step] = [
            ([["HSET", name, field, value]], int(field not in fields), {name: fields | {field: value}}),
            ([["HGET", name, field]], fields.get(field), {}),
            ([["RPUSH", queue, value]], len(elements) + 1, {queue: [*elements, value]}),
            ([["LPOP", queue]], elements[0] if elements else None, {queue: elements[1:] or None}),
        ]
        return self.rng.choice(steps)


@contextlib.contextmanager
def modelled(database: Database, workers: Sequence[Worker]) -> Iterator[Callable[[int], None]]:
    """Fills the keys, and runs the workers during the block. Then the table must equal their models.

    Yields a function that waits until each worker has had that many more correct replies.
    """
    done = threading.Event()
    with ThreadPoolExecutor() as pool:
        list(pool.map(Worker.fill, workers))
        running = [pool.submit(worker.run, done) for worker in workers]

        def advance(count: int) -> None:
            goals = [worker.matched + count for worker in workers]

            def has_advanced() -> bool:
                for future in filter(lambda future: future.done(), running):
                    future.result()
                return all(worker.matched >= goal for worker, goal in zip(workers, goals, strict=True))

            wait_for("progress", has_advanced, 300, ignoring=())

        try:
            yield advance
        finally:
            done.set()
    for worker, future in zip(workers, running, strict=True):
        future.result()
        worker.close()

    def is_stored() -> bool:
        stored = rows(database)
        return all(worker.verify(stored) for worker in workers)

    wait_for("rows that equal the model", is_stored, interval_s=0.5)

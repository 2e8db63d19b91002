"""The databases and processes of a sink test, and an independent decoder of the documented row format."""

import base64
import contextlib
import functools
import json
import sqlite3
import subprocess
import tempfile
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from judge import resp
from judge.connectors import CONNECT, Connector, Source, checked
from judge.errors import Refused
from judge.polling import wait_for
from judge.replica_set import Node
from judge.server import Server

READS: dict[str, list[object]] = {
    "string": ["GET"],
    "hash": ["HGETALL"],
    "list": ["LRANGE", 0, -1],
    "set": ["SMEMBERS"],
    "zset": ["ZRANGE", 0, -1, "WITHSCORES"],
    "ReJSON-RL": ["JSON.GET"],
}
# The type, value and expiry time of each key.
Contents = dict[bytes, tuple[str, Any, int | None]]


class Sqlite:
    def __init__(self) -> None:
        self.folder = tempfile.TemporaryDirectory()
        self.path = f"{self.folder.name}/my keys.db"

    def dsn(self) -> str:
        return f"sqlite://{self.path}"

    def sql(self, statement: str) -> list[tuple[Any, ...]]:
        with contextlib.closing(sqlite3.connect(self.path, timeout=60, isolation_level=None)) as connection:
            return connection.execute(statement).fetchall()


Database = Source | Sqlite


def in_both(case: Callable[[Database], None]) -> Callable[[Source], None]:
    @functools.wraps(case)
    def both(source: Source) -> None:
        case(Sqlite())
        case(source)

    return both


class Sink(Connector):
    READY = "caught up"

    def __init__(self, database: Database, server: Server | Node, prefix: str = "k:", **flags: object) -> None:
        super().__init__(["sink", database.dsn()], prefix=prefix, port=server.port, **flags)
        self.database, self.prefix = database, prefix

    def wait_equal(self, *servers: Server | Node) -> None:
        def is_equal() -> bool:
            assert self.process.poll() is None, "the connector exited"
            wanted, found = keys(*servers, prefix=self.prefix), rows(self.database)
            if wrong := [key for key in wanted.keys() | found.keys() if wanted.get(key) != found.get(key)]:
                key = wrong[0]
                raise Refused(f"{len(wrong)} rows differ: {key!r:.200} is {found.get(key)!s:.200}, not {wanted.get(key)!s:.200}")
            return True

        self.wait_log()
        wait_for("equal data", is_equal)


def connect(mode: str, database: Database | str, server: Server | Node | int, *flags: str, status: int = 0) -> str:
    """Runs a connector to its end, and returns its log."""
    url, port = database if isinstance(database, str) else database.dsn(), server if isinstance(server, int) else server.port
    command = [CONNECT, mode, url, "-h", "127.0.0.1", "-p", str(port), *flags]
    result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=300, check=False)
    assert result.returncode == status, result
    return result.stderr


def pipeline(server: Server | Node, commands: Iterable[Sequence[object]]) -> list[Any]:
    requests, replies = [resp.encode(command) for command in commands], []
    with server.client() as client:
        for page in (requests[start : start + 200] for start in range(0, len(requests), 200)):
            client.send(b"".join(page))
            replies += [checked(client.value()) for _ in page]
    return replies


def raw(value: Any) -> bytes:
    if isinstance(value, dict):
        return base64.b64decode(value["base64"])
    return value.encode() if isinstance(value, str) else bytes(value)


def comparable(kind: str, value: Any) -> Any:
    if kind in ("hash", "zset"):
        return {raw(name): raw(item) if kind == "hash" else float(item) for name, item in zip(value[::2], value[1::2], strict=True)}
    if kind == "set":
        return sorted(map(raw, value))
    return list(map(raw, value)) if kind == "list" else raw(value)


def keys(*servers: Server | Node, prefix: str = "") -> Contents:
    found: Contents = {}
    for server in servers:
        names = [key for key in pipeline(server, [["KEYS", "*"]])[0] if key.startswith(prefix.encode())]
        kinds = [raw(kind).decode() for kind in pipeline(server, (["TYPE", key] for key in names))]
        reads = [READS.get(kind, ["DUMP"]) for kind in kinds]
        values = pipeline(server, ([read[0], key, *read[1:]] for key, read in zip(names, reads, strict=True)))
        times = pipeline(server, (["PEXPIRETIME", key] for key in names))
        for key, kind, value, at in zip(names, kinds, values, times, strict=True):
            if at != -2:
                found[key] = (kind, comparable(kind, value), None if at == -1 else at)
    return found


def rows(database: Database, table: str = "corewheel_keys") -> Contents:
    found: Contents = {}
    for key, kind, value, expires_at in database.sql(f'SELECT * FROM "{table}"'):
        if kind not in ("string", "ReJSON-RL"):
            value = json.loads(value)
        if kind in ("hash", "zset"):
            value = [item for pair in (value.items() if isinstance(value, dict) else value) for item in pair]
        assert raw(key) not in found
        found[raw(key)] = (kind, comparable(kind, value if kind in READS else value["dump"]), expires_at)
    return found


def sinks(server: Server | Node) -> list[Any]:
    return [sink for namespace in json.loads(pipeline(server, [["REGION", "STATUS", "ALL"]])[0]) for sink in namespace["sinks"]]

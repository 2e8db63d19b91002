"""The processes of a connector test, and the comparison of both sides. `COREWHEEL` and `COREWHEEL_CONNECT` name our programs."""

import contextlib
import json
import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, Self

from . import resp
from .errors import Refused
from .polling import TIMEOUT_S, wait_for
from .program import COREWHEEL
from .replica_set import Node
from .server import Server
from .sql import LOCALE, POSTGRES_BIN, Postgres

# Removed, so that `corewheel connect` looks beside itself.
CONNECT = os.environ.pop("COREWHEEL_CONNECT")
CPUS = sorted(os.sched_getaffinity(0))
# Only for tests that wait for a lock or a slot to time out. PostgreSQL disconnects a mirror that is busy for twice its lock's TTL.
SHORT_LOCK_TTL_S = 5
# A body of more than 2 KB is a TOAST value.
TABLE = "CREATE TABLE t (id int PRIMARY KEY, n int, body text); ALTER TABLE t ALTER body SET STORAGE EXTERNAL"


class Source(Postgres):
    """PostgreSQL with logical replication. `SOURCE_POSTGRES_BIN` names the programs of another version than Debian's."""

    def __init__(self, *settings: str, locale: str | None = LOCALE) -> None:
        super().__init__("wal_level=logical", *settings, locale=locale, programs=Path(os.environ.get("SOURCE_POSTGRES_BIN", POSTGRES_BIN)))

    def major_version(self) -> int:
        return int(self.sql("SHOW server_version_num")[0][0]) // 10_000

    def sql(self, statement: str, *parameters: object) -> list[tuple[Any, ...]]:
        with self.connect() as connection:
            cursor = connection.execute(statement, parameters or None)
            return cursor.fetchall() if cursor.description else []

    def fill(self, rows: int, body_bytes: int = 32, first: int = 1) -> None:
        insert = "INSERT INTO t SELECT i, 0, repeat(md5(i::text), %s) FROM generate_series(%s::int, %s::int) i"
        self.sql(insert, body_bytes // 32, first, first + rows - 1)

    def restart(self, how: signal.Signals = signal.SIGQUIT) -> None:
        """SIGQUIT is a crash, and SIGINT a clean shutdown."""
        self.process.send_signal(how)
        self.process.wait(TIMEOUT_S)
        process = subprocess.Popen(self.process.args, user="postgres" if os.geteuid() == 0 else None, cwd="/", stderr=subprocess.DEVNULL)
        self.process = self._cleanup.enter_context(process)
        self._cleanup.callback(process.send_signal, signal.SIGQUIT)
        self.wait_ready().close()

    def wait_confirmed(self, timeout_s: float = TIMEOUT_S) -> None:
        """Waits until every slot has passed the current end of the WAL."""
        [(end,)] = self.sql("SELECT pg_current_wal_lsn()")
        query = "SELECT bool_and(confirmed_flush_lsn >= %s) FROM pg_replication_slots"
        wait_for("confirmation", lambda: self.sql(query, end)[0][0], timeout_s)

    def wait_slots_free(self) -> None:
        wait_for("inactive slots", lambda: not self.sql("SELECT 1 FROM pg_replication_slots WHERE active"))


@contextlib.contextmanager
def corewheel(*flags: str, password: str | None = None, durable: bool = True, cpus: Sequence[int] = ()) -> Iterator[Server]:
    """A standalone server, by default on two cores."""
    cores = ",".join(map(str, cpus or (CPUS[0], CPUS[-1])))
    with tempfile.TemporaryDirectory() as folder:
        flags += ("--dir", folder) if durable else ()
        with Server([COREWHEEL, "server"], cores=cores, password=password, extra=flags) as server:
            yield server


def certificates(source: Source) -> Path:
    """Writes NAME.crt and NAME.key into PostgreSQL's directory: the CAs `ca` and `other`, and `server` and `app` for 127.0.0.1."""
    folder = Path(source.sql("SHOW data_directory")[0][0])
    leaf = "-CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1"
    for name, flags in [("ca", ""), ("other", ""), ("server", leaf), ("app", leaf)]:
        command = f"openssl req -x509 -newkey rsa:2048 -nodes -subj /CN={name} -keyout {name}.key -out {name}.crt {flags}"
        subprocess.run(command.split(), cwd=folder, capture_output=True, check=True)
    shutil.chown(folder / "server.key", folder.owner())
    return folder


def crash(server: Server | Node) -> None:
    server.kill()
    server.start()


def call(server: Server | Node, *arguments: object) -> Any:
    with server.client() as client:
        return checked(client.call(*arguments))


def connector_status(server: Server | Node, name: str) -> dict[str, Any]:
    """Empty if the server does not know the connector."""
    return next((status for status in json.loads(call(server, "CONNECTOR", "STATUS", "ALL")) if status["name"] == name), {})


def checked(reply: Any) -> Any:
    if isinstance(reply, resp.Error):
        raise Refused(reply)
    return reply


class Connector:
    """A connector process. Keyword arguments are flags, and the log spans restarts."""

    # The log line that shows that it has started up.
    READY: str

    def __init__(self, arguments: list[str], **flags: object) -> None:
        self.command = [CONNECT, *arguments]
        for name, value in flags.items():
            flag = f"--{name.replace('_', '-')}"
            self.command.append(flag if value is True else f"{flag}={value}")
        self._log = tempfile.NamedTemporaryFile()

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, error: object, *_: object) -> None:
        self.stop(signal.SIGKILL if error else signal.SIGTERM)
        if error:
            print(f"--- connector log\n{self.log()[-3000:]}")

    def start(self) -> None:
        self.process = subprocess.Popen(self.command, stdin=subprocess.DEVNULL, stderr=self._log)

    def stop(self, how: signal.Signals = signal.SIGTERM) -> int:
        self.process.send_signal(how)
        return self.process.wait(TIMEOUT_S)

    def log(self) -> str:
        return Path(self._log.name).read_text()

    def wait_log(self, text: str = "", count: int = 1) -> None:
        text = text or self.READY
        wait_for(repr(text), lambda: self.log().count(text) >= count or self.process.poll() is not None, 300)
        assert self.process.poll() is None, "the connector exited"

    def wait_failure(self, cause: str, status: int = 1) -> None:
        assert self.process.wait(TIMEOUT_S) == status
        assert cause in self.log().splitlines()[-1], cause

    def refuses(self, cause: str, status: int = 1) -> None:
        with self:
            self.wait_failure(cause, status)


class Mirror(Connector):
    READY = "streaming from"

    def __init__(self, source: Source | str, to: Server | Node | str, *tables: str, **flags: object) -> None:
        flags = {"name": "m", "to": to if isinstance(to, str) else f"127.0.0.1:{to.port}", "checkpoint_ms": 200} | flags
        url = source if isinstance(source, str) else source.dsn()
        super().__init__(["mirror", url, *(f"--table={table}" for table in tables or ["t"])], **flags)

    def copies(self) -> int:
        return self.log().count("copying:")

    def wait_equal(self, source: Source, *servers: Server | Node, table: str = "t", prefix: str = "t:", key_columns: int = 1) -> None:
        """Waits until the keys of `servers` together are the table's rows. Its first columns must be the primary key."""
        is_json = "--format=json" in self.command
        namespace = next((flag.split("=")[1] for flag in self.command if flag.startswith("--namespace=")), "0")
        wanted = {}
        with source.connect() as connection:
            cursor = connection.execute(f"SELECT * FROM {table}")
            names = [column.name for column in cursor.description or []]
            for row in cursor:
                key = prefix + ":".join(str(value).replace("%", "%25").replace(":", "%3A") for value in row[:key_columns])
                fields = dict(zip(names, row, strict=True))
                wanted[key.encode()] = fields if is_json else {name: str(value) for name, value in fields.items() if value is not None}

        def is_equal() -> bool:
            assert self.process.poll() is None, "the connector exited"
            found = dict(row for server in servers for row in stored_rows(server, prefix, is_json, namespace))
            if wrong := [key for key in wanted.keys() | found.keys() if wanted.get(key) != found.get(key)]:
                raise Refused(f"{len(wrong)} keys differ: {wrong[0]!r} is {found.get(wrong[0])!s:.200}, not {wanted.get(wrong[0])!s:.200}")
            return True

        wait_for("equal data", is_equal)


def stored_rows(server: Server | Node, prefix: str, is_json: bool = False, namespace: str = "0") -> Iterator[tuple[bytes, Any]]:
    with server.client() as client:
        checked(client.call("SELECT", namespace))
        keys = [key for key in checked(client.call("KEYS", "*")) if key.startswith(prefix.encode())]
        for page in (keys[start : start + 200] for start in range(0, len(keys), 200)):
            client.send(b"".join(resp.encode(["JSON.GET" if is_json else "HGETALL", key]) for key in page))
            for key in page:
                reply = checked(client.value())
                if is_json:
                    yield key, json.loads(reply or "null")
                else:
                    yield key, {name.decode(): value.decode() for name, value in zip(reply[::2], reply[1::2], strict=True)}


@contextlib.contextmanager
def new_source() -> Iterator[Source]:
    """The fixture of each case: a new PostgreSQL with the empty table `t`."""
    with Source() as source:
        source.sql(TABLE)
        yield source

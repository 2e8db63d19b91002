"""Servers for the SQL tests: `with SqlServer() as ours, Postgres() as reference:`.

`COREWHEEL` and `COREWHEEL_SQL` name our two programs.
"""

import contextlib
import os
import re
import shutil
import signal
import socket
import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Self, TypeAlias

import psycopg

from .errors import Refused
from .polling import wait_for
from .ports import LOOPBACK, reserve_ports
from .replica_set import Node
from .server import Server

POSTGRES_BIN = Path("/usr/lib/postgresql/15/bin")
# If it is set, the differential suites give their tables this many partitions.
PARTITIONS = int(os.environ.get("SQL_PARTITIONS", "0"))
# If it is set, our queries run in stages even on one server.
IS_DISTRIBUTED = "SQL_DISTRIBUTED" in os.environ
# If it is set, new databases have this locale on both servers, such as en_US.UTF-8.
LOCALE = os.environ.get("SQL_LOCALE")
Connection: TypeAlias = psycopg.Connection[tuple[Any, ...]]


def outcome(connection: Connection, sql: str, parameters: Sequence[object] | None = None) -> Any:
    """A statement's rows, or else its command tag, or its SQLSTATE."""
    try:
        cursor = connection.execute(sql, parameters)
        return cursor.statusmessage if cursor.description is None else cursor.fetchall()
    except psycopg.Error as error:
        if error.sqlstate is None:
            raise
        return error.sqlstate


def partitioned(script: str, count: int) -> str:
    """Gives each plain `CREATE TABLE name (...)` hash partitions by its first column, named `name_0` and so on."""

    def expand(found: re.Match[str]) -> str:
        bounds = (f"{found[1]}_{n} PARTITION OF {found[1]} FOR VALUES WITH (MODULUS {count}, REMAINDER {n})" for n in range(count))
        expanded = "; CREATE TABLE ".join([f"{found[0]} PARTITION BY HASH ({found[2]})", *bounds])
        return found[0] if "partition by" in found[0].lower() else expanded

    return re.sub(r"(?i)create table (\w+) \((\w+)[^;]*\)", expand, script) if count else script


def sql_process(server_pid: int) -> int:
    """Waits for a server's corewheel-sql child and returns its process ID."""

    def find() -> int | None:
        children = subprocess.run(["pgrep", "-P", str(server_pid), "-f", "corewheel-sql"], capture_output=True, check=False).stdout
        return int(children.split()[0]) if children else None

    return wait_for("the SQL process", find)


def temporary_bytes(pid: int) -> int:
    """The disk space of a process's unnamed files."""
    total = 0
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            status = descriptor.stat()
            total += 512 * status.st_blocks if status.st_nlink == 0 else 0
    return total


class Endpoint:
    """A port that speaks the PostgreSQL protocol."""

    def __init__(self, port: int, user: str = "default", host: str = LOOPBACK) -> None:
        self.host, self.port, self.user, self.password = host, port, user, ""

    @staticmethod
    def enable(node: Node) -> "Endpoint":
        """Turns SQL on for a member of a replica set that has not started yet."""
        node.flags += ["--sql-port", str(node.spare_port)]
        return Endpoint(node.spare_port, host=node.host)

    def dsn(self, dbname: str = "postgres") -> str:
        return f"postgresql://{self.user}@{self.host}:{self.port}/{dbname}"

    def env(self) -> dict[str, str]:
        return dict(os.environ, PGHOST=self.host, PGPORT=str(self.port), PGUSER=self.user, PGPASSWORD=self.password, PGDATABASE="postgres")

    def connect(self, **options: Any) -> Connection:
        options.setdefault("autocommit", True)
        if IS_DISTRIBUTED and not isinstance(self, Postgres):
            options["options"] = options.get("options", "") + " -c debug_distribute_plans=on"
        return psycopg.connect(self.dsn(), **options)

    def wait_ready(self, dbname: str = "postgres") -> Connection:
        def attempt() -> Connection:
            try:
                return self.connect(dbname=dbname)
            except psycopg.OperationalError as error:
                raise Refused(error) from error

        return wait_for("a SQL connection", attempt)

    def tool(self, name: str, *arguments: str, stdin: str = "") -> str:
        """Runs psql, pgbench or another PostgreSQL program, which must succeed."""
        command = [str(POSTGRES_BIN / name), *arguments]
        result = subprocess.run(command, input=stdin, env=self.env(), capture_output=True, text=True, check=False)
        assert result.returncode == 0, f"{command} failed:\n{result.stdout[-2000:]}{result.stderr[-2000:]}"
        return result.stdout


class SqlServer(Endpoint):
    """Corewheel with a data directory. `engine` is the server process."""

    def __init__(self, *flags: str, binary: str | None = None) -> None:
        first = reserve_ports()
        super().__init__(first + 1)
        self.http_port = first + 2
        ports = f"--sql-port {self.port} --http-port {self.http_port} --grpc-port off --cluster-ports off".split()
        if LOCALE:
            flags = ("--sql-locale", LOCALE, *flags)
        self.engine = Server([binary or os.environ["COREWHEEL"], "server"], port=first, extra=[*ports, *flags])
        self.engine.words += ["--dir", f"{self.engine.folder.name}/data"]

    def __enter__(self) -> Self:
        with contextlib.ExitStack() as cleanup:
            cleanup.push(self)
            self.start()
            cleanup.pop_all()
        return self

    def __exit__(self, error: object, *_: object) -> None:
        if error:
            print(f"--- server log\n{self.engine.log()}")
        self.engine.__exit__()

    def start(self) -> None:
        self.engine.start()
        wait_for("the SQL port", lambda: socket.create_connection((LOOPBACK, self.port))).close()

    def restart(self) -> None:
        """Kills both processes and starts the server again."""
        os.kill(sql_process(self.engine.pid), signal.SIGKILL)
        self.engine.kill()
        self.start()


class Postgres(Endpoint):
    """Debian's PostgreSQL. `settings` are NAME=VALUE; `fsync` is off unless they turn it on. The default locale is like ours."""

    def __init__(self, *settings: str, locale: str | None = LOCALE, programs: Path = POSTGRES_BIN) -> None:
        super().__init__(reserve_ports(), "postgres")
        self.locale, self.programs = locale, programs
        self.settings = ["fsync=off", "timezone=UTC", f"listen_addresses={LOOPBACK}", "unix_socket_directories=", *settings]
        self._cleanup = contextlib.ExitStack()

    def __enter__(self) -> Self:
        owner = "postgres" if os.geteuid() == 0 else None
        with contextlib.ExitStack() as cleanup:
            folder = cleanup.enter_context(tempfile.TemporaryDirectory(prefix="corewheel-postgres-"))
            if owner:
                shutil.chown(folder, owner)
            environment = dict(os.environ)
            locale = ["--locale=C", "--lc-ctype=C.UTF-8"]
            if self.locale:
                # The system need not have the locale.
                environment["LOCPATH"] = cleanup.enter_context(tempfile.TemporaryDirectory(prefix="corewheel-locale-"))
                os.chmod(environment["LOCPATH"], 0o755)
                compiled = f"{environment['LOCPATH']}/{self.locale}"
                subprocess.run(["localedef", "-i", self.locale.partition(".")[0], "-f", "UTF-8", compiled], check=True)
                locale = ["--locale=C", f"--lc-collate={self.locale}", f"--lc-ctype={self.locale}"]
            initdb = [f"{self.programs}/initdb", "-D", folder, "-U", self.user, "--auth=trust", *locale, "--encoding=UTF8", "--no-sync"]
            subprocess.run(initdb, user=owner, cwd=folder, env=environment, stdout=subprocess.DEVNULL, check=True)
            command = [f"{self.programs}/postgres", "-D", folder, "-p", str(self.port), *(f"--{setting}" for setting in self.settings)]
            process = subprocess.Popen(command, user=owner, cwd=folder, env=environment, stderr=subprocess.DEVNULL)
            self.process = cleanup.enter_context(process)
            cleanup.callback(self.process.send_signal, signal.SIGQUIT)
            self.wait_ready().close()
            self._cleanup = cleanup.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._cleanup.close()

"""The `corewheel` under test, which the variable `COREWHEEL` names: its tools, and standalone servers."""

import os
import subprocess
from pathlib import Path

from .server import Server

COREWHEEL = os.path.abspath(os.environ["COREWHEEL"])


def run_tool(*arguments: object, status: int = 0, timeout_s: float | None = None) -> str:
    """Runs a subcommand, which must exit with `status`. Returns its standard output, followed by its standard error."""
    done = subprocess.run([COREWHEEL, *map(str, arguments)], capture_output=True, text=True, timeout=timeout_s, check=False)
    assert done.returncode == status, done
    return done.stdout + done.stderr


def tool_outcome(port: int, *arguments: str, timeout_s: float) -> tuple[int, str]:
    """Runs a subcommand against the server on `port`. Returns its exit status and its output."""
    done = subprocess.run([COREWHEEL, *arguments, "-p", str(port)], capture_output=True, text=True, timeout=timeout_s, check=False)
    return done.returncode, done.stdout + done.stderr


def resp_server(*flags: str | Path, cores: int | None = 3) -> Server:
    """A server without a gateway. With `cores=None`, it has its default number of cores."""
    cpus = None if cores is None else _cpu_list(cores)
    return Server([COREWHEEL, "server"], cores=cpus, extra=["--http-port", "off", "--grpc-port", "off", *map(str, flags)])


def durable_server(directory: Path, cores: int, *flags: str) -> Server:
    """A server with a data directory and a gateway."""
    return Server([COREWHEEL, "server"], cores=_cpu_list(cores), extra=["--dir", str(directory), *flags])


def _cpu_list(cores: int) -> str:
    """Cores share CPUs if there are too few."""
    cpus = os.cpu_count() or 1
    return ",".join(str(core % cpus) for core in range(cores))

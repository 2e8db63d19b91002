"""Runs the connectors as the Helm chart configures them, with a directory in place of the pod's volumes."""

import base64
import contextlib
import os
import sqlite3
import subprocess
import tempfile
from pathlib import Path
from typing import Any

from judge.polling import wait_for
from judge.ports import LOOPBACK
from judge.process import process
from judge.program import COREWHEEL
from judge.server import Server
from package import chart
from package.chart_features import MIRROR, SINK, validated

PASSWORD = "the release's password"


def commands(config: dict[str, Any], root: Path) -> tuple[list[str], list[str]]:
    """Writes the pod's files under `root`, and returns its command and that of its liveness probe."""
    found = validated({"connectors": {"my-shop": {"config": config}}})
    pod = found["Deployment", "corewheel-connect-my-shop"]["spec"]["template"]["spec"]
    [container] = pod["containers"]
    mounts = {mount["name"]: root / mount["mountPath"].lstrip("/") for mount in container["volumeMounts"]}
    for folder in mounts.values():
        folder.mkdir(parents=True, exist_ok=True)
    [(name, encoded)] = found["Secret", "corewheel-connect-my-shop"]["data"].items()
    text = base64.b64decode(encoded).decode().replace("corewheel.default.svc", LOOPBACK).replace('"/run/', f'"{root}/run/')
    (mounts["config"] / name).write_text(text.replace('"/tmp/heartbeat', f'"{root}/tmp/heartbeat'))
    (mounts["password"] / "password").write_text(PASSWORD)
    program, subcommand, file = container["command"]
    *probe, heartbeat = container["livenessProbe"]["exec"]["command"]
    return [os.environ[program.upper().replace("-", "_")], subcommand, f"{root}{file}"], [*probe, f"{root}{heartbeat}"]


def check_mirror(root: Path) -> None:
    command, _ = commands(MIRROR | {"database": "postgres://mirror@127.0.0.1/shop"}, root)
    subprocess.run([*command, "--check"], check=True)


def check_sink(root: Path) -> None:
    database = root / "carts.db"
    with Server([COREWHEEL, "server"], extra=["--dir", str(root / "data")]) as server, server.client() as client:
        client.call("CONFIG", "SET", "requirepass", PASSWORD)
        client.call("AUTH", PASSWORD)
        command, probe = commands(SINK | {"database": f"sqlite://{database}", "port": server.port}, root)
        with process(command):

            def is_stored() -> bool:
                client.call("SET", "cart:1", "apples")
                with contextlib.closing(sqlite3.connect(database)) as connection, contextlib.suppress(sqlite3.OperationalError):
                    return "apples" in str(connection.execute("SELECT * FROM carts").fetchall())
                return False

            wait_for("the row", is_stored)
            subprocess.run(probe, check=True)
        os.utime(probe[-1], (0, 0))
        assert subprocess.run(probe, check=False).returncode == 1


if __name__ == "__main__":
    chart.provide()
    with tempfile.TemporaryDirectory() as scratch:
        check_mirror(Path(scratch))
        check_sink(Path(scratch))
    print("chart: a mirror's file is valid, and a sink logs in, writes and passes its probe")

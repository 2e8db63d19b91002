"""Patroni keeps its PostgreSQL primary when Corewheel's leader dies, and promotes the standby when the primary dies. Needs root."""

import contextlib
import glob
import json
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

from judge.etcd import Etcd, b64, replicated
from judge.polling import wait_for
from judge.ports import LOOPBACK, reserve_ports
from judge.process import process
from judge.program import COREWHEEL
from judge.replica_set import use_default_elections
from judge.suite import run_functions

TIMEOUT_S = 180
BIN = Path(max(glob.glob("/usr/lib/postgresql/*/bin/postgres"))).parent


@contextlib.contextmanager
def patroni(name: str, endpoints: list[str]) -> Iterator[int]:
    """Yields the PostgreSQL port. Leaving the block crashes both programs, so the leader key can only expire."""
    port = reserve_ports()
    with tempfile.TemporaryDirectory() as directory:
        shutil.chown(directory, "postgres")
        config = {
            "scope": "test",
            "name": name,
            "restapi": dict.fromkeys(["listen", "connect_address"], f"{LOOPBACK}:{port + 1}"),
            "etcd3": {"hosts": endpoints, "username": "patroni", "password": "pw"},
            "bootstrap": {"dcs": {"ttl": 25, "loop_wait": 2, "retry_timeout": 10}, "initdb": ["no-sync", {"auth": "trust"}]},
            "watchdog": {"mode": "off"},
            "postgresql": {
                **dict.fromkeys(["listen", "connect_address"], f"{LOOPBACK}:{port}"),
                "data_dir": f"{directory}/data",
                "bin_dir": str(BIN),
                "pgpass": f"{directory}/pgpass",
                "basebackup": [{"checkpoint": "fast"}, "no-sync"],
                "parameters": {"unix_socket_directories": directory},
                "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator", "password": "pw"}},
            },
        }
        Path(directory, "patroni.yml").write_text(json.dumps(config))
        try:
            with process(["patroni", "patroni.yml"], user="postgres", cwd=directory, env={"PATH": "/usr/bin:/bin", "HOME": directory}):
                yield port
        finally:
            subprocess.run([BIN / "pg_ctl", "stop", "-s", "-m", "immediate", "-D", "data"], user="postgres", cwd=directory, check=False)


def expect(port: int, query: str, result: str) -> None:
    command = [str(BIN / "psql"), "-XAt", "-h", LOOPBACK, "-p", str(port), "-U", "postgres", "-c", query]
    wait_for(query, lambda: subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip() == result, TIMEOUT_S)


def patroni_fails_over() -> None:
    with replicated(COREWHEEL) as cluster, contextlib.ExitStack() as first_host:
        cluster.call("ACL", "SETUSER", "patroni", "on", ">pw", "~/service/*", "+@read", "+@write")
        endpoints = [f"{LOOPBACK}:{node.spare_port}" for node in cluster.nodes]
        primary = first_host.enter_context(patroni("first", endpoints))
        expect(primary, "CREATE TABLE t AS SELECT 1", "SELECT 1")
        with patroni("second", endpoints) as standby:
            expect(standby, "SELECT count(*), pg_is_in_recovery() FROM t", "1|t")
            etcd = Etcd(cluster.followers()[0].spare_port)
            owner = etcd.call("kv/range", key=b"/service/test/leader")["kvs"]
            cluster.leader().kill()
            with contextlib.closing(etcd.watch(key=b"/service/test/status")) as status:
                expect(primary, "INSERT INTO t VALUES (2)", "INSERT 0 1")
                # The primary publishes its new WAL position through the new leader.
                status.events(1)
            assert etcd.call("kv/range", key=b"/service/test/leader")["kvs"] == owner
            expect(standby, "SELECT count(*), pg_is_in_recovery() FROM t", "2|t")

            with contextlib.closing(etcd.watch(key=b"/service/test/leader")) as leadership:
                first_host.close()
                assert [event["kv"].get("value") for event in leadership.events(2)] == [None, b64(b"second")]
            expect(standby, "INSERT INTO t SELECT * FROM t", "INSERT 0 2")


if __name__ == "__main__":
    use_default_elections()
    run_functions([patroni_fails_over])

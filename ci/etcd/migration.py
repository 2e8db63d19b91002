"""`corewheel import etcd://` from a real etcd: exact keys and revisions, following, failures and the cut-over."""

import contextlib
import os
import random
import subprocess
import tempfile
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from judge.etcd import Etcd, EtcdError, prefix, reference, replicated, revision, standalone
from judge.polling import TIMEOUT_S, wait_for
from judge.ports import LOOPBACK, reserve_ports
from judge.process import process
from judge.program import COREWHEEL
from judge.suite import run_functions, with_fixture
from judge.threads import CheckedThread
from kubernetes.control_plane import issue_certificate

EVERYTHING = {"key": b"\0", "range_end": b"\0"}


def command(source: Etcd, port: int, *flags: str, user: str = "") -> list[str]:
    return [COREWHEEL, "import", f"etcd://{user}{LOOPBACK}:{source.port}", "--to", f"{LOOPBACK}:{port}", *flags]


def run(arguments: list[str], status: int = 0, **variables: str) -> str:
    done = subprocess.run(arguments, capture_output=True, text=True, check=False, timeout=600, env=os.environ | variables)
    assert done.returncode == status, done
    return done.stdout + done.stderr


def state(etcd: Etcd, **fields: object) -> Any:
    return etcd.call("kv/range", **EVERYTHING, **fields).get("kvs", [])


def current(etcd: Etcd) -> int:
    return revision(etcd.call("kv/range", key=b"\0"))


def leases(etcd: Etcd) -> dict[str, str]:
    ids = [lease["ID"] for lease in etcd.call("lease/leases").get("leases", [])]
    # A lease that has expired since it was listed has no TTL.
    return {lease: ttl for lease in ids if (ttl := etcd.call("lease/timetolive", ID=lease).get("grantedTTL"))}


def error_of(etcd: Etcd, path: str, **fields: object) -> str:
    try:
        return f"no error: {etcd.call(path, **fields)}"
    except EtcdError as error:
        return str(error.args[1])


def fill(etcd: Etcd, name: bytes, count: int) -> None:
    for first in range(0, count, 100):
        etcd.call("kv/txn", success=[{"request_put": {"key": b"%s%d" % (name, key)}} for key in range(first, first + 100)])


@contextlib.contextmanager
def following(source: Etcd, port: int) -> Iterator[None]:
    with process(command(source, port, "--follow")) as importer:
        yield
        importer.terminate()
        assert importer.wait(TIMEOUT_S) == 4


@contextlib.contextmanager
def writing(etcd: Etcd) -> Iterator[None]:
    stop, rng = threading.Event(), random.Random(1)

    def write() -> None:
        held = [etcd.grant()]
        while not stop.wait(0.005):
            key, choice = b"/k/%d" % rng.randrange(40), rng.randrange(20)
            if choice == 0:
                etcd.call("lease/revoke", ID=held.pop(0))
                held.append(etcd.grant(600 + rng.randrange(9)))
            elif choice < 4:
                etcd.call("kv/deleterange", **prefix(key))
            else:
                etcd.put(key, rng.randbytes(20), lease=held[0] if choice < 8 else 0)

    writer = CheckedThread(target=write)
    writer.start()
    try:
        yield
    finally:
        stop.set()
        writer.join()


def a_busy_source_is_followed_across_a_failover(source: Etcd) -> None:
    with replicated(COREWHEEL) as cluster:
        entry, other = cluster.followers()
        target = Etcd(other.spare_port)

        def catch_up(revisions: int) -> None:
            goal = current(source) + revisions
            wait_for(f"revision {goal}", lambda: current(target) >= goal, 300)

        with writing(source), following(source, entry.port):
            catch_up(50)
            assert "read-only" in error_of(target, "kv/put", key=b"early")
            cluster.leader().kill()
            cluster.leader()
            catch_up(50)
        before = current(source)
        keyless, expiring = source.grant(900), source.grant(5)
        source.put(b"/expiring", lease=expiring)
        run(command(source, entry.port))
        last = current(source)
        assert state(target, revision=before + 1) == state(source, revision=before + 1)
        assert leases(target).items() >= leases(source).items() and leases(target)[keyless] == "900"
        watches = [etcd.start("watch", create_request={**EVERYTHING, "start_revision": before - 20}) for etcd in (source, target)]
        assert watches[0].events(20)[:20] == watches[1].events(20)[:20]
        wait_for("the imported lease to expire", lambda: target.count(b"/expiring") == 0)
        assert target.put(b"new") > last
        assert "needs an empty namespace" in run(command(source, entry.port), 1)


def large_revisions_and_compactions_are_survived(source: Etcd) -> None:
    with standalone(COREWHEEL) as (server, target):
        fill(source, b"/many/", 10_100)
        source.put(b"/large", b"x" * 1_400_000)
        with following(source, server.port):
            wait_for("the copy", lambda: target.count(b"/many/") == 10_100, 300)
            source.call("kv/deleterange", **prefix(b"/many/"))
            goal = source.put(b"/after")
            wait_for("the large delete", lambda: current(target) == goal, 300)
        source.call("kv/deleterange", key=b"/after")
        source.call("kv/compaction", revision=source.put(b"/later"))
        source.call("kv/compaction", revision=source.put(b"/later"))
        assert "copying all keys again" in run(command(source, server.port))
        assert state(target) == state(source) and current(target) == current(source) + 1


def credentials_and_quotas_apply(source: Etcd) -> None:
    source.put(b"/large", b"x" * 1_400_000)
    source.call("auth/user/add", name="root", password="secret")
    source.call("auth/role/add", name="root")
    source.call("auth/user/grant", user="root", role="root")
    source.call("auth/enable")
    with standalone(COREWHEEL) as (server, default), server.client() as client:
        arguments = command(source, server.port, "--namespace", "tenant", user="root@")
        assert "no namespace tenant" in run(arguments, 1, COREWHEEL_FROM_PASSWORD="secret")
        client.call("NAMESPACE", "CREATE", "tenant", "max-memory", "1mb")
        assert "user name is empty" in run(command(source, server.port), 1)
        assert "authentication failed" in run(arguments, 1, COREWHEEL_FROM_PASSWORD="wrong")
        assert "OOM" in run(arguments, 1, COREWHEEL_FROM_PASSWORD="secret")
        assert client.call("NAMESPACE", "CONFIG", "tenant", "max-memory", "100mb") == b"OK"
        run(arguments, COREWHEEL_FROM_PASSWORD="secret")
        assert state(Etcd(default.port, namespace="tenant")) == state(source.login("root", "secret")) and not state(default)


def tls_mistakes_are_explained() -> None:
    with tempfile.TemporaryDirectory() as directory, standalone(COREWHEEL) as (server, target):
        issue_certificate(Path(directory), f"IP:{LOOPBACK}")
        authority, cert, key = (f"{directory}/{name}" for name in ("ca.crt", "tls.crt", "tls.key"))
        port = reserve_ports()
        address, peer = f"{LOOPBACK}:{port}", f"http://{LOOPBACK}:{port + 1}"
        etcd = f"""etcd --data-dir {directory}/data --listen-client-urls https://{address} --advertise-client-urls https://{address}
            --listen-peer-urls {peer} --initial-advertise-peer-urls {peer} --initial-cluster default={peer}
            --cert-file {cert} --key-file {key} --trusted-ca-file {authority} --client-cert-auth"""
        trust, identity = ["--cacert", authority], ["--cert", cert, "--key", key]

        def importing(scheme: str, *flags: str) -> list[str]:
            return [COREWHEEL, "import", f"{scheme}://{address}", "--to", f"{LOOPBACK}:{server.port}", *flags]

        with process(etcd.split()):
            put = ["etcdctl", "--endpoints", address, *trust, *identity, "put", "/key", "value"]
            wait_for("etcd", lambda: subprocess.run(put, capture_output=True, check=False).returncode == 0)
            assert "write etcd:// or etcds://" in run(importing("https"), 2)
            assert "TLS options require etcds://" in run(importing("etcd", *trust), 2)
            assert "write etcds://" in run(importing("etcd"), 1)
            assert "pass --cert and --key" in run(importing("etcds", *trust), 1)
            run(importing("etcds", *trust, *identity))
        assert target.count(b"/key") == 1


@contextlib.contextmanager
def new_source() -> Iterator[Etcd]:
    with reference() as members:
        [source] = members.values()
        yield source


if __name__ == "__main__":
    cases = [a_busy_source_is_followed_across_a_failover, large_revisions_and_compactions_are_survived, credentials_and_quotas_apply]
    run_functions([*with_fixture(new_source, cases), tls_mistakes_are_explained])

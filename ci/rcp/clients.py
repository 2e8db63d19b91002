"""Runs rstmdb-cli and the rstmdb Python client, with TLS and a bearer token, against every node of a replica set."""

import asyncio
import json
import subprocess
import tempfile
from pathlib import Path

from rstmdb import Client, ServerError  # type: ignore[import-not-found]

from judge.polling import TIMEOUT_S, wait_for
from judge.ports import LOOPBACK
from judge.process import process
from judge.program import COREWHEEL
from judge.rcp import SWITCH, replicated
from judge.suite import run_functions


def check_cli(port: int, token: str, certificate: Path, role: str) -> None:
    program = ["rstmdb-cli", "-s", f"{LOOPBACK}:{port}", "--tls", "--ca-cert", str(certificate), "-t", token]

    def expect(line: str, text: str, succeeds: bool = True) -> None:
        done = subprocess.run(program + line.split(), capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
        assert (done.returncode == 0) == succeeds and text in done.stdout + done.stderr, (line, done.stdout, done.stderr)

    def watch(line: str) -> None:
        output = certificate.with_name("events")
        with output.open("w") as file, process(program + line.split(), stdout=file):

            def has_event() -> bool:
                expect("apply-event -i lamp -e FLIP", "FLIP")
                return "FLIP" in output.read_text()

            wait_for(line, has_event)

    expect("ping", "PONG")
    expect("info", "corewheel")
    expect("replication-status", role)
    expect(f"put-machine -n switch -v 1 {json.dumps(SWITCH, separators=(',', ':'))}", "switch")
    expect("get-machine -n switch -v 1", "FLIP")
    expect("list-machines", "switch")
    expect('create-instance -m switch -V 1 -i lamp -c {"watts":40}', "off")
    expect('apply-event -i lamp -e FLIP -p {"room":"hall"} --expected-state off', "FLIP")
    expect("apply-event -i lamp -e FLIP --expected-state off", "conflict", succeeds=False)
    expect("get-instance lamp", "hall")
    watch("watch-instance lamp")
    watch("watch-all --machines switch --to-states on")
    expect("unwatch sub-9", "sub-9")
    expect("wal-read -f 0", "apply_event")
    expect("compact -f", "Snapshots")
    expect("delete-instance lamp", "lamp")
    expect("get-instance lamp", "not found", succeeds=False)
    expect("flush-all", "1")


async def check_python(port: int, token: str, certificate: Path) -> None:
    async with Client(LOOPBACK, port, token=token, ca_cert=str(certificate)) as client:
        assert await client.ping() and "watch" in (await client.info())["features"]
        stored = await client.put_machine("switch", 1, SWITCH)
        assert stored.created and stored.stored_checksum == (await client.get_machine("switch", 1)).checksum
        assert (await client.list_machines())[0]["versions"] == [1]
        lamp = (await client.create_instance("switch", 1, initial_ctx={"watts": 40})).instance_id
        watches = {(await client.watch_instance(lamp)).subscription_id, (await client.watch_all(events=["FLIP"])).subscription_id}
        first, second = await asyncio.gather(*(client.apply_event(lamp, "FLIP", {"room": "hall"}, idempotency_key="k") for _ in range(2)))
        assert first == second and (await client.get_instance(lamp)).ctx == {"watts": 40, "room": "hall"}
        while watches:
            event = await asyncio.wait_for(anext(client.events()), TIMEOUT_S)
            watches.remove(event.subscription_id)
            assert event.wal_offset == first.wal_offset and (await client.unwatch(event.subscription_id)).removed
        [error] = await asyncio.gather(client.apply_event(lamp, "BREAK"), return_exceptions=True)
        assert isinstance(error, ServerError) and error.code == "INVALID_TRANSITION", error
        assert [instance.id for instance in (await client.list_instances(state="on")).instances] == [lamp]
        assert (await client.wal_read(first.wal_offset))["records"][0]["entry"]["event"] == "FLIP"
        assert (await client.wal_stats()).latest_offset == first.wal_offset + 1
        assert "snapshots_created" in await client.compact()
        assert (await client.delete_instance(lamp))["deleted"] and (await client.flush_all()).machines_removed == 1


def rstmdb_clients_work() -> None:
    with tempfile.TemporaryDirectory() as directory:
        certificate, key = Path(directory, "cert.pem"), Path(directory, "key.pem")
        openssl = f"""openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test -out {certificate} -keyout {key}
            -addext subjectAltName=IP:{LOOPBACK} -addext basicConstraints=critical,CA:FALSE"""
        subprocess.run(openssl.split(), capture_output=True, check=True)
        flags = f"--tls-cert-file {certificate} --tls-key-file {key} --tls-auth-clients no".split()
        with replicated(COREWHEEL, *flags) as cluster:
            cluster.call("SM.CONFIG", "ALLOWFLUSH", 1)
            cluster.call("ACL", "SETUSER", "app", "on", "+@all", "~*")
            token = cluster.call("ACL", "ADDTOKEN", "app", "test").decode()
            cluster.call("ACL", "SETUSER", "default", "resetkeys")
            for node in cluster.nodes:
                check_cli(node.spare_port, token, certificate, "primary" if node is cluster.leader() else "replica")
                asyncio.run(check_python(node.spare_port, token, certificate))
            cluster.verify()


if __name__ == "__main__":
    run_functions([rstmdb_clients_work])

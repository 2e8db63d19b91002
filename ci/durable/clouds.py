"""Backups, copies and discovery through local stand-ins for S3 (moto), Azure (Azurite, on PATH) and Google Cloud Storage."""

import base64
import contextlib
import json
import os
import random
import socket
import subprocess
import tempfile
import unittest
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

from azure.storage.blob import BlobServiceClient

from durable.stores import S3, Bucket, environment
from judge.gcs import BUCKET, gcs
from judge.polling import wait_for
from judge.ports import LOOPBACK, reserve_ports
from judge.process import process
from judge.program import COREWHEEL
from judge.replica_set import ReplicaSet
from judge.server import Server
from judge.sharded import ShardedCluster
from judge.suite import run_classes

AZURE_KEY = base64.b64encode(b"a key for the stand-in").decode()
# It does not compress, and needs two parts.
LARGE = random.Random(1).randbytes(9 << 20)


@contextlib.contextmanager
def azurite() -> Iterator[dict[str, str]]:
    port = reserve_ports()
    command = f"azurite-blob --blobHost {LOOPBACK} --blobPort {port} --inMemoryPersistence --disableTelemetry --skipApiVersionCheck -s"
    with process(command.split(), env=dict(os.environ, AZURITE_ACCOUNTS=f"account:{AZURE_KEY}")):
        wait_for("Azurite", lambda: socket.create_connection((LOOPBACK, port)), 300).close()
        url = f"http://{LOOPBACK}:{port}/account"
        BlobServiceClient(url, {"account_name": "account", "account_key": AZURE_KEY}).create_container(BUCKET)
        account = {"AZURE_STORAGE_ACCOUNT_NAME": "account", "AZURE_STORAGE_ACCOUNT_KEY": AZURE_KEY}
        yield {**account, "AZURE_STORAGE_ENDPOINT": url, "AZURE_ALLOW_HTTP": "true"}


def run(*arguments: object, fails: bool = False, **variables: str) -> str:
    command = [COREWHEEL, *map(str, arguments)]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=600, env=os.environ | variables)
    assert (done.returncode != 0) == fails and "cannot be locked" not in done.stderr, done
    return done.stderr if fails else done.stdout


def backups(store: object) -> list[str]:
    return [json.loads(line)["id"] for line in run("backup", "list", "--json", "--from", store).splitlines()]


class Clouds(unittest.TestCase):
    @classmethod
    def setUpClass(cls) -> None:
        s3 = cls.enterClassContext(S3())
        Bucket(s3, BUCKET, "")
        variables = environment(s3.port) | cls.enterClassContext(gcs()) | cls.enterClassContext(azurite())
        cls.enterClassContext(mock.patch.dict(os.environ, variables))

    def setUp(self) -> None:
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))

    def serve(self, name: str, *flags: str) -> Server:
        return Server([COREWHEEL, "server"], extra=["--dir", str(self.root / name), *flags])

    def restored(self, store: object, *keys: str) -> object:
        name = f"restored{len(list(self.root.iterdir()))}"
        run("restore", "--from", store, "--dir", self.root / name)
        with self.serve(name) as server, server.client() as client:
            wait_for("the data", lambda: isinstance(client.call("DBSIZE"), int))
            return client.call("MGET", *keys)

    def test_backups_pass_through_every_kind_of_store(self) -> None:
        stores = [f"gs://{BUCKET}/chain", f"az://{BUCKET}/chain", f"s3://{BUCKET}/chain", str(self.root / "copy")]
        with self.serve("data") as server, server.client() as client:
            for key, value in (("large", LARGE), ("small", b"1")):
                client.call("SET", key, value)
                client.call("SAVE")
                created = run("backup", "create", "--dir", self.root / "data", "--to", stores[0]).strip()
                for source, target in zip(stores, stores[1:], strict=False):
                    self.assertEqual(run("backup", "copy", "--from", source, "--to", target).split(), [created, "copied"])
            run("backup", "create", "--dir", self.root / "data", "--to", stores[1])
        for store in stores:
            run("backup", "prune", "--from", store, "--keep", 1)
            run("backup", "verify", "--from", store, "--checksums-only")
            self.assertEqual((len(backups(store)), self.restored(store, "large", "small") == [LARGE, b"1"]), (1, True))

    def test_a_copy_follows_an_archive_and_leaves_out_damage(self) -> None:
        archive, copy = self.root / "archive", f"az://{BUCKET}/archive"
        with self.serve("data", "--archive", str(archive), "--archive-every-s", "1") as server, server.client() as client:
            for value in (b"1", b"2"):
                client.call("SET", "key", value)

                def is_copied(value: bytes = value) -> bool:
                    run("backup", "copy", "--from", archive, "--to", copy)
                    return self.restored(copy, "key") == [value]

                wait_for("an upload", lambda: archive.exists() and backups(archive))
                wait_for("the write in the copy", is_copied)
        self.assertIn("is a data directory", run("backup", "copy", "--from", archive, "--to", self.root / "data", fails=True))
        damaged = max(archive.rglob("*.zst"), key=lambda path: path.stat().st_mtime)
        damaged.write_bytes(damaged.read_bytes()[::-1])
        self.assertIn("checksum mismatch", run("backup", "copy", "--from", archive, "--to", self.root / "second", fails=True))
        self.assertEqual(backups(self.root / "second"), [])

    def test_a_cluster_backup_is_copied_whole(self) -> None:
        store, copy = f"gs://{BUCKET}/cluster", self.root / "copy"
        with ShardedCluster(COREWHEEL, 2, 1, flags=["--backup-to", store]) as cluster:
            run("cluster", "backup", "-p", cluster.groups["main"].leader().port)
        run("backup", "copy", "--from", store, "--to", copy)
        self.assertEqual(run("backup", "list", "--from", copy), run("backup", "list", "--from", store))
        run("restore", "--cluster", "--from", copy, "--dir", self.root / "restored")

    def test_errors_name_their_cause(self) -> None:
        wrong_key = base64.b64encode(b"another key").decode()
        for store, variables, cause in [
            ("gs://absent", {}, "there is no bucket absent"),
            ("az://absent", {}, "there is no bucket absent"),
            (f"az://{BUCKET}", {"AZURE_STORAGE_ACCOUNT_KEY": wrong_key}, "failed to authenticate"),
            (f"az://{BUCKET}", {"AZURE_ALLOW_HTTP": "false"}, "set AZURE_ALLOW_HTTP=true"),
            (f"gs://{BUCKET}", {"GOOGLE_READ_TIMEOUT": "soon"}, "invalid GOOGLE_READ_TIMEOUT"),
        ]:
            self.assertIn(cause, run("backup", "list", "--from", store, fails=True, **variables))

    def test_nodes_find_each_other_through_a_bucket(self) -> None:
        for scheme in ("s3", "az"):
            cluster, url = ReplicaSet(COREWHEEL), f"{scheme}://{BUCKET}/peers"
            for node in cluster.nodes:
                node.discovery = ["--peers", url, "--peers-expected", "3"]
            with cluster:
                cluster.call("SET", "key", scheme)
                later = cluster.create()
                later.discovery = ["--join", url]
                later.start()
                cluster.wait_healthy()
                self.assertEqual(len(later.status()["members"]), 4)
                cluster.verify()
        flags = ["--dir", self.root / "data", "--peer-listen", f"{LOOPBACK}:{reserve_ports()}", "--peers", f"s3://{BUCKET}/peers"]
        self.assertIn("requires --peers-expected", run("server", *flags, fails=True))


if __name__ == "__main__":
    run_classes()

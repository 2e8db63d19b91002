"""Certificates reload when their files change, and their expiry shows in INFO, the metrics, `status` and `doctor`."""

import json
import shutil
import socket
import ssl
import subprocess
import tempfile
import time
import unittest
import urllib.request
from pathlib import Path
from typing import Any

from judge import resp
from judge.polling import wait_for
from judge.program import COREWHEEL
from judge.replica_set import ReplicaSet
from judge.server import Server, free_port
from judge.suite import run_classes

DAY_S = 86_400


class Certificates(unittest.TestCase):
    def setUp(self) -> None:
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.port = free_port(4)
        self.openssl("req -x509 -days 400 -subj /CN=ca -keyout ca.key -out ca.crt", has_new_key=True)
        (self.folder / "names").write_text("subjectAltName=IP:127.0.0.1")

    def openssl(self, arguments: str, *, has_new_key: bool = False) -> None:
        key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes" if has_new_key else ""
        subprocess.run(["openssl", *arguments.split(), *key.split()], cwd=self.folder, check=True, capture_output=True)

    def issue(self, name: str, days: int) -> None:
        """Creates a directory with a certificate and its key, and points the link `current` at it, as Kubernetes does."""
        (self.folder / name).mkdir()
        self.openssl(f"req -subj /CN={name} -keyout {name}/key -out request", has_new_key=True)
        self.openssl(f"x509 -req -in request -CA ca.crt -CAkey ca.key -extfile names -days {days} -out {name}/cert")
        (self.folder / "next").symlink_to(name)
        (self.folder / "next").rename(self.folder / "current")

    def start(self, prefix: str, *flags: str) -> None:
        files = [f"--{prefix}-{kind}-file={self.folder}/current/{kind}" for kind in ("cert", "key")]
        extra = [*files, "--http-port", str(self.port + 1), "--grpc-port", "off", *flags]
        self.server = self.enterContext(Server([COREWHEEL, "server"], port=self.port, extra=extra))

    def days_left(self) -> dict[str, int]:
        with self.server.client() as client:
            fields = resp.info(client, "server")
        rows = [dict(pair.split("=") for pair in row.split(",")) for name, row in fields.items() if name.startswith("certificate")]
        return {row["setting"]: round((int(row["expires_at"]) - time.time()) / DAY_S) for row in rows}

    def served_name(self, port: int) -> str:
        context = ssl.create_default_context(cafile=self.folder / "ca.crt")
        with socket.create_connection(("127.0.0.1", port), 60) as plain, context.wrap_socket(plain, server_hostname="127.0.0.1") as tls:
            certificate: Any = tls.getpeercert()
            return str(certificate["subject"][0][0][1])

    def run_tool(self, *words: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run([COREWHEEL, *words, "-p", str(self.port)], capture_output=True, text=True, timeout=120, check=False)

    def test_renewed_files_are_loaded_and_broken_ones_are_not(self) -> None:
        self.issue("first", 3)
        tls_port = self.port + 2
        audit = self.folder / "audit"
        self.start("tls", "--tls-port", str(tls_port), "--audit-log", str(audit))
        wait_for("the expiry time", lambda: self.days_left() == {"tls-cert-file": 3})
        self.assertEqual(self.served_name(tls_port), "first")
        self.assertIn("the certificate in tls-cert-file expires in 2 days", self.run_tool("doctor").stdout)

        self.issue("second", 90)
        wait_for("the reload", lambda: self.days_left() == {"tls-cert-file": 90})
        self.assertEqual(self.served_name(tls_port), "second")
        events = wait_for("the audit event", lambda: [line for line in audit.read_text().splitlines() if "tls-cert-file" in line])
        self.assertEqual({json.loads(line)["from"] for line in events}, {"a changed file"})

        def is_served_over_https() -> bool:
            try:
                return self.served_name(self.port + 1) == "second"
            except OSError:
                return False

        wait_for("the gateway's reload", is_served_over_https)
        with urllib.request.urlopen(f"http://127.0.0.1:{self.port + 1}/metrics", timeout=60) as response:
            series = dict(line.rsplit(" ", 1) for line in response.read().decode().splitlines() if not line.startswith("#"))
        expiry_s = float(series['corewheel_certificate_expiry_time_seconds{setting="tls-cert-file"}'])
        self.assertEqual(round((expiry_s - time.time()) / DAY_S), 90)

        shutil.copy(self.folder / "first/cert", self.folder / "second/cert")
        wait_for("the refusal", lambda: "does not match the private key" in self.server.log())
        self.assertEqual((self.served_name(tls_port), self.days_left()), ("second", {"tls-cert-file": 90}))

    def test_an_expired_peer_certificate_fails_the_health_checks(self) -> None:
        self.issue("first", 90)
        member = ["--dir", str(self.folder / "data"), "--peer-listen", f"127.0.0.1:{self.port + 3}"]
        self.start("peer-tls", *member, f"--peer-tls-ca-cert-file={self.folder}/ca.crt")
        wait_for("the expiry times", lambda: self.days_left() == {"peer-tls-cert-file": 90, "peer-tls-ca-cert-file": 400})
        self.assertNotIn("certificate", self.run_tool("status").stdout)

        self.issue("expired", -1)
        wait_for("the new file to be read", lambda: self.days_left()["peer-tls-cert-file"] == -1)
        for tool in ("status", "doctor", "cluster status"):
            done = self.run_tool(*tool.split())
            self.assertEqual(done.returncode, 1, done)
            self.assertIn("the certificate in peer-tls-cert-file has expired", done.stdout)

    def test_members_report_the_expired_certificate_of_another(self) -> None:
        self.issue("expired", -1)
        cluster = ReplicaSet(COREWHEEL, 2)
        healthy, expired = cluster.nodes
        expired.flags += [f"--tls-{kind}-file={self.folder}/current/{kind}" for kind in ("cert", "key")]
        expired.flags += ["--tls-port", str(expired.spare_port)]
        self.port = healthy.port
        with cluster:
            problem = f"Problem: a certificate of the member at {expired.peer_address} has expired"
            wait_for("the report", lambda: problem in self.run_tool("cluster", "status").stdout)

    def test_a_private_key_is_not_taken_for_a_password(self) -> None:
        for flag in ("--requirepass-file", "--masterauth-file"):
            command = [COREWHEEL, "config", "check", flag, str(self.folder / "ca.key")]
            done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
            self.assertNotEqual(done.returncode, 0)
            self.assertIn("this is a PEM file", done.stderr)


if __name__ == "__main__":
    run_classes()

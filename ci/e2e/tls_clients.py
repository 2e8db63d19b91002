"""TLS in the command-line tools, REPLICAOF and MIGRATE, against Corewheel and Redis."""

import json
import os
import shlex
import subprocess
import tempfile
import unittest
from pathlib import Path

from judge.polling import wait_for
from judge.program import COREWHEEL, run_tool
from judge.resp import info
from judge.server import Server, free_port
from judge.suite import run_classes

REDIS = os.path.abspath(os.environ["REDIS7_SERVER"])
MUTUAL = "--cacert ca.crt --cert good.crt --key good.key"
LARGE = bytes(range(256)) * 4096


def make_certificates() -> None:
    def openssl(arguments: str) -> None:
        subprocess.run(["openssl", *arguments.split()], check=True, capture_output=True)

    def request(name: str, output: str, curve: str = "P-256") -> None:
        openssl(f"req -newkey ec -pkeyopt ec_paramgen_curve:{curve} -nodes -subj /CN={name} -keyout {name}.key {output}")

    Path("local.ext").write_text("subjectAltName=DNS:localhost,IP:127.0.0.1")
    Path("other.ext").write_text("subjectAltName=DNS:other.example")
    for name in ("ca", "self"):
        request(name, f"-x509 -out {name}.crt")
    for name, curve, names in (("good", "P-256", "local"), ("other", "P-256", "other"), ("p521", "P-521", "local")):
        request(name, "-out request", curve)
        openssl(f"x509 -req -in request -CA ca.crt -CAkey ca.key -extfile {names}.ext -out {name}.crt")
    request("expired", "-out request")
    openssl("x509 -req -in request -CA ca.crt -CAkey ca.key -extfile local.ext -days -1 -out expired.crt")
    request("v1", "-out request")
    openssl("x509 -req -in request -CA ca.crt -CAkey ca.key -out v1.crt")
    openssl("pkey -in good.key -aes128 -passout pass:secret -out encrypted.key")


def run(arguments: str, status: int = 0) -> str:
    return run_tool(*shlex.split(arguments), status=status, timeout_s=60)


class TlsClients(unittest.TestCase):
    def start(self, cert: str = "good", *, redis: bool = False, flags: str = "") -> tuple[Server, int]:
        """Returns a server and its TLS port, which requires a client certificate. HTTPS is on the next port."""
        port = free_port(3)
        extra = ["--tls-port", str(port + 1), *flags.split()]
        for flag, file in (("cert", f"{cert}.crt"), ("key", f"{cert}.key"), ("ca-cert", "ca.crt")):
            extra += [f"--tls-{flag}-file", os.path.abspath(file)]
        extra += ["--repl-diskless-sync-delay", "0"] if redis else ["--http-port", str(port + 2)]
        return self.enterContext(Server([REDIS] if redis else [COREWHEEL, "server"], port=port, extra=extra)), port + 1

    def test_tools(self) -> None:
        for redis, flags in ((False, ""), (True, "--tls-protocols TLSv1.2")):
            _, port = self.start(redis=redis, flags=flags)
            self.assertEqual(run(f"cli -u rediss://localhost:{port}/2 {MUTUAL} SET k v"), "OK\n")
            self.assertEqual(run(f"cli --tls -p {port} -n 2 {MUTUAL} -r 2 GET k"), "v\nv\n")
            self.assertEqual(json.loads(run(f"status --tls -p {port} {MUTUAL} -o json"))["keys"], 1)
            self.assertIn("access", run(f"doctor --tls -p {port} {MUTUAL}"))
            for io in ("auto", "epoll"):
                load = "--load --keys 20 -s 1-70k --closed -n 200 -c 3 -P 4 --warmup 0 --verify=100% --cpus none"
                run(f"bench -u rediss://127.0.0.1:{port} {MUTUAL} {load} --io {io} --json result.json")
                result = json.loads(Path("result.json").read_text())
                self.assertEqual((result["total"]["ops"], result["errors"]["count"], result["settings"]["tls"]), (200, 0, True))

    def test_verification(self) -> None:
        server, port = self.start("other")
        admin = self.enterContext(server.client())
        cli = f"cli --tls -p {port} --cert good.crt --key good.key"
        self.assertIn("not valid for name", run(f"{cli} --cacert ca.crt PING", 6))
        self.assertIn("trusted CA", run(f"{cli} --cacert self.crt --no-verify-hostname PING", 6))
        for flags in ("--cacert ca.crt --sni other.example", "--cacert ca.crt --no-verify-hostname", "--insecure"):
            self.assertEqual(run(f"{cli} {flags} PING"), "PONG\n")
        self.assertIn("requires a client certificate", run(f"cli --tls --insecure -p {port} PING", 6))
        self.assertIn("requires TLS", run(f"status -p {port}", 6))
        diff = f"config diff --running rediss://localhost:{port} {MUTUAL} --sni other.example"
        self.assertIn(f"tls-port: {port} now", run(diff, 1))
        self.assertIn("require --tls", run(f"cli -p {server.port} --cacert ca.crt PING", 2))
        admin.call("CONFIG", "SET", "tls-cert-file", "self.crt", "tls-key-file", "self.key")
        self.assertEqual(run(f"{cli} --cacert self.crt PING"), "PONG\n")
        self.assertIn("self-signed", run(f"{cli} --cacert ca.crt PING", 6))
        admin.call("CONFIG", "SET", "tls-cert-file", "expired.crt", "tls-key-file", "expired.key")
        self.assertIn("Expired", run(f"{cli} --cacert expired.crt PING", 6))

    def test_unsupported_certificates(self) -> None:
        for cert, key, reason in (
            ("v1", "v1", "X.509 version 1"),
            ("p521", "p521", "P-521"),
            ("good", "encrypted", "encrypted private keys"),
            ("good", "other", "does not match"),
        ):
            self.assertIn(reason, run(f"server --port 0 --tls-cert-file {cert}.crt --tls-key-file {key}.key", 2))
        self.check_rejected_peer("v1", "X.509 version 1")
        self.check_rejected_peer("p521", "P-521")

    def check_rejected_peer(self, cert: str, reason: str) -> None:
        _, port = self.start(cert, redis=True)
        self.assertIn(reason, run(f"cli --tls -p {port} {MUTUAL} PING", 6))
        server, port = self.start()
        self.assertIn(reason, run(f"cli --tls -p {port} --cacert ca.crt --cert {cert}.crt --key {cert}.key PING", 2))
        for each in (port, port + 1):
            command = f"openssl s_client -quiet -connect 127.0.0.1:{each} -cert {cert}.crt -key {cert}.key"
            subprocess.run(command.split(), input=b"", capture_output=True, timeout=30, check=False)
        wait_for("both errors in the log", lambda: server.log().count(reason) == 2, 30, ignoring=())

    def test_import_and_export(self) -> None:
        (source, source_port), (target, port) = self.start(redis=True), self.start()
        self.enterContext(source.client()).call("SET", "large", LARGE)
        client = self.enterContext(target.client())
        run(f"export rdb out.rdb --from rediss://localhost:{source_port} {MUTUAL}")
        for arguments in (
            f"out.rdb --tls --to 127.0.0.1:{port}",
            f"rediss://localhost:{source_port} --to 127.0.0.1:{target.port}",
            f"redis://127.0.0.1:{source.port} --to rediss://localhost:{port}",
        ):
            run(f"import {arguments} {MUTUAL}")
            self.assertEqual(client.call("GETDEL", "large"), LARGE)

    def test_replica_of_redis(self) -> None:
        self.check_replication(*self.start("other", redis=True))

    def test_replica_of_corewheel(self) -> None:
        self.check_replication(*self.start("other"))

    def check_replication(self, server: Server, port: int) -> None:
        follower, follower_port = self.start(flags="--set tls-replication=yes")
        primary, replica = self.enterContext(server.client()), self.enterContext(follower.client())
        primary.call("SET", "before", LARGE)
        replica.call("REPLICAOF", "127.0.0.1", port)
        wait_for("the name mismatch", lambda: "not valid for name" in info(replica).get("master_link_trouble", ""), 30, ignoring=())
        replica.call("CONFIG", "SET", "tls-verify-hostname", "no")
        wait_for("the full sync", lambda: replica.call("GET", "before") == LARGE, 30, ignoring=())
        primary.call("SET", "after", LARGE)
        wait_for("the replicated write", lambda: replica.call("GET", "after") == LARGE, 30, ignoring=())
        self.assertIn(f"port={follower_port},", info(primary)["slave0"])
        replica.call("CONFIG", "SET", "tls-replication", "no")
        wait_for("the link to go down", lambda: info(replica)["master_link_status"] == "down", 30, ignoring=())

    def test_migrate(self) -> None:
        server, port = self.start(redis=True)
        source, target = self.enterContext(self.start("self")[0].client()), self.enterContext(server.client())
        source.call("MSET", "a", LARGE, "b", LARGE, "c", LARGE)
        self.assertEqual(source.call("MIGRATE", "127.0.0.1", server.port, "a", 0, 9000), b"OK")
        source.call("CONFIG", "SET", "tls-cluster", "yes")
        # The pooled plaintext connection must not be reused.
        self.assertIn("IOERR", source.call("MIGRATE", "127.0.0.1", server.port, "b", 0, 200))
        self.assertIn("does not trust", source.call("MIGRATE", "127.0.0.1", port, "b", 0, 9000))
        source.call("CONFIG", "SET", "tls-client-cert-file", "good.crt", "tls-client-key-file", "good.key")
        for key in "bc":
            self.assertEqual(source.call("MIGRATE", "127.0.0.1", port, key, 0, 9000), b"OK")
        self.assertEqual((source.call("DBSIZE"), target.call("MGET", "a", "b", "c")), (0, [LARGE] * 3))


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        os.chdir(directory)
        make_certificates()
        run_classes()

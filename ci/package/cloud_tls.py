"""With a certificate, a node of either cloud template serves no plaintext. Run it in an empty network namespace.

The templates' scripts run with mocks of the cloud's tools, and with a temporary folder for the system's directories.
"""

import base64
import contextlib
import importlib
import os
import re
import socket
import ssl
import struct
import subprocess
import tempfile
from pathlib import Path
from typing import Any

from judge import resp
from judge.polling import wait_for
from judge.program import COREWHEEL
from judge.suite import run_functions

CLOUD = Path(__file__).parents[2] / "packaging/cloud"
BICEP = (CLOUD / "azure.bicep").read_text()
ADDRESS = "127.0.0.2"
PASSWORD = "a password of enough bytes"
PEER_PORT, PLAIN_PORT, TLS_PORT, SQL_PORT, HTTP_PORT, GRPC_PORT = 7379, 6379, 6380, 5433, 8379, 9379
SSL_REQUEST = struct.pack("!II", 8, 80877103)
# A request, and a pattern for the start of its normal answer. The other ports speak RESP.
EXCHANGES = {
    SQL_PORT: (struct.pack("!II", 22, 3 << 16) + b"user\0default\0\0", b"R"),
    HTTP_PORT: (f"GET /v1/keys/k HTTP/1.1\r\nHost: {ADDRESS}\r\n\r\n".encode(), b"HTTP/1.1 401"),
    GRPC_PORT: (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", rb"(?s)...\x04"),
}
MOCKS = {
    "aws": 'while [ "$1" != --secret-id ]; do shift; done; cat "secrets/$2"',
    "hostname": f"echo {ADDRESS}",
    "systemctl": "touch started",
}


def read_yaml(name: str) -> Any:
    yaml = importlib.import_module("yaml")
    return yaml.load((CLOUD / name).read_text(), yaml.BaseLoader)


AWS = {name: resource["Properties"] for name, resource in read_yaml("aws.yaml")["Resources"].items()}


class Machine:
    def __init__(self, pem: str) -> None:
        self.folder = tempfile.TemporaryDirectory()
        self.root = Path(self.folder.name)
        self.config = self.root / "etc/corewheel/corewheel.toml"
        for directory in ("etc/corewheel", "etc/default", "var/lib", "bin", "secrets"):
            (self.root / directory).mkdir(parents=True)
        self.config.touch()
        (self.root / "bin/corewheel").symlink_to(COREWHEEL)
        scripts = {name: f"#!/bin/sh\n{script}\n" for name, script in MOCKS.items()}
        scripts["corewheel-configure-node"] = read_yaml("cloud-init.yaml")["write_files"][0]["content"]
        for name, script in scripts.items():
            (self.root / "bin" / name).write_text(self.relocate(script))
            (self.root / "bin" / name).chmod(0o755)
        for name, value in {"Password": PASSWORD, "PeerSecret": PASSWORD, "tls": pem}.items():
            (self.root / "secrets" / name).write_text(value)

    def relocate(self, script: str) -> str:
        script = script.replace("/usr/local/sbin/", "").replace(" --owner corewheel", "")
        return re.sub(r"/(etc|var)/", lambda path: f"{self.root}{path[0]}", script)

    def run(self, shell: str, script: str, **variables: str) -> bool:
        """Returns whether the script has succeeded, which must include starting the server."""
        started = self.root / "started"
        started.unlink(missing_ok=True)
        environment = os.environ | variables | {"PATH": f"{self.root}/bin:{os.environ['PATH']}"}
        done = subprocess.run([shell, "-c", self.relocate(script)], cwd=self.root, env=environment, capture_output=True, check=False)
        assert started.exists() == (done.returncode == 0), done
        return started.exists()

    def boot_on_aws(self, secret: str) -> bool:
        script = AWS["Launch"]["LaunchTemplateData"]["UserData"]["Fn::Base64"][0]
        values = {"TlsPemArn": secret, "Addresses": ADDRESS, "AWS::Region": "test", "AWS::StackName": "stack", "Name": "bucket"}
        return self.run("bash", re.sub(r"\$\{(.+?)\}", lambda name: values.get(name[1], name[1]), script))

    def boot_on_azure(self, pem: str) -> bool:
        [script] = re.findall(r"var script = '''(.+?)'''", BICEP, re.DOTALL)
        tls = {"TLS_BASE64": base64.b64encode(pem.encode()).decode()} if pem else {}
        return self.run("sh", script, ADDRESS=ADDRESS, ADDRESSES=ADDRESS, PASSWORD=PASSWORD, PEER_SECRET=PASSWORD, **tls)

    def settings(self) -> list[str]:
        """Without the backup store, which only AWS has."""
        return [line.replace(str(self.root), "") for line in self.config.read_text().splitlines() if not line.startswith("backup-to")]


def new_pem() -> str:
    command = "openssl req -x509 -newkey ed25519 -nodes -keyout - -subj /CN=node -addext basicConstraints=CA:FALSE"
    return subprocess.run([*command.split(), "-addext", f"subjectAltName=IP:{ADDRESS}"], capture_output=True, text=True, check=True).stdout


def firewalls_with_tls() -> list[set[int]]:
    """The ports that each template opens to clients."""
    rules = [rule["Fn::If"][1] if "Fn::If" in rule else rule for rule in AWS["Firewall"]["SecurityGroupIngress"]]
    aws = [(rule["FromPort"], rule["ToPort"]) for rule in rules]
    [resp_port] = re.findall(r"var respPort = empty\(tlsPem\) \? '\d+' : ('\d+')", BICEP)
    [ranges] = re.findall(r"clientCidr, destinationPortRanges: \[(.+)\]", BICEP)
    azure = [(first, last or first) for first, last in re.findall(r"'(\d+)-?(\d*)'", ranges.replace("respPort", resp_port))]
    return [{port for first, last in pairs for port in range(int(first), int(last) + 1)} for pairs in (aws, azure)]


def client_ports() -> set[int]:
    listing = subprocess.run(["ss", "-Hltn", "src", ADDRESS], capture_output=True, text=True, check=True).stdout
    return {int(port) for port in re.findall(rf"{ADDRESS}:(\d+)", listing)} - {PEER_PORT}


def check_port(port: int, context: ssl.SSLContext) -> None:
    """The same request gets the protocol's normal answer only over TLS."""
    request, answer = EXCHANGES.get(port, (resp.encode(["AUTH", PASSWORD]), rb"\+OK"))
    with socket.create_connection((ADDRESS, port), timeout=60) as plain, contextlib.suppress(ConnectionResetError):
        plain.sendall(request)
        assert not re.match(answer, plain.recv(1024)), port
    with socket.create_connection((ADDRESS, port), timeout=60) as plain:
        if port == SQL_PORT:
            plain.sendall(SSL_REQUEST)
            assert plain.recv(1) == b"S"
        with context.wrap_socket(plain, server_hostname=ADDRESS) as secure:
            secure.sendall(request)
            assert re.match(answer, secure.recv(1024)), port


def all_client_ports_require_tls() -> None:
    pem = new_pem()
    aws, azure = Machine(pem), Machine(pem)
    assert aws.boot_on_aws("tls") and azure.boot_on_azure(pem) and azure.boot_on_azure(pem)
    assert aws.settings() == azure.settings()
    assert azure.config.with_name("tls.pem").stat().st_mode & 0o777 == 0o600
    context = ssl.create_default_context(cafile=aws.config.with_name("tls.pem"))
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    with subprocess.Popen([COREWHEEL, "server", "--config", azure.config, "--threads", "2"], stdout=subprocess.DEVNULL) as server:
        try:
            wait_for("the ports", lambda: client_ports() >= {TLS_PORT, 6479, 6480, *EXCHANGES})
            for firewall in firewalls_with_tls():
                assert client_ports() <= firewall and PLAIN_PORT not in firewall
            for port in client_ports():
                check_port(port, context)
        finally:
            server.terminate()


def no_failure_leaves_plaintext_open() -> None:
    pem = new_pem()
    for secret in ("missing", "tls"):
        assert not Machine("no certificate").boot_on_aws(secret)
    aws, azure = Machine(pem), Machine(pem)
    assert aws.boot_on_aws("") and azure.boot_on_azure("")
    assert aws.settings() == azure.settings() and "tls" not in str(aws.settings())
    # A repeated deployment changes no node, so it must not report that TLS is on.
    assert not azure.boot_on_azure(pem)


if __name__ == "__main__":
    run_functions([all_client_ports_require_tls, no_failure_leaves_plaintext_open])

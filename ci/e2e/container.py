"""The conditions of a container, without a container engine: our seccomp profile, and a system that has no CA certificates."""

import os
import signal
import subprocess
import sys
import tempfile
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from conformance.forbidding import PROFILE
from judge.commands import wait_gateway_ready
from judge.program import COREWHEEL
from judge.replica_set import ReplicaSet
from judge.server import Server
from judge.suite import run_functions, temporary_directory, with_arguments

CI = Path(__file__).resolve().parents[1]
CONFINED = [sys.executable, str(CI / "judge/confined.py"), "--profile", PROFILE]


class MockService(BaseHTTPRequestHandler):
    """An empty S3 bucket and an OTLP collector."""

    received_traces = threading.Event()

    def do_GET(self) -> None:
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"<ListBucketResult></ListBucketResult>")

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(200)
        self.end_headers()
        self.received_traces.set()


def start_mock() -> str:
    mock = ThreadingHTTPServer(("127.0.0.1", 0), MockService)
    threading.Thread(target=mock.serve_forever, daemon=True).start()
    return f"127.0.0.1:{mock.server_port}"


def without_certificates(scratch: Path) -> dict[str, str]:
    return {"SSL_CERT_FILE": os.devnull, "SSL_CERT_DIR": tempfile.mkdtemp(dir=scratch)}


def case_runtime_can_drop_privileges(_: Path) -> None:
    """Without no-new-privileges, runc installs the filter first and then changes directory, user and capabilities."""
    as_runc = "import os; os.chdir('/'); os.setgroups([]); os.setgid(999); os.setuid(999)"
    subprocess.run([*CONFINED, sys.executable, "-c", as_runc], check=True)
    subprocess.run([*CONFINED, "setpriv", "--reuid=999", "--regid=999", "--clear-groups", "--inh-caps=-all", "true"], check=True)


def case_hot_restart_can_signal_a_process(_: Path) -> None:
    script = "import os, signal; signal.pidfd_send_signal(os.pidfd_open(os.getpid()), signal.SIGKILL)"
    assert subprocess.run([*CONFINED, sys.executable, "-c", script], check=False).returncode == -signal.SIGKILL


def case_administration_under_seccomp(scratch: Path) -> None:
    config, acl, socket, data, store = (scratch / name for name in ("config.toml", "users.acl", "socket", "data", "store"))
    config.touch()
    acl.touch()
    flags = [f"--config={config}", f"--aclfile={acl}", f"--dir={data}", "--unixsocketperm=770"]
    with Server([*CONFINED, COREWHEEL, "server"], cores="0,0", unixsocket=str(socket), extra=flags) as server:
        wait_gateway_ready(server)
        assert socket.stat().st_mode & 0o777 == 0o770
        with server.client(timeout=60) as client:
            for command in ("SET key value", "CONFIG SET timeout 77", "CONFIG REWRITE", "ACL SAVE", "SAVE"):
                assert (reply := client.call(*command.split())) == b"OK", f"{command}: {reply}"
        for tool in (["backup", "create", f"--dir={data}", f"--to={store}"], ["restore", f"--from={store}", f"--dir={scratch}/restored"]):
            subprocess.run([*CONFINED, COREWHEEL, *tool], check=True, stdout=subprocess.DEVNULL)
        assert server.stop() == 0, server.log()


def case_replica_set_under_seccomp(_: Path) -> None:
    """One member has our profile, and the other has no io_uring, as under Docker's default. A commit needs both."""
    cluster = ReplicaSet(COREWHEEL, size=2)
    cluster.nodes[0].command = [*CONFINED, COREWHEEL]
    cluster.nodes[1].command = [sys.executable, str(CI / "judge/confined.py"), COREWHEEL]
    with cluster:
        assert cluster.call("SET", "key", "value") == b"OK"
        cluster.verify()


def case_s3_without_certificates(scratch: Path) -> None:
    def list_backups(**variables: str) -> subprocess.CompletedProcess[str]:
        env = without_certificates(scratch) | {"AWS_ACCESS_KEY_ID": "dummy", "AWS_SECRET_ACCESS_KEY": "dummy"} | variables
        return subprocess.run([COREWHEEL, "backup", "list", "--from", "s3://bucket"], env=env, capture_output=True, text=True, check=False)

    address = start_mock()
    plain = list_backups(AWS_ENDPOINT_URL=f"http://{address}", AWS_ALLOW_HTTP="true")
    assert plain.returncode == 0, plain.stderr
    secure = list_backups(AWS_ENDPOINT_URL=f"https://{address}")
    assert secure.returncode != 0 and "install ca-certificates" in secure.stderr, secure.stderr


def case_traces_without_certificates(scratch: Path) -> None:
    flags = ["--otlp-endpoint", f"http://{start_mock()}", "--set", "trace-sample=1"]
    with Server([COREWHEEL, "server"], cores="0,0", extra=flags, env=without_certificates(scratch)) as server, server.client() as client:
        for _ in range(100):
            client.call("SET", "key", "value")
            if MockService.received_traces.wait(0.2):
                return
        raise AssertionError(f"no traces arrived:\n{server.log()}")



if __name__ == "__main__":
    cases = [
        case_runtime_can_drop_privileges,
        case_hot_restart_can_signal_a_process,
        case_administration_under_seccomp,
        case_replica_set_under_seccomp,
        case_s3_without_certificates,
        case_traces_without_certificates,
    ]
    with temporary_directory() as directory:
        run_functions(with_arguments(cases, directory))

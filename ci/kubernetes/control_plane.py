"""Runs etcd, kube-apiserver and kube-controller-manager. The ports are fixed, because the tests have their own network namespace."""

import contextlib
import http.client
import json
import os
import ssl
import subprocess
import threading
from pathlib import Path
from typing import Any

from judge.polling import wait_for
from judge.process import process

HOST, PORT = "127.0.0.1", 6443
CONTROLLERS = "statefulset,job,cronjob,disruption,garbagecollector,pvc-protection,serviceaccount"


class ApiError(OSError):
    pass


def issue_certificate(folder: Path, name: str) -> None:
    """Writes tls.crt and tls.key, and the authority ca.crt unless it exists."""
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes"
    leaf = f"-subj /CN=server -CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName={name}"
    if not (folder / "ca.crt").exists():
        subprocess.run(f"{request} -subj /CN=authority -keyout ca.key -out ca.crt".split(), cwd=folder, check=True, capture_output=True)
    subprocess.run(f"{request} {leaf} -keyout tls.key -out tls.crt".split(), cwd=folder, check=True, capture_output=True)


def expire_certificate(folder: Path) -> None:
    """Signs tls.crt again, so that it expires within a second."""
    request = "openssl x509 -x509toreq -in tls.crt -key tls.key -copy_extensions copy -out request"
    sign = "openssl x509 -req -in request -copy_extensions copy -CA ca.crt -CAkey ca.key -days 0 -out tls.crt"
    for command in (request, sign):
        subprocess.run(command.split(), cwd=folder, check=True, capture_output=True)


class ControlPlane:
    def __init__(self, root: Path, stack: contextlib.ExitStack) -> None:
        self.root, self._stack, self._lock = root, stack, threading.Lock()
        issue_certificate(root, f"IP:{HOST}")
        (root / "tokens").write_text("test,admin,1,system:masters\n")
        config = {
            "clusters": [{"name": "test", "cluster": {"server": f"https://{HOST}:{PORT}", "certificate-authority": "ca.crt"}}],
            "users": [{"name": "test", "user": {"token": "test"}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        (root / "kubeconfig").write_text(json.dumps(config))
        self._environment = {"PATH": os.environ["PATH"], "HOME": str(root), "KUBECONFIG": str(root / "kubeconfig")}
        self._connection = http.client.HTTPSConnection(HOST, PORT, context=ssl.create_default_context(cafile=root / "ca.crt"), timeout=60)
        self._start(f"etcd --listen-client-urls http://{HOST}:2479 --advertise-client-urls http://{HOST}:2479")
        self._start(f"""kube-apiserver --etcd-servers http://{HOST}:2479 --bind-address {HOST} --advertise-address {HOST}
            --endpoint-reconciler-type none --cert-dir . --tls-cert-file tls.crt --tls-private-key-file tls.key --token-auth-file tokens
            --authorization-mode RBAC --service-account-key-file tls.crt --service-account-signing-key-file tls.key
            --service-account-issuer https://{HOST} --service-cluster-ip-range 10.0.0.0/24""")
        wait_for("kube-apiserver", lambda: self.call("GET", "/api/v1/namespaces/default"), 300)
        self.run("kubectl apply --filename packaging/kubernetes/operator/crd.yaml")
        wait_for("the resource type", lambda: self.call("GET", "/apis/corewheel.io/v1alpha1/corewheelclusters"))
        self._start(f"kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --secure-port 0 --controllers {CONTROLLERS}")

    def _start(self, command: str) -> None:
        self._stack.enter_context(process(command.split(), cwd=self.root, env=self._environment))

    def run(self, command: str) -> str:
        """Runs kubectl or helm."""
        done = subprocess.run(command.split(), env=self._environment, capture_output=True, text=True, timeout=400)
        assert done.returncode == 0, f"{command}: {done.stderr}"
        return done.stdout

    def call(self, method: str, path: str, body: object = None) -> Any:
        headers = {"Authorization": "Bearer test", "Content-Type": f"application/{'merge-patch+' * (method == 'PATCH')}json"}
        with self._lock:
            try:
                self._connection.request(method, path, None if body is None else json.dumps(body), headers)
                response = self._connection.getresponse()
                reply = response.read().decode()
            except OSError:
                self._connection.close()
                raise
        if response.status >= 300:
            raise ApiError(response.status, reply)
        return json.loads(reply)

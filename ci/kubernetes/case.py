"""Gives each test a namespace with the restricted Pod Security level, and a kubelet. All tests share one control plane."""

import atexit
import base64
import contextlib
import functools
import os
import shutil
import tempfile
import unittest
from collections.abc import Callable
from pathlib import Path
from typing import Any

from judge.polling import wait_for
from kubernetes.control_plane import ControlPlane
from kubernetes.kubelet import Kubelet
from kubernetes.pod import Pod

TIMEOUT_S = float(os.environ.get("WAIT_SECONDS", 600))


@functools.cache
def control_plane() -> ControlPlane:
    stack = contextlib.ExitStack()
    atexit.register(stack.close)
    root = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    for folder in ("etc", "image", "rootfs"):
        (root / folder).mkdir()
    for program in ("corewheel", "corewheel-sql", "corewheel-operator"):
        shutil.copy(os.environ[program.upper().replace("-", "_")], root / "image" / program)
    (root / "etc/nsswitch.conf").write_text("hosts: files\n")
    with contextlib.ExitStack() as starting:
        plane = ControlPlane(root, starting)
        stack.push(starting.pop_all())
    storage = {"metadata": {"name": "local"}, "provisioner": "test", "allowVolumeExpansion": True}
    plane.call("POST", "/apis/storage.k8s.io/v1/storageclasses", storage)
    return plane


class Case(unittest.TestCase):
    def setUp(self) -> None:
        self.plane, self.namespace = control_plane(), f"test-{os.urandom(3).hex()}"
        metadata = {"name": self.namespace, "labels": {"pod-security.kubernetes.io/enforce": "restricted"}}
        self.plane.call("POST", "/api/v1/namespaces", {"metadata": metadata})
        self.kubelet = Kubelet(self.plane, self.namespace)
        self.kubelet.start()
        self.addCleanup(self.kubelet.stop)
        self.wait("the default service account", lambda: self.names("serviceaccounts"))

    def command(self, command: str) -> str:
        return self.plane.run(f"{command} --namespace {self.namespace}")

    def api(self, method: str, path: str, body: object = None, group: str = "api/v1") -> Any:
        return self.plane.call(method, f"/{group}/namespaces/{self.namespace}/{path}", body)

    def names(self, path: str, group: str = "api/v1") -> list[str]:
        return [item["metadata"]["name"] for item in self.api("GET", path, group=group)["items"]]

    def create_secret(self, name: str, data: dict[str, str]) -> None:
        self.api("POST", "secrets", {"metadata": {"name": name}, "stringData": data})

    def password(self, secret: str) -> str:
        return base64.b64decode(self.api("GET", f"secrets/{secret}")["data"]["password"]).decode()

    def members(self) -> list[Pod]:
        return [pod for _, pod in sorted(self.kubelet.pods.items()) if pod.main["name"] == "corewheel"]

    def wait(self, what: str, probe: Callable[[], Any]) -> Any:
        def probe_with_kubelet() -> Any:
            result = probe()
            assert result or self.kubelet.is_alive(), f"the kubelet stopped during the wait for {what}\n{self.describe()}"
            return result

        return wait_for(what, probe_with_kubelet, TIMEOUT_S, interval_s=0.3, ignoring=(), details=self.describe)

    def describe(self) -> str:
        logs = "".join(f"--- {name}\n{pod.output[-800:]}\n" for name, pod in self.kubelet.pods.items())
        return f"{self.command('kubectl get cwc,pods,pvc')}\n{logs}"

"""Stands in for the scheduler, the kubelet and cluster DNS of one namespace. Services, resource limits and liveness probes are ignored."""

import itertools
import threading
from collections.abc import Callable
from typing import Any

from judge.threads import CheckedThread
from kubernetes.control_plane import ApiError, ControlPlane
from kubernetes.pod import Pod

# A pod never gets the address of its predecessor.
ADDRESSES = (f"127.1.{number // 250}.{number % 250 + 1}" for number in itertools.count())


class Kubelet(CheckedThread):
    def __init__(self, plane: ControlPlane, namespace: str) -> None:
        super().__init__(target=self._sync_until_stopped, daemon=True)
        self.plane, self.path = plane, f"/api/v1/namespaces/{namespace}/pods"
        # Replaced instead of changed, so that other threads can iterate over it.
        self.pods: dict[str, Pod] = {}
        self.on_output: Callable[[Pod, str], None] = lambda pod, line: None
        self.on_termination: Callable[[Pod], None] = lambda pod: None
        self._statuses: dict[str, Any] = {}
        self._stopping = threading.Event()

    def stop(self) -> None:
        self._stopping.set()
        try:
            self.join()
        finally:
            for pod in self.pods.values():
                pod.kill()

    def _sync_until_stopped(self) -> None:
        while not self._stopping.wait(0.3):
            manifests = {item["metadata"]["uid"]: item for item in self.plane.call("GET", self.path)["items"]}
            for pod in self.pods.values():
                if pod.uid not in manifests:
                    pod.kill()
            self.pods = {name: pod for name, pod in self.pods.items() if pod.uid in manifests}
            for manifest in manifests.values():
                try:
                    self._sync(manifest)
                except ApiError as error:
                    # The pod was deleted meanwhile.
                    if error.errno not in (404, 409):
                        raise

    def _sync(self, manifest: Any) -> None:
        name, uid = manifest["metadata"]["name"], manifest["metadata"]["uid"]
        if name not in self.pods:
            self.plane.call("POST", f"{self.path}/{name}/binding", {"metadata": {"name": name, "uid": uid}, "target": {"name": "node"}})
            self.pods = self.pods | {name: Pod(self.plane, manifest, next(ADDRESSES), self.on_output)}
            self._write_hosts()
        pod = self.pods[name]
        if "deletionTimestamp" not in manifest["metadata"]:
            if (status := pod.sync()) != self._statuses.get(uid):
                self.plane.call("PATCH", f"{self.path}/{name}/status", {"status": status})
                self._statuses[uid] = status
        elif not pod.is_running():
            self.plane.call("DELETE", f"{self.path}/{name}", {"gracePeriodSeconds": 0, "preconditions": {"uid": uid}})
        elif pod.process and not pod.is_terminating and pod.run_stop_hook():
            self.on_termination(pod)
            pod.is_terminating, pod.is_ready = True, False
            pod.process.terminate()

    def _write_hosts(self) -> None:
        hosts = {f"{name}.{pod.spec.get('subdomain')}.{pod.namespace}.svc": pod.address for name, pod in self.pods.items()}
        new = self.plane.root / "etc/hosts.new"
        new.write_text("".join(f"{address} {host} {host}.cluster.local\n" for host, address in hosts.items()))
        new.rename(new.with_name("hosts"))

"""Runs the containers of one pod as local processes, on a loopback address of its own."""

import base64
import contextlib
import http.client
import json
import os
import re
import signal
import ssl
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from judge.threads import CheckedThread
from kubernetes.control_plane import HOST, PORT, ApiError, ControlPlane
from package import version

# Like the kubelet's probes, these requests do not verify the certificate.
TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
TLS.check_hostname, TLS.verify_mode = False, ssl.CERT_NONE
# Both tags have the same programs.
VERSION = version.read()
IMAGES = (f"corewheel:{VERSION}", "corewheel:next")
CRASH_BACKOFF_S = 2


class Pod:
    def __init__(self, plane: ControlPlane, manifest: Any, address: str, on_output: Callable[["Pod", str], None]) -> None:
        self.plane, self.address, self.on_output = plane, address, on_output
        self.spec, self.name, self.uid = manifest["spec"], manifest["metadata"]["name"], manifest["metadata"]["uid"]
        self.namespace = manifest["metadata"]["namespace"]
        self.api = f"/api/v1/namespaces/{self.namespace}"
        [self.main] = self.spec["containers"]
        self.pending = [*self.spec.get("initContainers", []), self.main]
        self.process: subprocess.Popen[str] | None = None
        self.stop_hook: subprocess.Popen[bytes] | None = None
        self.volumes: dict[str, Path] = {}
        self.output = ""
        self.exit: dict[str, Any] = {}
        self.restart_at = 0.0
        self.is_terminating = self.is_ready = False

    def request(self, method: str, path: str, body: object = None, password: str = "") -> tuple[int, Any]:
        """The status is 0 if there is no response."""
        port = next(port["containerPort"] for port in self.main["ports"] if port["name"] == "http")
        connection = http.client.HTTPConnection(self.address, port, timeout=20)
        if self.main["readinessProbe"]["httpGet"]["scheme"] == "HTTPS":
            connection = http.client.HTTPSConnection(self.address, port, timeout=20, context=TLS)
        headers = {"Content-Type": "application/json"}
        if password:
            headers["Authorization"] = "Basic " + base64.b64encode(f"default:{password}".encode()).decode()
        with contextlib.closing(connection), contextlib.suppress(OSError, http.client.HTTPException):
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            return response.status, json.load(response) if "json" in response.getheader("Content-Type", "") else response.read()
        return 0, None

    def is_running(self) -> bool:
        return self.process is not None and self.process.poll() is None

    def run_stop_hook(self) -> bool:
        """Starts the preStop hook, unless it has been started. Returns whether the container may stop."""
        if "lifecycle" not in self.main:
            return True
        if not self.stop_hook:
            command = self._in_container(self.main, self.main["lifecycle"]["preStop"]["exec"]["command"])
            self.stop_hook = subprocess.Popen(command, env=self._variables(self.main), stderr=subprocess.DEVNULL, process_group=0)
        return self.stop_hook.poll() is not None

    def kill(self) -> None:
        for process in filter(None, [self.process, self.stop_hook]):
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()

    def sync(self) -> dict[str, Any]:
        """Starts the container that is due, and returns the pod's status."""
        if self.process and not self.is_running():
            self._reap(self.process.wait())
        container, phase = self.pending[0], "Running"
        state: dict[str, Any] = {"running": {}} if self.process else {"waiting": {"reason": "Starting"}}
        if not self.process and self.exit and self.exit["terminated"]["exitCode"]:
            state = {"waiting": {"reason": "CrashLoopBackOff"}}
        if self.exit and self.spec["restartPolicy"] == "Never":
            state, phase = self.exit, "Failed" if self.exit["terminated"]["exitCode"] else "Succeeded"
        elif not self.process and time.monotonic() >= self.restart_at:
            try:
                self._start(container)
            except (ApiError, LookupError) as error:
                reason = "ErrImagePull" if container["image"] not in IMAGES else "ContainerCreating"
                state, phase = {"waiting": {"reason": reason, "message": str(error)}}, "Pending"
        probe = self.main.get("readinessProbe")
        self.is_ready = "running" in state and (not probe or self.request("GET", probe["httpGet"]["path"])[0] == 200)
        status = [{"name": container["name"], "state": state, "lastState": self.exit, "ready": self.is_ready}]
        return {
            "phase": phase if container is self.main else "Pending",
            "podIP": self.address,
            "conditions": [{"type": "Ready", "status": str(self.is_ready)}],
            "containerStatuses": status if container is self.main else None,
            "initContainerStatuses": None if container is self.main else status,
        }

    def _reap(self, code: int) -> None:
        self.kill()
        self._reader.join()
        self.process, self.exit = None, {"terminated": {"exitCode": code, "message": self.output[-2048:] if code else ""}}
        self.restart_at = time.monotonic() + CRASH_BACKOFF_S * (code > 0)
        if code == 0 and len(self.pending) > 1:
            self.pending, self.exit = self.pending[1:], {}

    def _start(self, container: Any) -> None:
        if container["image"] not in IMAGES:
            raise LookupError(f"cannot pull {container['image']}")
        self.volumes = {volume["name"]: self._volume(volume) for volume in self.spec.get("volumes", [])}
        variables = self._variables(container)
        arguments = [expand(word, variables) for word in container.get("command", ["corewheel"]) + container.get("args", [])]
        command = self._in_container(container, arguments)
        self.process = subprocess.Popen(
            command, env=variables, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, process_group=0
        )
        self._reader = CheckedThread(target=self._read, args=(self.process.stdout,), daemon=True)
        self._reader.start()

    def _in_container(self, container: Any, arguments: list[str]) -> list[Any]:
        root = self.plane.root
        mounts = [part for mount in container.get("volumeMounts", []) for part in (self.volumes[mount["name"]], mount["mountPath"])]
        launcher = ["unshare", "--mount", "bash", Path(__file__).with_name("container"), root / "rootfs"]
        return [*launcher, root / "etc", "/etc", root / "image", "/image", *mounts, "--", *arguments]

    def _read(self, output: Any) -> None:
        with output:
            for line in output:
                self.on_output(self, line)
                self.output = (self.output + line)[-8192:]

    def _variables(self, container: Any) -> dict[str, str]:
        variables = {"PATH": "/image:/usr/bin:/usr/sbin", "KUBERNETES_SERVICE_HOST": HOST, "KUBERNETES_SERVICE_PORT": str(PORT)}
        # The image's settings, the effect of the default seccomp profile, and one CPU.
        cpus = sorted(os.sched_getaffinity(0))
        variables |= {"COREWHEEL_BIND": self.address, "COREWHEEL_DIR": "/data", "COREWHEEL_IO": "epoll"}
        variables["COREWHEEL_CORES"] = str(cpus[int(self.address.rpartition(".")[2]) % len(cpus)])
        for entry in container.get("envFrom", []):
            data = self.plane.call("GET", f"{self.api}/secrets/{entry['secretRef']['name']}")["data"]
            variables |= {name: base64.b64decode(value).decode() for name, value in data.items()}
        for entry in container.get("env", []):
            match entry.get("valueFrom"):
                case None:
                    variables[entry["name"]] = expand(entry.get("value", ""), variables).replace("0.0.0.0", self.address)
                case {"fieldRef": {"fieldPath": "metadata.name"}}:
                    variables[entry["name"]] = self.name
                case {"configMapKeyRef": source}:
                    data = self.plane.call("GET", f"{self.api}/configmaps/{source['name']}")["data"]
                    if source["key"] in data or not source["optional"]:
                        variables[entry["name"]] = data[source["key"]]
                case _:
                    raise NotImplementedError(entry)
        return variables

    def _volume(self, volume: Any) -> Path:
        name, files = f"{self.uid}-{volume['name']}", {}
        if claim := volume.get("persistentVolumeClaim"):
            path = f"{self.api}/persistentvolumeclaims/{claim['claimName']}"
            found = self.plane.call("GET", path)
            if found["status"]["phase"] == "Lost":
                raise LookupError("the volume is lost")
            name = self.plane.call("PATCH", f"{path}/status", {"status": {"phase": "Bound"}})["metadata"]["uid"]
        elif secret := volume.get("secret"):
            data = self.plane.call("GET", f"{self.api}/secrets/{secret['secretName']}")["data"]
            items = secret.get("items", [{"key": key, "path": key} for key in data])
            files = {item["path"]: base64.b64decode(data[item["key"]]).decode() for item in items}
        elif "projected" in volume:
            token = self.plane.call("POST", f"{self.api}/serviceaccounts/{self.spec['serviceAccountName']}/token", {})["status"]["token"]
            files = {"token": token, "namespace": self.namespace, "ca.crt": (self.plane.root / "ca.crt").read_text()}
        folder = self.plane.root / "volumes" / name
        folder.mkdir(parents=True, exist_ok=True)
        for file, content in files.items():
            (folder / file).write_text(content)
        # What fsGroup does.
        for each, mode in [(folder, 0o2770), *((folder / file, 0o440) for file in files)]:
            os.chown(each, 0, 999)
            each.chmod(mode)
        return folder


def expand(text: str, variables: dict[str, str]) -> str:
    return re.sub(r"\$\$|\$\((\w+)\)", lambda match: variables.get(match[1], match[0]) if match[1] else "$", text)

"""Installs the operator from its manifest, and drives one resource named `db`."""

import re
from typing import Any

from kubernetes.case import Case
from kubernetes.pod import VERSION, Pod
from kubernetes.workload import Workload

GROUP = "apis/corewheel.io/v1alpha1"
BASE = {"version": VERSION, "settings": {"drain-delay-s": 0}, "storage": {"className": "local"}}
WARNINGS = ("InvalidSpec", "PodFailed", "RequestFailed", "RetiredVolume", "VolumeLost")


class OperatorCase(Case):
    kills_operator = False

    def setUp(self) -> None:
        super().setUp()
        self.steps: list[str] = []
        self.kubelet.on_output = self.on_output
        self.command("kubectl apply --filename packaging/kubernetes/operator/operator.yaml")

    def tearDown(self) -> None:
        if self.kills_operator and hasattr(self, "workload"):
            print(f"{len(self.steps)} kills, {len(self.workload.acknowledged)} acknowledged writes: ", end="", flush=True)

    def on_output(self, pod: Pod, line: str) -> None:
        """The operator logs a step once it has taken effect, before the event and the status."""
        if pod.name == "corewheel-operator-0" and (match := re.match(r"db: ([A-Z]\w+): ", line)) and match[1] not in WARNINGS:
            if self.kills_operator:
                pod.kill()
            self.steps.append(match[1])

    def submit(self, **spec: Any) -> None:
        resource = {"apiVersion": "corewheel.io/v1alpha1", "kind": "CorewheelCluster", "metadata": {"name": "db"}, "spec": BASE | spec}
        self.api("POST", "corewheelclusters", resource, GROUP)

    def create(self, **spec: Any) -> None:
        self.submit(**spec)
        self.wait_reason("Ready")
        self.workload = Workload(self, self.password("db-password"))
        self.workload.check()

    def patch(self, **spec: Any) -> None:
        self.api("PATCH", "corewheelclusters/db?fieldValidation=Strict", {"spec": spec}, GROUP)

    def change(self, **spec: Any) -> list[str]:
        """Waits until the cluster is ready with all acknowledged writes. Returns the steps, except those for manifests."""
        first = len(self.steps)
        self.patch(**spec)
        self.wait_reason("Ready")
        self.workload.check()
        return [step for step in self.steps[first:] if step not in ("Apply", "Delete")]

    def delete(self) -> None:
        self.api("DELETE", "corewheelclusters/db", group=GROUP)
        self.wait("the members to stop", lambda: not self.members() and not self.names("configmaps"))

    def condition(self, kind: str) -> Any:
        """Empty until the operator has seen the current spec."""
        resource = self.api("GET", "corewheelclusters/db", group=GROUP)
        wanted = {"type": kind, "observedGeneration": resource["metadata"]["generation"]}
        return next((each for each in resource.get("status", {}).get("conditions", []) if each.items() >= wanted.items()), {})

    def wait_reason(self, reason: str, pattern: str = "") -> None:
        def matches() -> bool:
            ready = self.condition("Ready")
            return ready.get("reason") == reason and bool(re.search(pattern, ready["message"]))

        self.wait(f"{reason} {pattern}", matches)

    def admin(self, path: str = "", body: object = None) -> Any:
        status, reply = self.members()[-1].request("GET" if body is None else "POST", f"/v1/cluster{path}", body, self.workload.password)
        self.assertEqual(status, 200, reply)
        return reply

    def uids(self) -> set[str]:
        return {pod.uid for pod in self.members()}

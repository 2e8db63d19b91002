"""The real scheduler places the chart's pods on nodes that exist only in the API."""

import collections
import contextlib
import json
import os
import unittest
from typing import Any

from judge.polling import wait_for
from judge.process import process
from kubernetes.case import TIMEOUT_S, control_plane

ZONE = "topology.kubernetes.io/zone"


class Spreading(unittest.TestCase):
    def setUp(self) -> None:
        self.plane, self.namespace = control_plane(), f"test-{os.urandom(3).hex()}"
        self.pods = f"/api/v1/namespaces/{self.namespace}/pods"
        self.plane.call("POST", "/api/v1/namespaces", {"metadata": {"name": self.namespace}})
        wait_for("the service account", lambda: self.plane.call("GET", f"/api/v1/namespaces/{self.namespace}/serviceaccounts/default"))
        # The scheduler must stop before the next test, whose stand-in kubelet binds its own pods.
        stack = self.enterContext(contextlib.ExitStack())
        stack.callback(self.plane.call, "DELETE", "/api/v1/nodes")
        command = "kube-scheduler --kubeconfig kubeconfig --leader-elect=false --secure-port 0"
        stack.enter_context(process(command.split(), cwd=self.plane.root))

    def add_node(self, name: str, cpus: int, zone: str | None = None) -> None:
        labels = {"kubernetes.io/hostname": name} | ({ZONE: zone} if zone else {})
        capacity = {"cpu": cpus, "memory": f"{cpus}Gi", "pods": 100}
        self.plane.call("POST", "/api/v1/nodes", {"metadata": {"name": name, "labels": labels}, "status": {"allocatable": capacity}})
        self.plane.call("PATCH", f"/api/v1/nodes/{name}", {"spec": {"taints": None}})

    def add_members(self, values: str = "") -> None:
        """Creates the pods of the StatefulSet, without their volumes."""
        manifest = self.plane.root / f"{self.namespace}.yaml"
        options = f"--show-only templates/statefulset.yaml --set replicaSet.enabled=true{values}"
        manifest.write_text(self.plane.run(f"helm template corewheel packaging/kubernetes/chart {options}"))
        template = json.loads(self.plane.run(f"kubectl create --dry-run=client --output json --filename {manifest}"))["spec"]["template"]
        del template["spec"]["volumes"], template["spec"]["containers"][0]["volumeMounts"]
        for ordinal in range(3):
            self.plane.call("POST", self.pods, template | {"metadata": template["metadata"] | {"name": f"member-{ordinal}"}})

    def placement(self, pending: int = 0) -> dict[str, int]:
        """The number of pods on each node, once the scheduler has decided on all."""

        def settled() -> Any:
            pods = self.plane.call("GET", self.pods)["items"]
            nodes = [pod["spec"]["nodeName"] for pod in pods if "nodeName" in pod["spec"]]
            return all(pod["status"].get("conditions") for pod in pods) and len(nodes) == 3 - pending and collections.Counter(nodes)

        return dict(wait_for("the scheduler", settled, TIMEOUT_S))

    def test_members_prefer_different_zones(self) -> None:
        for name, cpus in {"a1": 64, "a2": 64, "a3": 64, "b1": 32, "c1": 32}.items():
            self.add_node(name, cpus, zone=name[0])
        self.add_members()
        self.assertEqual(sorted(node[0] for node in self.placement()), ["a", "b", "c"])

    def test_members_prefer_different_nodes_without_zones(self) -> None:
        for name, cpus in {"large": 64, "small1": 8, "small2": 8}.items():
            self.add_node(name, cpus)
        self.add_members()
        self.assertEqual(self.placement(), {"large": 1, "small1": 1, "small2": 1})

    def test_a_member_waits_for_a_third_zone_if_that_is_required(self) -> None:
        for name in ("a1", "a2", "b1"):
            self.add_node(name, 64, zone=name[0])
        self.add_members(",spread.zones=required")
        self.assertEqual(sorted(node[0] for node in self.placement(pending=1)), ["a", "b"])
        self.add_node("c1", 64, zone="c")
        self.assertEqual(self.placement()["c1"], 1)

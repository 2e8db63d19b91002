"""Installs, upgrades, uninstalls and reinstalls the chart. Its HAProxy does not run."""

from kubernetes.case import Case
from kubernetes.pod import Pod
from kubernetes.workload import Workload

# The settings hook must accept peer-stall-ms, although its own pod is not a member.
RELEASE = """corewheel packaging/kubernetes/chart --set replicaSet.enabled=true,drainSeconds=0,settings.sql-port=5433
    --set settings.peer-stall-ms=9000
    --set encryption.existingSecret=keys,serviceAccount.create=true"""
CACHE = "corewheel packaging/kubernetes/chart --set drainSeconds=0,replicaSet.enabled=true,replicaSet.replication=async"


class Helm(Case):
    def wait_ready(self) -> None:
        self.wait("three ready members", lambda: sum(pod.is_ready for pod in self.members()) == 3)

    def secrets(self) -> list[dict[str, str]]:
        return [self.api("GET", f"secrets/{name}")["data"] for name in ("corewheel", "corewheel-peers")]

    def test_a_cache_with_a_witness_keeps_its_majority_during_an_upgrade(self) -> None:
        self.command(f"helm install {CACHE},replicaSet.witness.enabled=true")
        self.wait_ready()
        workload = Workload(self, self.password("corewheel"))
        workload.check()
        restarts = []

        def record(pod: Pod) -> None:
            others = [other for other in self.members() if other is not pod and not other.is_terminating]
            restarts.append((pod.name, [other.request("GET", "/readyz")[0] for other in others]))

        self.kubelet.on_termination = record
        self.command(f"helm upgrade {CACHE},replicaSet.witness.enabled=true,image.tag=next")
        self.wait("the upgrade", lambda: sum(pod.is_ready and pod.main["image"] == "corewheel:next" for pod in self.members()) == 3)
        self.assertEqual(restarts, [(name, [200, 200]) for name in ("corewheel-witness-0", "corewheel-1", "corewheel-0")])
        workload.check()

    def test_secrets_outlive_the_release(self) -> None:
        self.create_secret("keys", {"keys": f"1 {'12345678' * 8}\n"})
        self.command(f"helm install {RELEASE}")
        self.wait_ready()
        secrets, workload = self.secrets(), Workload(self, self.password("corewheel"))
        workload.check()
        _, settings = self.members()[0].request("GET", "/v1/config?name=encryption-key-file", None, workload.password)
        self.assertIn("/run/secrets/encryption/keys", str(settings))
        self.command(f"helm upgrade {RELEASE}")
        before = self.api("GET", "statefulsets/corewheel", group="apis/apps/v1")["spec"]
        self.assertRaisesRegex(AssertionError, "pre-upgrade", self.command, f"helm upgrade {RELEASE} --set settings.timeuot=1")
        self.assertTrue(any("did you mean timeout?" in pod.output for pod in self.kubelet.pods.values()))
        self.assertEqual(self.api("GET", "statefulsets/corewheel", group="apis/apps/v1")["spec"], before)
        self.command("helm uninstall corewheel")
        self.wait("the members to stop", lambda: not self.members())
        self.command(f"helm install {RELEASE}")
        self.wait_ready()
        workload.check()
        self.wait("SQL", lambda: self.members()[0].request("POST", "/v1/sql", {"query": "SELECT 1"}, workload.password)[0] == 200)

        # A GitOps tool renders without a cluster, so it runs the hook every time.
        hook = self.plane.root / "hook.yaml"
        hook.write_text(self.command(f"helm template {RELEASE} --show-only templates/secret.yaml"))
        self.command(f"kubectl apply --filename {hook}")
        self.wait("the hook", lambda: self.api("GET", "jobs/corewheel-secrets", group="apis/batch/v1")["status"].get("succeeded"))
        self.assertEqual(self.secrets(), secrets)

"""A full server or namespace says so through the etcd API, the metrics and `corewheel status`, and still accepts deletes."""

import subprocess
import unittest
import urllib.request

from judge.etcd import Etcd, EtcdError, prefix, standalone
from judge.polling import wait_for
from judge.program import COREWHEEL
from judge.suite import run_classes


class MemoryFull(unittest.TestCase):
    def setUp(self) -> None:
        self.server, self.etcd = self.enterContext(standalone(COREWHEEL))
        self.redis = self.enterContext(self.server.client())

    def fill(self, etcd: Etcd) -> None:
        with self.assertRaisesRegex(EtcdError, "database space exceeded"):
            for index in range(100):
                etcd.put(b"k%d" % index, bytes(100_000))

    def delete_in_a_transaction(self, etcd: Etcd) -> None:
        compare = {"key": b"k0", "target": "VERSION", "version": 1}
        self.assertTrue(etcd.call("kv/txn", compare=[compare], success=[{"request_delete_range": prefix(b"k")}])["succeeded"])

    def assert_reported(self, metric: str, problem: str) -> None:
        with urllib.request.urlopen(f"http://127.0.0.1:{self.server.port + 1}/metrics") as response:
            self.assertIn(f"\n{metric} 1\n", response.read().decode())
        status = subprocess.run([COREWHEEL, "status", "--port", str(self.server.port)], capture_output=True, text=True, check=False)
        self.assertIn(problem, status.stdout)

    def test_a_full_server_raises_the_alarm_until_memory_is_freed(self) -> None:
        self.redis.call("SETRANGE", "ballast", 32 << 20, "x")
        self.etcd.put(b"k0")
        self.redis.call("CONFIG", "SET", "maxmemory", "32mb")
        self.fill(self.etcd)
        self.assertEqual(self.etcd.get("/health"), {"health": "false", "reason": "ALARM NOSPACE"})
        self.assertEqual(self.etcd.get("/health?exclude=NOSPACE")["health"], "true")
        self.assertEqual(self.etcd.call("maintenance/alarm")["alarms"], [{"memberID": "1", "alarm": "NOSPACE"}])
        with self.assertRaisesRegex(EtcdError, "still full"):
            self.etcd.call("maintenance/alarm", action="DEACTIVATE", alarm="NOSPACE")
        self.assert_reported("corewheel_memory_full", "memory is full")
        self.delete_in_a_transaction(self.etcd)
        self.redis.call("DEL", "ballast")
        self.etcd.wait_healthy()
        self.assertNotIn("alarms", self.etcd.call("maintenance/alarm", action="DEACTIVATE", alarm="NOSPACE"))
        self.etcd.put(b"k")

    def test_a_full_namespace_alarms_only_its_own_clients(self) -> None:
        self.redis.call("NAMESPACE", "CONFIG", "3", "max-memory", "1mb")
        tenant = Etcd(self.etcd.port, namespace="3")
        self.fill(tenant)
        self.assertIn("NOSPACE", tenant.call("maintenance/status")["errors"][0])
        self.assertNotIn("errors", self.etcd.call("maintenance/status"))
        self.assertEqual(self.etcd.get("/health")["health"], "true")
        self.assert_reported("corewheel_memory_full_namespaces", "reject writes at their memory quota")
        self.delete_in_a_transaction(tenant)
        wait_for("the alarm to end", lambda: "errors" not in tenant.call("maintenance/status"))


if __name__ == "__main__":
    run_classes()

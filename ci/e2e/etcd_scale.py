"""The etcd API with many leases, watchers and keys; its probes; and counters after a restore."""

import contextlib
import subprocess
import tempfile
import unittest
from typing import Any

from judge.etcd import Etcd, EtcdError, b64, prefix, revision, standalone
from judge.grpc_stream import GrpcStream, decode, encode
from judge.process import process
from judge.program import COREWHEEL
from judge.resp import info
from judge.suite import run_classes

KEYS = [b"k%05d" % index for index in range(10_400)]


def keys_of(entries: list[Any]) -> list[str]:
    return [entry["key"] for entry in entries]


class EtcdScale(unittest.TestCase):
    def setUp(self) -> None:
        self.server, self.etcd = self.enterContext(standalone(COREWHEEL))
        self.redis = self.enterContext(self.server.client())

    def stream(self, path: str) -> GrpcStream:
        return self.enterContext(contextlib.closing(GrpcStream(self.etcd.port, f"/etcdserverpb.{path}")))

    def syncs(self) -> int:
        return int(info(self.redis)["log_syncs"])

    def test_a_burst_of_renewals_is_answered_in_order_without_a_sync(self) -> None:
        self.redis.pipeline_raw([("LEASE.GRANT", 600_000, "ID", id) for id in range(1, 100)])
        ids, before = [1 + index % 100 for index in range(12_000)], self.syncs()
        responses = map(decode, self.stream("Lease/LeaseKeepAlive").exchange(encode({1: id}) for id in ids))
        self.assertEqual([(response[2], response.get(3, 0)) for response in responses], [(id, 600 * (id < 100)) for id in ids])
        self.assertEqual(self.syncs(), before)

    def test_a_burst_of_watch_requests_is_answered_in_order(self) -> None:
        stream = self.stream("Watch/Watch")
        created = map(decode, stream.exchange(encode({1: encode({1: key})}) for key in KEYS[:2500]))
        self.assertEqual([(response.get(2, 0), response[3]) for response in created], [(id, 1) for id in range(2500)])
        cancelled = map(decode, stream.exchange(encode({2: encode({1: id})}) for id in range(2500)))
        self.assertEqual([(response.get(2, 0), response[4]) for response in cancelled], [(id, 1) for id in range(2500)])

    def test_pipelined_revocations_share_syncs(self) -> None:
        self.redis.pipeline_raw([("LEASE.GRANT", 600_000, "ID", id) for id in range(1, 501)])
        before = self.syncs()
        self.assertEqual(set(self.redis.pipeline_raw([("LEASE.REVOKE", id) for id in range(1, 501)])), {b"*2\r\n:1\r\n:0\r\n"})
        self.assertLess(self.syncs() - before, 100)

    def test_a_user_cannot_attach_keys_to_the_lease_of_another(self) -> None:
        for name in ("alice", "bob"):
            self.redis.call("ACL", "SETUSER", name, "on", ">pw", f"~{name}/*", "+@read", "+@write")
        alice, bob = self.etcd.login("alice", "pw"), self.etcd.login("bob", "pw")
        lease = alice.grant()
        alice.put(b"alice/a", lease=lease)
        put = {"key": b"bob/a", "lease": lease}
        lock = {"name": b"bob/lock", "lease": lease}
        txn = {"success": [{"request_put": put}]}
        for path, fields in (("kv/put", put), ("kv/txn", txn), ("lock/lock", lock), ("election/campaign", lock)):
            with self.assertRaisesRegex(EtcdError, "permission denied"):
                bob.call(path, **fields)
        alice.put(b"alice/b", lease=lease)
        alice.call("lease/revoke", ID=lease)
        self.assertEqual((self.etcd.count(b"alice/"), self.etcd.count(b"bob/")), (0, 0))

    def test_large_ranges_comparisons_and_deletes(self) -> None:
        values = {key: b"%d" % (index * 7 % 1000) for index, key in enumerate(KEYS)}
        for first in range(0, len(KEYS), 100):
            self.redis.call("KV.TXN", "THEN", *(word for key in KEYS[first : first + 100] for word in ("PUT", key, values[key])))
        everything, ascending = prefix(b"k"), [b64(key) for key in KEYS]
        by_value = [b64(key) for key in sorted(KEYS, key=values.__getitem__, reverse=True)]
        for options, expected, more in (
            ({"limit": 1}, ascending[-1:], True),
            ({"max_mod_revision": 2, "limit": 100}, ascending[99::-1], False),
            ({"min_mod_revision": 105, "limit": 10}, ascending[:-11:-1], True),
            ({"sort_target": "MOD", "limit": 2}, ascending[-100:-98], True),
            ({"sort_target": "VALUE", "keys_only": True, "limit": 50}, by_value[:50], True),
        ):
            response = self.etcd.call("kv/range", **everything, sort_order="DESCEND", **options)
            self.assertEqual((keys_of(response["kvs"]), "more" in response, response["count"]), (expected, more, str(len(KEYS))), options)

        watch = self.enterContext(contextlib.closing(self.etcd.watch(**everything)))
        command = [COREWHEEL, "watch", "-p", self.server.port, "k", "--from", 106]
        tool = self.enterContext(process(command, stdout=subprocess.PIPE))
        compare = [{**everything, "target": "VERSION", "version": 1}]
        operations = [
            {"request_range": {**everything, "min_mod_revision": 105}},
            {"request_delete_range": {"key": KEYS[7]}},
            {"request_delete_range": {**everything, "prev_kv": True}},
        ]
        response = self.etcd.call("kv/txn", compare=compare, success=operations)
        read, _, deleted = response["responses"]
        self.assertEqual((revision(response), self.etcd.count(b"k")), (106, 0))
        self.assertEqual(keys_of(read["response_range"]["kvs"]), ascending[-100:])
        self.assertEqual(keys_of(deleted["response_delete_range"]["prev_kvs"]), ascending[:7] + ascending[8:])
        self.assertEqual(self.etcd.put(KEYS[-1]), 107)
        events = [(event["kv"]["key"], event["kv"]["mod_revision"]) for event in watch.events(len(KEYS) + 1)]
        self.assertEqual(events, [(key, "106") for key in (ascending[7], *ascending[:7], *ascending[8:])] + [(ascending[-1], "107")])
        assert tool.stdout
        self.assertEqual([tool.stdout.readline().split()[0] for _ in events], [b"106"] * len(KEYS) + [b"107"])

    def test_probes(self) -> None:
        self.assertEqual(self.etcd.get("/version")["etcdserver"], "3.5.24")
        for path in ("/livez", "/readyz", "/readyz/linearizable_read"):
            self.assertEqual(self.etcd.fetch(path), (200, "ok\n"))
        self.assertEqual(self.etcd.fetch("/livez?verbose"), (200, "[+]serializable_read ok\nok\n"))
        self.assertNotIn("non_learner", self.etcd.fetch("/readyz?verbose&exclude=non_learner")[1])
        self.assertEqual(self.etcd.fetch("/readyz/other")[0], 404)
        self.assertIn("corewheel_core_turns_total", self.etcd.fetch("/metrics")[1])
        Etcd(self.etcd.port, hasleader="true").put(b"k")

    def test_a_restore_raises_the_counters_past_those_issued_after_the_backup(self) -> None:
        def issue(client: Any) -> list[int]:
            """A fencing token, a job ID from each queue, a lease ID, and a revision from a namespace that the backup lacks."""
            lease = client.call("LEASE.GRANT", 600_000)[1]
            token = client.call("LOCK.ACQUIRE", "lock", lease)[2]
            client.call("LEASE.REVOKE", lease)
            numbers = [token, client.call("JOB.ADD", "old", "x"), client.call("JOB.ADD", "new", "x"), lease]
            client.call("SELECT", 3)
            numbers.append(client.call("KV.PUT", "k", "v")[0])
            client.call("SELECT", 0)
            return numbers

        folder = self.enterContext(tempfile.TemporaryDirectory())
        written = self.etcd.put(b"kept", b"value")
        self.redis.call("JOB.ADD", "old", "x")
        directory = self.redis.call("CONFIG", "GET", "dir")[1].decode()
        subprocess.run([COREWHEEL, "backup", "create", "--dir", directory, "--to", f"{folder}/store"], check=True, capture_output=True)
        issued = issue(self.redis)
        for name in ("first", "second"):
            restore = [COREWHEEL, "restore", "--from", f"{folder}/store", "--dir", f"{folder}/{name}", "--raise-counters"]
            subprocess.run(restore, check=True, capture_output=True)
            for _ in range(2):
                with standalone(COREWHEEL, directory=f"{folder}/{name}") as (server, etcd), server.client() as client:
                    before, issued = issued, issue(client)
                    self.assertTrue(all(old < new for old, new in zip(before, issued, strict=True)), (before, issued))
                    self.assertEqual(client.call("KV.GET", "kept")[1:4], [b"value", written, written])
                    with contextlib.closing(etcd.watch(key=b"kept", start_revision=written + 2)) as watch:
                        self.assertIn("compact_revision", watch.next())


if __name__ == "__main__":
    run_classes()

"""The etcd API on one server: watches, locks, elections, authentication and limits. ci/etcd has the tests with real clients."""

import unittest

from judge.etcd import Etcd, EtcdError, Stream, b64, prefix, revision, standalone
from judge.polling import wait_for
from judge.program import COREWHEEL
from judge.resp import info
from judge.suite import run_classes


class EtcdApi(unittest.TestCase):
    def setUp(self) -> None:
        server, self.etcd = self.enterContext(standalone(COREWHEEL, "--gateway-threads", "2"))
        self.redis = self.enterContext(server.client())

    def closing(self, stream: Stream) -> Stream:
        self.addCleanup(stream.close)
        return stream

    def assert_fails(self, etcd: Etcd, code: int, message: str, path: str, **fields: object) -> None:
        with self.assertRaisesRegex(EtcdError, f"^.{code}, .*{message}"):
            etcd.call(path, **fields)

    def test_a_thousand_watchers_share_a_few_connections(self) -> None:
        stream = self.closing(self.etcd.watch(key=b"k0"))
        for index in range(1, 1000):
            stream.send({"create_request": {"key": b"k%d" % (index % 100)}})
        self.assertEqual([int(stream.next()["watch_id"]) for _ in range(999)], list(range(1, 1000)))
        self.etcd.call("kv/txn", success=[{"request_put": {"key": b"k%d" % index}} for index in range(100)])
        responses = [stream.next() for _ in range(1000)]
        received = {int(response.get("watch_id", 0)): [event["kv"]["key"] for event in response["events"]] for response in responses}
        self.assertEqual(received, {index: [b64(b"k%d" % (index % 100))] for index in range(1000)})
        self.assertLess(int(info(self.redis)["connected_clients"]), 30)
        stream.close()
        wait_for("the polls to be cancelled", lambda: int(info(self.redis)["blocked_clients"]) == 0)

    def test_progress_follows_the_events_and_survives_compaction(self) -> None:
        stream = self.closing(self.etcd.watch(key=b"a"))
        periodic = self.closing(self.etcd.watch(key=b"quiet", progress_notify=True))
        for _ in range(20):
            written, current = self.etcd.put(b"a"), self.etcd.put(b"other")
            stream.send({"progress_request": {}})
            self.assertEqual(int(stream.next()["events"][0]["kv"]["mod_revision"]), written)
            progress = stream.next()
            self.assertEqual((progress["watch_id"], revision(progress)), ("-1", current))
        current = [self.etcd.put(b"other") for _ in range(3)][-1]
        self.etcd.call("kv/compaction", revision=current)
        stream.send({"progress_request": {}})
        self.assertEqual(revision(stream.next()), current)
        wait_for("a progress notification", lambda: revision(periodic.next()) == current)

    def test_watch_ids_and_fragments(self) -> None:
        for key in (b"f1", b"f2", b"f3"):
            self.redis.call("KV.PUT", key, bytes(600_000))
        stream = self.closing(self.etcd.watch(**prefix(b"f"), watch_id=7, fragment=True, prev_kv=True))
        stream.send({"create_request": {"key": b"x", "watch_id": 7}})
        self.assertIn("duplicate watch ID", stream.next()["cancel_reason"])
        self.etcd.call("kv/deleterange", **prefix(b"f"))
        self.assertEqual([(len(part["events"]), "fragment" in part) for part in (stream.next(), stream.next())], [(2, True), (1, False)])
        stream.send({"cancel_request": {"watch_id": 7}})
        self.assertTrue(stream.next()["canceled"])

    def test_a_slow_watcher_catches_up_or_is_told_of_the_compaction(self) -> None:
        slow, slower = (self.closing(self.etcd.watch(key=b"big")) for _ in range(2))
        written = [self.redis.call("KV.PUT", "big", bytes(100_000))[0] for _ in range(200)]
        self.assertEqual([int(event["kv"]["mod_revision"]) for event in slow.events(200)], written)
        self.etcd.call("kv/compaction", revision=written[-1])
        received: list[int] = []
        while "canceled" not in (response := slower.next()):
            received += [int(event["kv"]["mod_revision"]) for event in response["events"]]
        self.assertEqual((received, int(response["compact_revision"])), (written[: len(received)], written[-1]))

    def test_a_range_of_several_pages(self) -> None:
        for batch in range(105):
            self.redis.call("KV.TXN", "THEN", *(word for index in range(100) for word in ("PUT", f"k{batch:03}{index:02}", "")))
        cases = [({}, 10_500, False), ({"limit": 10_000}, 10_000, True), ({"limit": 100, "max_mod_revision": 2}, 100, False)]
        for options, length, more in [*cases, ({"limit": 5, "min_mod_revision": 105}, 5, True)]:
            response = self.etcd.call("kv/range", **prefix(b"k"), **options)
            self.assertEqual((response["count"], len(response["kvs"]), "more" in response), ("10500", length, more), options)

    def test_locks_are_fair_and_a_cancelled_waiter_leaves(self) -> None:
        def enqueue(length: int) -> Stream:
            waiter = self.closing(self.etcd.start("lock/lock", name=b"l", lease=self.etcd.grant()))
            wait_for("the waiter to queue", lambda: self.etcd.count(b"l/") == length)
            return waiter

        holder, cancelled, second, third = map(enqueue, range(1, 5))
        cancelled.close()
        wait_for("the waiter to leave", lambda: self.etcd.count(b"l/") == 3)
        for owner in (holder, second, third):
            self.etcd.call("lock/unlock", key=owner.next()["key"])
        self.assertEqual(self.etcd.count(b"l/"), 0)

    def test_election(self) -> None:
        self.assert_fails(self.etcd, 2, "election: no leader", "election/leader", name=b"e")
        first = self.etcd.call("election/campaign", name=b"e", value=b"1")["leader"]
        observer = self.closing(self.etcd.start("election/observe", name=b"e"))
        self.assertEqual(observer.next()["kv"]["value"], b64(b"1"))
        second = self.closing(self.etcd.start("election/campaign", name=b"e", value=b"3", lease=self.etcd.grant()))
        self.etcd.call("election/proclaim", leader=first, value=b"2")
        self.etcd.call("election/resign", leader=first)
        self.assertGreater(int(second.next()["leader"]["rev"]), int(first["rev"]))
        self.assertEqual([observer.next()["kv"]["value"] for _ in range(2)], [b64(b"2"), b64(b"3")])
        self.assert_fails(self.etcd, 2, "election: not leader", "election/proclaim", leader=first)

    def test_permissions_apply_to_ranges_and_running_watches(self) -> None:
        self.redis.call("ACL", "SETUSER", "app", "on", ">pw", "~app/*", "+@read", "+@write")
        self.redis.call("CONFIG", "SET", "requirepass", "admin")
        self.assert_fails(self.etcd, 3, "user name is empty", "kv/range", key=b"app/a")
        self.assert_fails(self.etcd, 3, "authentication failed", "auth/authenticate", name="app", password="wrong")
        app = self.etcd.login("app", "pw")
        self.closing(self.etcd.login("default", "admin").watch(**prefix(b"a")))
        self.assert_fails(app, 7, "permission denied", "kv/range", **prefix(b"a"))
        self.assertIn("permission denied", app.call("watch", create_request=prefix(b"a"))["cancel_reason"])
        streams = [self.closing(app.watch(key=b"app/%d" % index)) for index in range(12)]
        app.put(b"app/11")
        self.assertEqual(len(streams[11].events(1)), 1)
        self.redis.call("ACL", "SETUSER", "app", "resetpass", ">new")
        self.assertTrue(streams[0].next()["canceled"])
        self.assert_fails(app, 16, "invalid auth token", "kv/range", key=b"app/a")

    def test_namespaces_and_bad_requests(self) -> None:
        Etcd(self.etcd.port, namespace="3").put(b"k")
        self.assertEqual((self.etcd.count(b"k"), Etcd(self.etcd.port, namespace="3").count(b"k")), (0, 1))
        self.assertIn("reserved", self.redis.call("GATEWAY", "TOKENKEY"))
        self.assert_fails(self.etcd, 3, "key is not provided", "kv/deleterange", range_end=b"\0")
        self.assert_fails(self.etcd, 12, "not implemented", "maintenance/snapshot")
        self.assert_fails(self.etcd, 3, "key: expected base64", "kv/put", key="not base64!")
        self.assert_fails(self.etcd, 3, "request is too large", "kv/put", key=b"k", value=bytes(1_600_000))
        self.assert_fails(Etcd(self.etcd.port, Origin="http://other.example"), 7, "cross-origin", "kv/put", key=b"k")
        self.assertEqual(self.etcd.call("cluster/member/list")["members"][0]["clientURLs"], [self.etcd.url])


if __name__ == "__main__":
    run_classes()

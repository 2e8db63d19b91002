"""These tests need the servers that ci/sdk/suite.py starts."""

import asyncio
import os
import threading
import unittest
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from itertools import islice
from queue import Queue
from typing import Any

from corewheel import Attempt, Client, CorewheelError, Leader, Member, Message

URLS = os.environ["SDK_URLS"]
TIMEOUT_S = 60
LONG_MS = 120_000


def control(action: str) -> None:
    urllib.request.urlopen(f"{os.environ['SDK_CONTROL_URL']}/{action}", b"").close()


class ClientTest(unittest.TestCase):
    def setUp(self) -> None:
        self.client = self.enterContext(Client(URLS))
        self.lossy = self.enterContext(Client(os.environ["SDK_LOSSY_URL"]))
        self.keys = self.client.keys

    def fails(self, pattern: str, action: Callable[[], object]) -> None:
        self.assertRaisesRegex(CorewheelError, f"^{pattern}", action)

    def test_keys(self) -> None:
        first = self.keys.put("k", b"\xff")
        self.assertIsNone(self.keys.transact([("CREATE", "k", "=", 0)], {"k": "no"}))
        self.assertTrue(self.keys.transact([("MOD", "k", "=", first), ("VERSION", "k", "<", 2)], {"k": None, "THEN": ""}))
        self.assertEqual((self.keys.get("k"), self.keys.get("k", revision=first)), (None, ("k", b"\xff", first, first, 1, 0)))
        for key in [*(f"big/{index}" for index in range(6)), "big0"]:
            self.keys.put(key, bytes(1 << 20))
        self.assertEqual((len(self.keys.range("big/")[1]), self.keys.delete("big", prefix=True)), (6, 7))

    def test_connection_settings(self) -> None:
        with Client(os.environ["SDK_TLS_URLS"], ssl_ca_certs=os.environ["SDK_CA_FILE"]) as secure:
            self.assertEqual(secure.call("PING"), b"PONG")
        self.fails("CLOSED", lambda: secure.call("PING"))
        self.fails("UNAVAILABLE.*certificate", lambda: Client(os.environ["SDK_TLS_URLS"], retry_ms=0).call("PING"))
        self.fails("NOAUTH", lambda: Client(URLS, password="wrong").queue("q").work(lambda _: None))
        self.fails("NOPERM", lambda: self.client.call("CONFIG", "RESETSTAT"))
        self.fails("ERR TTL", lambda: self.client.call("LEASE.GRANT", "1500.0"))
        self.assertRaisesRegex(ValueError, "namespace", Client, URLS + "shop")

    def test_node_priorities(self) -> None:
        with Client(os.environ["SDK_RANKED_URLS"]) as client:
            entries = [client.keys.get(f"via_{down}") for down in ("00", "b0", "00", "c0", "bc")]
        self.assertEqual(b"".join(entry.value for entry in entries if entry), b"bccba")
        self.assertRaisesRegex(ValueError, "priority 'high'", Client, URLS + "?priority=high")

    def test_calls_inside_an_event_loop(self) -> None:
        stop = threading.Event()
        mirror = self.keys.mirror("loop/", stop=stop)

        async def use() -> None:
            with self.client.lock("in-loop") as lock:
                self.assertIsInstance(lock.lost, threading.Event)
                self.assertEqual(next(mirror), {})
                self.keys.transact([lock.guard], {"loop/a": ""})

        asyncio.run(use())
        self.assertEqual(list(next(mirror)), ["loop/a"])
        stop.set()
        self.assertEqual(list(mirror), [])

    def test_compaction(self) -> None:
        watch, mirror = self.keys.watch("c/"), self.keys.mirror("c/")
        self.assertEqual(next(mirror), {})
        self.keys.transact([], {"c/a": "", "c/b": ""})
        self.assertEqual(list(next(mirror)), ["c/a", "c/b"])
        self.keys.delete("c/a")
        control("compact")
        self.fails("COMPACTED", lambda: next(watch))
        self.assertEqual(list(next(mirror)), ["c/b"])

    def test_only_idempotent_requests_are_repeated(self) -> None:
        self.fails("UNKNOWN", lambda: self.lossy.keys.increment("lose_py_count"))
        own = self.lossy.cache.get_or_compute("lose_py_fill", lambda: "own", ttl_ms=LONG_MS, lease_ms=5 * LONG_MS, wait_ms=5 * LONG_MS)
        self.assertEqual((own, self.client.cache.delete("lose_py_fill")), ("own", False))
        self.assertEqual(self.keys.increment("lose_py_count"), 2)
        self.fails("UNKNOWN", lambda: self.lossy.queue("once").add("lose_py_add"))
        self.assertEqual(self.lossy.queue("once").add("", key="lose_py_key"), 2)
        self.lossy.group("once").join("lose_py_join").close()

    def test_machines(self) -> None:
        machines = self.lossy.machines
        machines.define("door", 1, {"states": ["a", "b"], "initial": "a", "transitions": [{"from": "a", "event": "GO", "to": "b"}]})
        id, events = machines.create("door", ctx={"n": 1}), machines.watch(machine="door")
        self.assertTrue(machines.apply(id, "GO", payload={"m": 2}, key="lose_py_apply")["replayed"])
        self.assertEqual((next(events)["to_state"], machines.get(id)["ctx"]), ("b", {"n": 1, "m": 2}))
        machines.delete(id)
        self.fails("INSTANCE_NOT_FOUND", lambda: machines.get(id))

    def test_lock_renews_and_reports_loss(self) -> None:
        with self.client.lock("l", ttl_ms=6000) as lock, self.client.lease(6000) as lease:
            self.client.call("LEASE.REVOKE", lease.id)
            self.fails("HELD", lambda: self.client.lock("l", wait_ms=7000))
            self.assertFalse(lock.lost.is_set())
            self.keys.delete(lock.key)
            self.assertTrue(lock.lost.wait(TIMEOUT_S) and lease.lost.wait(TIMEOUT_S))
            self.assertIsNone(self.keys.transact([lock.guard], {"fenced": ""}))

    def test_loss_is_reported_while_a_renewal_hangs(self) -> None:
        with Client(URLS, timeout_ms=LONG_MS) as client:
            lock = client.lock("cut", ttl_ms=6000)
            self.addCleanup(control, "heal")
            control("freeze")
            self.assertTrue(lock.lost.wait(TIMEOUT_S))

    def test_worker(self) -> None:
        queue, stop, cancelled = self.client.queue("work"), threading.Event(), Queue[bool]()

        def handle(job: Attempt) -> object:
            if job.payload in results:
                return results[job.payload]
            if job.payload == b"cancel":
                queue.cancel(job.id)
                cancelled.put(job.lost.wait(TIMEOUT_S))
            elif job.payload == b"slow":
                job.lost.wait(7)
            elif job.attempt == 1 or job.payload == b"broken":
                raise ValueError("flaky")
            return job.payload

        results = {b"true": True, b"dict": {"sent": 1}, b"object": object(), b"huge": bytes(2 << 20), b"generator": (n for n in [1])}
        pool = ThreadPoolExecutor()
        self.addCleanup(pool.shutdown)
        worker = pool.submit(queue.work, handle, concurrency=3, lease_ms=6000, stop=stop)
        self.addCleanup(worker.result)
        self.addCleanup(stop.set)
        ids = [queue.add(payload, max_attempts=2, backoff_ms=1) for payload in (b"slow", b"cancel", b"flaky", b"broken", *results)]
        jobs = [job for id in ids if (job := queue.get(id, wait_ms=LONG_MS))]
        expected = [("completed", 1, b"slow"), ("cancelled", 1, None), ("completed", 2, b"flaky"), ("dead", 2, None)]
        expected += [("completed", 1, result) for result in (b"true", b'{"sent":1}', None, None)] + [("dead", 2, None)]
        self.assertEqual([(job.state, job.attempt, job.result) for job in jobs], expected)
        self.assertEqual(jobs[3].error, "ValueError: flaky")
        self.assertIn("has not run", str(jobs[-1].error))
        self.assertTrue(cancelled.get(timeout=TIMEOUT_S) and queue.retry(ids[3]))

    def test_schedules_and_bad_jobs(self) -> None:
        queue = self.client.queue("cron")
        self.assertEqual(queue.schedule("s", "0 9 * * *", "", time_zone="Asia/Tokyo") % 86_400_000, 0)
        queue.unschedule("s")
        self.fails("BADCRON.*61", lambda: queue.schedule("s", "61 * * * *", ""))
        self.fails("BADZONE.*Mars/Base", lambda: queue.schedule("s", "* * * * *", "", time_zone="Mars/Base"))
        self.fails("TOOLARGE.*payload", lambda: queue.add(bytes(2 << 20)))

    def test_membership_and_election(self) -> None:
        group = self.client.group("elect")
        a, events = group.join("a", roles=["web"], tags={"zone": "x"}), group.events()
        self.assertEqual(next(events).member, Member("a", ["web"], {"zone": "x"}, []))
        self.fails("MEMBEREXISTS", lambda: group.join("a"))
        with group.join("b") as b, a.campaign() as first:
            self.fails("HELD", lambda: b.campaign(wait_ms=0))
            a.close()
            with b.campaign() as second:
                self.assertTrue(first.lost.is_set() and second.token > first.token)
                self.assertEqual(group.leader(), Leader("b", second.token))
        seen = [(kind, who.id if (who := member or leader) else None) for kind, member, leader in islice(events, 5)]
        self.assertEqual(seen, [("join", "b"), ("leader", "a"), ("leave", "a"), ("leader", None), ("leader", "b")])

    def test_addressing_and_topic_filters(self) -> None:
        group, to_a, to_b = self.client.group("talk"), Queue[Message](), Queue[Message]()
        sends: list[tuple[str, Any]] = [("x.one", {"to": "a"}), ("y", {"to": "b"}), ("x.role", {"role": "r"}), ("y", {}), ("x.all", {})]
        with group.join("a", on_message=to_a.put) as a, group.join("b", roles=["r"], topics=["x.*"], on_message=to_b.put):
            for reliable in (False, True):
                for topic, target in sends:
                    a.send(topic, None, reliable=reliable, **target)
                for inbox, expected in ((to_a, ["x.one", "y", "x.all"]), (to_b, ["x.role", "x.all"])):
                    self.assertEqual([inbox.get(timeout=TIMEOUT_S).topic for _ in expected], expected)
            self.fails("NOMEMBER", lambda: a.send("y", None, role="r", reliable=True))
            self.fails("TOOLARGE", lambda: a.send("y", "x" * (1 << 20)))
            self.client.call("EVAL", "for i = 1, 10000 do redis.call('XADD', KEYS[1], '*', 'message', '') end", 1, "groups/talk/inbox/c")
            self.fails("INBOXFULL", lambda: a.send("y", None, to="c", reliable=True))

    def test_redelivery(self) -> None:
        group, failed, handled = self.client.group("again"), Queue[Message](), Queue[Message]()

        def fail(message: Message) -> None:
            failed.put(message)
            raise ValueError("not now")

        self.client.call("XADD", "groups/again/inbox/a", "*", "message", "[")
        with self.assertLogs("corewheel"), group.join("a", on_message=fail) as a:
            a.send("t", 1, to="a", reliable=True)
            attempts = [failed.get(timeout=TIMEOUT_S) for _ in range(2)]
        with group.join("a", on_message=handled.put):
            self.assertEqual(attempts, [handled.get(timeout=TIMEOUT_S)] * 2)

    def test_failover(self) -> None:
        self.addCleanup(control, "heal")
        watch, inbox = self.keys.watch("f/"), Queue[Message]()
        with self.client.group("f").join("a", on_message=inbox.put, ttl_ms=LONG_MS) as me, me.campaign() as leadership:
            for fault in ("kill", "freeze"):
                before = self.keys.put("f/key", "")
                control(fault)
                me.send(fault, None, to="a", reliable=True)
                after = self.keys.transact([leadership.guard], {"f/key": ""})
                self.assertEqual([change.entry.mod_revision for change in islice(watch, 2)], [before, after])
                while inbox.get(timeout=TIMEOUT_S).topic != fault:
                    pass
                while inbox.empty() or inbox.get().topic != f"after {fault}":
                    me.send(f"after {fault}", None)
                    self.assertFalse(leadership.lost.wait(0.1))
                control("heal")


if __name__ == "__main__":
    unittest.main()

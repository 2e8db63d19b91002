"""These tests need the servers that ci/sdk/suite.py starts: a replica set, or a sharded cluster."""

import asyncio
import dataclasses
import datetime
import os
import pickle
import signal
import socket
import threading
import time
import unittest
import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from typing import Any, NoReturn
from unittest.mock import Mock

import corewheel.asyncio
from corewheel import Client, CorewheelError
from corewheel._call_keys import CallKeys

URLS = os.environ["SDK_URLS"]
# Longer than the suite's time limit, so that no test passes through an expiry.
LONG_MS = 600_000
LONG: dict[str, Any] = {"ttl_ms": LONG_MS, "lease_ms": LONG_MS, "wait_ms": LONG_MS}


def broken() -> NoReturn:
    raise LookupError("the database is down")


def unique() -> str:
    return uuid.uuid4().hex


class CacheTest(unittest.TestCase):
    def setUp(self) -> None:
        self.client = self.enterContext(Client(URLS))
        self.cache, self.key, self.tag = self.client.cache, unique(), unique()

    def get(self, compute: Callable[[], object], **options: Any) -> Any:
        options = {**LONG, "tags": [self.tag], **options}
        return self.cache.get_or_compute(self.key, compute, **options)

    def test_concurrent_misses_compute_once_after_a_failure(self) -> None:
        started = threading.Semaphore(0)
        calls: list[None] = []

        def compute() -> str:
            calls.append(None)
            if len(calls) > 1:
                return "value"
            for _ in range(16):
                started.acquire()
            broken()

        def request() -> Any:
            started.release()
            return self.get(compute)

        with ThreadPoolExecutor(16) as pool:
            requests = [pool.submit(request) for _ in range(16)]
        self.assertCountEqual([type(each.exception() or each.result()) for each in requests], [LookupError] + [str] * 15)
        self.assertEqual(len(calls), 2)

    def test_hits_and_misses_return_the_same_value(self) -> None:
        for value, expected in ((None, None), ("", ""), ((1, {2: "é"}), [1, {"2": "é"}])):
            self.assertEqual([self.get(Mock(return_value=value)), self.get(broken)], [expected] * 2)
            self.assertTrue(self.cache.delete(self.key))
        self.assertEqual([self.get(compute, serializer=pickle) for compute in (lambda: {b"\xff"}, broken)], [{b"\xff"}] * 2)
        self.assertTrue(0 < self.client.call("PTTL", self.key) <= LONG_MS)

    def test_an_overtaken_fill_is_not_stored(self) -> None:
        self.assertEqual(self.get(lambda: self.cache.delete(self.key)), False)
        self.assertEqual(self.get(lambda: self.cache.invalidate([self.tag])), 0)
        self.assertEqual(self.get(lambda: "new"), "new")

    def test_a_caller_without_the_lease_stores_nothing(self) -> None:
        def compute() -> list[object]:
            return [*(self.get(lambda: "own", wait_ms=wait_ms) for wait_ms in (0, 20)), self.client.call("EXISTS", self.key)]

        self.assertEqual([self.get(compute), self.get(broken)], [["own", "own", 0]] * 2)

    def test_stale_values(self) -> None:
        self.get(lambda: "old", ttl_ms=1, stale_ms=LONG_MS)
        time.sleep(0.01)
        self.assertRaises(LookupError, self.get, broken)
        self.assertEqual(self.get(lambda: f"after {self.get(broken)}"), "after old")
        self.assertEqual(self.cache.invalidate([self.tag], stale_ms=LONG_MS), 1)
        self.assertEqual(self.get(lambda: f"after {self.get(broken)}"), "after after old")

    def test_tags(self) -> None:
        def fill(value: str) -> list[str]:
            return [self.cache.get_or_compute(f"{self.key}{n}", lambda: value, tags=[f"{self.tag}{n % 2}"], **LONG) for n in range(20)]

        fill("old")
        self.assertEqual([self.cache.invalidate([f"{self.tag}0", "unused"]), self.cache.invalidate([])], [10, 0])
        self.assertEqual(fill("new"), ["new", "old"] * 10)

    def test_mistakes_raise_and_release_the_lease(self) -> None:
        self.assertRaises(TypeError, self.get, object)
        self.assertRaises(TypeError, self.get, broken, tags="one")
        self.assertRaises(TypeError, self.cache.invalidate, "one")
        self.assertRaisesRegex(CorewheelError, "expire", self.get, int, ttl_ms=0)
        self.assertRaisesRegex(CorewheelError, "LEASE", self.get, broken, lease_ms=0)
        self.assertEqual(self.get(lambda: "value"), "value")

    def test_an_outage_costs_only_the_caching(self) -> None:
        with socket.socket() as unserved, self.assertLogs("corewheel"):
            unserved.bind(("127.0.0.1", 0))
            with Client(f"redis://127.0.0.1:{unserved.getsockname()[1]}", retry_ms=0) as client:
                self.assertEqual(client.cache.get_or_compute("key", lambda: "value", **LONG), "value")
                self.assertRaisesRegex(CorewheelError, "^UNAVAILABLE", client.cache.invalidate, ["tag"])

    def test_decorator(self) -> None:
        calls = []

        @self.cache.cached(name=self.key, tags=lambda id, currency: [f"{self.tag}{id}"], **LONG)
        def price(id: int, currency: str = "EUR") -> str:
            calls.append(id)
            return f"{id} {currency}"

        self.assertEqual([price(1), price(id=1), price(1, "EUR"), price(1, "USD"), price(2)], ["1 EUR"] * 3 + ["1 USD", "2 EUR"])
        self.assertEqual(self.cache.invalidate([f"{self.tag}1"]), 2)
        self.assertEqual((price(1), price(2), calls, price.__name__), ("1 EUR", "2 EUR", [1, 1, 2, 1], "price"))
        self.assertRaisesRegex(TypeError, "stable", price, object())
        self.assertRaisesRegex(TypeError, "name=", self.cache.cached(**LONG), lambda: None)
        self.assertRaisesRegex(TypeError, "asyncio", self.cache.cached(**LONG), asyncio.sleep)

    def test_decorated_method(self) -> None:
        @dataclasses.dataclass
        class Shop:
            id: int
            database: Callable[[], str]

            @self.cache.cached(name=self.key, key=lambda shop: shop.id, tags=[self.tag], **LONG)
            def title(self) -> str:
                return self.database()

        self.assertEqual([Shop(1, lambda: "a").title(), Shop(1, broken).title(), Shop(2, lambda: "b").title()], ["a", "a", "b"])
        self.assertEqual(self.cache.invalidate([self.tag]), 2)


class CallKeysTest(unittest.TestCase):
    def key(self, value: object) -> str:
        return CallKeys(lambda value: None, "name", None, ()).of([value], {})[0]

    def test_keys_are_stable(self) -> None:
        self.assertEqual(self.key({"b": {"x", "y", "z"}, "a": 1}), "name:d5ff8bfe8b663d0eada3b915a65e2171")
        self.assertEqual(self.key({"a": 1, "b": 2}), self.key({"b": 2, "a": 1}))
        self.assertRegex(CallKeys(uuid.uuid4, None, None, ()).of([], {})[0], "^uuid.uuid4:[0-9a-f]{32}$")

    def test_different_arguments_have_different_keys(self) -> None:
        point = dataclasses.make_dataclass("Point", ["x"])
        noon = datetime.datetime(2000, 1, 1, 12)
        values: list[object] = [None, "None", 1, 1.0, True, "1", b"1", Decimal(1), signal.SIGHUP, [1], (1,), {1}, {1: 1}, {"1": 1}]
        values += [["a", "b"], ["a, b"], datetime.timedelta(1)]
        values += [point(1), point(2), noon, noon.date(), noon.time(), noon.replace(tzinfo=datetime.UTC), uuid.UUID(int=1)]
        self.assertEqual(len(set(map(self.key, values))), len(values))
        for value in (object(), [print], point, iter([]), type("Text", (str,), {})()):
            self.assertRaises(TypeError, self.key, value)


class AsyncCacheTest(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self) -> None:
        self.cache = (await self.enterAsyncContext(corewheel.asyncio.Client(URLS))).cache
        self.key = unique()

    async def test_more_waiters_than_connections_compute_once(self) -> None:
        calls = []

        @self.cache.cached(name=self.key, tags=[self.key], **LONG)
        async def double(number: int) -> int:
            calls.append(number)
            # This call queues behind the first request of every other caller.
            await self.cache.delete(unique())
            return 2 * number

        self.assertEqual((await asyncio.gather(*(double(2) for _ in range(100))), calls), ([4] * 100, [2]))
        self.assertEqual((await self.cache.invalidate([self.key]), await double(2), calls), (1, 4, [2, 2]))
        self.assertRaisesRegex(TypeError, "async def", self.cache.cached(**LONG), unique)

    async def test_cancellation_passes_the_lease_on(self) -> None:
        computing = asyncio.Event()

        async def hang() -> None:
            computing.set()
            await asyncio.Event().wait()

        holder = asyncio.create_task(self.cache.get_or_compute(self.key, hang, **LONG))
        await computing.wait()
        waiter = asyncio.create_task(self.cache.get_or_compute(self.key, lambda: "value", **LONG))
        holder.cancel()
        self.assertEqual([await waiter, await self.cache.get_or_compute(self.key, broken, **LONG)], ["value"] * 2)
        self.assertTrue(holder.cancelled())


if __name__ == "__main__":
    unittest.main()

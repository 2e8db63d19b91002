"""These tests need the servers that ci/sdk/suite.py starts: a replica set, or a sharded cluster."""

import asyncio
import json
import os
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from corewheel import Client
from django.conf import settings
from django.core.cache import cache, caches
from django.http import HttpRequest, HttpResponse
from django.test import RequestFactory
from django.views.decorators.cache import cache_page

URLS = os.environ["SDK_URLS"]
LONG_MS = 600_000
YEAR_MS = 365 * 86_400_000
BACKEND = {"BACKEND": "corewheel.django.CorewheelCache", "LOCATION": URLS}
settings.configure(
    ALLOWED_HOSTS=["testserver"],
    CACHES={
        "default": BACKEND | {"OPTIONS": {"lease_ms": LONG_MS, "wait_ms": LONG_MS, "MAX_ENTRIES": 1}},
        "other": BACKEND | {"KEY_PREFIX": "other", "OPTIONS": {"serializer": json, "timeout_ms": 5000}},
    },
)


class DjangoTest(unittest.TestCase):
    def setUp(self) -> None:
        self.client = self.enterContext(Client(URLS))
        cache.clear()

    def ttl_ms(self, key: str) -> int:
        return int(self.client.call("PTTL", cache.make_key(key)))

    def test_values(self) -> None:
        values: list[object] = [None, True, -1, 2**70, "1", b"\xff", {"a": (1.5,)}]
        for value in values:
            cache.set("key", value)
            self.assertEqual((repr(cache.get("key", "missing")), "key" in cache), (repr(value), True))
        self.assertEqual([cache.add("key", 1), cache.delete("key"), cache.delete("key"), cache.get("key", 0)], [False, True, False, 0])
        self.assertEqual([cache.add("key", b"\xff\0"), cache.get("key")], [True, b"\xff\0"])

    def test_many_keys(self) -> None:
        data = {f"key{number}": number or None for number in range(20)}
        self.assertEqual([cache.set_many(data), cache.get_many([*data, "missing"]), cache.get_many([])], [[], data, {}])
        cache.delete_many(list(data)[1:])
        cache.delete_many([])
        self.assertEqual(cache.get_many(data), {"key0": None})

    def test_timeouts(self) -> None:
        for store in (cache.set, cache.add, cache.get_or_set):
            store("key", 1)
            self.assertTrue(0 < self.ttl_ms("key") <= 300_000)
            cache.set("key", 1, -1)
            store("key", 1, 0)
            self.assertNotIn("key", cache)
            store("key", 1, None)
            self.assertGreater(self.ttl_ms("key"), 99 * YEAR_MS)
            self.assertEqual([cache.add("key", 2, 0), cache.get_or_set("key", 2, 0), cache.touch("key", 200.5)], [False, 1, True])
            self.assertTrue(0 < self.ttl_ms("key") <= 200_500)
            self.assertEqual([cache.touch("key", None), self.ttl_ms("key") > 99 * YEAR_MS], [True, True])
            self.assertEqual([cache.touch("key", 0), cache.touch("key")], [True, False])

    def test_versions(self) -> None:
        cache.set("key", "one")
        self.assertEqual([cache.get_or_set("key", "two", version=2), cache.get("key")], ["two", "one"])
        self.assertEqual(cache.incr_version("key", version=2), 3)
        self.assertEqual([cache.get("key", version=version) for version in (1, 2, 3)], ["one", None, "two"])

    def test_counters(self) -> None:
        self.assertRaises(ValueError, cache.incr, "count")
        cache.set("count", 2**60, 1000, tags=["counters"])
        with ThreadPoolExecutor(4) as pool:
            self.assertCountEqual(pool.map(lambda _: cache.incr("count") - 2**60, range(20)), range(1, 21))
        self.assertEqual([cache.decr("count", 2**60), cache.get("count"), self.ttl_ms("count") > 300_000], [20, 20, True])
        self.assertEqual([cache.touch("count"), cache.invalidate_tags(["counters"])], [True, 1])

    def test_concurrent_misses_compute_once(self) -> None:
        started = threading.Semaphore(0)
        calls: list[None] = []

        def compute() -> str:
            calls.append(None)
            for _ in range(8):
                started.acquire()
            return "value"

        def request(_: int) -> Any:
            started.release()
            return cache.get_or_set("key", compute)

        with ThreadPoolExecutor(8) as pool:
            self.assertEqual((list(pool.map(request, range(8))), len(calls)), (["value"] * 8, 1))

    def test_tags(self) -> None:
        for store in (cache.set, cache.add, cache.get_or_set):
            store(store.__name__, 1, tags=["red"])
        cache.set_many({"a": 1, "b": 2}, tags=iter(["green", "red"]))
        cache.set("blue", 1, tags=["blue"])
        self.assertEqual([cache.invalidate_tags(["red"]), cache.get_many(["set", "add", "get_or_set", "a", "blue"])], [5, {"blue": 1}])
        self.assertRaises(TypeError, cache.set, "key", 1, tags="red")

    def test_clear_deletes_only_its_own_entries(self) -> None:
        self.client.call("SET", "foreign", "value")
        caches["other"].set("key", [1])
        cache.set_many({f"key{number}": number for number in range(20)}, None, version=7)
        cache.get_or_set("overtaken", cache.clear)
        self.assertEqual([cache.get_many([f"key{number}" for number in range(20)], version=7), "overtaken" in cache], [{}, False])
        self.assertEqual([self.client.call("GET", "foreign"), self.client.call("GET", "other:1:key")], [b"value", b"[1]"])

    def test_async_methods(self) -> None:
        async def scenario() -> None:
            await cache.aset("a", 1, 1000, tags=["async"])
            await cache.aset_many({"b": 2}, tags=["async"])
            self.assertEqual([await cache.aadd("c", 3, tags=["async"]), await cache.aget_or_set("d", 4, tags=["async"])], [True, 4])
            self.assertEqual([await cache.adecr("a"), await cache.aget_many("abcd")], [0, {"a": 0, "b": 2, "c": 3, "d": 4}])
            await cache.adelete_many(["b"])
            self.assertEqual([await cache.ainvalidate_tags(["async"]), await cache.aget("a")], [3, None])

        asyncio.run(scenario())

    def test_cached_view(self) -> None:
        bodies = iter([b"first", b"second"])

        @cache_page(600)
        def view(request: HttpRequest) -> HttpResponse:
            return HttpResponse(next(bodies))

        self.assertEqual([view(RequestFactory().get("/")).content for _ in range(2)], [b"first"] * 2)

    def test_threads_share_a_client_and_processes_do_not(self) -> None:
        inherited = cache._client
        with ThreadPoolExecutor(1) as pool:
            self.assertIs(pool.submit(lambda: cache._client).result(), inherited)
        if (child := os.fork()) == 0:
            try:
                cache.set("is_new", cache._client is not inherited)
            finally:
                os._exit(0)
        os.waitpid(child, 0)
        self.assertIs(cache.get("is_new"), True)


if __name__ == "__main__":
    unittest.main()

"""The search API of redis-py, and RedisVL's indexes, queries and extensions, against the server in COREWHEEL."""

# RedisVL is installed only for this suite.
# mypy: disable-error-code="import-not-found,import-untyped"

import struct
import unittest
from typing import Any

import redis
from redis.commands.search import reducers
from redis.commands.search.aggregation import AggregateRequest, Desc
from redis.commands.search.field import NumericField, TagField, TextField, VectorField
from redis.commands.search.index_definition import IndexDefinition, IndexType
from redis.commands.search.query import NumericFilter, Query
from redisvl.extensions.cache.llm import SemanticCache
from redisvl.extensions.message_history import SemanticMessageHistory
from redisvl.extensions.router import Route, SemanticRouter
from redisvl.index import SearchIndex
from redisvl.query import AggregateHybridQuery, CountQuery, FilterQuery, HybridQuery, TextQuery, VectorQuery, VectorRangeQuery
from redisvl.query.filter import Geo, GeoRadius, Num, Tag, Text
from redisvl.utils.vectorize import CustomVectorizer

from judge.polling import wait_for
from judge.program import resp_server
from judge.suite import run_classes

ITEMS = [
    {"sku": str(n), "title": f"Wool sock {n}", "kind": ["a-b c", "odd"][n % 2], "price": n, "v": struct.pack("<2f", n, 1)}
    for n in range(20)
]


def letter_counts(text: str, **_: object) -> list[float]:
    return [float(text.lower().count(letter)) for letter in "abcdefghijklmnopqrstuvwxyz"]


class Defaults(unittest.TestCase):
    options: dict[str, Any] = {}

    def setUp(self) -> None:
        target = self.enterContext(resp_server())
        self.client: Any = self.enterContext(redis.Redis("127.0.0.1", target.port, **self.options))

    def test_redis_py(self) -> None:
        index = self.client.ft("items")
        vector = VectorField("v", "HNSW", {"TYPE": "FLOAT32", "DIM": 2, "DISTANCE_METRIC": "L2"})
        fields = [TextField("title", weight=2), TagField("kind"), NumericField("price", sortable=True), vector]
        index.create_index(fields, definition=IndexDefinition(prefix=["item:"], index_type=IndexType.HASH))
        for number, item in enumerate(ITEMS):
            self.client.hset(f"item:{number}", mapping=item)
        self.assertEqual(index.info()["num_docs"], 20)

        query = Query("wool so* @kind:{$kind}").add_filter(NumericFilter("price", 5, NumericFilter.INF, minExclusive=True))
        found = index.search(query.sort_by("price", asc=False).paging(1, 2).return_field("price", as_field="cost"), {"kind": "odd"})
        self.assertEqual((found.total, [(doc.id, doc.cost) for doc in found.docs]), (7, [("item:17", "17"), ("item:15", "15")]))
        found = index.search(Query("*=>[KNN 2 @v $v AS d]").sort_by("d"), {"v": struct.pack("<2f", 3.25, 1)})
        self.assertEqual([(doc.sku, doc.d) for doc in found.docs], [("3", "0.0625"), ("4", "0.5625")])

        request: Any = AggregateRequest("*").group_by("@kind", reducers.count().alias("n"), reducers.avg("@price").alias("mean"))
        self.assertEqual(index.aggregate(request.sort_by(Desc("@mean"), max=1)).rows, [[b"kind", b"odd", b"n", b"10", b"mean", b"10"]])
        self.assertEqual(index.search(Query("socks 3").highlight(["title"])).docs[0].title, "Wool <b>sock</b> <b>3</b>")
        first = index.aggregate(AggregateRequest("*").load("@sku").cursor(count=15, max_idle=2.5))
        self.assertEqual([len(first.rows), len(index.aggregate(first.cursor).rows)], [15, 5])
        self.assertEqual(set(index.tagvals("kind")), {b"a-b c", b"odd"})
        index.dropindex(delete_documents=True)
        self.assertEqual(self.client.dbsize(), 0)

    def test_redisvl_index(self) -> None:
        fields: list[Any] = [{"name": name, "type": kind} for name, kind in [("title", "text"), ("kind", "tag"), ("price", "numeric")]]
        fields.append({"name": "v", "type": "vector", "attrs": {"algorithm": "hnsw", "dims": 2, "distance_metric": "l2"}})
        index = SearchIndex.from_dict({"index": {"name": "items", "prefix": "item"}, "fields": fields}, redis_client=self.client)
        index.create()
        index.load(ITEMS, id_field="sku")
        self.assertEqual(SearchIndex.from_existing("items", redis_client=self.client).schema.to_dict(), index.schema.to_dict())
        for query, expected in [
            (VectorQuery([7.1, 1], "v", ["sku"], (Tag("kind") == "a-b c") & (Num("price") != 8), num_results=2, ef_runtime=20), "6 10"),
            (VectorRangeQuery([7.1, 1], "v", ["sku"], Text("title") % "wo*", distance_threshold=2), "7 8 6"),
            (FilterQuery((Text("title") == "sock 3") | (Num("price") > 18), ["sku"], sort_by="price"), "3 19"),
        ]:
            self.assertEqual([row["sku"] for row in index.query(query)], expected.split())
        self.assertEqual(index.query(CountQuery(Tag("kind") != "odd")), 10)
        self.assertEqual(len({row["id"] for page in index.paginate(FilterQuery("*", ["sku"]), page_size=6) for row in page}), 20)
        self.assertEqual((index.listall(), index.clear()), (["items"], 20))
        index.delete()
        self.assertFalse(index.exists())

    def test_redisvl_text_and_hybrid_queries(self) -> None:
        fields: list[Any] = [{"name": name, "type": kind} for name, kind in [("title", "text"), ("kinds", "tag"), ("at", "geo")]]
        fields.append({"name": "v", "type": "vector", "attrs": {"algorithm": "flat", "dims": 2, "datatype": "float16"}})
        definition = {"name": "shop", "prefix": "shop", "storage_type": "json"}
        index = SearchIndex.from_dict({"index": definition, "fields": fields}, redis_client=self.client)
        index.create()
        index.load([
            {"title": "Running shoes", "kinds": ["sport", "feet"], "at": "2.35,48.85", "v": [0, 1]},
            {"title": "A box for a shoe, a hat and other things", "kinds": ["home"], "at": "-0.13,51.51", "v": [1, 1]},
            {"title": "Wool socks", "kinds": ["feet"], "at": "2.36,48.86", "v": [1, 0]},
        ])  # fmt: skip
        self.assertEqual(SearchIndex.from_existing("shop", redis_client=self.client).schema.to_dict(), index.schema.to_dict())
        options: dict[str, Any] = {"return_fields": ["title"], "stopwords": None}
        linear: dict[str, Any] = {"combination_method": "LINEAR", "linear_alpha": 0.01}
        for query, expected in [
            (TextQuery("the shoes", "title", **options), "Running A"),
            (TextQuery("shoes socks", "title", text_weights={"socks": 0.1}, **options), "Running A Wool"),
            (AggregateHybridQuery("shoes", "title", [1, 0], "v", alpha=0.1, dtype="float16", **options), "Running A Wool"),
            (AggregateHybridQuery("shoes", "title", [1, 0], "v", alpha=0.9, dtype="float16", **options), "Wool A Running"),
            (HybridQuery("shoes", "title", [0, 1], "v", combination_method="RRF", dtype="float16", **options), "Running A Wool"),
            (HybridQuery("hat", "title", [1, 0], "v", dtype="float16", **linear, **options), "Wool A Running"),
            (FilterQuery((Geo("at") == GeoRadius(2.35, 48.85, 5)) & (Tag("kinds") != "sport"), ["title"]), "Wool"),
            (FilterQuery(Text("title") % "%%sokcs%%", ["title"]), "Wool"),
        ]:
            self.assertEqual([row["title"].split()[0] for row in index.query(query)], expected.split(), query)

    def test_redisvl_router_and_history(self) -> None:
        options = {"vectorizer": CustomVectorizer(letter_counts), "redis_client": self.client}
        routes = [Route(name=name, references=[text], distance_threshold=0.2) for name, text in [("hi", "hello"), ("bye", "goodbye")]]
        router = SemanticRouter(name="topics", routes=routes, **options)
        self.assertEqual([router(text).name for text in ("helo", "good by", "zzz")], ["hi", "bye", None])
        history = SemanticMessageHistory(name="chat", **options)
        history.add_messages([{"role": "user", "content": "capital of France"}, {"role": "assistant", "content": "Buzz"}])
        self.assertEqual(history.get_relevant("the capital of France?", as_text=True), ["capital of France"])
        self.assertEqual(history.get_recent(top_k=1, as_text=True), ["Buzz"])

    def test_redisvl_semantic_cache(self) -> None:
        options = {"vectorizer": CustomVectorizer(letter_counts), "filterable_fields": [{"name": "user", "type": "tag"}]}
        key = SemanticCache(redis_client=self.client, **options).store("What is the capital of France?", "Paris", filters={"user": "a"})
        # A second instance compares its schema with FT.INFO.
        cache = SemanticCache(redis_client=self.client, **options)
        similar = "what's the capital of france"
        self.assertEqual([hit["response"] for hit in cache.check(similar, filter_expression=Tag("user") == "a")], ["Paris"])
        self.assertEqual(cache.check(similar, filter_expression=Tag("user") == "b") + cache.check("Do bugs jump?"), [])
        self.client.pexpire(key, 1)
        wait_for("the entry to expire", lambda: not cache.check(similar))
        cache.delete()


class Resp2(Defaults):
    options = {"protocol": 2}


class Resp3(Defaults):
    options = {"protocol": 3, "legacy_responses": False}


if __name__ == "__main__":
    run_classes()

"""redis-om for Python and Node.js, LangChain and LangGraph, used as in their quick starts, against the server in COREWHEEL."""

# The libraries are installed only for this suite.
# mypy: disable-error-code="import-not-found,import-untyped,call-arg"

import operator
import os
import subprocess
import unittest
from pathlib import Path
from typing import Annotated, Any, TypedDict

from langchain_core.embeddings import Embeddings
from langchain_core.outputs import Generation
from langchain_redis import RedisCache, RedisChatMessageHistory, RedisConfig, RedisSemanticCache, RedisVectorStore
from langgraph.checkpoint.redis import RedisSaver
from langgraph.checkpoint.redis.shallow import ShallowRedisSaver
from langgraph.graph import START, StateGraph
from langgraph.store.redis import RedisStore
from redisvl.query.filter import Num, Tag

from judge.program import resp_server
from judge.suite import run_classes
from search.clients import letter_counts


class LetterCounts(Embeddings):
    def embed_query(self, text: str) -> list[float]:
        return letter_counts(text)

    def embed_documents(self, texts: list[str]) -> list[list[float]]:
        return [letter_counts(text) for text in texts]


class State(TypedDict):
    log: Annotated[list[str], operator.add]


class Frameworks(unittest.TestCase):
    def setUp(self) -> None:
        self.url = f"redis://127.0.0.1:{self.enterContext(resp_server()).port}"

    def test_redis_om(self) -> None:
        # The library reads its address when it is imported.
        os.environ["REDIS_OM_URL"] = self.url
        from redis_om import Coordinates, EmbeddedJsonModel, Field, GeoFilter, HashModel, JsonModel, SchemaDetector

        class Customer(HashModel, index=True):
            name: str = Field(index=True)
            age: int = Field(index=True, sortable=True)
            bio: str = Field(index=True, full_text_search=True)

        class Address(EmbeddedJsonModel, index=True):
            city: str = Field(index=True)

        class Shop(JsonModel, index=True):
            name: str = Field(index=True)
            goods: list[str] = Field(index=True)
            is_open: bool = Field(index=True)
            address: Address
            location: Coordinates = Field(index=True)

        # The second run finds the indexes unchanged.
        for _ in range(2):
            SchemaDetector().run()
        for name, age, bio in [("Ann Lee", 30, "Runs a shop"), ("Bo", 45, "Likes running shoes"), ("Cy", 20, "Reads")]:
            Customer(name=name, age=age, bio=bio).save()
        Shop(name="North", goods=["tea", "jam"], is_open=True, address=Address(city="Oslo"), location=(59.9, 10.7)).save()
        Shop(name="South", goods=["tea"], is_open=False, address=Address(city="Rome"), location=(41.9, 12.5)).save()
        customer: Any = Customer
        shop: Any = Shop
        for query, expected in [
            (customer.find(customer.name == "Ann Lee"), ["Ann Lee"]),
            (customer.find((customer.age > 25) & ~(customer.name == "Bo")), ["Ann Lee"]),
            (customer.find(customer.bio % "run").sort_by("-age"), ["Bo", "Ann Lee"]),
            (customer.find(customer.name.endswith("ee") | customer.name.startswith("C")).sort_by("age"), ["Cy", "Ann Lee"]),
            (shop.find(shop.goods << ["jam"]), ["North"]),
            (shop.find((shop.address.city == "Rome") & (shop.is_open == False)), ["South"]),  # noqa: E712 - builds a query
            (shop.find(shop.location == GeoFilter(longitude=10.7, latitude=59.9, radius=5, unit="km")), ["North"]),
        ]:
            self.assertEqual([found.name for found in query.all()], expected)
        self.assertEqual(customer.find().count(), 3)

    def test_redis_om_for_node(self) -> None:
        subprocess.run(["node", Path(__file__).with_name("redis_om.mjs"), self.url], check=True, timeout=120)

    def test_langchain_vector_store(self) -> None:
        schema = [{"name": "kind", "type": "tag"}, {"name": "year", "type": "numeric"}]
        for storage in ("hash", "json"):
            config = RedisConfig(index_name=storage, redis_url=self.url, storage_type=storage, metadata_schema=schema)
            store = RedisVectorStore(LetterCounts(), config=config)
            texts = ["apple pie", "apple tart", "fuzzy duck"]
            ids = store.add_texts(texts, [{"kind": kind, "year": year} for year, kind in enumerate(["pie", "tart", "bird"])])
            self.assertEqual([found.page_content for found in store.similarity_search("an apple pie", k=2)], texts[:2])
            [(found, distance)] = store.similarity_search_with_score("apple tart", filter=(Tag("kind") != "bird") & (Num("year") > 0))
            self.assertEqual((found.page_content, found.metadata["kind"], distance), ("apple tart", "tart", 0))
            self.assertEqual(len(store.max_marginal_relevance_search("apple", k=2, fetch_k=3)), 2)
            store.delete(ids[:1])
            self.assertEqual(len(store.similarity_search("apple")), 2)

    def test_langchain_caches_and_history(self) -> None:
        for cache, prompt in [
            (RedisCache(redis_url=self.url), "What is the capital of France?"),
            (RedisSemanticCache(LetterCounts(), redis_url=self.url), "what's the capital of france"),
        ]:
            cache.update("What is the capital of France?", "model", [Generation(text="Paris")])
            self.assertEqual([generation.text for generation in cache.lookup(prompt, "model")], ["Paris"])
            cache.clear()
            self.assertIsNone(cache.lookup(prompt, "model"))
        # This class reads FT.INFO only in its RESP2 form, and redis-py 8 defaults to RESP3.
        history, other = (RedisChatMessageHistory(session, redis_url=f"{self.url}?protocol=2") for session in ("user-1", "user-2"))
        history.add_user_message("Do you sell shoes?")
        history.add_ai_message("Yes")
        self.assertEqual([[message.content for message in each.messages] for each in (history, other)], [["Do you sell shoes?", "Yes"], []])
        self.assertEqual([found["content"] for found in history.search_messages("shoe")], ["Do you sell shoes?"])
        history.clear()
        self.assertEqual(len(history), 0)

    def test_langgraph_checkpoints(self) -> None:
        builder = StateGraph(State)
        builder.add_node("answer", lambda state: {"log": [f"seen {len(state['log'])}"]})
        builder.add_edge(START, "answer")
        for saver, checkpoints in [(RedisSaver, 6), (ShallowRedisSaver, 1)]:
            with saver.from_conn_string(self.url) as checkpointer:
                checkpointer.setup()
                graph, config = builder.compile(checkpointer=checkpointer), {"configurable": {"thread_id": saver.__name__}}
                graph.invoke({"log": ["a"]}, config)
                self.assertEqual(graph.invoke({"log": ["b"]}, config)["log"], ["a", "seen 1", "b", "seen 3"])
                self.assertEqual(len(list(graph.get_state_history(config))), checkpoints)
                checkpointer.delete_thread(saver.__name__)
                self.assertEqual(graph.get_state(config).values, {})

    def test_langgraph_store(self) -> None:
        with RedisStore.from_conn_string(self.url, index={"dims": 26, "embed": LetterCounts(), "fields": ["text"]}) as store:
            store.setup()
            for user, key, text in [("ann", "food", "likes pizza"), ("ann", "job", "plumber"), ("bob", "food", "likes pizza too")]:
                store.put(("users", user), key, {"text": text})
            self.assertEqual(store.get(("users", "ann"), "job").value, {"text": "plumber"})
            self.assertEqual([item.key for item in store.search(("users", "ann"), query="pizza")], ["food", "job"])
            self.assertEqual(sorted(store.list_namespaces()), [("users", "ann"), ("users", "bob")])
            store.delete(("users", "ann"), "job")
            self.assertEqual(len(store.search(("users",))), 2)


if __name__ == "__main__":
    run_classes()

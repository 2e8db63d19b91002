"""LlamaIndex's vector store, connected by URL, against the server in COREWHEEL."""

# LlamaIndex is installed only for this suite.
# mypy: disable-error-code="import-not-found,import-untyped"

import unittest

from llama_index.core import MockEmbedding, QueryBundle, StorageContext, VectorStoreIndex
from llama_index.core.schema import NodeRelationship, RelatedNodeInfo, TextNode
from llama_index.core.vector_stores import ExactMatchFilter, MetadataFilters
from llama_index.vector_stores.redis import RedisVectorStore

from judge.program import resp_server
from judge.suite import run_classes

DIMENSIONS = 1536


def embedding(x: float, y: float) -> list[float]:
    return [x, y] + [0.0] * (DIMENSIONS - 2)


class LlamaIndex(unittest.TestCase):
    def test_vector_store(self) -> None:
        store = RedisVectorStore(redis_url=f"redis://127.0.0.1:{self.enterContext(resp_server()).port}", overwrite=True)
        nodes = [
            TextNode(text=text, embedding=embedding(x, 1), relationships={NodeRelationship.SOURCE: RelatedNodeInfo(node_id=source)})
            for text, x, source in [("east", 9, "file-1"), ("north", 0, "file-2"), ("west", -9, "file-2")]
        ]
        context = StorageContext.from_defaults(vector_store=store)
        index = VectorStoreIndex(nodes, storage_context=context, embed_model=MockEmbedding(embed_dim=DIMENSIONS), transformations=[list])

        def nearest(filters: MetadataFilters | None = None) -> list[str]:
            retriever = index.as_retriever(similarity_top_k=2, filters=filters)
            return [found.text for found in retriever.retrieve(QueryBundle("east", embedding=embedding(5, 1)))]

        self.assertEqual(nearest(), ["east", "north"])
        self.assertEqual(nearest(MetadataFilters(filters=[ExactMatchFilter(key="doc_id", value="file-2")])), ["north", "west"])
        store.delete("file-2")
        self.assertEqual(nearest(), ["east"])
        store.delete_index()
        self.assertFalse(store.index_exists())


if __name__ == "__main__":
    run_classes()

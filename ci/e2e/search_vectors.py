"""Vector indexes on a real server: vectors that are read in place while memory moves, and graphs that are saved across restarts."""

import random
import struct
import tempfile
import unittest
from pathlib import Path

from e2e.format_versions import unpack
from judge import resp
from judge.commands import call, connect, pairs
from judge.polling import wait_for
from judge.program import COREWHEEL, resp_server
from judge.replica_set import ReplicaSet
from judge.suite import run_classes

COUNT = 600
rng = random.Random()


def create(dimensions: int, algorithm: str = "HNSW 8 EF_CONSTRUCTION 40") -> str:
    return f"FT.CREATE docs SCHEMA v VECTOR {algorithm} TYPE FLOAT32 DIM {dimensions} DISTANCE_METRIC COSINE"


def vector(dimensions: int) -> bytes:
    """Eight random components, repeated."""
    return struct.pack("<8f", *(rng.gauss(0, 1) for _ in range(8))) * (dimensions // 8)


def fill(client: resp.Client, numbers: range, dimensions: int = 32) -> dict[bytes, bytes]:
    vectors = {b"doc:%d" % number: vector(dimensions) for number in numbers}
    client.pipeline_raw([["HSET", key, "v", value] for key, value in vectors.items()])
    return vectors


def wait_until_linked(client: resp.Client) -> None:
    def is_linked() -> bool:
        info = pairs(call(client, "FT.INFO docs"))
        return (info[b"percent_indexed"], info[b"pending_vectors"]) == (b"1", 0)

    wait_for("the graph", is_linked, 120)


def nearest(client: resp.Client, query: bytes, options: str) -> list[object]:
    found = client.call("FT.SEARCH", "docs", f"*=>[KNN 3 @v $v {options} AS d]", "RETURN", 1, "d", "PARAMS", 2, "v", query)
    assert isinstance(found, list), found
    return found[1:]


def narrow_results(client: resp.Client) -> list[list[object]]:
    """A search this narrow often misses, in ways that depend on the links."""
    rng.seed(1)
    return [nearest(client, vector(32), "EF_RUNTIME 1") for _ in range(100)]


class Vectors(unittest.TestCase):
    def setUp(self) -> None:
        rng.seed(self.id())
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.dir = self.root / "data"

    def connect(self, *flags: str | Path, cores: int = 2) -> resp.Client:
        self.server = self.enterContext(resp_server("--dir", self.dir, *flags, cores=cores))
        return self.enterContext(connect(self.server))

    def restart(self, *flags: str | Path, cores: int = 2) -> resp.Client:
        self.server.kill()
        client = self.connect(*flags, cores=cores)
        wait_until_linked(client)
        return client

    def save(self, client: resp.Client, cores: int = 2) -> None:
        """A snapshot replaces every file. The first may have been on its way already."""
        wait_until_linked(client)
        files = [self.dir / f"c{core}.graph" for core in range(cores)]
        for _ in range(2):
            before = {file.read_bytes() for file in files if file.exists()}
            call(client, "SAVE")
            wait_for("the graph files", lambda: all(file.exists() and file.read_bytes() not in before for file in files))  # noqa: B023

    def check(self, client: resp.Client, vectors: dict[bytes, bytes]) -> None:
        self.assertEqual(call(client, "FT.SEARCH docs * LIMIT 0 0"), [len(vectors)])
        sample = rng.sample(sorted(vectors), 60)
        found = [nearest(client, vectors[key], "EF_RUNTIME 12")[:2] == [key, [b"d", b"0"]] for key in sample]
        self.assertGreaterEqual(sum(found), 57)
        for key in sample[:10]:
            self.assertEqual(nearest(client, vectors[key], "HYBRID_POLICY ADHOC_BF")[:2], [key, [b"d", b"0"]])

    def test_the_index_follows_vectors_that_move(self) -> None:
        # Small records are in the shard's pages, and larger ones have allocations of their own.
        client = self.connect("--set", "activedefrag=no")
        for dimensions in (128, 768):
            call(client, create(dimensions, "HNSW 8 EF_CONSTRUCTION 20"))
            vectors = fill(client, range(COUNT), dimensions)
            self.assertLess(pairs(call(client, "FT.INFO docs"))[b"memory_bytes"], len(vectors) * 500)
            for key in [key for key in vectors if not key.endswith((b"1", b"5"))]:
                call(client, f"DEL {key.decode()}")
                del vectors[key]
            call(client, "MEMORY PURGE")
            wait_for("defragmentation", lambda: resp.info(client, "memory")["active_defrag_running"] == "0")
            self.assertNotEqual(resp.info(client, "stats")["active_defrag_hits"], "0")
            # Each of these stores a hash in another way.
            client.call("HSET", "doc:1", *(part for number in range(1100) for part in (number, "x")))
            client.call("HSET", "doc:5", "v", vectors[b"doc:5"])
            call(client, "HEXPIRE doc:11 1000 FIELDS 1 v")
            client.pipeline_raw([["RENAME", key, b"{x}" + key] for key in vectors if key.endswith(b"25")])
            client.pipeline_raw([["RENAME", b"{x}" + key, key] for key in vectors if key.endswith(b"25")])
            call(client, "SWAPDB 0 1")
            call(client, "SWAPDB 0 1")
            fill(client, range(-150, 0), dimensions)
            client.pipeline_raw([["DEL", f"doc:{number}"] for number in range(-150, 0)])
            wait_until_linked(client)
            self.check(client, vectors)
            for key in (b"doc:1", b"doc:5", b"doc:11", b"doc:25"):
                self.assertEqual(nearest(client, vectors[key], "HYBRID_POLICY ADHOC_BF")[0], key)
            call(client, "FT.DROPINDEX docs DD")

    def test_a_restart_keeps_the_links_and_catches_up(self) -> None:
        (self.root / "key").write_text("1 " + "ab" * 32)
        flags: list[str | Path] = ["--encryption-key-file", self.root / "key"]
        client = self.connect(*flags)
        call(client, create(32, "HNSW 10 M 4 EF_CONSTRUCTION 40"))
        vectors = fill(client, range(COUNT))
        self.save(client)
        before, saved = narrow_results(client), {file: file.read_bytes() for file in self.dir.glob("*.graph")}
        self.assertFalse(any(b"CWGRAPH" in content for content in saved.values()))
        client = self.restart(*flags)
        self.assertEqual(narrow_results(client), before)
        self.server.kill()
        for file in saved:
            file.unlink()
        client = self.restart(*flags)
        self.assertNotEqual(narrow_results(client), before)
        vectors |= fill(client, range(COUNT - 100, COUNT + 100))
        for number in range(150):
            call(client, f"DEL doc:{number}")
            del vectors[b"doc:%d" % number]
        self.server.kill()
        for file, content in saved.items():
            file.write_bytes(content)
        client = self.restart(*flags)
        self.assertEqual(call(client, "FT.SEARCH docs * LIMIT 0 0"), [len(vectors)])
        self.assertGreaterEqual(sum(nearest(client, value, "EF_RUNTIME 20")[0] == key for key, value in list(vectors.items())[::5]), 100)
        self.assertNotIn("rebuilding", self.server.log())

    def test_unusable_files_are_replaced(self) -> None:
        client = self.connect(cores=3)
        call(client, create(32))
        vectors = fill(client, range(COUNT))
        self.save(client, 3)
        self.server.kill()
        first, second, third = sorted(self.dir.glob("*.graph"))
        content = first.read_bytes()
        first.write_bytes(content[:9000] + bytes([content[9000] ^ 1]) + content[9001:])
        second.write_bytes(second.read_bytes()[:-4096])
        third.write_bytes(b"")
        self.check(self.restart(cores=3), vectors)
        self.assertTrue(all(why in self.server.log() for why in ("checksum", "truncated", "empty")), self.server.log())
        client = self.restart(cores=2)
        self.check(client, vectors)
        self.save(client)
        wait_for("the third file to go", lambda: not third.exists())
        call(client, "FLUSHALL")
        wait_for("all files to go", lambda: not list(self.dir.glob("*.graph*")))

    def test_a_failed_save_is_repeated_and_unfinished_files_are_removed(self) -> None:
        client = self.connect(cores=1)
        own, leftover = self.dir / "c0.graph.tmp", self.dir / "c5.graph.tmp"
        (own / "obstacle").mkdir(parents=True)
        leftover.touch()
        call(client, create(32))
        fill(client, range(20))
        wait_for("three attempts", lambda: self.server.log().count("cannot save the vector graphs") >= 3)
        own.rename(self.root / "moved")
        wait_for("the file", lambda: [file.name for file in self.dir.glob("*.graph*")] == ["c0.graph"])

    def test_the_fixture_has_its_links_and_words(self) -> None:
        unpack("formats/v4-search.tar.xz", self.root)
        client = self.connect()
        wait_until_linked(client)
        self.assertEqual(repr(narrow_results(client)), (self.root / "nearest.txt").read_text())
        self.assertNotIn("rebuilding", self.server.log())
        for db in (1, 2):
            call(client, f"SELECT {db}")
            self.assertEqual(call(client, "FT.SEARCH shop boot NOCONTENT"), [1, b"item:1"])
            self.assertEqual(call(client, "FT.DICTDUMP own"), [b"shoal"])
            self.assertEqual(call(client, "FT.SUGGET hints sh WITHPAYLOADS"), [b"shop", b"p", b"shoe", None])

    def test_a_member_keeps_its_links(self) -> None:
        with ReplicaSet(COREWHEEL, 1) as members:
            node = members.leader()
            with node.client() as client:
                call(client, create(32, "HNSW 10 M 4 EF_CONSTRUCTION 40"))
                fill(client, range(COUNT))
                self.dir = Path(node.dir)
                self.save(client, int(resp.info(client, "engine")["cores"]))
                before = narrow_results(client)
            node.kill()
            node.start()
            with members.leader().client() as client:
                wait_until_linked(client)
                self.assertEqual(narrow_results(client), before)


if __name__ == "__main__":
    run_classes()

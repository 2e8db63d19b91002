"""Indexes of JSON documents on a real server with several cores: paths, arrays, vectors, and every way of changing a document."""

import json
import random
import struct
import tempfile
import unittest
from pathlib import Path
from typing import Any

from judge import resp
from judge.commands import call, connect, pairs, refused
from judge.polling import wait_for
from judge.program import resp_server
from judge.suite import run_classes

FIELDS = "$.name AS name TEXT $.tags AS tag TAG $..price AS price NUMERIC $.stores[*].at AS at GEO $.sold AS sold TAG"
VECTORS = "$.images[*] AS image VECTOR HNSW 6 TYPE FLOAT64 DIM 2 DISTANCE_METRIC L2"
ITEMS: dict[str, dict[str, Any]] = {
    "a": {"name": ["Red wool", "socks"], "tags": ["x,y", "Z"], "price": 10, "sold": True, "images": [[0, 5], [9, 9]]},
    "b": {"name": "Wool socks", "tags": "x", "stores": [{"at": "0,0", "price": 3}, {"at": "9,9", "price": 2.5}], "images": [[8, 8]]},
    "c": {"name": None, "tags": [], "sold": False, "extra": {"size": 11}},
}


class Json(unittest.TestCase):
    def setUp(self) -> None:
        self.dir = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.client = self.connect(3)
        for key, item in ITEMS.items():
            self.client.call("JSON.SET", key, "$", json.dumps(item))
        call(self.client, "HSET hash name socks")
        call(self.client, f"FT.CREATE items ON JSON SCHEMA {FIELDS} {VECTORS}")

    def connect(self, cores: int) -> resp.Client:
        self.server = self.enterContext(resp_server("--dir", self.dir, cores=cores))
        return self.enterContext(connect(self.server))

    def test_a_transaction_replies_past_its_query(self) -> None:
        for key in "defghijk":
            lines = ["MULTI", f"JSON.SET {key} $ {{}}", "FT.SEARCH items red NOCONTENT", f"INCR {key}:searches", "EXEC"]
            self.assertEqual(resp.decode(self.client.pipeline_raw([line.split() for line in lines])[-1])[0], [b"OK", [1, b"a"], 1])

    def test_a_transaction_refuses_a_write_that_its_earlier_query_would_see(self) -> None:
        call(self.client, "FT.CREATE notes PREFIX 1 note: SCHEMA text TEXT")

        def run(*lines: str) -> list[bytes]:
            return self.client.pipeline_raw([line.split() for line in ("MULTI", *lines, "EXEC")])[-2:]

        for write in ("HSET note:1 text red", "DEL a note:1", "SET note:1 text", "EVAL return 1 note:1", "FLUSHDB"):
            refusal, result = run("FT.SEARCH notes red", write)
            self.assertIn(b"would see this write", refusal, write)
            self.assertIn(b"EXECABORT", result)
        self.assertIn(b"would see this write", run("FT.AGGREGATE items *", "JSON.DEL a")[0])
        self.assertEqual(call(self.client, "EXISTS a"), 1)
        self.assertEqual(run("FT.SEARCH notes red", "HSET other text red")[1], b"*2\r\n*1\r\n:0\r\n:1\r\n")
        self.assertEqual(run("PING", "HSET note:1 text red")[1], b"*2\r\n+PONG\r\n:1\r\n")

    def search(self, query: str, options: str = "NOCONTENT") -> Any:
        return self.client.call("FT.SEARCH", "items", query, *options.split(), "PARAMS", 2, "v", struct.pack("<2d", 9, 9))

    def test_aggregations_compute_with_values_and_return_matches(self) -> None:
        large = [90_000_000_000_000_000, -3, 1_700_000_000_000_000_001, 5, 1_700_000_000_000_000_000]
        for number in large:
            call(self.client, f'JSON.SET n{number} $ {{"id":{number},"tags":"big","images":[[]]}}')
        rows = call(self.client, "FT.AGGREGATE items @tag:{big} LOAD 3 $.id AS id SORTBY 2 @id ASC")[1:]
        self.assertEqual([int(row[1]) for row in rows], sorted(large))
        rows = call(self.client, "FT.AGGREGATE items * LOAD 2 tag price FILTER @tag=='x' DIALECT 3")[1:]
        self.assertEqual(rows, [[b"tag", b'["x"]', b"price", b"[3,2.5]"]])

    def test_costly_documents_are_left_out_or_postponed(self) -> None:
        vectors = " ".join(f"$.v[*] AS v{n} VECTOR FLAT 6 TYPE FLOAT32 DIM 16384 DISTANCE_METRIC L2" for n in range(65))
        call(self.client, f"FT.CREATE wide ON JSON PREFIX 1 w SCHEMA {vectors}")
        call(self.client, "FT.CREATE deep ON JSON PREFIX 1 d SCHEMA $..x AS x NUMERIC")
        self.client.call("JSON.SET", "w", "$", json.dumps({"v": [[1] * 16384] * 2}))
        self.client.call("JSON.SET", "d", "$", json.dumps([{}] * 200_000))
        for index, reason in [("wide", b"components in the vectors"), ("deep", b"500000 steps")]:
            self.assertEqual(call(self.client, f"FT.SEARCH {index} * LIMIT 0 0 TIMEOUT 0"), [0])
            self.assertIn(reason, pairs(pairs(call(self.client, f"FT.INFO {index}"))[b"Index Errors"])[b"last indexing error"])
        keys = [f"d{{1}}{n}" for n in range(8)]
        self.client.pipeline_raw([["JSON.SET", key, "$", json.dumps({"x": 0, "rest": [{}] * 20_000})] for key in keys])
        changes = [["JSON.SET", key, "$.x", 7] for key in keys]
        replies = self.client.pipeline_raw([*changes, "FT.SEARCH deep @x==7 LIMIT 0 0 TIMEOUT 0".split()])
        self.assertEqual(resp.decode(replies[-1])[0], [len(keys)])

    def test_erasure_counts_documents(self) -> None:
        call(self.client, "XADD ab * f v")
        report = pairs(call(self.client, "NAMESPACE ERASE 0 a"))
        self.assertEqual([report[name] for name in (b"keys", b"json", b"stream")], [2, 1, 1])

    def test_any_value_of_a_field_matches(self) -> None:
        for query, expected in [
            ("*", "a b c"),
            ("wool sock", "b a"),
            ('"wool socks"', "b"),
            ("(wool socks)=>{$slop: 99}", "b"),
            ("@tag:{x}", "b"),
            (r"@tag:{x\,y} @tag:{z}", "a"),
            ("@price:[2 2.6] @price>=3", "b"),
            ("@at:[9 9 1 m]", "b"),
            ("@sold:{false} ismissing(@name) ismissing(@tag)", "c"),
            ("@image:[VECTOR_RANGE 1 $v]", "a"),
        ]:
            self.assertEqual(b" ".join(self.search(query)[1:]).decode(), expected, query)
        self.assertEqual(self.search("*=>[KNN 5 @image $v AS d]", "RETURN 1 d"), [2, b"a", [b"d", b"0"], b"b", [b"d", b"2"]])
        self.assertEqual(call(self.client, "FT.TAGVALS items tag"), [b"x", b"x,y", b"z"])

    def test_paths_are_returned(self) -> None:
        self.assertEqual(json.loads(pairs(self.search("red", "")[2])[b"$"]), ITEMS["a"])
        returned = self.search("@tag:{x}", "RETURN 7 name price $.images AS i $.none stores HIGHLIGHT")[2]
        self.assertEqual(pairs(returned), {b"name": b"Wool socks", b"price": b"3", b"i": b"[[8,8]]"})
        self.assertEqual(self.search("@tag:{x}", "RETURN 2 name price DIALECT 3")[2], [b"name", b'["Wool socks"]', b"price", b"[3,2.5]"])
        self.assertEqual(self.search("*", "NOCONTENT SORTBY price DESC"), [3, b"a", b"b", b"c"])
        steps = "LOAD 3 $.extra.size AS size FILTER @size>9 APPLY @size+@sold AS sum"
        self.assertEqual(call(self.client, f"FT.AGGREGATE items * {steps}"), [1, [b"size", b"11", b"sold", b"0", b"sum", b"11"]])
        refused(self.client, "ERR path '$['", "FT.CREATE bad ON JSON SCHEMA $[ TAG", "FT.ALTER items SCHEMA ADD $[ TAG")
        refused(self.client, "ERR path '$['", "FT.SEARCH items * RETURN 1 $[")
        refused(self.client, "ERR HIGHLIGHT", "FT.SEARCH items wool HIGHLIGHT")

    def test_an_invalid_value_leaves_its_document_out(self) -> None:
        for document, reason in [
            ({"price": "10"}, "not a number"),
            ({"tags": [["nested"]]}, "not a string or a boolean"),
            ({"name": {}}, "not a string"),
            ({"stores": [{"at": "200,0"}]}, "longitude,latitude"),
            ({"images": [[1, 2], [3]]}, "not an array of 2 numbers"),
            ({"images": [[1, 2, 3]]}, "not an array of 2 numbers"),
            ({"images": [[1, 2]] * 129}, "more than 128 vectors"),
            ({"tags": [""] * 300_000}, "indexed bytes"),
        ]:
            self.assertEqual(self.client.call("JSON.SET", "a", "$", json.dumps(document)), b"OK")
            self.assertEqual(self.search("*"), [2, b"b", b"c"])
            self.assertIn(reason, pairs(pairs(call(self.client, "FT.INFO items"))[b"Index Errors"])[b"last indexing error"].decode())

    def test_every_kind_of_change(self) -> None:
        rng = random.Random(1)
        call(self.client, "FT.CREATE numbers ON JSON PREFIX 1 n: SCHEMA $.list AS n NUMERIC")
        for cores in (2, 4):
            for _ in range(400):
                a, b, n = f"n:{rng.randrange(40)}", f"n:{rng.randrange(40)}", rng.randrange(10)
                lines = [f'JSON.SET {a} $ {{"list":[{n}]}}'] * 6 + [f"JSON.ARRAPPEND {a} $.list {n}", f"JSON.ARRPOP {a} $.list"]
                lines += [f"JSON.NUMINCRBY {a} $.list[0] 1", f"JSON.DEL {a} $.list[0]", f"JSON.CLEAR {a} $.list", f"JSON.DEL {a}"]
                lines += [f'JSON.MERGE {a} $ {{"list":[{n},1]}}', f"JSON.MSET {a} $.list [{n}] {b} $.list [2]", f"RENAME {a} {b}"]
                self.client.call(*rng.choice([*lines, f"COPY {a} {b} REPLACE", f"PEXPIRE {a} 1", f"DEL {a}"]).split())
            call(self.client, "SET marker x PX 3")
            wait_for("the TTLs to pass", lambda: not call(self.client, "EXISTS marker"))
            self.check_numbers()
            self.server.kill()
            self.client = self.connect(cores)
            self.check_numbers()
        call(self.client, "FT.DROPINDEX items DD")
        self.assertEqual(call(self.client, "KEYS *"), [b"hash"])

    def check_numbers(self) -> None:
        lists = {key: json.loads(self.client.call("JSON.GET", key))["list"] for key in call(self.client, "KEYS n:*")}
        self.assertGreater(len(lists), 10)
        for n in range(10):
            found = call(self.client, f"FT.SEARCH numbers @n=={n} NOCONTENT LIMIT 0 100")[1:]
            self.assertEqual(found, sorted(key for key, numbers in lists.items() if n in numbers))


if __name__ == "__main__":
    run_classes()

"""The console's files and the HTTP routes behind it. The browser tests are in gateway/console/tests."""

import json
import os
import random
import sys
import unittest
import urllib.error
import urllib.request
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from urllib.parse import urlencode

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
from judge.gateway import Gateway, check, until
from judge.replica_set import ReplicaSet

ADMIN = "default:sesame"


class Console(unittest.TestCase):
    gateway: Gateway

    @classmethod
    def setUpClass(cls) -> None:
        options = SimpleNamespace(server=[os.environ["COREWHEEL"], "server"], cores="0,0,0")
        cls.gateway = cls.enterClassContext(Gateway(options, password="sesame"))

    def get(self, path: str, **query: Any) -> Any:
        return check(self.gateway.ask("GET", f"{path}?{urlencode(query)}", user=ADMIN), 200).json

    def post(self, path: str, **body: Any) -> Any:
        return self.gateway.ask("POST", path, body, user=ADMIN)

    def call(self, *command: Any) -> Any:
        return check(self.post("/v1/commands", command=command), 200).json["reply"]

    def rows(self, key: str, **cursor: str) -> list[list[str]]:
        page = self.get("/v1/values", key=key, **cursor)
        rest = self.rows(key, cursor=page["cursor"]) if page["cursor"] else []
        return [[cell["data"] for cell in row] for row in page["rows"]] + rest

    def test_files(self) -> None:
        ask = self.gateway.ask
        headers = check(ask("GET", "/console/"), 200).headers
        self.assertRegex(headers["Content-Security-Policy"], "^default-src 'none'(?!.*unsafe)")
        check(ask("GET", "/console/", headers={"If-None-Match": headers["ETag"]}), 304)
        self.assertIn("text/javascript", check(ask("GET", "/console/pages/data/value.js"), 200).headers["Content-Type"])
        check(ask("GET", "/console/package.json"), 404)
        check(ask("GET", "/console/", headers={"Host": "other.example"}), 403, "foreign_name")
        check(ask("POST", "/v1/commands", {"command": ["PING"]}, {"Origin": "http://other.example"}, ADMIN), 403, "foreign_origin")
        challenge = check(ask("GET", "/v1/status", headers={"X-Requested-With": "corewheel-console"}), 401).headers["WWW-Authenticate"]
        self.assertNotIn("Basic", challenge)

    def test_commands(self) -> None:
        self.call("SET", "binary", {"base64": "/w=="})
        self.assertEqual(self.call("MGET", "binary", "missing"), [{"base64": "/w=="}, None])
        self.assertEqual(self.call("INCRBY", "large", str(2**53 + 1)), str(2**53 + 1))
        for line in ["GateWay STATE", "DEBUG HELP", "multi", "SUBSCRIBE a", "CLIENT reply off", "HELLO 3"]:
            check(self.post("/v1/commands", command=line.split()), 400, "unsupported_command")
        for command in [[], ["gateway|state"], ["GATEWAY\0", "STATE"], ["EVAL", "return redis.call('GATEWAY', 'STATE')", "0"]]:
            check(self.post("/v1/commands", command=command), 400)

    def test_pages_cover_each_type(self) -> None:
        numbers = [str(number) for number in range(1, 601)]
        with self.gateway.server.client() as client:
            lines = ["HSET hash N N", "SADD set N", "RPUSH list N", "ZADD zset N N", "XADD stream N f N"]
            client.pipeline_raw([line.replace("N", n).split() for line in lines for n in numbers])
        self.assertCountEqual(self.rows("hash"), [[n, n] for n in numbers])
        self.assertCountEqual(self.rows("set"), [[n] for n in numbers])
        self.assertEqual(self.rows("list"), [[str(index), n] for index, n in enumerate(numbers)])
        self.assertEqual(self.rows("zset"), [[n, n] for n in numbers])
        self.assertEqual(self.rows("stream"), [[f"{n}-0", "f", n] for n in reversed(numbers)])
        text = "€" * 50_000
        self.call("SET", "..", text)
        self.assertEqual("".join(chunk for (chunk,) in self.rows("..")), text)
        self.call("SADD", "long", text)
        self.assertEqual(self.get("/v1/values", key="long")["rows"], [[{"data": "€" * 21_845, "omitted_bytes": 84_465}]])
        self.assertEqual([each["key"]["data"] for each in self.get("/v1/key-summaries", prefix="l", type="list")["keys"]], ["list"])
        for query in ["", "key=list&cursor=-1", "key=hash&cursor=x", "key=stream&cursor=x", "key=set&limit=0"]:
            check(self.gateway.ask("GET", f"/v1/values?{query}", user=ADMIN), 400)

    def test_random_graphs(self) -> None:
        rng = random.Random(1)
        sizes = [(rng.randint(1, 8), rng.randint(0, 14)) for _ in range(int(os.environ.get("GRAPHS", "60")))]
        for nodes, count in [*sizes, (12, 30), (50, 100)]:
            pairs = [(rng.randrange(nodes), rng.randrange(nodes)) for _ in range(count)]
            edges = [{"from": a, "to": b, "label": rng.choice(["", "\n", "PAY", "é" * 64])} for a, b in pairs]
            layout = check(self.post("/v1/graph-layouts", nodes=["state"] * nodes, edges=edges), 200).json
            ends = [(node_at(layout["nodes"], *path[0]), node_at(layout["nodes"], *path[-1])) for path in layout["edges"]]
            self.assertCountEqual(ends, pairs)
        for labels in [[], ["a"], ["a"] * 51, ["a", "b" * 65]]:
            check(self.post("/v1/graph-layouts", nodes=labels, edges=[{"from": 0, "to": 1, "label": ""}]), 400)

    def test_settings_and_doctor(self) -> None:
        self.call("CONFIG", "SET", "timeout", "900")
        settings = self.get("/v1/settings")
        sources = {setting["name"]: setting["source"] for setting in settings}
        self.assertEqual((sources["port"], sources["maxmemory-policy"]), ("--port", "default"))
        self.assertEqual([name for name, source in sources.items() if source == "runtime"], ["timeout"])
        self.assertNotIn("sesame", str(settings))
        self.assertIn("password required on 127.0.0.1", [finding["measured"] for finding in self.get("/v1/doctor")])

    def test_timeseries(self) -> None:
        until("a sample has traffic", lambda: any(sample["commands_per_s"] for sample in self.get("/v1/timeseries")["samples"]), 60)
        last = self.get("/v1/timeseries")["samples"][-1]
        self.assertEqual(len(last["core_load"]), 3)
        self.assertNotIn(last, self.get("/v1/timeseries", after_ms=last["time_ms"])["samples"])


class Replicated(unittest.TestCase):
    def test_a_script_error_is_not_mistaken_for_a_redirect(self) -> None:
        with ReplicaSet(os.environ["COREWHEEL"], 1) as cluster:
            url = f"http://127.0.0.1:{cluster.leader().http_port}"
            until("the gateway reaches the leader", lambda: urllib.request.urlopen(f"{url}/v1/keys", timeout=30).read())
            command = ["EVAL", "redis.call('INCR', KEYS[1]) return {err='READONLY from the script'}", "1", "runs"]
            request = urllib.request.Request(f"{url}/v1/commands", json.dumps({"command": command}).encode())
            request.add_header("Content-Type", "application/json")
            with self.assertRaises(urllib.error.HTTPError):
                urllib.request.urlopen(request, timeout=30)
            self.assertEqual(cluster.call("GET", "runs"), b"1")


def node_at(boxes: list[list[float]], x: float, y: float) -> int:
    return next(i for i, (left, top, width, height) in enumerate(boxes) if -1 <= x - left <= width + 1 and -1 <= y - top <= height + 1)


if __name__ == "__main__":
    unittest.main()

"""Search on real servers with several cores, against a brute-force model: writes, expiry, eviction, restarts, failover, ACLs and REST."""

import random
import tempfile
import unittest
from pathlib import Path
from typing import Any

from judge import resp
from judge.commands import call, connect, pairs, refused, start
from judge.polling import wait_for
from judge.program import COREWHEEL, resp_server
from judge.replica_set import Node, ReplicaSet
from judge.suite import run_classes
from search import model

rng = random.Random()


def write(client: resp.Client, count: int = 150) -> None:
    """Returns once the short TTLs have passed."""
    client.pipeline_raw(model.random_writes(rng, count))
    call(client, "SET marker x PX 3")
    wait_for("the TTLs to pass", lambda: not call(client, "EXISTS marker"))


def fill(client: resp.Client, count: int) -> list[bytes]:
    return client.pipeline_raw([["HSET", f"doc:{number}", *model.random_fields(rng)] for number in range(count)])


def check(client: resp.Client) -> int:
    # Query first, because reading a hash removes it if it has expired.
    keys = call(client, "FT.SEARCH docs * NOCONTENT LIMIT 0 10000")[1:]
    hashes = model.read_hashes(client)
    assert keys == sorted(hashes), set(keys) ^ set(hashes)
    model.check(client.call, hashes, rng)
    return len(hashes)


def info(client: resp.Client, name: str = "docs") -> dict[bytes, Any]:
    return pairs(call(client, f"FT.INFO {name}"))


class Search(unittest.TestCase):
    def setUp(self) -> None:
        rng.seed(self.id())
        self.dir = Path(self.enterContext(tempfile.TemporaryDirectory()))

    def connect(self, *flags: str | Path, cores: int = 3) -> resp.Client:
        self.server = self.enterContext(resp_server(*flags, cores=cores))
        return self.enterContext(connect(self.server))

    def test_every_kind_of_change(self) -> None:
        client = self.connect("--set", "enable-debug-command=yes")
        write(client)
        self.assertEqual(client.call(*model.CREATE), b"OK")
        events = ["PING", "SWAPDB 0 1", "DEBUG SET-ACTIVE-EXPIRE 0", "SWAPDB 1 0", "DEBUG RELOAD", "FLUSHDB", "DEBUG SET-ACTIVE-EXPIRE 1"]
        for event in [*events, "NAMESPACE ERASE 0 doc:1", "FLUSHALL"]:
            call(client, event)
            check(client)
            write(client, 300)
            self.assertGreater(check(client), 0)

    def test_expired_data_is_hidden_before_it_is_freed(self) -> None:
        client = self.connect("--set", "enable-debug-command=yes")
        client.call(*model.CREATE)
        lines = "DEBUG SET-ACTIVE-EXPIRE 0;HSET doc:1 n 1 x y;HSET doc:2 n invalid x y;HSET doc:3 x y"
        for line in f"{lines};HPEXPIRE doc:1 100 FIELDS 1 n;HPEXPIRE doc:2 100 FIELDS 1 n;PEXPIRE doc:3 100".split(";"):
            call(client, line)
        wait_for("the TTLs to pass", lambda: call(client, "FT.SEARCH docs -@n>0 NOCONTENT") == [2, b"doc:1", b"doc:2"])

    def test_a_replica_indexes_what_it_receives(self) -> None:
        primary, port = self.connect(cores=2), self.server.port
        write(primary)
        replica = self.connect()
        replica.call(*model.CREATE)
        fill(replica, 200)
        call(replica, f"REPLICAOF 127.0.0.1 {port}")
        wait_for("the sync", lambda: resp.info(replica, "replication")["master_link_status"] == "up")
        write(primary)
        hashes = model.read_hashes(primary)
        call(primary, "SET done 1")
        wait_for("the stream", lambda: replica.call("GET", "done") == b"1" and model.read_hashes(replica) == hashes)
        model.check(replica.call, hashes, rng)

    def test_a_query_sees_earlier_writes(self) -> None:
        client = self.connect()
        reader = self.enterContext(connect(self.server))
        client.call(*model.CREATE)
        for n in range(50):
            query = ["FT.SEARCH", "docs", f"@n=={n}", "NOCONTENT"]
            replies = client.pipeline_raw([["HSET", "doc:new", "n", n], query, ["RENAME", "doc:new", f"doc:{n}"]])
            self.assertEqual(resp.decode(replies[1])[0], [1, b"doc:new"])
            self.assertEqual(reader.call(*query), [1, b"doc:%d" % n])
        call(client, "HELLO 3")
        client.pipeline_raw([["MULTI"], ["HSET", "doc:7", "n", 70], ["FT.SEARCH", "docs", "@n>60"]])
        self.assertEqual(call(client, "EXEC")[1][b"results"], [{b"id": b"doc:7", b"extra_attributes": {b"n": b"70"}, b"values": []}])

    def test_restarts_on_other_core_counts(self) -> None:
        client = self.connect("--dir", self.dir)
        client.call(*model.CREATE)
        for line in ["FT.CREATE gone PREFIX 1 doc:1 SCHEMA a TAG", "SELECT 2", "FT.CREATE docs SCHEMA a TAG", "SELECT 0"]:
            call(client, line)
        refused(client, "Index already exists", "FT.CREATE docs SCHEMA a TAG")
        for cores, event in [(1, "FT.DROPINDEX gone DD"), (4, "SAVE"), (2, "NAMESPACE DROP 2")]:
            write(client)
            call(client, event)
            hashes = model.read_hashes(client)
            self.assertEqual(any(key.startswith(b"doc:1") for key in hashes), cores != 1)
            self.server.kill()
            client = self.connect("--dir", self.dir, cores=cores)
            model.check(client.call, hashes, rng)
            self.assertEqual(call(client, "FT._LIST"), [b"docs"])
        call(client, "SELECT 2")
        self.assertEqual(call(client, "FT._LIST"), [])

    def test_index_memory_counts_and_eviction_frees_it(self) -> None:
        client = self.connect()
        fill(client, 600)
        client.pipeline_raw([["HSET", f"doc:{n}", "ids", ",".join(f"{n}-{i}" for i in range(100))] for n in range(600)])
        client.call(*model.CREATE)
        limit = resp.charged_memory(client) + (2 << 20)
        call(client, f"CONFIG SET maxmemory-policy noeviction maxmemory {limit}")
        call(client, "FT.CREATE large SCHEMA ids TAG")
        refused(client, "OOM the index does not fit", "FT.SEARCH large * TIMEOUT 0")
        call(client, "CONFIG SET maxmemory 0")
        wait_for("the backfill to resume", lambda: info(client, "large")[b"percent_indexed"] == b"1")
        self.assertEqual(call(client, "FT.SEARCH large * LIMIT 0 0 TIMEOUT 0"), [600])
        full_bytes = info(client, "large")[b"memory_bytes"]
        call(client, f"CONFIG SET maxmemory {limit}")
        wait_for("writes to be refused", lambda: str(client.call("SET", "a", "b")).startswith("OOM"))
        call(client, "CONFIG SET maxmemory-policy allkeys-random")
        wait_for("evictions", lambda: info(client, "large")[b"memory_bytes"] < full_bytes * 0.9)
        call(client, "CONFIG SET maxmemory 0")
        self.assertIn(check(client), range(150, 600))

    def test_a_long_query_yields_and_times_out(self) -> None:
        client = self.connect(cores=1)
        client.pipeline_raw([["HSET", f"doc:{n}", "text", "a " * 300] for n in range(1000)])
        client.call(*model.CREATE)
        wait_for("the backfill", lambda: info(client)[b"percent_indexed"] == b"1")
        slow = "FT.SEARCH docs " + "|".join(f"-x{n}*" for n in range(32))
        refused(client, "TIMEOUT the query took longer than 1 ms", f"{slow} TIMEOUT 1")
        with start(self.server, f"{slow} TIMEOUT 0") as waiting:
            call(client, "FT.DROPINDEX docs")
            reply = waiting.value()
        self.assertTrue(reply[0] == 1000 or "no such index" in reply, reply)
        self.assertEqual(call(client, "DBSIZE"), 1000)

    def test_results_respect_key_patterns(self) -> None:
        client = self.connect("--access-log", self.dir / "access.log", "--set", "access-log-prefixes=doc:2")
        client.call(*model.CREATE)
        fill(client, 200)
        call(client, "HSET doc:2 n invalid")
        self.assertIn(b"doc:2", info(client)[b"Index Errors"])
        readable = {key: fields for key, fields in model.read_hashes(client).items() if key.startswith(b"doc:1") or key.endswith(b"7")}
        call(client, "ACL SETUSER tenant on nopass +@all ~doc:1* %R~*7 %W~doc:2*")
        call(client, "AUTH tenant x")
        model.check(client.call, readable, rng, 10)
        self.assertNotIn(b"doc:2", info(client)[b"Index Errors"])
        refused(client, "NOPERM", "FT.DROPINDEX docs", "FT.DROPINDEX docs DD", "FT.CREATE all SCHEMA n TAG")
        call(client, "FT.CREATE own PREFIX 1 doc:1 SCHEMA n TAG")
        wait_for("the access log", lambda: "FT.AGGREGATE" in (self.dir / "access.log").read_text())

    def test_followers_failover_and_rest(self) -> None:
        with ReplicaSet(COREWHEEL) as members:
            old = members.leader()
            with old.client() as client:
                client.call(*model.CREATE)
                for event in ["SWAPDB 0 1", "FLUSHDB", "SWAPDB 0 1", "PING"]:
                    write(client, 60)
                    call(client, event)
                hashes = model.read_hashes(client)
            old.kill()
            with members.leader().client() as client:
                model.check(client.call, hashes, rng)
                write(client)
                call(client, "SET done 1")
                hashes = model.read_hashes(client)
            old.start()
            members.wait_healthy()
            members.verify()
            for follower in members.followers():
                with follower.client() as client:
                    call(client, "READONLY")
                    wait_for("the follower", lambda: client.call("GET", "done") == b"1" and model.read_hashes(client) == hashes)
                    model.check(client.call, hashes, rng)
            members.call("HSET", "doc:rest", "tag", "a|b}", "n", 1000, "v", bytes(12))
            self.check_rest(old, len(hashes) + 1)

    def check_rest(self, node: Node, documents: int) -> None:
        wait_for("the gateway", lambda: node.http("GET", "/v1/indexes") == (200, {"indexes": ["docs"]}))
        index = node.http("GET", "/v1/indexes/docs")[1]
        self.assertEqual((index["documents"], index["prefixes"], index["fields"][3]["type"]), (documents, ["doc:"], "VECTOR"))
        body = {"query": "(@tag:{$t} @n>$n)=>[KNN 2 @v $v AS d]", "params": {"t": "a|b}", "n": 99, "v": [1, 2, 2]}, "fields": ["n", "d"]}
        expected = {"total": 1, "documents": [{"key": "doc:rest", "fields": {"n": "1000", "d": "9"}}]}
        self.assertEqual(node.http("POST", "/v1/indexes/docs/search", body), (200, expected))
        page = node.http("POST", "/v1/indexes/docs/search", {"query": "*", "fields": [], "sort_by": "n", "descending": True, "limit": 1})
        self.assertEqual(page[1], {"total": documents, "documents": [{"key": "doc:rest", "fields": {}}]})
        self.assertEqual([node.http("POST", f"/v1/indexes/{name}/search", {"query": "("})[0] for name in ("docs", "none")], [400, 404])


if __name__ == "__main__":
    run_classes()

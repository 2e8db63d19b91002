"""Search on a real server: aliases, FT.ALTER, cursors, ranking in transactions, and the indexes of an earlier release."""

import socket
import subprocess
import tempfile
import unittest
from pathlib import Path

from e2e.released import CI
from judge import resp
from judge.commands import call, connect, pairs, refused
from judge.polling import wait_for
from judge.program import resp_server
from judge.suite import run_classes


class Commands(unittest.TestCase):
    def setUp(self) -> None:
        self.dir = Path(self.enterContext(tempfile.TemporaryDirectory()))

    def connect(self, *flags: str | Path, cores: int = 3) -> resp.Client:
        self.server = self.enterContext(resp_server(*flags, cores=cores))
        return self.enterContext(connect(self.server))

    def log_in(self, admin: resp.Client, user: str, rules: str) -> resp.Client:
        call(admin, f"ACL SETUSER {user} on nopass +@all {rules}")
        client = self.enterContext(connect(self.server))
        call(client, f"AUTH {user} x")
        return client

    def fill(self, client: resp.Client) -> None:
        call(client, "FT.CREATE docs PREFIX 1 doc: SCHEMA text TEXT")
        client.pipeline_raw([["HSET", f"doc:{n}", "text", "shoes " * (n + 1), "n", n] for n in range(10)])

    def test_large_merges_reply_like_small_ones(self) -> None:
        count = 3000
        client = self.connect()
        call(client, "FT.CREATE docs PREFIX 1 doc: SCHEMA n NUMERIC")
        client.pipeline_raw([["HSET", f"doc:{n}", "n", n % count] for n in range(2 * count)])
        query = f"FT.AGGREGATE docs * GROUPBY 1 @n REDUCE COUNT 0 AS c SORTBY 2 @n ASC LIMIT 0 {count}"
        rows = [[b"n", b"%d" % n, b"c", b"2"] for n in range(count)]

        # More clients than a core has helper threads. Each has closed its side, and gets its replies in order.
        others = [self.enterContext(connect(self.server)) for _ in range(12)]
        for other in others:
            other.send(resp.encode(query.split()) + resp.encode(["PING"]))
            other.socket.shutdown(socket.SHUT_WR)
        for other in others:
            self.assertEqual(other.value()[1:], rows)
            self.assertEqual(other.value(), b"PONG")

        for line in ("MULTI", query, "ECHO after"):
            call(client, line)
        result, echo = call(client, "EXEC")
        self.assertEqual((result[1:], echo), (rows, b"after"))

        first, cursor = call(client, f"{query} WITHCURSOR COUNT 10")
        second, _ = call(client, f"FT.CURSOR READ docs {cursor} COUNT 10")
        self.assertEqual(first[1:] + second[1:], rows[:20])

    def test_definitions_and_aliases_survive_restarts(self) -> None:
        client = self.connect("--dir", self.dir, "--audit-log", self.dir / "audit.log")
        self.fill(client)
        for line in ["CREATE empty PREFIX 1 none: SCHEMA a TAG", "ALIASADD a/b empty", "ALIASUPDATE a/b docs", "ALIASADD gone empty"]:
            call(client, f"FT.{line}")
        refused(client, "Alias already exists", "FT.ALIASADD a/b empty")
        refused(client, "Alias conflicts", "FT.ALIASUPDATE docs empty")
        refused(client, "Alias does not exist", "FT.ALIASDEL docs", "FT.ALIASDEL missing")
        refused(client, "Unknown index name", "FT.ALIASADD other a/b", "FT.INFO missing", "FT.ALTER missing SCHEMA ADD a TAG")
        refused(client, "Index already exists", "FT.CREATE gone SCHEMA a TAG")
        refused(client, "ERR Duplicate field", "FT.ALTER docs SCHEMA ADD text TAG")
        call(client, "FT.ALTER a/b SCHEMA ADD n NUMERIC")
        call(client, "FT.DROPINDEX gone")
        wait_for("the audit log", lambda: all(name in (self.dir / "audit.log").read_text() for name in ("FT.ALTER", "FT.ALIASUPDATE")))
        ranked = call(client, "FT.SEARCH a/b shoe NOCONTENT WITHSCORES")
        for cores in (1, 4):
            self.server.kill()
            client = self.connect("--dir", self.dir, cores=cores)
            self.assertEqual(call(client, "FT.SEARCH a/b shoe NOCONTENT WITHSCORES"), ranked)
            self.assertEqual(call(client, "FT.SEARCH a/b @n>8 NOCONTENT"), [1, b"doc:9"])
            self.assertEqual(client.call("FT.DROPINDEX", "gone"), "Unknown Index name")
            call(client, "SAVE")
        call(client, "SELECT 1")
        refused(client, "ERR Unknown index name", "FT.SEARCH a/b *")
        call(client, "FT.CREATE docs SCHEMA a TAG")
        replies = client.pipeline_raw([["FT.ALIASADD", f"alias{n}", "docs"] for n in range(257)])
        self.assertEqual([reply[:9] for reply in replies[255:]], [b"+OK\r\n", b"-TOOLARGE"])
        call(client, "NAMESPACE DROP 1")
        call(client, "FT.CREATE alias1 SCHEMA a TAG")

    def test_changes_need_access_to_the_whole_index(self) -> None:
        admin = self.connect()
        self.fill(admin)
        call(admin, "FT.ALIASADD current docs")
        tenant = self.log_in(admin, "tenant", "~own:* %R~doc:*")
        call(tenant, "FT.CREATE own PREFIX 1 own: SCHEMA a TAG")
        call(tenant, "FT.ALIASADD mine own")
        lines = ["ALTER docs SCHEMA ADD a TAG", "ALIASADD new docs", "ALIASUPDATE current own", "ALIASUPDATE mine docs", "ALIASDEL current"]
        refused(tenant, "NOPERM", "FT.DROPINDEX current", *(f"FT.{line}" for line in lines))

    def test_a_ranked_query_keeps_its_place_in_pipelines_and_transactions(self) -> None:
        client = self.connect()
        self.fill(client)
        query = "FT.SEARCH docs shoe NOCONTENT LIMIT 0 1".split()
        replies = client.pipeline_raw([query, ["DEL", "doc:9"], query, ["MULTI"], ["DEL", "doc:8"], query, ["PING"], query, ["EXEC"]])
        values = [resp.decode(reply)[0] for reply in replies]
        self.assertEqual(values[:3] + values[-1], [[10, b"doc:9"], 1, [9, b"doc:8"], 1, [8, b"doc:7"], b"PONG", [8, b"doc:7"]])
        call(client, "HELLO 3")
        result = call(client, "FT.SEARCH docs shoe WITHSCORES SCORER DOCSCORE RETURN 1 text HIGHLIGHT LIMIT 0 1")[b"results"]
        self.assertEqual(result, [{b"id": b"doc:0", b"score": 1.0, b"extra_attributes": {b"text": b"<b>shoes</b> "}, b"values": []}])

    def test_cursors_belong_to_their_user(self) -> None:
        admin = self.connect()
        self.fill(admin)
        owner, other = self.log_in(admin, "owner", "~doc:*"), self.log_in(admin, "other", "~doc:*")
        opening = "FT.AGGREGATE docs * LOAD 1 n WITHCURSOR COUNT 2"
        page, cursor = call(owner, opening)
        self.assertEqual(page, [10, [b"n", b"0"], [b"n", b"1"]])
        refused(other, "Cursor", f"FT.CURSOR READ docs {cursor}", f"FT.CURSOR DEL docs {cursor}")
        refused(owner, "ERR", f"FT.CURSOR READ docs {cursor} COUNT -1", f"FT.CURSOR READ docs {cursor} SKIP")
        call(admin, "CONFIG SET maxmemory-policy noeviction maxmemory 1")
        refused(admin, "OOM", "FT.ALTER docs SCHEMA ADD n NUMERIC", "FT.ALIASADD current docs")
        second_connection = self.log_in(admin, "owner", "~doc:*")
        self.assertEqual(call(second_connection, f"FT.CURSOR READ docs {cursor} COUNT 1"), [[10, [b"n", b"2"]], cursor])
        call(admin, "CONFIG SET maxmemory 0")
        self.assertEqual(call(owner, f"FT.CURSOR READ docs {cursor} COUNT 7")[1], 0)
        refused(owner, "Cursor not found", f"FT.CURSOR READ docs {cursor}")
        cursor = call(owner, opening)[1]
        call(admin, "ACL SETUSER owner resetkeys ~doc:1")
        refused(owner, "Cursor not found", f"FT.CURSOR READ docs {cursor}")

    def test_cursors_are_limited_per_tenant_and_expire(self) -> None:
        admin = self.connect()
        self.fill(admin)
        greedy, other = self.log_in(admin, "greedy", "~*"), self.log_in(admin, "other", "~*")
        opening = "FT.AGGREGATE docs * WITHCURSOR COUNT 1"
        first = call(greedy, opening)[1]
        replies = greedy.pipeline_raw([opening.split()] * 2048)
        self.assertEqual([reply[:6] for reply in replies[-2:]], [b"*2\r\n*2", b"-LIMIT"])
        call(greedy, f"FT.CURSOR DEL docs {first}")
        call(greedy, f"{opening} MAXIDLE 1")
        wait_for("the idle cursor to be freed", lambda: isinstance(greedy.call(*opening.split()), list))
        call(other, opening)

    def test_cursors_end_with_their_data(self) -> None:
        client = self.connect()
        for event in ["NAMESPACE ERASE 0 doc:", "FT.DROPINDEX docs", "NAMESPACE DROP 0"]:
            client.call("FT.DROPINDEX", "docs")
            self.fill(client)
            cursor = call(client, "FT.AGGREGATE docs * LOAD 1 text WITHCURSOR COUNT 1")[1]
            call(client, event)
            client.call(*"FT.CREATE docs SCHEMA text TEXT".split())
            refused(client, "Cursor not found", f"FT.CURSOR READ docs {cursor}")

    def test_synonyms_and_dictionaries_persist_per_namespace(self) -> None:
        client = self.connect("--dir", self.dir)
        self.fill(client)
        call(client, "FT.SYNUPDATE docs feet Boot shoe")
        self.assertEqual([call(client, f"FT.DICT{line}") for line in ("ADD own shoal shoos shoos x", "DEL own x y")], [3, 1])
        tenant = self.log_in(client, "tenant", "~doc:1")
        refused(tenant, "NOPERM", "FT.SYNUPDATE docs feet sock")
        call(client, "HSET doc:secret text shoep")
        self.assertEqual(call(tenant, "FT.SPELLCHECK docs shoez"), [[b"TERM", b"shoez", [[b"1", b"shoes"]]]])
        self.assertTrue(client.call("FT.DICTADD", "own", *range(20_000)).startswith("TOOLARGE"))
        self.server.kill()
        client = self.connect("--dir", self.dir, cores=2)
        self.assertEqual(call(client, "FT.SEARCH docs boot LIMIT 0 0"), [10])
        self.assertEqual(call(client, "FT.SYNDUMP docs"), [b"boot", [b"feet"], b"shoe", [b"feet"]])
        suggestions = call(client, "FT.SPELLCHECK docs shoez DISTANCE 2 TERMS INCLUDE own")[0][2]
        self.assertEqual([word for _, word in suggestions], [b"shoes", b"shoep", b"shoal", b"shoos"])
        call(client, "FT.DROPINDEX docs")
        self.fill(client)
        self.assertEqual([call(client, "FT.SYNDUMP docs"), call(client, "FT.DICTDUMP own")], [[], [b"shoal", b"shoos"]])
        call(client, "SELECT 1")
        self.assertEqual(call(client, "FT.DICTDUMP own"), [])

    def test_a_namespace_has_one_limit_for_all_its_words(self) -> None:
        client = self.connect()
        call(client, "FT.CREATE a SCHEMA t TEXT")
        client.call("FT.SYNUPDATE", "a", "g", *range(10_000))
        refused(client, "TOOLARGE", "FT.DICTADD d " + " ".join(map(str, range(7000))))

    def test_suggestions_are_logged_and_replicated(self) -> None:
        primary, port = self.connect("--dir", self.dir), self.server.port
        with resp_server() as target, connect(target) as replica:
            call(replica, f"REPLICAOF 127.0.0.1 {port}")
            wait_for("the sync", lambda: resp.info(replica, "replication")["master_link_status"] == "up")
            for line in ["ADD s shoe 1", "ADD s shop 2 PAYLOAD p", "ADD s shoe 4 INCR", "ADD s show 9", "DEL s show"]:
                call(primary, f"FT.SUG{line}")
            expected = [b"shoe", None, b"shop", b"p"]
            wait_for("the stream", lambda: call(replica, "FT.SUGGET s sh WITHPAYLOADS") == expected)
            self.assertNotIn("cmdstat_del", resp.info(replica, "commandstats"))
        self.server.kill()
        self.assertEqual(call(self.connect("--dir", self.dir), "FT.SUGGET s sh WITHPAYLOADS"), expected)

    def test_the_scores_of_a_restricted_user_follow_writes(self) -> None:
        admin = self.connect()
        self.fill(admin)
        call(admin, "FT.CREATE own PREFIX 1 doc:1 SCHEMA text TEXT")
        tenant = self.log_in(admin, "tenant", "~doc:1*")
        for change in ["PING", "HSET doc:12 text red,red,shoes", "HSET doc:1 text shoes", "DEL doc:12", "HSET doc:22 text shoes"]:
            call(admin, change)
            self.assertEqual(call(tenant, "FT.SEARCH docs shoes WITHSCORES"), call(admin, "FT.SEARCH own shoes WITHSCORES"))

    def test_a_filter_follows_the_expiry_of_its_field(self) -> None:
        client = self.connect("--set", "enable-debug-command=yes")
        client.pipeline_raw([["MULTI"], "FT.CREATE shown FILTER !exists(@hidden) SCHEMA a TAG".split(), ["HSET", "k", "a", 1, "hidden", 1]])
        self.assertEqual(call(client, "EXEC"), [b"OK", 2])
        self.assertEqual(call(client, "FT.SEARCH shown * LIMIT 0 0"), [0])
        self.assertIn(b"not allowed", client.pipeline_raw([["MULTI"], ["FT.DROPINDEX", "shown", "dd"], ["DISCARD"]])[1])
        call(client, "DEBUG SET-ACTIVE-EXPIRE 0")
        call(client, "HPEXPIRE k 50 FIELDS 1 hidden")
        wait_for("the TTL to pass", lambda: call(client, "FT.SEARCH shown * LIMIT 0 0") == [1])

    def test_a_released_index_keeps_its_rules(self) -> None:
        subprocess.run(["tar", "-C", self.dir, "-xf", CI / "fixtures/released/6a969a0/services.tar.xz"], check=True)
        client = self.connect("--dir", self.dir / "standalone")
        call(client, "FT.ALTER products SCHEMA ADD name TEXT")
        call(client, "FT.CREATE stemmed PREFIX 1 product: SCHEMA name TEXT")
        client.call("HSET", "product:new", "name", "The shoes")
        for index, expected in [("products", [3, 0, 1]), ("stemmed", [6, 1, 0])]:
            totals = [call(client, f"FT.SEARCH {index} {word} LIMIT 0 0")[0] for word in ("shoe", "the")]
            self.assertEqual([pairs(call(client, f"FT.INFO {index}"))[b"text_rules"], *totals], expected)


if __name__ == "__main__":
    run_classes()

"""JSON documents with real processes on two cores: durability, replication, moves, files, access rules, memory limits and HTTP."""

import json
import math
from pathlib import Path
from typing import Any

from judge import resp
from judge.commands import connect, http_get, run_script, wait_gateway_ready, wait_loaded
from judge.polling import wait_strictly
from judge.program import COREWHEEL, durable_server, run_tool
from judge.replica_set import ReplicaSet
from judge.server import Server
from judge.sharded import ShardedCluster, key_in
from judge.suite import run_functions, temporary_directory, with_fixture

LARGE = json.dumps({"n": 0, "users": [{"name": f"user{number}", "tags": []} for number in range(3000)]})
DOCUMENTS = {
    b"large": LARGE,
    b"exact": '{"z":123456789012345678901234567890,"a":[0.10,1E+2],"s":"\\"é\\n\\u0000"}',
    b"null": "null",
    b"string": '"null"',
    b"formula": '"a;=1+1"',
    b"deep": "[" * 128 + "]" * 128,
    b"binary\xff": "7",
}
# `{a}` and `{b}` are on different cores.
CHANGES = """JSON.NUMINCRBY large .n 1; JSON.ARRAPPEND large $.users[5:9].tags 1; JSON.DEL large $.users[?(@.name=~'7$')]
JSON.MSET {a}x $ [1] {b}x $ {} {a}x $[0] 2; JSON.MSET {a}x $[0] 3 {b}x $.k 4; COPY large {a}copy; RENAME {a}copy {b}copy
MULTI; JSON.MERGE {b}copy $ {"users":null}; JSON.ARRPOP {a}x; EXEC; PEXPIREAT exact 9000000000000"""


def call(client: resp.Client, *arguments: object) -> Any:
    reply = client.call(*arguments)
    assert not isinstance(reply, resp.Error), (arguments[:3], reply)
    return reply


def fill(client: resp.Client) -> None:
    for key, text in DOCUMENTS.items():
        call(client, "JSON.SET", key, "$", text)


def change(client: resp.Client) -> None:
    for command in CHANGES.replace("\n", ";").split(";"):
        call(client, *command.split())
    # An undeclared key on another core rolls the script back and runs it again.
    script = "for _, key in ipairs(ARGV) do redis.call('JSON.NUMINCRBY', KEYS[1], '.n', 1) redis.call('JSON.GET', key) end"
    call(client, "EVAL", script, 1, "large", "{a}x", "{b}x")
    assert call(client, "JSON.MGET", "large", "{a}x", "{b}copy", "none", "{b}x", "$.n") == [b"[3]", b"[]", b"[1]", None, b"[]"]


def contents(server: Server) -> dict[bytes, Any]:
    wait_loaded(server)
    with server.client() as client:
        return {key: (call(client, "JSON.GET", key), call(client, "PEXPIRETIME", key)) for key in call(client, "KEYS", "*")}


def crash_and_backup(root: Path) -> None:
    with durable_server(root / "data", 2) as server, server.client() as client:
        wait_loaded(server)
        fill(client)
        call(client, "SAVE")
        change(client)
        before = int(resp.info(client, "everything")["log_payload_bytes"])
        call(client, "JSON.SET", "large", "$.users[100].name", '"a longer name"')
        call(client, "JSON.MSET", "{large}x", "$", "1", "large", "$.users[0].tags", "null")
        assert 0 < int(resp.info(client, "everything")["log_payload_bytes"]) - before < 300, "only the commands are logged"
        expected = contents(server)
        run_tool("backup", "create", "--dir", root / "data", "--to", root / "store")
        server.kill()
    run_tool("check", root / "data")
    run_tool("restore", "--from", root / "store", "--dir", root / "restored")
    for name, cores in (("data", 3), ("restored", 1)):
        with durable_server(root / name, cores) as server:
            assert contents(server) == expected, name


def export_import_and_psync(root: Path) -> None:
    with durable_server(root / "source", 2) as source, durable_server(root / "target", 2) as target, source.client() as client:
        assert contents(source) == contents(target) == {}
        fill(client)
        for form in ("rdb", "jsonl", "csv", "live"):
            path = f"redis://127.0.0.1:{source.port}" if form == "live" else root / f"keys.{form}"
            if form != "live":
                run_tool("export", form, path, "--from", f"127.0.0.1:{source.port}")
            assert f"verified: {len(DOCUMENTS)} keys\n" in run_tool("import", path, "--to", f"127.0.0.1:{target.port}"), form
            assert contents(target) == contents(source), form
            run_script(target, "FLUSHALL")
        assert f'"value":{DOCUMENTS[b"exact"]},' in (root / "keys.jsonl").read_text()
        run_script(target, f"REPLICAOF 127.0.0.1 {source.port}")
        with target.client() as replica:
            wait_strictly("the replication link", lambda: resp.info(replica, "replication")["master_link_status"] == "up")
        change(client)
        wait_strictly("equal documents", lambda: contents(target) == contents(source))


def failover_and_moves(_: Path) -> None:
    with ReplicaSet(COREWHEEL) as members:
        with members.leader().client() as client:
            fill(client)
            change(client)
        members.verify()
        expected = members.call("JSON.GET", "large")
        members.leader().kill()
        assert members.call("JSON.GET", "large") == expected
    with ShardedCluster(COREWHEEL, groups=2, nodes=1) as cluster:
        keys = [key_in(partition) for partition in (0, 255)]
        for key in keys:
            cluster.call("JSON.SET", key, "$", LARGE)
        cluster.rebalance(wait=False)
        writes = 0
        while cluster.map()["remaining"] > 120:
            writes += 1
            assert [cluster.call("JSON.NUMINCRBY", key, ".n", 1) for key in keys] == [b"%d" % writes] * 2
        cluster.cancel()
        assert {cluster.owner(key) for key in keys} == {"main", "g1"}
        assert [json.loads(cluster.call("JSON.GET", key)) for key in keys] == [json.loads(LARGE) | {"n": writes}] * 2


def access_events_and_http(root: Path) -> None:
    with durable_server(root, 2) as server, server.client() as client, server.client() as listener:
        wait_gateway_ready(server)
        run_script(server, "ACL SETUSER app on >pw ~app:* +@json -json.del; CONFIG SET notify-keyspace-events Kgd")
        call(listener, "SUBSCRIBE", "__keyspace@0__:app:1")
        forbidden = "JSON.MSET app:1 $ 2 k $ 1 => NOPERM; JSON.DEL app:1 => NOPERM; GET app:1 => NOPERM"
        run_script(server, f"AUTH app pw; JSON.SET app:1 $ [1]; {forbidden}")
        run_script(server, "JSON.SET app:1 $ 1 NX => -1; JSON.ARRAPPEND app:1 . 2 => 2; JSON.FORGET app:1 => 1")
        assert [listener.value()[2] for _ in range(4)] == [b"json.set", b"json.arrappend", b"json.del", b"del"]
        assert b"json.get" in call(client, "ACL", "CAT", "json") and b"@json" in call(client, "COMMAND", "INFO", "json.set")[0][6]

        fill(client)
        assert http_get(server, "/v1/keys/exact") == DOCUMENTS[b"exact"]
        pages = [json.loads(http_get(server, "/v1/values?key=large"))]
        while pages[-1]["cursor"]:
            pages.append(json.loads(http_get(server, f"/v1/values?key=large&cursor={pages[-1]['cursor']}")))
        text = "".join(page["rows"][0][0]["data"] for page in pages)
        assert len(pages) == 2 and pages[0]["length"] == len(text) and json.loads(text) == json.loads(LARGE)


def memory_limits(root: Path) -> None:
    with durable_server(root, 2) as server, server.client() as tenant, server.client() as neighbor:
        wait_loaded(server)
        run_script(server, "NAMESPACE CREATE shop max-memory 2mb eviction noeviction => 1")
        call(tenant, "SELECT", "shop")
        replies = [tenant.call("JSON.SET", f"doc:{number}", "$", LARGE) for number in range(40)]
        assert replies[0] == b"OK" and "OOM" in str(replies[-1]), replies
        # Each of the two shards can overshoot by a document.
        documents_max = math.ceil((2 << 20) / call(tenant, "MEMORY", "USAGE", "doc:0")) + 2
        assert replies.count(b"OK") <= documents_max, replies
        call(tenant, "NAMESPACE", "CONFIG", "shop", "max-memory", "1mb")
        wait_strictly("an OOM error", lambda: "OOM" in str(tenant.call("JSON.ARRAPPEND", "doc:0", "$.users", "1")))
        assert call(tenant, "JSON.DEL", "doc:0", "$.users") == 1
        limit = resp.charged_memory(neighbor) + (2 << 20)
        call(neighbor, "CONFIG", "SET", "maxmemory", limit, "maxmemory-policy", "allkeys-lru")
        for number in range(60):
            call(neighbor, "JSON.SET", f"cache:{number}", "$", LARGE)
        assert 0 < call(neighbor, "DBSIZE") < 60 and int(resp.info(neighbor, "stats")["evicted_keys"]) > 0


def with_checksum(data: bytes) -> bytes:
    crc = 0
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x95AC9329AC4BC9B5 if crc & 1 else 0)
    return data + crc.to_bytes(8, "little")


def encodings_of_redis(root: Path) -> None:
    """Version 3 is text and version 4 is CBOR, here with a typed array. Both come as a DUMP payload and in an RDB file."""
    with durable_server(root / "data", 2) as server, connect(server) as client:
        for version, data in [(3, b'{"a":[1,2]}'), (4, b"\xa1\x61a\xd8\x40\x42\x01\x02")]:
            value = b"\x81" + (0x45E25238DF912C00 + version).to_bytes(8) + bytes([5, len(data)]) + data + b"\0"
            call(client, "RESTORE", f"dump{version}", 0, with_checksum(b"\x07" + value + b"\x0a\0"))
            (root / "keys.rdb").write_bytes(with_checksum(b"REDIS0012\xfe\0\x07\x04rdb%d" % version + value + b"\xff"))
            run_tool("import", root / "keys.rdb", "--to", f"127.0.0.1:{server.port}")
            assert call(client, "JSON.MGET", f"dump{version}", f"rdb{version}", ".") == [b'{"a":[1,2]}'] * 2
            call(client, "FLUSHALL")


def amplified_writes(root: Path) -> None:
    """Copies for many matches are limited for a whole command, also where one match is inside another."""
    with durable_server(root, 2) as server, connect(server) as client:
        call(client, "JSON.SET", "nested", "$", '{"a":' * 100 + json.dumps("x" * 1_000_000) + "}" * 100)
        keys = [f"{{a}}{number}" for number in range(3)]
        for key in keys:
            call(client, "JSON.SET", key, "$", json.dumps([0] * 5000))
        writes = [part for key in keys for part in (key, "$[*]", json.dumps("x" * 5000))]
        for command in (["JSON.SET", "nested", "$..a", json.dumps("y" * 1_000_000)], ["JSON.MSET", *writes]):
            assert "4,000,000 steps" in client.call(*command)


def defragmentation(root: Path) -> None:
    with durable_server(root, 2) as server, connect(server) as client:
        fill(client)
        before = contents(server)
        call(client, "MEMORY", "PURGE")
        wait_strictly("defragmentation", lambda: int(resp.info(client, "stats")["active_defrag_hits"]) > 500)
        assert contents(server) == before


if __name__ == "__main__":
    cases = [
        crash_and_backup,
        export_import_and_psync,
        failover_and_moves,
        access_events_and_http,
        memory_limits,
        encodings_of_redis,
        amplified_writes,
        defragmentation,
    ]
    run_functions(with_fixture(temporary_directory, cases))

"""State machines on one server, over RCP, REST and the CLI. Most cases are failures of rstmdb 0.3.0; ci/rcp has the replicated ones."""

import contextlib
import hashlib
import http.client
import json
import os
import random
import select
import socket
import subprocess
import unittest
from typing import Any

from judge.polling import TIMEOUT_S, wait_for
from judge.ports import LOOPBACK
from judge.program import COREWHEEL
from judge.rcp import HEADER, SWITCH, Rcp, RcpError, Standalone, frame, operation, request
from judge.resp import Error, info
from judge.suite import run_classes

FLIP = operation("APPLY_EVENT", instance_id="a", event="FLIP")


class StateMachines(unittest.TestCase):
    def setUp(self) -> None:
        self.server = self.enterContext(Standalone(COREWHEEL))
        self.rcp, self.redis = self.connect(), self.enterContext(self.server.client())
        self.rcp.call("PUT_MACHINE", machine="switch", version=1, definition=SWITCH)
        self.create("a")

    def connect(self) -> Rcp:
        return self.enterContext(Rcp(self.server.rcp_port))

    def restart(self) -> None:
        self.server.kill()
        self.server.start()
        self.rcp, self.redis = self.connect(), self.enterContext(self.server.client())

    def create(self, instance_id: str | None, **params: object) -> Any:
        return self.rcp.call("CREATE_INSTANCE", machine="switch", version=1, instance_id=instance_id, initial_ctx={}, **params)

    def flip(self, **params: object) -> Any:
        return self.rcp.call("APPLY_EVENT", instance_id="a", event="FLIP", **params)

    def state(self) -> Any:
        return self.rcp.call("GET_INSTANCE", instance_id="a")["state"]

    def admin(self, line: str) -> Any:
        reply = self.redis.call(*line.split())
        self.assertNotIsInstance(reply, Error)
        return reply

    def fails(self, pattern: str, op: str, **params: object) -> None:
        self.assertRaisesRegex(RcpError, f"^{pattern}", self.rcp.call, op, **params)

    def http(self, method: str, path: str, status: int = 200, **body: object) -> Any:
        with contextlib.closing(http.client.HTTPConnection(LOOPBACK, self.server.http_port, timeout=TIMEOUT_S)) as connection:
            connection.request(method, f"/v1/{path}", json.dumps(body) if body else None, {"Content-Type": "application/json"})
            response = connection.getresponse()
            reply = json.load(response)
        self.assertEqual(response.status, status, reply)
        return reply

    def tool(self, line: str, status: int = 0, stdin: bytes = b"") -> str:
        done = subprocess.run([COREWHEEL, *line.split()], input=stdin, capture_output=True, timeout=TIMEOUT_S, check=False)
        self.assertEqual(done.returncode, status, done.stderr)
        return (done.stdout + done.stderr).decode()

    def test_compaction_keeps_machines_and_instances(self) -> None:
        for _ in range(15):
            self.rcp.call("BATCH", ops=[operation("CREATE_INSTANCE", machine="switch", version=1)] * 100)
        self.assertEqual(self.rcp.call("COMPACT", before_offset=self.flip()["wal_offset"])["snapshots_created"], 1)
        wait_for("the snapshot", lambda: info(self.redis)["rdb_saves"] == "1")
        self.restart()
        page = self.rcp.call("LIST_INSTANCES", offset=1490)
        self.assertEqual((page["total"], len(page["instances"]), self.flip()["to_state"]), (1501, 11, "off"))
        self.fails("NOT_FOUND .*compacted", "WATCH_ALL", from_offset=2)

    def test_history_and_wal_are_compacted_automatically(self) -> None:
        self.admin("SM.CONFIG HISTORY 10")
        self.admin("CONFIG SET snapshot-log-bytes 1mb")
        self.flip(payload={"padding": "x" * 30_000})
        self.rcp.call("BATCH", ops=[FLIP] * 100)
        wait_for("history compaction", lambda: 300_000 < self.rcp.call("WAL_STATS")["total_size_bytes"] < 600_000)
        wait_for("a snapshot", lambda: info(self.redis)["rdb_saves"] != "0")

    def test_torn_and_corrupt_wal(self) -> None:
        def damage(marker: bytes, replacement: bytes) -> None:
            self.server.kill()
            for path in self.server.dir.glob("log/*.log"):
                with path.open("r+b") as file:
                    if (position := file.read(2**20).find(marker)) >= 0:
                        os.pwrite(file.fileno(), replacement, position)

        self.flip(event_id="unfinished")
        damage(b"unfinished", bytes(8192))
        self.restart()
        self.assertEqual(self.flip()["to_state"], "on")
        self.restart()
        self.assertEqual(self.flip(event_id="flipped")["to_state"], "off")
        self.create("b")
        damage(b"flipped", b"F")
        self.tool(f"repair --truncate {self.server.dir}")
        self.restart()
        self.assertEqual(self.state(), "on")

    def test_periodic_durability_syncs(self) -> None:
        self.admin("CONFIG SET durability periodic:100")
        for _ in range(2):
            before = self.rcp.call("WAL_STATS")["io_stats"]["fsyncs"]
            self.flip()
            wait_for("an fsync", lambda: self.rcp.call("WAL_STATS")["io_stats"]["fsyncs"] > before)  # noqa: B023

    def test_idempotency_keys_survive_a_crash(self) -> None:
        def send() -> list[Any]:
            results = [self.create(None, idempotency_key="1"), self.create("b", idempotency_key="2"), self.flip(idempotency_key="3")]
            return [*results, self.rcp.call("DELETE_INSTANCE", instance_id="b", idempotency_key="4")]

        first = send()
        self.create("b")
        self.restart()
        self.assertEqual(send(), [result | {"replayed": True} for result in first])
        self.assertEqual((self.state(), self.rcp.call("LIST_INSTANCES")["total"]), ("on", 3))
        self.fails("CONFLICT .*different request", "APPLY_EVENT", instance_id="a", event="OTHER", idempotency_key="3")

    def test_every_operation_needs_authentication_and_permission(self) -> None:
        self.admin("ACL SETUSER app on +@all ~a")
        token = self.admin("ACL ADDTOKEN app test").decode()
        self.admin(f"ACL SETUSER default #{hashlib.sha256(b'secret').hexdigest()}")
        restricted = "WATCH_ALL WAL_READ LIST_INSTANCES LIST_MACHINES FLUSH_ALL COMPACT".split()
        by_id = "WATCH_INSTANCE GET_INSTANCE SNAPSHOT_INSTANCE INSTANCE_HISTORY DELETE_INSTANCE".split()
        self.fails("AUTH_FAILED", "AUTH", method="bearer", token="wrong")
        for op in [*restricted, *by_id, "INFO", "WAL_STATS", "REPLICATION_STATUS", "BATCH"]:
            self.fails("UNAUTHORIZED", op, instance_id="a", ops=[])
        self.assertRaisesRegex(RcpError, "UNAUTHORIZED", self.connect().call, "PING", padding="x" * 500_000)
        self.rcp.call("AUTH", method="bearer", token=token)
        for op in restricted + by_id:
            self.fails("UNAUTHORIZED", op, instance_id="b" if op in by_id else None)
        self.fails("UNAUTHORIZED", "BATCH", mode="atomic", ops=[FLIP, operation("GET_INSTANCE", instance_id="b")])
        watcher, self.rcp = self.rcp, self.connect()
        watcher.call("WATCH_INSTANCE", instance_id="a")
        self.rcp.call("AUTH", method="bearer", token="secret")
        self.assertEqual(self.flip()["wal_offset"], watcher.event()["wal_offset"])
        self.admin("ACL DELTOKEN app test")
        self.flip()
        with self.assertRaisesRegex(RcpError, "AUTH_FAILED"):
            watcher.event()
            watcher.event()

    def test_atomic_and_best_effort_batches(self) -> None:
        ops = [FLIP, operation("PING"), operation("APPLY_EVENT", instance_id="a", event="OTHER")]
        self.fails(r"BAD_REQUEST atomic batch failed at ops\[2\]", "BATCH", mode="atomic", ops=ops)
        self.assertEqual(self.state(), "off")
        results = self.rcp.call("BATCH", ops=[*ops, operation("BATCH", mode="atomic", ops=[FLIP, FLIP])])["results"]
        self.assertEqual([result["status"] for result in results], ["ok", "ok", "error", "ok"])
        self.restart()
        self.assertEqual([record["offset"] for record in self.rcp.call("INSTANCE_HISTORY", instance_id="a")["records"]], [3, 4, 5, 6])

    def test_slow_watchers_lose_nothing_and_replies_fit_a_frame(self) -> None:
        slow, overtaken = self.connect(), self.connect()
        for watcher in slow, overtaken:
            watcher.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65536)
            watcher.call("WATCH_ALL")
        self.flip(payload={"padding": "x" * 200_000})
        self.assertEqual(self.rcp.call("BATCH", ops=[FLIP] * 100)["results"][-1]["result"], {"truncated": True})
        self.assertTrue(self.rcp.call("WAL_READ", from_offset=0, limit=10**9)["has_more"])
        self.assertEqual([slow.event()["wal_offset"] for _ in range(101)], list(range(4, 105)))
        self.rcp.call("WATCH_INSTANCE", instance_id="a", from_offset=103, include_ctx=False)
        self.assertEqual([self.rcp.event()["wal_offset"] for _ in range(2)], [103, 104])
        self.admin("SM.COMPACT 104")
        with self.assertRaisesRegex(RcpError, "NOT_FOUND .*compacted"):
            for offset in range(4, 105):
                self.assertEqual(overtaken.event()["wal_offset"], offset)

    def test_subscriptions_are_limited_and_freed(self) -> None:
        ids = [self.rcp.call("WATCH_INSTANCE", instance_id="a")["subscription_id"] for _ in range(256)]
        self.fails("RATE_LIMITED", "WATCH_ALL")
        self.assertTrue(self.rcp.call("UNWATCH", subscription_id=ids[0])["removed"])
        wait_for("the subscriptions", lambda: info(self.redis)["blocked_clients"] == "255")
        self.rcp.close()
        wait_for("their release", lambda: info(self.redis)["blocked_clients"] == "0")

    def test_bad_input_names_its_cause_and_changes_nothing(self) -> None:
        flip, before = request("APPLY_EVENT", instance_id="a", event="FLIP"), self.admin("SM.STATUS")
        for data, pattern in [
            (b"GET / HTTP/1.1\r\n", "BAD_REQUEST .*RCPX"),
            (frame(flip, flags=1), "BAD_REQUEST .*checksum"),
            (frame(flip, flags=2), "BAD_REQUEST .*flags"),
            (frame(flip, version=2), "UNSUPPORTED_PROTOCOL"),
            (HEADER.pack(b"RCPX", 1, 0, 0, 2**31, 0), "BAD_REQUEST .*exceeds"),
        ]:
            self.assertRaisesRegex(RcpError, pattern, self.connect().exchange, data)
        rng = random.Random(1)
        for payload in [flip[:cut] for cut in range(len(flip))] + [rng.randbytes(30) for _ in range(100)] + [b"[" * 50_000]:
            self.assertRaisesRegex(RcpError, "BAD_REQUEST invalid request", self.rcp.exchange, frame(payload))
        self.fails("UNSUPPORTED_PROTOCOL", "HELLO", protocol_version=2)
        self.fails("BAD_REQUEST unknown operation `NOPE`", "NOPE")
        self.fails("BAD_REQUEST missing field `event`", "APPLY_EVENT", instance_id="a")
        self.fails("BAD_REQUEST limit:", "LIST_INSTANCES", limit=-1)
        for guard in "ctx.a foo )))", "ctx.é €":
            definition = {**SWITCH, "transitions": [{"from": "off", "event": "E", "to": "on", "guard": guard}]}
            self.fails("BAD_REQUEST .*character 7 of the guard", "PUT_MACHINE", machine="m", version=1, definition=definition)
        self.assertEqual(self.admin("SM.STATUS"), before)

    def test_pipelines_and_json_lines(self) -> None:
        self.rcp.socket.sendall((request("APPLY_EVENT", instance_id="a", event="FLIP") + b"\n") * 100 + request("BYE") + b"\n")
        self.assertEqual([json.loads(line)["result"].get("wal_offset") for line in self.rcp.file], [*range(4, 104), None])

    def test_listener_settings_apply(self) -> None:
        server = self.enterContext(Standalone(COREWHEEL, *"--rcp-max-connections 2 --rcp-idle-timeout 5 --rcp-namespace 3".split()))
        watcher, idle, waiting = (self.enterContext(Rcp(server.rcp_port)) for _ in range(3))
        watcher.call("WATCH_ALL")
        idle.call("PUT_MACHINE", machine="m", version=1, definition=SWITCH)
        waiting.call("PING")
        self.assertTrue(select.select([idle.socket], [], [], 0)[0], "a third client was served before the idle one was closed")
        self.assertRaisesRegex(RcpError, "timed out", idle.receive)
        watcher.call("HELLO", protocol_version=1, namespace="0")
        self.assertEqual(watcher.call("LIST_MACHINES")["items"], [])

    def test_deleted_ids_are_gone_and_exactly_one_create_wins(self) -> None:
        self.rcp.call("DELETE_INSTANCE", instance_id="a")
        for op in "GET_INSTANCE", "APPLY_EVENT":
            self.fails("INSTANCE_NOT_FOUND", op, instance_id="a", event="FLIP")
        clients = [self.connect() for _ in range(16)]
        for client in clients:
            client.socket.sendall(request("CREATE_INSTANCE", machine="switch", instance_id="a") + b"\n")
        self.assertEqual(sorted(json.loads(client.file.readline())["status"] for client in clients), ["error"] * 15 + ["ok"])

    def test_flush_is_durable(self) -> None:
        self.fails("BAD_REQUEST flushing is disabled", "FLUSH_ALL")
        self.tool(f"bench machines -p {self.server.rcp_port} --instances 1100 -c 2 -d 100ms")
        self.admin("SM.CONFIG ALLOWFLUSH 1")
        self.assertEqual(self.rcp.call("FLUSH_ALL"), {"flushed": True, "instances_removed": 1101, "machines_removed": 2})
        self.restart()
        self.assertEqual((self.rcp.call("LIST_MACHINES")["items"], self.rcp.call("LIST_INSTANCES")["total"]), ([], 0))

    def test_rest(self) -> None:
        timed = {**SWITCH, "timeouts": [{"state": "on", "after": "50ms", "event": "FLIP"}]}
        self.assertTrue(self.http("PUT", "machines/switch/versions/2", definition=timed)["created"])
        self.assertEqual(self.http("GET", "machines")["items"][0]["versions"], [1, 2])
        self.assertEqual(self.http("GET", "machines/switch")["definition"]["timeouts"][0]["after"], 50)
        self.assertIn("digraph", self.http("GET", "machines/switch/graph?format=dot")["graph"])
        report = self.http("POST", "machine-validations", definition="states: [a]\ninitial: b\ntransitions: []")
        self.assertEqual((report["valid"], report["problems"][0]["line"]), (False, 2))
        self.http("POST", "instances", machine="switch", version=1, instance_id="x/é")
        path = "instances/x%2F%C3%A9"
        offset = self.http("POST", f"{path}/events", event="FLIP", payload={"n": 1})["wal_offset"]
        self.assertEqual(self.http("GET", "machines/switch/counts")["states"], {"off": 1, "on": 1})
        self.assertEqual(self.http("GET", "instances?machine=switch&after=a")["instances"][0]["id"], "x/é")
        self.http("POST", f"{path}/migrations", version=2)
        self.assertTrue(self.http("GET", f"machine-events?event=FLIP&from_offset={offset + 1}&wait_ms=30000")["events"][0]["timeout"])
        self.assertEqual(self.http("GET", f"{path}?at_offset={offset}")["state"], "on")
        self.http("DELETE", f"{path}?expected_state=on", 409)
        self.http("DELETE", path)
        self.http("GET", path, 404)
        self.assertEqual(len(self.http("GET", f"{path}/history")["records"]), 5)
        self.http("POST", "machine-batches", 400, ops=[operation("DELETE_INSTANCE", instance_id="a", if_state="on")])
        self.assertEqual(len(self.http("POST", "machine-batches", ops=[FLIP, FLIP])["results"]), 2)
        self.assertEqual(len(self.http("GET", "machine-log")["records"]), self.http("GET", "machine-status")["records"])

    def test_cli(self) -> None:
        example, target = self.tool("machine example"), f"-p {self.server.port}"
        self.assertIn("-:2:10: error: initial", self.tool("machine validate -", 1, example.replace("l: created", "l: new").encode()))
        self.assertIn("unreachable", self.tool("machine validate --strict -", 1, example.replace("[", "[lost, ", 1).encode()))
        self.tool(f"machine define order 1 - {target}", stdin=example.encode("utf-16"))
        self.tool(f"machine create order o {target}")
        self.assertIn("GUARD_FAILED", self.tool(f"machine apply o PAY {target}", 1))
        for _ in range(11):
            self.rcp.call("BATCH", ops=[FLIP] * 100)
        self.assertEqual(len(self.tool(f"machine history a {target}").splitlines()), 1101)
        self.tool(f"machine import {LOOPBACK}:{self.server.rcp_port} {target} -n 1")
        self.assertEqual([json.loads(line)["id"] for line in self.tool(f"machine list {target} -n 1").splitlines()], ["a", "o"])


if __name__ == "__main__":
    run_classes()

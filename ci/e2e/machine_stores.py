"""State machines in several stores: on the cores of one server, and over the groups of a sharded cluster."""

import json
import random
import subprocess
import tempfile
import unittest
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

from judge import resp
from judge.errors import Refused
from judge.polling import TIMEOUT_S, wait_for
from judge.ports import LOOPBACK
from judge.program import COREWHEEL
from judge.rcp import SWITCH, Rcp, RcpError, Standalone, operation
from judge.sharded import PARTITION_SLOTS, ShardedCluster, slot_of
from judge.suite import run_classes

DEFINE = "SM.DEFINE switch 1 " + json.dumps(SWITCH, separators=(",", ":"))
IDS = sorted(f"i{number}" for number in range(20))


def ask(client: resp.Client, line: str) -> Any:
    reply = client.call(*line.split())
    if isinstance(reply, resp.Error):
        raise Refused(reply)
    return json.loads(reply) if isinstance(reply, bytes) and reply.startswith(b"{") else reply


def read_events(call: Callable[[str], Any], cursor: object) -> list[tuple[str, str]]:
    """The IDs and new states, in ID order and otherwise as delivered."""
    events = []
    while (page := call(f"SM.WATCH FROM {cursor} LIMIT 7"))["events"]:
        events += [(event["instance_id"], event["to_state"]) for event in page["events"]]
        cursor = page["next_offset"]
    return sorted(events, key=lambda event: event[0])


class OneServer(unittest.TestCase):
    def setUp(self) -> None:
        self.threads = self.enterContext(ThreadPoolExecutor())
        self.audit = Path(self.enterContext(tempfile.TemporaryDirectory()), "audit")
        self.server = self.enterContext(Standalone(COREWHEEL, "--audit-log", str(self.audit)))
        self.call = self.connect("NAMESPACE CREATE shop", "SELECT shop", "SM.CONFIG STORES 4 ALLOWFLUSH 1", DEFINE)
        for name in IDS:
            self.call(f"SM.CREATE switch ID {name}")

    def connect(self, *lines: str) -> Callable[[str], Any]:
        call = partial(ask, self.enterContext(self.server.client(timeout=TIMEOUT_S)))
        for line in lines:
            call(line)
        return call

    def fails(self, line: str, pattern: str) -> None:
        self.assertRaisesRegex(Refused, pattern, self.call, line)

    def wait_blocked(self, count: int) -> None:
        with self.server.client() as client:
            wait_for(f"{count} blocked clients", lambda: resp.info(client)["blocked_clients"] == str(count))

    def test_lists_batches_and_administration(self) -> None:
        for store in range(4):
            listed = [item["id"] for item in self.call(f"SM.LIST STORE {store}")["instances"]]
            self.assertEqual(listed, [name for name in IDS if slot_of(name) % 4 == store])
        tagged = [f"{{t}}{number:02}" for number in range(90)]
        self.call("SM.BATCH " + " ".join(f"4 CREATE switch ID {name}" for name in tagged))
        for skip, limit in [(0, 0), (0, 100), (3, 5), (80, 30), (200, 1)]:
            page = self.call(f"SM.LIST SKIP {skip} LIMIT {limit}")
            self.assertEqual([item["id"] for item in page["instances"]], (IDS + tagged)[skip : skip + limit])
            self.assertEqual((page["total"], page["has_more"]), (110, skip + limit < 110))
        generated = {self.call(f"SM.CREATE switch {key}")["instance_id"] for key in [""] * 39 + ["KEY once"] * 2}
        self.assertEqual({slot_of(self.call(f"SM.GET {name}")["id"]) % 4 for name in generated}, {0, 1, 2, 3})
        self.fails("SM.BATCH 3 APPLY i0 FLIP 3 APPLY i1 FLIP", "within one store")
        self.assertEqual(self.call("SM.COUNTS switch"), {"total": 150, "states": {"off": 150}})
        self.assertEqual(self.call("SM.MACHINES")["items"], [{"machine": "switch", "versions": [1], "instances": 150}])
        self.assertEqual(len(self.call("SM.LOG")["records"]), 154)
        for line in ["SM.LIST MACHINE", "SM.LIST LIMIT x", "SM.LIST SKIP 100001", "SM.LOG FROM 3", "SM.LOG FROM 2-2", "SM.FLUSH x"]:
            self.fails(line, "BAD_REQUEST")
        self.fails("SM.CONFIG STORES 8", "CONFLICT")
        self.fails(DEFINE.replace("FLIP", "FLOP"), "MACHINE_VERSION_EXISTS")
        old = self.call("SM.LOG LIMIT 1")["next_offset"]
        self.call(f"SM.COMPACT {self.call('SM.STATUS')['next_offset']}")
        self.fails(f"SM.WATCH FROM {old}", "COMPACTED")
        self.call("NAMESPACE ERASE shop i")
        self.assertEqual(self.call("SM.FLUSH"), {"flushed": True, "instances_removed": 130, "machines_removed": 1})
        status = self.connect("NAMESPACE DROP shop", "SELECT 1", "SM.CONFIG STORES 2")("SM.STATUS")
        self.assertEqual((status["stores"], status["records"]), (2, 0))

    def test_watches_block_cancel_and_resume_after_a_crash(self) -> None:
        cursor = self.call("SM.WATCH BLOCK 10")["next_offset"]
        with self.server.client() as client:
            client.send(b"SELECT shop\r\nSM.WATCH BLOCK 0\r\n")
            self.wait_blocked(4)
        self.wait_blocked(0)
        waiting = self.threads.submit(self.connect("SELECT shop"), "SM.WATCH TOSTATE off LIMIT 1 BLOCK 0")
        self.wait_blocked(4)
        for name in [*IDS, "i7"]:
            self.call(f"SM.APPLY {name} FLIP")
        self.assertEqual([event["instance_id"] for event in waiting.result()["events"]], ["i7"])
        self.server.kill()
        self.server.start()
        expected = [(name, state) for name in IDS for state in (["on", "off"] if name == "i7" else ["on"])]
        self.assertEqual(read_events(self.connect("SELECT shop"), cursor), expected)

    def test_http_rcp_and_the_cli(self) -> None:
        rcp = self.enterContext(Rcp(self.server.rcp_port))
        rcp.call("HELLO", protocol_version=1, namespace="shop")
        cursor = rcp.call("WATCH_ALL")["cursor"]
        flips = [operation("APPLY_EVENT", instance_id=name, event="FLIP") for name in IDS]
        self.assertEqual(rcp.call("BATCH", ops=[*flips, operation("LIST_INSTANCES", state="on")])["results"][-1]["result"]["total"], 20)
        self.assertEqual(sorted(rcp.event()["instance_id"] for _ in IDS), IDS)
        self.assertRaisesRegex(RcpError, "4 stores", rcp.call, "WATCH_ALL", from_offset=5)
        for route, items in [("machine-events?wait_ms=1000&", "events"), ("machine-log?", "records")]:
            with urllib.request.urlopen(f"http://{LOOPBACK}:{self.server.http_port}/v1/{route}namespace=shop&cursor={cursor}") as response:
                self.assertEqual(len(json.load(response)[items]), 20)
        command = [COREWHEEL, "machine", "watch", "--from", cursor, "-p", str(self.server.port), "-n", "1"]
        tool = self.enterContext(subprocess.Popen(command, stdout=subprocess.PIPE))
        self.addCleanup(tool.kill)
        assert tool.stdout
        self.assertEqual(sorted(json.loads(tool.stdout.readline())["instance_id"] for _ in IDS), IDS)
        self.call("SM.APPLY i3 FLIP")
        self.assertEqual(json.loads(tool.stdout.readline())["to_state"], "off")

    def test_tenants_permissions_and_quotas(self) -> None:
        self.call("ACL SETUSER other on >pw db=2 ~* +@all -@dangerous")
        other = self.connect("AUTH other pw", "SELECT 2", DEFINE)
        self.assertEqual(other("SM.CREATE switch ID i0")["wal_offset"], 3)
        for line, error in [("SELECT shop", "NOPERM"), ("SM.CONFIG STORES 2", "NOPERM"), ("GATEWAY STORES 2", "reserved")]:
            self.assertRaisesRegex(Refused, error, other, line)
        wait_for(
            "an audit entry", lambda: any("other" in line and "sm.define" in line for line in self.audit.read_text().lower().split("\n"))
        )
        with self.server.client() as client:
            client.send(b"".join(b"SELECT %d\r\nSM.GET i0\r\nSM.LIST\r\n" % db for db in (1, 2, 1)))
            replies: list[Any] = [client.value() for _ in range(9)]
        self.assertEqual([json.loads(reply)["id"] for reply in replies[1::3]], ["i0"] * 3)
        self.assertEqual([json.loads(reply)["total"] for reply in replies[2::3]], [20, 1, 20])
        reader = self.connect("ACL SETUSER reader on >pw ~* +@all", "AUTH reader pw", "SELECT shop")
        waiting = self.threads.submit(reader, "SM.WATCH BLOCK 0")
        self.wait_blocked(4)
        self.call("ACL SETUSER reader resetkeys ~i1")
        self.call("SM.APPLY i2 FLIP")
        self.assertRaisesRegex(Refused, "NOPERM|TRYAGAIN", waiting.result)
        self.assertEqual(reader("SM.GET i1")["state"], "off")
        for line in ["SM.GET i2", "SM.LIST", "SM.LIST STORE 1", DEFINE]:
            self.assertRaisesRegex(Refused, "NOPERM", reader, line)
        self.call("NAMESPACE CONFIG shop max-memory 1 max-ops 50")
        self.assertEqual([self.call("SM.STATUS")["instances"] for _ in range(5)], [20] * 5)
        for line in ["SM.CREATE switch", "SM.APPLY i0 FLIP", DEFINE.replace(" 1 ", " 2 ")]:
            self.fails(line, "OOM")
        self.assertEqual(other("SM.APPLY i0 FLIP")["to_state"], "on")

    def test_random_options_get_a_reply_and_change_nothing(self) -> None:
        rng = random.Random(1)
        arguments = [*b"FROM LIMIT SKIP AFTER STORE NOCTX MACHINE switch 0 3 -1 1-2-3-4 1-2 \xff".split(), b"", 2**64 - 1, 2**64]
        with self.server.client(timeout=TIMEOUT_S) as client:
            for _ in range(500):
                command: list[object] = [rng.choice(["SM.LIST", "SM.LOG", "SM.WATCH", "SM.COUNTS", "SM.MACHINES", "SM.STATUS"])]
                command += rng.choices(arguments, k=rng.choice([1, 2, 2, 2, 4]))
                reply = client.call(*command)
                self.assertTrue(not reply.startswith("TRYAGAIN") if isinstance(reply, resp.Error) else json.loads(reply), command)
        self.assertEqual(self.call("SM.COUNTS switch")["total"], len(IDS))

    def test_an_interrupted_claim_is_completed(self) -> None:
        self.call = self.connect("SELECT 3", "SM.CONFIG STORES 3 STORE root")
        self.fails("SM.GET a", "TRYAGAIN .* STORES 3")
        self.call(DEFINE)
        self.assertEqual(self.call("SM.STATUS")["stores"], 3)


class StoredFormat(unittest.TestCase):
    def test_the_fixture_opens(self) -> None:
        server = Standalone(COREWHEEL)
        subprocess.run(
            ["tar", "-C", server.dir.parent, "-xf", Path(__file__).parents[1] / "fixtures/formats/v4-machines.tar.xz"], check=True
        )
        with server, server.client() as client:
            for db in (1, 2, 3):
                client.call("SELECT", db)
                self.assertFalse(ask(client, DEFINE)["created"])
                self.assertRaisesRegex(Refused, "CONFLICT", ask, client, "SM.CONFIG STORES 2")
                self.assertEqual([ask(client, f"SM.GET {name}")["id"] for name in IDS], IDS)


class Groups(unittest.TestCase):
    def test_moves_failover_and_restart(self) -> None:
        threads = self.enterContext(ThreadPoolExecutor())
        cluster = self.enterContext(ShardedCluster(COREWHEEL, nodes=1))
        first, second = cluster.first.nodes[0], cluster.add_group("g1", 3)

        def call(line: str) -> Any:
            return json.loads(cluster.call(*line.split()))

        def flip_all(key: str) -> None:
            def flip(name: str) -> bool:
                return first.http("POST", f"/v1/instances/{name}/events", {"event": "FLIP", "idempotency_key": key})[0] == 200

            for name in IDS:
                wait_for(f"an event of {name}", partial(flip, name))

        def partition_of(db: int, name: str) -> int:
            with second.leader().client() as client:
                client.call("SELECT", db)
                ask(client, DEFINE)
                return int(str(client.call("SM.GET", name)).split("MOVED ")[1].split()[0]) // PARTITION_SLOTS

        self.assertRaisesRegex(Refused, "reserved", second.call, "GATEWAY", "STORES", 2)
        second.call("SM.CONFIG", "STORES", 4)
        self.assertEqual(len({partition_of(db, "a") for db in (1, 2, 3)}), 3)
        partitions = sorted({partition_of(0, name) for name in IDS})
        self.assertEqual(len(partitions), 4)
        for name in IDS:
            call(f"SM.CREATE switch ID {name}")
        cursor = call("SM.WATCH")["next_offset"]
        waiting = threads.submit(first.call, "SM.WATCH", "FROM", cursor, "TOSTATE", "off", "BLOCK", 0)
        writing = threads.submit(flip_all, "during moves")
        for partition in partitions[::2]:
            first.call("REPLICASET", "PIN", partition, "g1")
            cluster.wait_moved()
        self.assertEqual(cluster.partitions_of("g1"), set(partitions[::2]))
        writing.result()
        flip_all("after moves")
        self.assertEqual(json.loads(waiting.result())["events"][0]["to_state"], "off")
        for name in IDS[:4]:
            self.assertEqual(cluster.cli("machine", "create", "switch", f"{{{name}}}").returncode, 0)
        second.leader().kill()
        first.kill()
        first.start()
        flip_all("after failures")
        self.assertEqual(read_events(call, cursor), [(name, state) for name in IDS for state in ("on", "off", "on")])
        self.assertEqual(second.followers()[0].http("GET", "/v1/machines/switch/counts")[1]["states"], {"on": 20, "off": 4})


if __name__ == "__main__":
    run_classes()

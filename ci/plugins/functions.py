"""WebAssembly libraries in a running server: the samples, limits, access control, persistence and replication."""

import base64
import re
import unittest
from concurrent.futures import ThreadPoolExecutor
from typing import ClassVar

from judge.errors import Refused
from judge.polling import wait_for
from judge.program import COREWHEEL
from judge.replica_set import Node, ReplicaSet
from judge.suite import run_classes
from judge.wasm import assemble, library, sample

LIMITER = library("limiter", sample("limiter"), "no-writes=used")
FAULTY = assemble(r"""
    (import "corewheel" "call" (func $call (param i32 i32) (result i32)))
    (import "corewheel" "arg" (func $arg (param i32 i32 i32) (result i32)))
    (import "corewheel" "reply_int" (func $reply (param i64)))
    (import "corewheel" "counter_add" (func $count (param i32 i32 f64)))
    (memory (export "memory") 1)
    (global $calls (mut i64) (i64.const 0))
    (data (i32.const 0) "\10\00\00\00\04\00\00\00\14\00\00\00\02\00\00\00INCRk0")
    (func $bump (export "bump") (global.set $calls (i64.add (global.get $calls) (i64.const 1))) (call $reply (global.get $calls)))
    (func (export "trap") (call $bump) (unreachable))
    (func (export "spin") (loop (br 0)))
    (func (export "write_and_spin") (drop (call $call (i32.const 0) (i32.const 2))) (loop (br 0)))
    (func (export "hog") (loop (br_if 0 (i32.ne (memory.grow (i32.const 16)) (i32.const -1)))) (unreachable))
    ;; Increments a key that the request does not declare.
    (func (export "undeclared")
        (call $count (i32.const 16) (i32.const 4) (f64.const 1))
        (drop (call $arg (i32.const 0) (i32.const 20) (i32.const 2)))
        (drop (call $call (i32.const 0) (i32.const 2))))""")


def metric(node: Node, source: str, name: str) -> float:
    found = re.search(rf'function_counter_total{{library="{source}",name="{name}"}} (\S+)', node.http("GET", "/metrics")[1].decode())
    return float(found[1]) if found else 0


class OneNode(unittest.TestCase):
    node: ClassVar[Node]

    @classmethod
    def setUpClass(cls) -> None:
        cls.node = cls.enterClassContext(ReplicaSet(COREWHEEL, 1, flags=["--peer-stall-ms", "600000"])).leader()
        wait_for("the gateway", lambda: cls.node.http("GET", "/readyz")[0] == 200)

    def setUp(self) -> None:
        self.call = self.node.call
        self.call("FUNCTION", "FLUSH")
        self.call("FLUSHALL")
        self.call("FUNCTION", "LOAD", LIMITER)
        self.call("FUNCTION", "LOAD", library("faulty", FAULTY))

    def assert_refused(self, cause: str, *command: object) -> None:
        with self.assertRaisesRegex(Refused, cause):
            self.call(*command)

    def test_samples(self) -> None:
        before = metric(self.node, "limiter", "denied")
        for key in ("a", "b", "c" * 100):
            self.assertEqual([self.call("FCALL", "allow", 1, key, 2, 600_000) for _ in range(3)], [1, 1, 0])
            self.assertEqual((self.call("FCALL_RO", "used", 1, key), self.call("PTTL", key) > 0), (3, True))
        self.assertEqual(metric(self.node, "limiter", "denied") - before, 3)
        self.assert_refused("ERR usage: FCALL allow", "FCALL", "allow", 0)
        self.assert_refused("write flag", "FCALL_RO", "allow", 1, "a", 1, 1)
        self.assertEqual(self.call("FUNCTION", "LOAD", library("counter", base64.encodebytes(sample("counter")))), b"counter")
        self.assertEqual((self.call("FCALL", "hit", 1, "a"), metric(self.node, "counter", "hits")), (4, 1))
        self.call("LPUSH", "list", 1)
        self.assert_refused("WRONGTYPE", "FCALL", "hit", 1, "list")
        listed = self.call("FUNCTION", "LIST", "LIBRARYNAME", "counter")[0]
        self.assertEqual((listed[3], [function[1] for function in listed[5]]), (b"WASM", [b"hit"]))
        self.assertEqual(self.call("FUNCTION", "STATS")[3][2:], [b"WASM", [b"libraries_count", 3, b"functions_count", 10]])

    def test_bad_libraries_change_nothing(self) -> None:
        before = self.call("FUNCTION", "DUMP")
        for cause, code in [
            ("invalid WebAssembly module", LIMITER[:-9]),
            ("wat2wasm", library("limiter", b"(module)")),
            ("no function missing", library("limiter", sample("limiter"), "no-writes=missing")),
            ("expected a flag and its functions", library("limiter", sample("limiter"), "flags=no-writes")),
            ("No functions registered", library("limiter", assemble(""))),
            ("imports env.open", library("limiter", assemble('(import "env" "open" (func)) (func (export "f"))'))),
            ("Function allow already exists", b"#!lua name=other\nredis.register_function('allow', function() end)"),
        ]:
            self.assert_refused(cause, "FUNCTION", "LOAD", "REPLACE", code)
        self.assertEqual(self.call("FUNCTION", "DUMP"), before)
        self.call("FUNCTION", "RESTORE", before, "FLUSH")
        self.assertEqual(self.call("FCALL", "used", 1, "a"), 0)

    def test_messages_are_one_line_and_errors_have_a_code(self) -> None:
        fields = r"""
            (import "corewheel" "log" (func $log (param i32 i32)))
            (import "corewheel" "fail" (func $fail (param i32 i32)))
            (memory (export "memory") 1)
            (data (i32.const 0) "NOT a\nword")
            (func (export "note") (call $log (i32.const 0) (i32.const 10)))
            (func (export "coded") (call $fail (i32.const 0) (i32.const 10)))
            (func (export "plain") (call $fail (i32.const 1) (i32.const 9)))"""
        self.call("FUNCTION", "LOAD", library("messages", assemble(fields)))
        self.call("FCALL", "note", 0)
        self.call("EVAL", r"redis.log(redis.LOG_WARNING, 'from\nLua')", 0)
        wait_for("the log", lambda: "messages.note: NOT a word" in self.node.log() and "from Lua" in self.node.log())
        self.assert_refused("^NOT a word", "FCALL", "coded", 0)
        self.assert_refused("^ERR OT a word", "FCALL", "plain", 0)
        self.call("FUNCTION", "LOAD", "REPLACE", library("messages", assemble(fields.replace('(export "memory")', ""))))
        self.assert_refused("exports no `memory`", "FCALL", "note", 0)

    def test_a_fault_discards_the_instance(self) -> None:
        with self.node.client() as client:
            self.assertEqual([client.call("FCALL", "bump", 1, "a") for _ in range(2)], [1, 2])
            self.assertIn("unreachable", str(client.call("FCALL", "trap", 1, "a")))
            self.assertEqual(client.call("FCALL", "bump", 1, "a"), 1)
        self.assert_refused("memory limit of 64 MiB", "FCALL", "hog", 0)

    def test_endless_functions_end(self) -> None:
        self.assert_refused("time limit of 5 seconds", "FCALL", "write_and_spin", 1, "k0")
        self.assertEqual(self.call("GET", "k0"), b"1")
        self.call("CONFIG", "SET", "busy-reply-threshold", 10)
        self.addCleanup(self.call, "CONFIG", "SET", "busy-reply-threshold", 5000)
        with ThreadPoolExecutor(1) as pool:
            spinning = pool.submit(self.assert_refused, "killed", "FCALL", "spin", 0)
            wait_for("the function to be killed", lambda: self.call("FUNCTION", "KILL"))
            spinning.result()

    def test_a_rerun_on_all_cores_counts_once(self) -> None:
        for number in range(10):
            self.call("FCALL", "undeclared", 1, "declared", f"k{number}")
        self.assertEqual(self.call("MGET", *(f"k{number}" for number in range(10))), [b"1"] * 10)
        self.assertNotIn(b"script_restarts:0", self.call("INFO", "everything"))
        self.assertEqual(metric(self.node, "faulty", "INCR"), 10)

    def test_commands_run_as_the_caller(self) -> None:
        self.call("ACL", "SETUSER", "tenant", "reset", "on", ">pw", "~k1", "+fcall", "+incr")
        with self.node.client() as tenant:
            tenant.call("AUTH", "tenant", "pw")
            self.assertIsNone(tenant.call("FCALL", "undeclared", 0, "k1"))
            self.assertIn("permissions", str(tenant.call("FCALL", "undeclared", 0, "k2")))
            self.assertEqual(self.call("DEL", "k1"), 1)
            self.assertIn("pexpire", str(tenant.call("FCALL", "allow", 1, "k1", 1, 1)))
            self.assertIn("NOPERM", str(tenant.call("FUNCTION", "LOAD", "REPLACE", LIMITER)))
        self.assertIsNone(self.call("GET", "k2"))

    def test_only_readers_run_when_memory_is_full(self) -> None:
        self.call("CONFIG", "SET", "maxmemory-policy", "noeviction", "maxmemory", 1)
        self.addCleanup(self.call, "CONFIG", "SET", "maxmemory", 0)
        self.assert_refused("OOM", "FCALL", "allow", 1, "a", 1, 1)
        self.assertEqual(self.call("FCALL", "used", 1, "a"), 0)


class Replicated(unittest.TestCase):
    def test_libraries_and_effects_survive_a_failover_and_a_restart(self) -> None:
        with ReplicaSet(COREWHEEL) as cluster:
            cluster.call("FUNCTION", "LOAD", LIMITER)
            self.assertEqual(cluster.call("FCALL", "allow", 1, "a", 1, 600_000), 1)
            leader = cluster.leader()
            leader.kill()
            self.assertEqual(cluster.call("FCALL", "allow", 1, "a", 1, 600_000), 0)
            leader.start()
            cluster.wait_healthy()
            cluster.verify()
            with leader.client() as client:
                client.call("READONLY")
                wait_for("the restarted node's function", lambda: client.call("FCALL_RO", "used", 1, "a") == 2)


if __name__ == "__main__":
    run_classes()

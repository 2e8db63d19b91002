"""Functions in `LANGUAGE wasm`: values, errors, limits, privileges, dumps and replicas."""

import base64
import unittest
from typing import ClassVar

import psycopg

from judge.polling import wait_for
from judge.program import COREWHEEL
from judge.replica_set import ReplicaSet
from judge.sql import Connection, Endpoint, outcome
from judge.suite import run_classes
from judge.wasm import assemble, sample

MODULE = assemble(r"""
    (import "corewheel" "arg" (func $arg (param i32 i32 i32) (result i32)))
    (import "corewheel" "reply_string" (func $reply (param i32 i32)))
    (import "corewheel" "reply_null" (func $null))
    (import "corewheel" "call" (func $call (param i32 i32) (result i32)))
    (import "corewheel" "fail" (func $fail (param i32 i32)))
    (import "corewheel" "log" (func $log (param i32 i32)))
    (import "corewheel" "counter_add" (func $count (param i32 i32 f64)))
    (memory (export "memory") 1)
    (data (i32.const 16) "rows")
    (func (export "mix") (param i32 i64 f32 f64) (result f64)
        (f64.add (f64.add (f64.convert_i32_s (local.get 0)) (f64.convert_i64_s (local.get 1)))
                 (f64.add (f64.promote_f32 (local.get 2)) (local.get 3))))
    (func (export "same") (param i32) (result i32) (local.get 0))
    (func (export "divide") (param i64 i64) (result i64) (i64.div_s (local.get 0) (local.get 1)))
    (func (export "echo") (call $reply (i32.const 64) (call $arg (i32.const 0) (i32.const 64) (i32.const 1000))))
    (func (export "nothing") (result i32) (call $null) (i32.const 0))
    (func (export "spin") (loop (br 0)))
    (func (export "hog") (loop (br_if 0 (i32.ne (memory.grow (i32.const 16)) (i32.const -1)))) (unreachable))
    (func (export "command") (drop (call $call (i32.const 0) (i32.const 1))))
    (func (export "raise") (call $fail (i32.const 16) (i32.const 4)))
    (func (export "report") (call $log (i32.const 16) (i32.const 4)) (call $count (i32.const 16) (i32.const 4) (f64.const 1)))""")


def create(connection: Connection, declaration: str, export: str, module: bytes = MODULE) -> object:
    body = base64.b64encode(module).decode()
    return outcome(connection, f"CREATE OR REPLACE FUNCTION {declaration} LANGUAGE wasm AS '{body}', '{export}'")


class Functions(unittest.TestCase):
    nodes: ClassVar[ReplicaSet]
    endpoints: ClassVar[list[Endpoint]]

    @classmethod
    def setUpClass(cls) -> None:
        cls.nodes = ReplicaSet(COREWHEEL)
        cls.endpoints = [Endpoint.enable(node) for node in cls.nodes.nodes]
        cls.enterClassContext(cls.nodes)

    def setUp(self) -> None:
        self.db = self.enterContext(self.endpoints[0].wait_ready())
        self.db.execute("DROP SCHEMA IF EXISTS s CASCADE; CREATE SCHEMA s; SET search_path = s")

    def test_samples_run_on_every_node_and_survive_a_dump(self) -> None:
        self.assertEqual(create(self.db, "inc(int) RETURNS int IMMUTABLE", "inc", sample("counter")), "CREATE FUNCTION")
        self.assertEqual(create(self.db, "slug(text) RETURNS text", "slug", sample("limiter")), "CREATE FUNCTION")
        self.db.execute("CREATE TABLE t (n int); CREATE INDEX ON t (inc(n)); INSERT INTO t SELECT generate_series(1, 1000)")
        query = "SELECT sum(s.inc(n)), s.inc(NULL), s.slug('Hello, Wide World!'), s.slug(NULL) FROM s.t WHERE s.inc(n) > 1000"
        dump = self.endpoints[0].tool("pg_dump", "--schema", "s")
        self.db.execute("DROP SCHEMA s CASCADE")
        self.endpoints[0].tool("psql", "-v", "ON_ERROR_STOP=1", stdin=dump)
        self.db.execute(outcome(self.db, "SELECT pg_get_functiondef('s.inc'::regproc)")[0][0])
        for endpoint in self.endpoints:
            with endpoint.wait_ready() as connection:
                self.assertEqual(outcome(connection, query), [(1001, None, "hello-wide-world", None)])

    def test_values(self) -> None:
        for declaration, export, call, expected in [
            ("(int, bigint, real, float8) RETURNS float8", "mix", "(-1, 1::bigint << 40, 0.5, 0.25)", [(2**40 - 0.25,)]),
            ("(bool) RETURNS bool", "same", "(true)", [(True,)]),
            ("(int) RETURNS smallint", "same", "(40000)", "22003"),
            ("(jsonb) RETURNS jsonb", "echo", """('{"a": [1]}')""", [({"a": [1]},)]),
            ("(int[]) RETURNS text", "echo", "(ARRAY[1, 2])", [("{1,2}",)]),
            ("(bytea) RETURNS bytea", "echo", r"('\x00ff')", [(b"\x00\xff",)]),
            ("(bytea) RETURNS text", "echo", r"('\xff')", "22021"),
            ("(text) RETURNS numeric", "echo", "('x')", "22P02"),
            ("() RETURNS int", "nothing", "()", [(None,)]),
            ("(bigint, bigint) RETURNS bigint", "divide", "(1, 0)", "38000"),
            ("() RETURNS void", "hog", "()", "53200"),
            ("() RETURNS void", "spin", "()", "57014"),
            ("() RETURNS void", "command", "()", "0A000"),
            ("() RETURNS void", "raise", "()", "P0001"),
        ]:
            with self.subTest(declaration=declaration, export=export):
                self.db.execute("DROP FUNCTION IF EXISTS f")
                self.assertEqual(create(self.db, f"f{declaration}", export), "CREATE FUNCTION")
                self.assertEqual(outcome(self.db, f"SELECT f{call}"), expected)

    def test_bad_definitions_are_refused(self) -> None:
        self.assertEqual(create(self.db, "f(int) RETURNS int", "same", MODULE[:-3]), "42P13")
        self.assertEqual(create(self.db, "f(bigint) RETURNS int", "same"), "42P13")
        self.assertEqual(create(self.db, "f(int) RETURNS int", "absent"), "42883")
        self.assertEqual(create(self.db, "f(int) RETURNS SETOF int", "same"), "0A000")
        self.assertEqual(create(self.db, "f(anyelement) RETURNS text", "echo"), "0A000")
        self.assertEqual(outcome(self.db, "SELECT f(1)"), "42883")

    def test_a_replaced_function_runs_its_new_module(self) -> None:
        for export, module, expected in [("same", MODULE, 1), ("inc", sample("counter"), 2)]:
            create(self.db, "f(int) RETURNS int", export, module)
            self.assertEqual(outcome(self.db, "SELECT f(1)"), [(expected,)])

    def test_timeouts_and_privileges_apply(self) -> None:
        create(self.db, "f() RETURNS void", "spin")
        self.db.execute("SET statement_timeout = 500")
        with self.assertRaisesRegex(psycopg.Error, "statement timeout"):
            self.db.execute("SELECT f()")
        self.db.execute("RESET statement_timeout; CREATE ROLE other; GRANT USAGE ON SCHEMA s TO other")
        create(self.db, "f() RETURNS void", "report")
        self.db.execute("REVOKE EXECUTE ON FUNCTION f FROM PUBLIC; SET ROLE other")
        self.assertEqual(outcome(self.db, "SELECT f()"), "42501")

    def test_notices_and_metrics(self) -> None:
        notices: list[str | None] = []
        self.db.add_notice_handler(lambda notice: notices.append(notice.message_primary))
        create(self.db, "f() RETURNS void", "report")
        self.db.execute("SELECT f() FROM generate_series(1, 3)")
        self.assertEqual(notices, ["rows"] * 3)
        series = b'corewheel_function_counter_total{library="sql:postgres",name="rows"} 3'
        wait_for("the metric", lambda: series in self.nodes.nodes[0].http("GET", "/metrics")[1])


if __name__ == "__main__":
    run_classes()

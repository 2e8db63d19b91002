import assert from "node:assert/strict";
import { test } from "node:test";
import { contains, isGlob, prefixFilter, toLiteral, toPattern } from "../src/lib/glob.js";
import { combine } from "../src/pages/overview/samples.js";
import { destructiveStatements, parameters, statements, substitute } from "../src/pages/sql/lexer.js";

test("a filter is a prefix unless it has a wildcard", () => {
  const patterns = { "": "*", "a:": "a:*", "a:*:b": "a:*:b", "[ab]?": "[ab]?", "a\\*": "a\\**", "\\x2a": "\\**", "\\\\*": "\\\\*" };
  for (const [text, pattern] of Object.entries(patterns)) assert.equal(toPattern(text), pattern, text);
  assert.deepEqual(toPattern("\\xff"), { base64: btoa("\\\xff*") });
  assert.throws(() => toPattern("a\\"), /Invalid escape/);
  assert.ok(!isGlob(prefixFilter("a*\\\\[?")));
  assert.equal(toLiteral(prefixFilter("a*\\\\[?")), "a*\\[?");
  assert.deepEqual([contains("Alpha beta", "a*BET"), contains("Alpha beta", "beta*al"), contains("ab", "ab*b")], [true, false, false]);
});

test("destructive SQL is recognized outside of strings and comments", () => {
  const destructive = [
    "drop table t",
    "/* a /* nested */ ' */ TRUNCATE t",
    "SELECT 'a\\'; DELETE FROM t",
    "SELECT E'a\\''; DELETE FROM t",
    "SELECT 1 AS a$$; DELETE FROM t -- $$",
    "-- it's\nUPDATE t SET a = 1",
    "WITH gone AS (DELETE FROM t RETURNING *) SELECT * FROM gone",
    "INSERT INTO t VALUES (1) ON CONFLICT (a) DO UPDATE SET a = 2",
    "EXPLAIN (ANALYZE) DELETE FROM t",
    "ALTER TABLE t ALTER a TYPE int",
    "CREATE OR REPLACE VIEW v AS SELECT 1",
    "DO $$ BEGIN DELETE FROM t; END $$",
    "SELECT pg_terminate_backend(1)",
  ];
  const harmless = [
    `SELECT 'DROP', "delete", $a$; DROP $$ $a$, dropped FROM t FOR UPDATE -- DROP`,
    "SELECT E'\\'; DROP TABLE t'",
    "CREATE TABLE t (a int REFERENCES u ON DELETE CASCADE ON UPDATE CASCADE)",
    "INSERT INTO t VALUES (1) ON CONFLICT DO NOTHING",
    "GRANT UPDATE, DELETE ON t TO app",
    "EXPLAIN DELETE FROM t",
  ];
  for (const sql of destructive) assert.equal(destructiveStatements(sql).length, 1, sql);
  for (const sql of harmless) assert.deepEqual(destructiveStatements(sql), [], sql);
});

test("SQL statements and parameters", () => {
  assert.deepEqual(
    statements("; SELECT ';' /* ; */ ;; TABLE t").map(({ text }) => text),
    ["SELECT ';'", "TABLE t"],
  );
  const sql = 'SELECT $1, "$1", $10, $1';
  assert.deepEqual(parameters(sql), ["$1", "$10"]);
  assert.equal(substitute(sql, { $1: "'$10'", $10: "2" }), `SELECT '$10', "$1", 2, '$10'`);
});

test("histories are averaged over time and added across nodes", () => {
  const rest = { interval_ms: 5000, memory_bytes: 10, core_load: [0.5], p50_ns: null, p999_ns: null };
  /** @param {number} time_ms @param {number} rate @param {number} hit_rate */
  const sample = (time_ms, rate, hit_rate = 1) => ({ ...rest, time_ms, commands_per_s: rate, reads: rate, hit_rate, p99_ns: rate });
  const [busy, quiet] = [[sample(55_000, 10), sample(60_000, 20), sample(65_000, 90)], [sample(60_000, 10, 0)]];
  const expected = { ...sample(60_000, 25, 0.75), interval_ms: 60_000, memory_bytes: 20, core_load: [0.5, 0.5], reads: 40, p99_ns: 20 };
  assert.deepEqual(combine([busy, quiet, []], 60_000), [expected], "the last interval waits for the slower node");
  const times = combine([busy, [sample(5000, 1)]], 5000).map(({ time_ms }) => time_ms);
  assert.deepEqual(times, [5000, 55_000, 60_000, 65_000], "a node that has stopped holds up nothing");
  assert.deepEqual(combine([[]], 5000), []);
});

import assert from "node:assert/strict";
import { test } from "node:test";
import { base64, bytesOf, escape, indentJson, isPlain, splitArgs, unescape, utf8 } from "../src/lib/text.js";

test("random bytes survive escaping and quoting", () => {
  let seed = 1;
  const random = (/** @type {number} */ bound) => (seed = (seed * 48271) % 2147483647) % bound;
  const pieces = ["\\", "x", "41", '"', "'", " ", "\r", "\n", "é", "😀", "\ufeff", "\u202e"];
  for (let round = 0; round < 3000; round++) {
    const text = Array.from({ length: random(8) }, () => pieces[random(pieces.length)]).join("");
    for (const datum of [text, { base64: base64([...utf8(text), random(256), random(256)]) }]) {
      assert.ok(isPlain(escape(datum)));
      assert.deepEqual(bytesOf(unescape(escape(datum))), bytesOf(datum));
      assert.deepEqual(splitArgs(`"${escape(datum).replaceAll('"', '\\"')}"`).map(bytesOf), [bytesOf(datum)]);
    }
  }
});

test("command lines", () => {
  assert.deepEqual(splitArgs(String.raw` SET  'a \n' "" {"a":1} "\xff"`), ["SET", "a \\n", "", '{"a":1}', { base64: "/w==" }]);
  for (const line of ['GET "a', "GET 'a'b"]) assert.throws(() => splitArgs(line), /Unbalanced/);
  for (const text of ["\\", "\\x1", "\\q"]) assert.throws(() => unescape(text), /Invalid escape/);
});

test("indenting JSON keeps its strings and numbers", () => {
  const value = { 'a"{:': [1, [], {}, { b: "\\" }], c: "[,]" };
  assert.equal(indentJson(JSON.stringify(value)), JSON.stringify(value, null, 2));
  assert.equal(indentJson(JSON.stringify(value, null, 7)), JSON.stringify(value, null, 2));
  assert.equal(indentJson("[12345678901234567890.10]"), "[\n  12345678901234567890.10\n]");
});

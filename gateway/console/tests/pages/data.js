import assert from "node:assert/strict";
import { test } from "node:test";
import { act, audit, click, demo, dialog, enter, follow, open, page, see, submit } from "../session.js";

test("data: browsing, paging and links", async () => {
  await open("/data");
  await page.locator("tbody a").first().waitFor();
  const first = await page.locator("tbody a").first().innerText();
  await click("Next");
  await page.getByText(first, { exact: true }).waitFor({ state: "detached" });
  await click("Previous");
  await see(first);
  await page.keyboard.press("/");
  await page.keyboard.type("product:\n");
  await follow("product:1001");
  await page.reload();
  await see("Keyboard");
  await audit("data");
  await enter("Namespace", "staging");
  await see("No keys");
});

for (const [type, inputs, edited, read, expected] of /** @type {const} */ ([
  ["string", { Value: "first" }, { Value: "25" }, ["GET"], "25"],
  ["hash", { Field: "first", Value: "1" }, { Value: "25" }, ["HGETALL"], ["first", "25"]],
  ["list", { Value: "first" }, { Value: "25" }, ["LRANGE", "0", "-1"], ["25"]],
  ["set", { Member: "first" }, null, ["SMEMBERS"], ["first"]],
  ["zset", { Member: "first", Score: "1" }, { Score: "25" }, ["ZSCORE", "first"], "25"],
  ["ReJSON-RL", { Value: '{"a": [1]}' }, { Value: "25" }, ["JSON.GET"], "25"],
  ["stream", { Field: "first", Value: "1" }, null, ["XLEN"], 1],
])) {
  test(`data: editing a ${type}`, async () => {
    const key = `edit:${type}`;
    await open("/data?prefix=edit");
    await act("New key", { Key: key, Type: type });
    await submit(inputs);
    await act("Set TTL", { Seconds: "86400" });
    if (edited) {
      await act("Edit", edited);
      await see(/^25$/);
    }
    assert.deepEqual(await demo.call(read[0], key, ...read.slice(1)), expected);
    assert.ok((await demo.call("TTL", key)) > 0);
    await act(["string", "ReJSON-RL"].includes(type) ? "Delete key" : "Remove");
    assert.equal(await demo.call(type === "stream" ? "XLEN" : "EXISTS", key), 0);
  });
}

test("data: an edited item keeps its tag, which can be invalidated", async () => {
  await demo.call("CACHE.SET", "tagged", "first", "EX", "999", "TAGS", "1", "user:7");
  await open("/data?prefix=tagged&key=tagged");
  await act("Edit", { Value: "25" });
  await act("Invalidate tag", { Tag: "user:7", "Stale seconds": "500" });
  assert.deepEqual(await demo.call("CACHE.GET", "tagged"), ["stale", "25", null]);
  await act("Invalidate tag", { Tag: "user:7" });
  assert.equal(await demo.call("EXISTS", "tagged"), 0);
});

test("data: a save fails if the key has changed or vanished", async () => {
  const key = "race";
  /** @type {[string, string, string, Record<string, string>][]} */
  const cases = [
    ["SET race 1", "SET race 2", "Edit", { Value: "3" }],
    ["HSET race a 1", "HSET race a 2", "Edit", { Value: "3" }],
    ["RPUSH race 1", "LPUSH race 2", "Edit", { Value: "3" }],
    ["ZADD race 1 a", "ZADD race 2 a", "Edit", { Score: "3" }],
    ["JSON.SET race $ [1]", "JSON.SET race $ [2]", "Edit", { Value: "[3]" }],
    ["SETRANGE race 70000 1", "SETRANGE race 70000 2", "Replace", { Value: "3" }],
    [`JSON.SET race $ ["${"x".repeat(70_000)}"]`, "JSON.ARRAPPEND race $ 2", "Replace", { Value: "[3]" }],
    ["HSET race a 1", "", "Add", { Field: "b", Value: "3" }],
    ["RPUSH race 1", "", "Add", { Value: "3" }],
    ["SADD race 1", "", "Add", { Member: "3" }],
    ["ZADD race 1 a", "", "Add", { Member: "b", Score: "3" }],
    ["XADD race * a 1", "", "Add", { Field: "b", Value: "3" }],
    ["SET race 1", "", "Set TTL", { Seconds: "60" }],
    ["SET race 1", "", "Set TTL", { Seconds: "" }],
  ];
  for (const [create, change, action, values] of cases) {
    await demo.call(...create.split(" "));
    await open("/data/commands");
    await open(`/data?prefix=${key}&key=${key}`);
    await click(action);
    await dialog.waitFor();
    if (change) {
      await demo.call(...change.split(" "));
      await submit(values, /has changed since/);
    }
    await demo.call("DEL", key);
    await submit(values, /no longer exists/);
    assert.equal(await demo.call("EXISTS", key), 0, create);
    await demo.call(...create.split(" "));
    await demo.call("EXPIRE", key, "900");
    await submit(values);
    assert.equal((await demo.call("TTL", key)) > 0, values.Seconds !== "", create);
    await demo.call("DEL", key);
  }
});

test("data: markup, binary and large values stay text", async () => {
  const markup = "<b id=parsed>bold</b>";
  await demo.call("MSET", markup, markup, { base64: "PP8=" }, { base64: "AP8NCg==" });
  await demo.call("SETRANGE", "<large", "20000000", "end");
  await open("/data?prefix=<");
  await follow(markup);
  await page.locator("pre", { hasText: markup }).waitFor();
  assert.equal(await page.locator("#parsed").count(), 0);
  await click("Delete key");
  await page.keyboard.press("Enter");
  assert.equal(await demo.call("APPEND", markup, "!"), markup.length + 1, "Cancel has the focus");
  await click("Edit");
  await submit({ Value: "stale" }, /has changed since/);
  await audit("dialog");
  await page.keyboard.press("Escape");
  await follow("<\\xff");
  await see("\\x00\\xff\\x0d\\x0a");
  await act("Edit", { Value: "\\xfe\\x0d" });
  assert.deepEqual(await demo.call("GET", { base64: "PP8=" }), { base64: "/g0=" });
  await follow("<large");
  await click("Next");
  await see("65,537–131,072");
});

test("data: commands", async () => {
  await open("/data/commands");
  await enter("Command", "HMGET product:1002 name none");
  await see('1) "Monitor"');
  await enter("Command", "flushall");
  await click("Cancel");
  await enter("Command", "GET product:1002");
  await see("WRONGTYPE");
  await page.keyboard.press("ArrowUp");
  assert.equal(await page.getByLabel("Command", { exact: true }).inputValue(), "GET product:1002");
  await page.getByLabel("Command", { exact: true }).fill("set");
  await see("SET key value [NX | XX");
  await audit("commands");
});

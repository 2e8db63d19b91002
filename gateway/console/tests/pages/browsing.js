import assert from "node:assert/strict";
import { test } from "node:test";
import { act, audit, click, demo, dialog, enter, follow, open, page, row, see, seeNotification, submit } from "../session.js";

const FILL = "for i = 1, ARGV[2] do redis.call('SET', string.format(ARGV[1], i % 3, i), string.rep('x', ARGV[3])) end";

/** @param {string} format Takes a number below 3 and a unique one. @param {number} count */
const fill = (format, count, size = 1) => demo.call("EVAL", FILL, "0", format, String(count), String(size));

test("browsing: patterns and the key tree", async () => {
  await fill("tree:%d:item:%d", 12_000);
  await demo.call("MSET", "odd*[:a", "1", "odd*[:b", "2", "oddity", "3");
  await open("/data");
  await enter("Prefix or pattern", "product:100?");
  await see("product:1002");
  assert.deepEqual(await page.locator("tbody a").allInnerTexts(), ["product:1001", "product:1002"]);
  await open("/data/tree");
  await see(/^1\d,\d+ of 15,\d+ keys scanned$/);
  await click("Scan more");
  await row("tree:").getByText("12,000 keys").waitFor();
  await click("tree:");
  await click("2:");
  await follow("2");
  await page.getByRole("heading", { name: "tree:2:item:2" }).waitFor();
  await click("Show more (3,900)");
  await see("Show more (3,800)");
  await page
    .locator(".scroll")
    .first()
    .evaluate((element) => element.scrollTo(0, 0));
  await audit("tree");
  await enter("Prefix or pattern", "odd");
  await follow("Filter by odd*[:");
  await see(/^2 keys$/);
  await page.getByText("oddity").waitFor({ state: "detached" });
  await follow("Keys");
  await see("odd*[:b");
});

test("browsing: bulk delete removes only what the preview counted", async () => {
  await open("/data?prefix=tree:[01]:*");
  await click("Delete matches");
  await dialog.getByText("8,000 keys", { exact: true }).waitFor();
  await audit("bulk");
  await demo.call("SET", "tree:0:later", "1");
  await submit();
  await seeNotification("Deleted 8,000 keys");
  assert.deepEqual(await demo.call("KEYS", "tree:[01]:*"), ["tree:0:later"]);
  await enter("Prefix or pattern", "tree:");
  await page.getByLabel("Key type").selectOption("hash");
  await click("Delete matches");
  await see("No keys match");
  assert.ok(await dialog.locator("button.primary").isDisabled());
  await click("Cancel");
  await page.getByLabel("Key type").selectOption("");
  await act("Delete matches");
  await seeNotification("Deleted 4,001 keys");
});

test("browsing: memory by prefix", async () => {
  await demo.call("DEL", "<large");
  await fill("blob:%d:%d", 30, 100_000);
  await open("/data/memory");
  await see("All matching keys");
  assert.match(await page.locator("tbody tr").first().innerText(), /^blob:\*\s+[89]\d[.\d]*%\s+30\s+[23][.\d]* MiB$/);
  await audit("memory");
  await click("blob:*");
  await row("blob:1:*").getByText("33.3%").waitFor();
  await click("Up");
  await see("session:*");
});

test("browsing: JSON and hex views", async () => {
  await demo.call("SET", "view", '{ "id": 9007199254740993 }');
  await open("/data?prefix=view&key=view");
  assert.equal(await page.locator("pre").innerText(), '{\n  "id": 9007199254740993\n}');
  await click("Hex");
  await see(/^00000000 +7b 20 22 69 64 22 3a 20 39 30 30 37 31 39 39 32 +\{ "id": 90071992\s+00000010/);
  await audit("hex");
  await open("/data?prefix=order&key=order:2042");
  await see('"customer": "Grace"');
  await audit("json");
});

test("browsing: search inside collections", async () => {
  const script = `for i = 1, 2500 do redis.call('HSET', 'big:hash', 'f' .. i, 'V' .. i .. '.') redis.call('RPUSH', 'big:list', 'V' .. i .. '.')
    redis.call('SADD', 'big:set', 'V' .. i .. '.') redis.call('ZADD', 'big:zset', i, 'V' .. i .. '.')
    redis.call('XADD', 'big:stream', 2501 + i, 'f', 'V' .. (2501 - i) .. '.') end`;
  await demo.call("EVAL", script, "0");
  for (const type of ["list", "set", "zset", "stream", "hash"]) {
    await open(`/data?prefix=big:&key=big:${type}`);
    await page.getByRole("heading", { name: `big:${type}` }).waitFor();
    await enter("Find in this key", "v2499.");
    await see("V2499.");
    assert.equal(await page.getByRole("button", { name: "View" }).count(), 1, type);
  }
  await audit("find");
  await enter("Find in this key", "absent");
  await see("No matching elements");
});

test("browsing: consumer groups", async () => {
  const pending = () => demo.call("XPENDING", "events:orders", "billing", "-", "+", "9");
  await open("/data?prefix=events&key=events:orders");
  await click("Open", row("billing"));
  await see("Pending entry");
  await audit("groups");
  await act("Acknowledge");
  await page.getByRole("button", { name: "Acknowledge" }).nth(1).waitFor({ state: "detached" });
  await act("Claim", { "New consumer": "worker-2" });
  assert.deepEqual(
    (await pending()).map((/** @type {string[]} */ entry) => entry[1]),
    ["worker-2"],
  );
  await act("Delete", {}, page.locator("tr", { hasText: "worker-2" }));
  assert.deepEqual(await pending(), []);
  await act("Set position", { "Last delivered ID": "0" });
  await row("billing").getByText("0-0", { exact: true }).waitFor();
  await act("Delete group");
  await see("No consumer groups");
  await act("New group", { Name: "audit" });
  await row("audit").waitFor();
});

test("browsing: pub/sub", async () => {
  await open("/data/pubsub");
  await enter("Channel or pattern", "news.*");
  await see("Live");
  await demo.call("PUBLISH", "other", "unseen");
  await demo.call("PUBLISH", "news.<b>", { base64: "AP8=" });
  await act("Publish", { Channel: "news.sport", Message: '{"score": [2, 1]}' });
  await see("2 messages received");
  await row("news.<b>").getByText("\\x00\\xff").waitFor();
  await audit("pubsub");
  await click("Unsubscribe");
  await enter("Channel or pattern", "news");
  await see("Live");
  assert.deepEqual(await demo.call("PUBSUB", "NUMSUB", "news"), ["news", 1]);
  await follow("Commands");
  while ((await demo.call("PUBSUB", "NUMSUB", "news"))[1]) await page.waitForTimeout(50);
});

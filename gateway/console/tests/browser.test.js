// Drives every page in Chromium against real servers, and audits it with axe-core in both themes.
// SCREENSHOTS names a directory for an image of each audited view.

import axe from "axe-core";
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { after, afterEach, test } from "node:test";
import { launchBrowser, startServer } from "./harness.js";

const demo = await startServer("demo", "--keys", "3000");
const browser = await launchBrowser();
const page = await browser.newPage({ viewport: { width: 1280, height: 800 }, ignoreHTTPSErrors: true });
const dialog = page.getByRole("dialog").last();

/** @type {string[]} */
const errors = [];
page.on("pageerror", (error) => errors.push(String(error)));
page.on("console", (message) => /Content Security|Trusted|attribute/.test(message.text()) && errors.push(message.text()));
afterEach(() => assert.deepEqual(errors.splice(0), []));
after(() => Promise.all([browser.close(), demo.stop()]));

/** @param {string} path */
const open = (path, server = demo) => page.goto(`${server.origin}/console/#${path}`);
/** @param {string | RegExp} text */
const see = (text) => page.getByText(text).filter({ visible: true }).first().waitFor();
/** @param {string} name */
const click = (name, within = page.locator("body")) => within.getByRole("button", { name, exact: true }).first().click();
/** @param {string} name */
const follow = (name) => page.getByRole("link", { name, exact: true }).first().click();
/** @param {string} hasText */
const row = (hasText) => page.locator("tbody tr", { hasText }).last();

/** Fills in and submits the open dialog, then waits for it to close or show `error`. @param {Record<string, string>} values @param {RegExp} [error] */
async function submit(values = {}, error) {
  const element = await dialog.elementHandle();
  for (const [label, value] of Object.entries(values)) {
    const control = dialog.getByLabel(label, { exact: true });
    await ((await control.evaluate((node) => node.tagName)) === "SELECT" ? control.selectOption(value) : control.fill(value));
  }
  await dialog.locator("button.primary").click();
  await (error ? see(error) : element?.waitForElementState("hidden"));
}

/** @param {string} name @param {Record<string, string>} [values] @param {import("playwright-core").Locator} [within] */
async function act(name, values, within) {
  await click(name, within);
  await submit(values);
}

/** @param {string} label @param {string} text */
async function enter(label, text) {
  await page.getByLabel(label, { exact: true }).fill(text);
  await page.keyboard.press("Enter");
}

/** @param {string} name */
async function audit(name) {
  await page.locator(".loading").first().waitFor({ state: "detached" });
  if (!(await page.evaluate("'axe' in window"))) await page.evaluate(axe.source);
  const found = [];
  for (const colorScheme of /** @type {const} */ (["dark", "light"])) {
    await page.emulateMedia({ colorScheme });
    if (process.env.SCREENSHOTS) await page.screenshot({ path: `${process.env.SCREENSHOTS}/${name}-${colorScheme}.png`, caret: "initial" });
    // Only colors differ between the themes.
    const options = { resultTypes: ["violations"], runOnly: colorScheme === "dark" ? ["color-contrast"] : undefined };
    const violations = await page.evaluate(async (options) => (await axe.run(/** @type {axe.RunOptions} */ (options))).violations, options);
    found.push(...violations.filter(({ impact }) => impact === "serious" || impact === "critical"));
  }
  errors.push(...found.map(({ id, nodes }) => `${name}: ${id}: ${nodes[0].html}`));
}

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

test("coordination", async () => {
  await open("/coordination");
  await follow("/config/workers");
  await act("Edit", { Value: "sixteen" });
  await row("sixteen").waitFor();
  assert.deepEqual(await page.locator("td > code").allInnerTexts(), ["4", "8", "sixteen"]);
  await audit("coordination");
  await follow("Watch");
  await see("Live");
  await demo.call("KV.PUT", "/config/mode", "watched");
  await see("watched");
  await audit("watch");
  await follow("Locks and elections");
  await see("node-1");
  await audit("locks");
  await act("Release", {}, row("/locks/migration"));
  assert.equal((await demo.call("ELECTION.LEADER", "/locks/migration"))[1], null);
  await follow("1");
  await see("/services/api/node-1");
  await audit("leases");
  await act("Revoke");
  await follow("Locks and elections");
  await see("node-2");
});

test("state machines", async () => {
  await open("/machines");
  await follow("order");
  await page.locator("tbody a", { hasText: "order-" }).first().click();
  await see("Timeline");
  await audit("machine");
  await click("Edit definition");
  await see(/^Valid$/);
  await audit("editor");
  await follow("All machines");
  await click("New machine");
  await page.getByLabel("Name", { exact: true }).fill("ticket");
  const source = page.getByLabel("Definition (JSON or YAML)");
  const valid = await source.inputValue();
  await source.fill(valid.replace("to: closed", "to: nowhere"));
  await row("nowhere").waitFor();
  await source.fill(valid);
  await click("Save as version 1");
  await act("New instance", { ID: "ticket/1" });
  await act("Apply event", { Event: "CLOSE", "Payload (JSON)": '{"id": 9007199254740993}' });
  await page.locator(".timeline li", { hasText: "9007199254740993" }).waitFor();
  await page.getByRole("link", { name: "closed 1" }).waitFor();
  await audit("timeline");
  await click("Edit definition");
  await click("Save as version 2");
  await see("v2");
});

test("diagnostics", async () => {
  await open("/diagnostics");
  await row("").waitFor();
  await audit("slowlog");
  await demo.call("CONFIG", "SET", "slowlog-log-slower-than", "-1");
  await act("Clear");
  await see("No slow commands");
  await follow("Hot and big keys");
  await see("product:1001");
  await see("leaderboard");
  await audit("hotkeys");
  await follow("Clients");
  await see("Disconnect");
  await audit("clients");
});

test("search", async () => {
  await demo.call("HSET", "book:1", "title", "<b>Dune</b>", "year", "1965");
  await demo.call("HSET", "book:2", "title", "Emma", "year", "1815");
  await open("/search");
  await see("products");
  await act("New index", { Name: "books", "Key prefix": "book:", Fields: "title TEXT\nyear NUMERIC" });
  await see("2 documents");
  await enter("Query", "@year:[1900 2000]");
  await see("1 document");
  await see("<b>Dune</b>");
  await audit("search");
  await enter("Query", "@author:{x}");
  await see("unknown field 'author'");
  await act("Drop index");
  assert.deepEqual(await demo.call("FT._LIST"), ["products"]);
});

test("jobs", async () => {
  await open("/jobs");
  await see("reports");
  await audit("queues");
  await follow("1 dead");
  await follow("#3");
  await see("550 mailbox unavailable");
  await audit("jobs");
  await act("Run now");
  await see("No dead jobs");
  await act("Cancel job");
  await follow("2 cancelled");
  await act("Purge");
  await see("No cancelled jobs");

  const queue = "a/b?<i>";
  await act("New job", { Queue: queue, Payload: "<b>hello</b>" });
  await see("<b>hello</b>");
  const [id, token] = await demo.call("JOB.CLAIM", queue, "LEASE", "600000");
  await demo.call("JOB.ACK", queue, String(id), String(token), "RESULT", "all done");
  await see("all done");
  await act("Delete job");
  await click("New schedule");
  await submit({ Name: "annual", "Cron expression": "@yearly", "Time zone": "Mars/Olympus" }, /unknown time zone "Mars/);
  await submit({ "Time zone": "Asia/Tokyo" });
  await act("Delete", {}, row("Asia/Tokyo"));
  await see("No schedules");
  await act("Delete queue");
  assert.equal(await demo.call("JOB.DROP", queue), 0);
});

test("sql", async () => {
  await open("/sql");
  await see("No tables");
  const editor = page.getByLabel("Statements");
  await editor.fill(`CREATE TABLE "<i>""notes" (id serial, body text); INSERT INTO "<i>""notes" (body) VALUES ('<b>text</b>'), (NULL)`);
  await editor.press("Control+Enter");
  await see("INSERT 0 2");
  await click("Browse");
  await row("<b>text</b>").waitFor();
  await audit("sql");
  await editor.fill("SELECT 1 / 0");
  await click("Run");
  await see("division by zero");
});

test("overview", async () => {
  await open("/");
  await page.locator(".legend", { hasText: /^[1-9].*commands\/s/ }).waitFor();
  await see("io backend");
  await page.getByLabel("Time range").selectOption("5");
  const latest = await page.locator(".x span").last().innerText();
  await page.locator(".x span").last().filter({ hasNotText: latest }).waitFor();
  await audit("overview");
  await page.getByLabel("Theme").selectOption("dark");
  await page.reload();
  await see("Doctor");
  assert.equal(await page.evaluate(() => getComputedStyle(document.body).colorScheme), "dark");
  await page.getByLabel("Theme").selectOption("system");
});

test("administration", async () => {
  await open("/admin?filter=maxmemory");
  await act("Edit", { Value: "allkeys-lfu" }, row("noeviction"));
  await row("allkeys-lfu").getByText("runtime").waitFor();
  await audit("settings");
  await follow("Namespaces");
  await act("New namespace", { Name: "billing", "Key limit": "500" });
  await act("Edit", { "Key limit": "700" }, row("billing"));
  await see("/ 700");
  await audit("namespaces");
  await act("Delete", {}, row("billing"));
  await assert.rejects(demo.call("NAMESPACE", "INFO", "billing"));
  await follow("Users and tokens");
  await act("New user", { Name: "reader", "ACL rules": "on ~product:* +@read" });
  await act("New token", { Name: "laptop" });
  const token = await dialog.locator("pre").innerText();
  await click("Close");
  await audit("users");

  await click("Sign in");
  await page.getByLabel("Username").fill("");
  await enter("Password or token", token);
  await see("Permission denied");
  await open("/data?key=product:1001&prefix=product");
  await click("Delete key");
  await submit({}, /Permission denied/);
  await demo.call("ACL", "DELTOKEN", "reader", "laptop");
  await submit({}, /Password or token/);
  await page.reload();
});

test("cluster, backups and regions", async (context) => {
  await open("/cluster");
  await see("not part of a replica set");
  await audit("standalone");
  const cluster = await startServer("demo", "--nodes", "3", "--keys", "30", "--rate", "0");
  context.after(cluster.stop);
  await open("/cluster", cluster);
  await see("Healthy");
  const target = await row("follower").locator("code").first().innerText();
  await act("Make leader", {}, row("follower"));
  await row("Transfer").getByText(target).waitFor();
  await audit("cluster");
  await open("/admin/backups", cluster);
  await act("Back up now");
  await act("Verify");
  await see("The backup is intact");
  await audit("backups");

  await open("/regions", cluster);
  await see("No links or sinks");
  // The link leads back to this cluster, so it stays down.
  await cluster.call("REGION", "LINK", "east", JSON.parse(await cluster.call("REPLICASET", "STATUS")).members[0].peer_address);
  await cluster.call("REGION", "COUNTER", "hits:");
  await cluster.call("SINK", "CREATE", "archive", "<b>");
  await cluster.call("MSET", "<b>1", "x", "<b>2", "y");
  await see("this node is in region");
  await row("down").getByRole("cell", { name: "2", exact: true }).waitFor();
  await row("archive").getByText("<b>*").waitFor();
  await audit("regions");
});

test("the partition map", async (context) => {
  const cluster = await startServer("demo", "--groups", "2", "--keys", "300");
  context.after(cluster.stop);
  await open("/cluster", cluster);
  await page.getByRole("img", { name: "main owns 128 partitions, g1 owns 128 partitions" }).waitFor();
  await audit("partitions");
  await act("Drain", {}, row("g1"));
  await page.getByRole("img", { name: "main owns 256 partitions", exact: true }).waitFor({ timeout: 120_000 });
});

test("login over TLS, and a server restart", async (context) => {
  const dir = mkdtempSync(`${tmpdir()}/console-`);
  context.after(() => rmSync(dir, { recursive: true }));
  execFileSync("openssl", "req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost -keyout key -out cert".split(" "), {
    cwd: dir,
    stdio: "ignore",
  });
  const flags = "server --bind 127.0.0.1 --port 0 --grpc-port off --requirepass secret --tls-auth-clients no".split(" ");
  flags.push("--tls-cert-file", `${dir}/cert`, "--tls-key-file", `${dir}/key`, "--http-port");
  let server = await startServer(...flags, "0");
  context.after(() => server.stop());
  const { port } = new URL(server.origin);
  await page.goto(`https://127.0.0.1:${port}/console#/admin?filter=bind`);
  await enter("Password or token", "wrong");
  await see("invalid username-password");
  await audit("login");
  await enter("Password or token", "secret");
  await see("--bind");
  await server.stop();
  await follow("Data");
  await see("Disconnected from the server");
  await audit("disconnected");
  server = await startServer(...flags, port);
  await see("No keys");
  await click("Sign out");
  assert.equal(await page.evaluate(() => sessionStorage.length), 0);
});

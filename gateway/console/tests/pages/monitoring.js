import assert from "node:assert/strict";
import { test } from "node:test";
import { startServer } from "../harness.js";
import { act, audit, click, demo, follow, open, page, row, see } from "../session.js";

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
  assert.equal(await page.locator("tbody tr").count(), 1, "only the demo's load is listed");
  await page.getByLabel("Internal connections").selectOption("shown");
  await row("internal").waitFor();
});

test("a refresh between press and release does not lose the click", async () => {
  await open("/data/commands");
  await page.getByLabel("Command", { exact: true }).waitFor();
  await page.evaluate(async (module) => {
    const { panel, refresh } = await import(module);
    let loads = 0;
    const onclick = () => (document.body.dataset.clicked = "yes");
    const render = () => Object.assign(document.createElement("button"), { textContent: `Load ${loads}`, onclick, onmousedown: refresh });
    document.querySelector("main")?.prepend(panel(async () => ++loads, render));
  }, "/console/lib/panel.js");
  await click("Load 1");
  await see("Load 2");
  assert.equal(await page.locator("body").getAttribute("data-clicked"), "yes");
  await page.reload();
});

test("profiler", async () => {
  await open("/diagnostics/profiler");
  await click("Start");
  await see("Live");
  await row("INCR").waitFor();
  await audit("profiler");
  await page.getByLabel("Filter").fill("profiled");
  // The profiler retains only 50 seconds of the demo's load, so this comes after the slow audit.
  await demo.call("SET", "profiled", "<b>".repeat(300_000));
  await see('"SET" "profiled" "<b>');
  await click("Stop");
  await see("Stopped");
  assert.equal(await page.locator("tbody time").count(), 1);
});

test("overview", async () => {
  await open("/");
  await page.locator(".legend", { hasText: /^[1-9].*commands\/s/ }).waitFor();
  await see("io backend");
  await page.getByLabel("Time range").selectOption("5");
  const latest = await page.locator(".x span").last().innerText();
  await page.locator(".x span").last().filter({ hasNotText: latest }).waitFor();
  await audit("overview");
  const day = page.waitForResponse(/timeseries.*hours=24/);
  await page.getByLabel("Time range").selectOption("1440");
  assert.ok((await day).ok());
  await see("commands/s");
  await page.getByLabel("Theme").selectOption("dark");
  await page.reload();
  await see("Doctor");
  assert.equal(await page.evaluate(() => getComputedStyle(document.body).colorScheme), "dark");
  await page.getByLabel("Theme").selectOption("system");
});

test("a full server is shown as unhealthy", async (context) => {
  const server = await startServer("demo", "--keys", "30", "--rate", "0");
  context.after(server.stop);
  await server.call("CONFIG", "SET", "maxmemory-policy", "noeviction", "maxmemory", "1");
  await open("/", server);
  await page.getByRole("alert").getByText("memory is full").waitFor();
  await page.locator(".facts").getByText("Unhealthy").waitFor();
  await server.call("CONFIG", "SET", "maxmemory", "0");
  await page.locator(".facts").getByText("Healthy", { exact: true }).waitFor();
  await open("/");
});

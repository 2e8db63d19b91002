import assert from "node:assert/strict";
import { test } from "node:test";
import { act, audit, demo, follow, open, page, row, see } from "../session.js";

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

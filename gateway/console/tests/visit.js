// For ci/perf/console.py: opens a URL with an empty cache, prints the milliseconds until a selector matches, and exits at the end of input.

import { once } from "node:events";
import { launchBrowser } from "./harness.js";

const [url, selector] = process.argv.slice(2);
const browser = await launchBrowser();
const page = await browser.newPage();
await page.goto(url, { waitUntil: "commit" });
const elapsed = await page.evaluate(async (selector) => {
  while (!document.querySelector(selector)) {
    if (performance.now() > 60_000) throw new Error(`${selector} did not appear`);
    await new Promise(requestAnimationFrame);
  }
  return performance.now();
}, selector);
console.log(String(elapsed));
await once(process.stdin.resume(), "end");
await browser.close();

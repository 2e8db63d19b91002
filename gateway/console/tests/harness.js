// Starts the server in COREWHEEL, and the browser in CHROMIUM or on PATH.

import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { chromium, errors } from "playwright-core";

const WAIT_TIMEOUT_MS = 120_000;

/**
 * Polls until `probe` returns without an error.
 * @template T
 * @param {string} what @param {() => Promise<T>} probe
 */
export async function waitFor(what, probe) {
  const deadline = Date.now() + WAIT_TIMEOUT_MS;
  for (;;) {
    try {
      return await probe();
    } catch (error) {
      if (Date.now() > deadline) throw new errors.TimeoutError(`timed out waiting for ${what}: ${error}`);
    }
    await sleep(100);
  }
}

export function launchBrowser() {
  const executablePath = process.env.CHROMIUM ?? execFileSync("which", ["chromium"], { encoding: "utf8" }).trim();
  return chromium.launch({
    executablePath,
    args: ["--disable-gpu", "--disable-quic", "--disable-background-networking", "--disable-component-update", "--disable-sync"],
  });
}

/** Returns once the server has printed its HTTP address. @param {string[]} args */
export async function startServer(...args) {
  if (!process.env.COREWHEEL) throw new Error("set COREWHEEL to the server binary");
  // With the default election timeout, a busy machine deposes leaders while a test looks at their roles.
  const isCluster = args.includes("--nodes") || args.includes("--groups");
  const env = isCluster ? { ...process.env, COREWHEEL_PEER_ELECTION_MS: "5000" } : process.env;
  const child = spawn(process.env.COREWHEEL, args, { env, stdio: ["ignore", "pipe", "inherit"] });
  const exited = once(child, "exit");
  process.on("exit", () => child.kill());
  const address = args[0] === "demo" ? /^Console: (\S+)\/console\/$/ : /^ +http +(https?:\/\/[\d.:]+)/;
  for await (const line of createInterface(child.stdout)) {
    const origin = address.exec(line)?.[1];
    if (!origin) continue;
    return {
      origin,
      /** @param {import("../src/lib/text.js").Datum[]} command */
      async call(...command) {
        const response = await fetch(`${origin}/v1/commands`, {
          method: "POST",
          headers: { "Content-Type": "application/json" },
          body: JSON.stringify({ command }),
        });
        if (!response.ok) throw new Error(await response.text());
        return (await response.json()).reply;
      },
      async stop() {
        child.kill();
        await exited;
      },
    };
  }
  throw new Error(`corewheel ${args.join(" ")} did not start`);
}

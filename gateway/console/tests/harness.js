// Starts the server in COREWHEEL, and the browser in CHROMIUM or on PATH.

import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";
import { chromium } from "playwright-core";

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
  const child = spawn(process.env.COREWHEEL, args, { stdio: ["ignore", "pipe", "inherit"] });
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

// A live feed of `/v1/messages` or `/v1/monitor`, which runs until it is stopped or its page is left.

import { events, request } from "./api.js";
import { fill, h } from "./dom.js";
import { badge, errorMessage } from "./widgets.js";

/** @import { Excerpt } from "./text.js" */
/** @typedef {Excerpt & {channel?: Excerpt}} Item */

/** @param {string} path @param {(items: Item[]) => void} onItems @param {(isRunning: boolean) => void} onChange */
export function feed(path, onItems, onChange) {
  const [status, problem] = [h("span", { role: "status" }), h("div", { class: "panel" })];
  /** @type {AbortController | undefined} */
  let running;

  /** @param {import("./api.js").Query} query */
  async function start(query) {
    const { signal } = (running = new AbortController());
    addEventListener("hashchange", () => status.isConnected || stop(), { signal });
    fill(problem);
    fill(status, badge("Connecting"));
    onChange(true);
    try {
      for await (const { items } of events(await request("GET", path, { query, signal }))) {
        if (!status.isConnected) break;
        if (status.textContent !== "Live") fill(status, badge("Live", "good"));
        if (items.length) onItems(items);
      }
    } catch (error) {
      // A stream that breaks throws a TypeError.
      if (!signal.aborted) fill(problem, errorMessage(error instanceof TypeError ? "The connection was lost." : error));
    }
    if (!signal.aborted) stop();
  }

  function stop() {
    running?.abort();
    running = undefined;
    fill(status, badge("Stopped"));
    onChange(false);
  }

  /** @param {import("./api.js").Query} query */
  const toggle = (query) => void (running ? stop() : start(query));
  return { status, problem, toggle };
}

// The key filter, and a sample of the matching keys that grows on request.

import { get } from "../../lib/api.js";
import { fill, h } from "../../lib/dom.js";
import { count, plural } from "../../lib/format.js";
import { toPattern } from "../../lib/glob.js";
import { panel, replace } from "../../lib/panel.js";
import { param, scope } from "../../lib/router.js";
import { escape } from "../../lib/text.js";
import { button, errorMessage, muted, picker, search } from "../../lib/widgets.js";
import { TYPES } from "./types.js";

/** @import { Child } from "../../lib/dom.js" */
/**
 * @typedef {{name: string, key: import("../../lib/text.js").Excerpt, type: string | null, ttl_ms: number | null, memory_bytes?: number}} Key
 * @typedef {{keys: Key[], cursor: string | null, total?: number}} KeyPage
 * @typedef {object} Sample
 * @property {Key[]} keys
 * @property {boolean} isComplete
 * @property {number} scale How many keys of the namespace each one stands for; 1 if that is not known.
 * @property {() => void} redraw
 */

const PAGE_KEYS = 1000;
/** One step of a scan ends after this many keys or requests. */
const STEP_KEYS = 10_000;
const STEP_PAGES = 25;
export const KEYS_MAX = 100_000;

const collator = new Intl.Collator("en", { numeric: true });

/** @param {{name: string}} a @param {{name: string}} b */
export const byName = (a, b) => collator.compare(a.name, b.name);

export const keyFilter = () => ({ ...scope(), pattern: toPattern(param("prefix") ?? ""), type: param("type") });

export const filterBar = () =>
  search("prefix", "Prefix or pattern", picker("type", "Key type", [["", "All types"], ...Object.keys(TYPES).map((type) => [type])]));

/**
 * Shows the first page at once, and then completes the step. Keys are scanned in hash order, so they are a fair sample.
 * @param {(sample: Sample) => Child} render @param {{sizes?: boolean}} details
 */
export function samplePanel(render, details = {}) {
  async function load() {
    const query = { ...keyFilter(), ...details, limit: PAGE_KEYS };
    const total = query.pattern === "*" && !query.type;
    // The time makes a refresh start over even if only later pages have changed.
    return { query, first: await get("/v1/key-summaries", { ...query, total }), time: Date.now() };
  }
  return panel(load, ({ query, first }) => grow(query, first, render), { follows: ["prefix", "type", "separator"] });
}

/** @param {import("../../lib/api.js").Query} query @param {KeyPage} first @param {(sample: Sample) => Child} render */
function grow(query, first, render) {
  /** A scan can return a key twice. @type {Map<string, Key>} */
  const keys = new Map();
  const [view, footer] = [h("div", { tabindex: -1 }), h("div", { class: "row" })];
  let cursor = first.cursor;

  /** @param {KeyPage} page */
  function add(page) {
    for (const each of page.keys) {
      const name = escape(each.key.data);
      keys.set(name, { ...each, name });
    }
    cursor = page.cursor;
  }

  function redraw() {
    const scale = cursor && first.total && keys.size ? Math.max(first.total / keys.size, 1) : 1;
    replace(view, render({ keys: [...keys.values()], isComplete: !cursor, scale, redraw }));
  }

  /** @param {Child} next */
  function report(next) {
    const found = plural(keys.size, "key");
    const text = !cursor ? found : first.total ? `${count(keys.size)} of ${plural(first.total, "key")} scanned` : `${found} found so far`;
    fill(footer, h("span", { class: "muted", role: "status" }, text), next);
  }

  /** @param {number} target */
  async function scan(target) {
    try {
      for (let page = 0; cursor && keys.size < target && page < STEP_PAGES; page++) {
        report(muted("Scanning…"));
        add(await get("/v1/key-summaries", { ...query, cursor }));
        if (!view.isConnected) return;
      }
      const more = button("Scan more", () => scan(keys.size + STEP_KEYS), "small");
      report(cursor && (keys.size < KEYS_MAX ? more : muted("Narrow the filter to see the rest.")));
    } catch (error) {
      const retry = button("Retry", () => scan(target), "small");
      report(errorMessage(error, retry));
    }
    redraw();
  }

  add(first);
  if (cursor) redraw();
  scan(STEP_KEYS);
  return [view, h("div", { class: "row pager spread" }, separatorPicker(), footer)];
}

const separatorPicker = () =>
  picker(
    "separator",
    "Separator",
    [":", "/", ".", "-", "_", "|"].map((char) => [char === ":" ? "" : char, `Split at ${char}`]),
  );

/**
 * Groups keys that start with `prefix` by the next part of their names. A key that would be alone in its folder stays outside.
 * @param {Key[]} keys @param {string} prefix
 */
export function group(keys, prefix) {
  const separator = param("separator") || ":";
  /** @type {Map<string, Key[]>} */
  const members = new Map();
  const leaves = [];
  for (const key of keys) {
    const end = key.name.indexOf(separator, prefix.length);
    const name = key.name.slice(0, end + separator.length);
    if (end < 0) leaves.push(key);
    else if (!members.get(name)?.push(key)) members.set(name, [key]);
  }
  const folders = [];
  for (const [name, keys] of members) {
    if (keys.length > 1) folders.push({ name, keys });
    else leaves.push(keys[0]);
  }
  return { folders, leaves };
}

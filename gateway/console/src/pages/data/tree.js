// The key browser's view as a tree of name prefixes.

import { h } from "../../lib/dom.js";
import { count } from "../../lib/format.js";
import { prefixFilter } from "../../lib/glob.js";
import { here, param } from "../../lib/router.js";
import { button, code, empty, muted, table } from "../../lib/widgets.js";
import { browser, keyLink, ttl, typeBadge } from "./keys.js";
import { byName, group, samplePanel } from "./scan.js";

/** @import { Child } from "../../lib/dom.js" */
/** @import { Key, Sample } from "./scan.js" */

const FOLDER_ROWS = 100;
const DEPTH_MAX = 16;

export function keyTree() {
  /** The number of rows shown in each folder that the user has opened or closed. @type {Map<string, number>} */
  const shown = new Map();
  return browser(samplePanel((sample) => tree(sample, shown)));
}

/** @param {Sample} sample @param {Map<string, number>} shown */
function tree({ keys, isComplete, redraw }, shown) {
  /** @param {string} folder @param {number} rows */
  function show(folder, rows) {
    shown.set(folder, rows);
    redraw();
  }

  /** @param {Key[]} keys @param {string} prefix @param {number} depth @returns {Child[][]} */
  function rowsOf(keys, prefix, depth) {
    const { folders, leaves } = depth < DEPTH_MAX ? group(keys, prefix) : { folders: [], leaves: keys };
    const entries = [...folders.sort(byName), ...leaves.sort(byName)];
    const limit = shown.get(prefix) || FOLDER_ROWS;
    const rows = entries.slice(0, limit).flatMap((entry) => {
      const label = entry.name.slice(prefix.length);
      if (!("keys" in entry)) return [[indent(depth, keyLink(entry, label)), typeBadge(entry), ttl(entry)]];
      const isOpen = Boolean(shown.get(entry.name) ?? (entries.length === 1 || param("key")?.startsWith(entry.name)));
      const toggle = h("button", { class: "folder", "aria-expanded": String(isOpen) }, code(label));
      toggle.onclick = () => show(entry.name, isOpen ? 0 : FOLDER_ROWS);
      const size = muted(count(entry.keys.length), isComplete ? "" : "+", " keys");
      const filter = h("a", { href: here({ prefix: prefixFilter(entry.name) }), "aria-label": `Filter by ${entry.name}` }, "Filter");
      return [[indent(depth, toggle), size, filter], ...(isOpen ? rowsOf(entry.keys, entry.name, depth + 1) : [])];
    });
    const more = button(`Show more (${count(entries.length - limit)})`, () => show(prefix, limit + FOLDER_ROWS), "small");
    return entries.length > limit ? [...rows, [indent(depth, more)]] : rows;
  }

  return table(
    rowsOf(keys, "", 0),
    { Key: (row) => row[0], Type: (row) => row[1], "#TTL": (row) => row[2] },
    isComplete ? empty("No keys", "Change the filter or create a key.") : empty("No matches so far"),
  );
}

/** @param {number} depth @param {Child} content */
function indent(depth, content) {
  const element = h("div", { class: "indented" }, content);
  element.style.setProperty("--depth", String(depth));
  return element;
}

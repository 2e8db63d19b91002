// Memory usage by key prefix, type and key, from a sample.

import { h } from "../../lib/dom.js";
import { bytes, count, percent } from "../../lib/format.js";
import { refresh } from "../../lib/panel.js";
import { url } from "../../lib/router.js";
import { badge, button, card, code, empty, facts, muted, row, table } from "../../lib/widgets.js";
import { filterBar, group, samplePanel } from "./scan.js";

/** @import { Child } from "../../lib/dom.js" */
/** @import { Key, Sample } from "./scan.js" */
/** @typedef {{label: Child, keys: Key[]}} Part */

const PREFIXES_MAX = 20;
const LARGEST_MAX = 8;

/** @param {Key[]} keys */
const sizeOf = (keys) => keys.reduce((sum, key) => sum + (key.memory_bytes ?? 0), 0);

export function memory() {
  /** The prefixes that the user has descended into. @type {string[]} */
  const path = [];
  const content = samplePanel((sample) => report(sample, path), { sizes: true });
  return card("Memory by prefix", [filterBar(), content], button("Refresh", refresh, "small"));
}

/** @param {Sample} sample @param {string[]} path */
function report({ keys: all, isComplete, scale, redraw }, path) {
  const readable = all.filter((key) => key.memory_bytes !== undefined);
  if (!readable.length) return all.length ? empty("No sizes", "Measuring keys needs permission to run MEMORY USAGE.") : empty("No keys");
  const prefix = path.at(-1) ?? "";
  const keys = readable.filter((key) => key.name.startsWith(prefix));
  const [total, about] = [sizeOf(keys), scale > 1 ? "≈ " : ""];

  /** @param {string} heading @param {Part[]} parts */
  const breakdown = (heading, parts) =>
    table(parts, {
      [heading]: ({ label }) => label,
      Share: (part) => [h("progress", { value: sizeOf(part.keys), max: total, "aria-label": "Share" }), percent(sizeOf(part.keys) / total)],
      "#Keys": (part) => about + count(part.keys.length * scale),
      "#Memory": (part) => about + bytes(sizeOf(part.keys) * scale),
    });

  const { folders, leaves } = group(keys, prefix);
  const sorted = folders.map((folder) => ({ ...folder, size: sizeOf(folder.keys) })).sort((a, b) => b.size - a.size);
  const rest = [...leaves, ...sorted.slice(PREFIXES_MAX).flatMap((folder) => folder.keys)];
  /** @type {Part[]} */
  const prefixes = sorted.slice(0, PREFIXES_MAX).map(({ name, keys }) => {
    const label = h("button", { class: "folder" }, code(`${name}*`));
    label.onclick = () => path.push(name) && redraw();
    return { label, keys };
  });
  if (rest.length) prefixes.push({ label: muted("Other keys"), keys: rest });
  const types = [...new Set(keys.map((key) => key.type))].map((type) => ({
    label: badge(type ?? "unknown"),
    keys: keys.filter((key) => key.type === type),
  }));
  const largest = keys.toSorted((a, b) => sizeOf([b]) - sizeOf([a])).slice(0, LARGEST_MAX);
  const up = button("Up", () => path.pop() && redraw(), "small");
  return [
    facts({
      Prefix: prefix ? row(code(prefix), up) : undefined,
      Keys: about + count(keys.length * scale),
      Memory: about + bytes(total * scale),
      "Without expiry": total ? percent(sizeOf(keys.filter((key) => key.ttl_ms === null)) / total) : undefined,
      Basis: isComplete ? "All matching keys" : scale > 1 ? "Estimated from a sample" : "The keys found so far",
      "Not readable": readable.length < all.length ? count(all.length - readable.length) : undefined,
    }),
    h(
      "div",
      { class: "columns" },
      breakdown("Prefix", prefixes),
      h(
        "div",
        {},
        breakdown(
          "Type",
          types.sort((a, b) => sizeOf(b.keys) - sizeOf(a.keys)),
        ),
        table(largest, {
          "Largest keys found": ({ name }) => h("a", { href: url("/data/keys", { key: name }) }, code(name)),
          "#Memory": (key) => bytes(sizeOf([key])),
        }),
      ),
    ),
  ];
}

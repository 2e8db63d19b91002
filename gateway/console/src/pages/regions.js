// Active-active links and sinks, summed over the cluster's groups.

import { command } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { bytes, count, duration } from "../lib/format.js";
import { panel } from "../lib/panel.js";
import { badge, card, code, facts, muted, placeholder, table } from "../lib/widgets.js";

/** @typedef {Record<"pending" | "lag_ms" | "copying_partitions", number>} Backlog */
/** @typedef {Record<"sent" | "sent_bytes" | "received" | "conflicts", number>} Totals */
/** @typedef {Backlog & Totals & {region: string, state: string, error: string | null}} Link */
/** @typedef {Backlog & {name: string, prefix: string}} Sink */
/** @typedef {{namespace: string, region: string | null, counters: string[], links: Link[], sinks: Sink[]}} Namespace */

/** @type {import("../lib/router.js").Page} */
export const page = {
  tabs: [{ id: "links", title: "Regions", render: () => panel(load, list, { everyMs: 2000 }) }],
};

/** @type {Parameters<typeof table<Backlog>>[1]} */
const BACKLOG = { "#Lag": (row) => duration(row.lag_ms), "#Pending": (row) => count(row.pending) };

/** @returns {Promise<Namespace[]>} */
async function load() {
  return JSON.parse(await command("REGION", "STATUS", "ALL"));
}

/** @param {Namespace[]} all */
function list(all) {
  return all.length ? all.map(details) : placeholder("No links or sinks", "Add one with corewheel region link or corewheel connect sink.");
}

/** @param {Namespace} namespace */
function details({ namespace, region, counters, links, sinks }) {
  const prefixes = counters.length ? counters.map((prefix) => [code(`${prefix}*`), " "]) : muted("None");
  return card(`Namespace ${namespace}`, [
    facts({ "This region": region ?? muted("Not linked"), Counters: prefixes }),
    links.length > 0 &&
      table(links, {
        Region: (link) => link.region,
        State: ({ state }) => badge(state, state === "up" ? "good" : state === "copying" ? "info" : "bad"),
        ...BACKLOG,
        "#Conflicts": (link) => count(link.conflicts),
        "#Sent": (link) => `${count(link.sent)} (${bytes(link.sent_bytes)})`,
        "#Received": (link) => count(link.received),
      }),
    links.map((link) => link.error && h("p", { class: "note" }, `${link.region}: ${link.error}`)),
    sinks.length > 0 &&
      table(sinks, {
        Sink: (sink) => sink.name,
        Keys: (sink) => code(`${sink.prefix}*`),
        ...BACKLOG,
        "#Partitions to copy": (sink) => count(sink.copying_partitions),
      }),
  ]);
}

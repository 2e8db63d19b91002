// The liveness and lag of mirrors and sinks.

import { command } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { bytes, count, duration } from "../lib/format.js";
import { panel } from "../lib/panel.js";
import { badge, card, muted, placeholder, table } from "../lib/widgets.js";

/** @typedef {Record<"lag_ms" | "lag_bytes" | "silent_ms" | "copying_tables" | "rejected_rows", number | null>} Figures */
/** @typedef {Figures & Record<"namespace" | "kind" | "name" | "state", string> & {error: string | null}} Connector */

/** @type {import("../lib/router.js").Page} */
export const page = {
  tabs: [{ id: "connectors", title: "Connectors", render: () => panel(load, list, { everyMs: 2000 }) }],
};

/** @returns {Promise<Connector[]>} */
async function load() {
  /** @type {Connector[]} */
  const connectors = JSON.parse(await command("CONNECTOR", "STATUS", "ALL"));
  if (!connectors.some(({ kind }) => kind === "sink")) return connectors;
  // A sink's lag is summed over the cluster's groups.
  /** @type {import("./regions.js").Namespace[]} */
  const namespaces = JSON.parse(await command("REGION", "STATUS", "ALL"));
  return connectors.map((connector) => {
    if (connector.kind !== "sink") return connector;
    const sinks = namespaces.find(({ namespace }) => namespace === connector.namespace)?.sinks;
    return { ...connector, lag_ms: sinks?.find(({ name }) => name === connector.name)?.lag_ms ?? null };
  });
}

/** @param {number | null} value @param {(value: number) => string} format */
const figure = (value, format) => (value === null ? muted("–") : format(value));

/** @param {Connector[]} all */
function list(all) {
  if (!all.length) return placeholder("No connectors", "Start one with corewheel connect mirror or corewheel connect sink.");
  return card("Mirrors and sinks", [
    table(all, {
      Name: (row) => row.name,
      Kind: (row) => row.kind,
      Namespace: (row) => row.namespace,
      State: ({ state }) => badge(state, state === "streaming" ? "good" : state === "copying" ? "info" : "bad"),
      "#Lag": (row) => figure(row.lag_ms, duration),
      "#WAL behind": (row) => figure(row.lag_bytes, bytes),
      "#Tables to copy": (row) => figure(row.copying_tables, count),
      "#Rows set aside": (row) => figure(row.rejected_rows, count),
      "#Last contact": (row) => figure(row.silent_ms, (ms) => `${duration(ms)} ago`),
    }),
    all.map(({ name, error }) => error && h("p", { class: "note" }, `${name}: ${error}`)),
  ]);
}

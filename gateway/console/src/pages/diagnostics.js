// The slow log, hot and big keys, client connections and a command profiler, for one node.

import { get, send } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { bytes, count, dateTime, duration, latency, plural } from "../lib/format.js";
import { dangerButton } from "../lib/forms.js";
import { nodePicker, nodeScope } from "../lib/nodes.js";
import { panel, refresh } from "../lib/panel.js";
import { guard } from "../lib/permissions.js";
import { param, url } from "../lib/router.js";
import { escape } from "../lib/text.js";
import { badge, button, card, code, empty, muted, pager, picker, search, table } from "../lib/widgets.js";
import { profiler } from "./diagnostics/profiler.js";

/** @import { Datum } from "../lib/text.js" */
/** @typedef {{key: Datum, namespace: number}} Key */

const CLIENTS_MAX = 10_000;
const PAGE_ROWS = 100;

/** @type {Record<string, string>} */
const PHASES = {
  parse_us: "parsing",
  queue_us: "queueing",
  hop_us: "cross-core hop",
  apply_us: "execution",
  sync_us: "WAL sync",
  send_us: "sending",
};

/** @type {import("../lib/router.js").Page} */
export const page = {
  controls: nodePicker,
  shares: ["node"],
  tabs: [
    { id: "slowlog", title: "Slow log", render: slowLog },
    { id: "keys", title: "Hot and big keys", render: keys },
    { id: "clients", title: "Clients", render: clients },
    { id: "profiler", title: "Profiler", render: profiler },
  ],
};

function slowLog() {
  /** @param {{at: number, words: Datum[], address: string, name: string, times: Record<string, number>}[]} entries */
  const list = (entries) =>
    table(
      entries,
      {
        Time: ({ at }) => h("time", {}, dateTime(at * 1000)),
        Command: ({ words }) => code(words.map(escape).join(" "), 200),
        "#Execution": ({ times }) => latency(times.apply_us * 1000),
        "#Total": ({ times }) => latency(times.total_us * 1000),
        "Longest phase": ({ times }) => badge(PHASES[Object.keys(PHASES).reduce((a, b) => (times[b] > times[a] ? b : a))]),
        Client: ({ name, address }) => name || address,
      },
      empty("No slow commands", "The threshold is the setting ", code("slowlog-log-slower-than"), "."),
    );
  return card(
    "Slow commands",
    panel(() => get("/v1/slowlog", nodeScope()), list, { everyMs: 5000 }),
    guard(
      dangerButton("Clear", "All slow log entries will be deleted.", () => send("DELETE", "/v1/slowlog", { query: nodeScope() })),
      "SLOWLOG RESET",
    ),
  );
}

function keys() {
  /** @type {Parameters<typeof table<Key>>[1]} */
  const columns = {
    Key: ({ key, namespace }) => h("a", { href: url("/data/keys", { namespace, key: escape(key) }) }, code(escape(key))),
    Namespace: ({ namespace }) => namespace,
  };
  /** @param {(Key & {reads_per_second: number, writes_per_second: number})[]} all */
  const hot = (all) =>
    table(
      all,
      { ...columns, "#Reads/s": (key) => count(key.reads_per_second), "#Writes/s": (key) => count(key.writes_per_second) },
      empty("No hot keys", "Rates are estimated from a sample of recent requests."),
    );
  /** @param {(Key & {type: string, bytes: number})[]} all */
  const big = (all) =>
    table(
      all,
      { ...columns, Type: (key) => badge(key.type), "#Size": (key) => bytes(key.bytes) },
      empty("No big keys", "A background scan finds them."),
    );
  return h(
    "div",
    { class: "columns" },
    card(
      "Hot keys",
      panel(() => get("/v1/hotkeys", { ...nodeScope(), limit: 25 }), hot, { everyMs: 3000 }),
    ),
    card(
      "Big keys",
      panel(() => get("/v1/bigkeys", { ...nodeScope(), limit: 25 }), big, { everyMs: 3000 }),
    ),
  );
}

function clients() {
  /** @param {(Record<"address" | "name" | "user" | "command" | "library", string> & Record<"id" | "age_s" | "idle_s" | "memory", number> & {is_internal: boolean})[]} all */
  function list(all) {
    const shown = all.filter(({ is_internal }) => !is_internal || param("internal"));
    const matches = shown.filter(({ address, name, user }) => `${address} ${name} ${user}`.includes(param("filter") ?? ""));
    const start = Number(param("cursor") ?? 0);
    return [
      table(
        matches.slice(start, start + PAGE_ROWS),
        {
          Address: (client) => (client.address === "?:0" ? muted("–") : code(client.address)),
          Name: (client) => [client.is_internal ? badge("internal") : client.name || muted("–"), " ", muted(client.library)],
          User: (client) => client.user,
          "Last command": (client) => code(client.command),
          "#Age": (client) => duration(client.age_s * 1000),
          "#Idle": (client) => duration(client.idle_s * 1000),
          "#Memory": (client) => bytes(client.memory),
          Actions: ({ id, address, is_internal }) =>
            !is_internal &&
            guard(
              dangerButton("Disconnect", `The connection from ${address} will be closed.`, () => disconnect(id)),
              "CLIENT KILL ID 1",
            ),
        },
        empty("No matching clients"),
      ),
      shown.length < all.length &&
        h(
          "p",
          { class: "note" },
          `Not shown: ${plural(all.length - shown.length, "internal connection")} of the console, the other APIs and SQL.`,
        ),
      all.length === CLIENTS_MAX && h("p", { class: "note" }, `Only the oldest ${count(CLIENTS_MAX)} connections are listed.`),
      pager("cursor", start + PAGE_ROWS < matches.length ? start + PAGE_ROWS : null),
    ];
  }
  return card(
    "Connections",
    [
      search(
        "filter",
        "Address, name or user",
        picker("internal", "Internal connections", [
          ["", "Hide internal"],
          ["shown", "Show internal"],
        ]),
      ),
      panel(() => get("/v1/clients", { ...nodeScope(), limit: CLIENTS_MAX }), list, { follows: ["filter", "internal", "cursor"] }),
    ],
    button("Refresh", refresh, "small"),
  );
}

/** @param {number} id */
function disconnect(id) {
  return send("DELETE", `/v1/clients/${id}`, { query: nodeScope() }).catch((error) => {
    throw error.status === 404 ? new Error("This connection is already closed.") : error;
  });
}

// The key browser.

import { get } from "../lib/api.js";
import { duration } from "../lib/format.js";
import { panel, refresh } from "../lib/panel.js";
import { param, scope, selector } from "../lib/router.js";
import { escape, unescape } from "../lib/text.js";
import { badge, button, card, code, empty, muted, pager, picker, search, split, table } from "../lib/widgets.js";
import { commandLine } from "./data/commands.js";
import { TYPES } from "./data/types.js";
import { createKey, valuePanel } from "./data/value.js";

/** @type {import("../lib/router.js").Page} */
export const page = {
  id: "data",
  title: "Data",
  icon: "M4 6a8 3 0 0 0 16 0A8 3 0 0 0 4 6v12a8 3 0 0 0 16 0V6M4 12a8 3 0 0 0 16 0",
  isNamespaced: true,
  tabs: [
    { id: "keys", title: "Keys", render: browser },
    { id: "commands", title: "Commands", render: commandLine },
  ],
};

function browser() {
  const load = () =>
    get("/v1/key-summaries", { ...scope(), prefix: unescape(param("prefix") ?? ""), type: param("type"), cursor: param("cursor") });
  const types = picker("type", "Key type", [["", "All types"], ...Object.keys(TYPES).map((type) => [type])]);
  const content = [search("prefix", "Key prefix", types), panel(load, keyList, { follows: ["prefix", "type", "cursor"] })];
  return split(card("Keys", content, button("Refresh", refresh, "small"), button("New key", createKey, "small primary")), valuePanel());
}

/** @param {{keys: {key: import("./data/value.js").Excerpt, type: string | null, ttl_ms: number | null}[], cursor: string | null}} page */
function keyList({ keys, cursor }) {
  const named = keys.map((each) => ({ ...each, name: escape(each.key.data) }));
  named.sort((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }));
  return [
    table(
      named,
      {
        Key: ({ name, key }) => (key.omitted_bytes ? code(name) : selector("key", name, code(name), { at: null })),
        Type: ({ type }) => (type ? badge(type) : muted("no access")),
        "#TTL": ({ ttl_ms }) => muted(ttl_ms === null ? "–" : duration(ttl_ms)),
      },
      cursor
        ? empty("No matches so far", "Choose Next to scan more of the keyspace.")
        : empty("No keys", "Change the filter or create a key."),
    ),
    pager("cursor", cursor),
  ];
}

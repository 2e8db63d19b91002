// The key browser, and its view as a paged list.

import { get } from "../../lib/api.js";
import { duration } from "../../lib/format.js";
import { panel, refresh } from "../../lib/panel.js";
import { param, selector } from "../../lib/router.js";
import { escape } from "../../lib/text.js";
import { badge, button, card, code, empty, muted, pager, split, table } from "../../lib/widgets.js";
import { bulkDeleteButton } from "./bulk.js";
import { newKeyButton } from "./edit.js";
import { byName, filterBar, keyFilter } from "./scan.js";
import { invalidateButton } from "./tags.js";
import { NEW_SELECTION, valuePanel } from "./value.js";

/** @import { Key } from "./scan.js" */

/** @param {import("../../lib/dom.js").Child} keys */
export function browser(keys) {
  const actions = [button("Refresh", refresh, "small"), invalidateButton(), bulkDeleteButton(), newKeyButton()];
  return split(card("Keys", [filterBar(), keys], ...actions), valuePanel());
}

/** @param {Key} key @param {string} label */
export const keyLink = ({ name, key }, label = name) =>
  key.omitted_bytes ? code(label) : selector("key", name, code(label), NEW_SELECTION);

/** @param {Key} key */
export const typeBadge = ({ type }) => (type ? badge(type) : muted("no access"));

/** @param {Key} key */
export const ttl = ({ ttl_ms }) => muted(ttl_ms === null ? "–" : duration(ttl_ms));

export function keyList() {
  const load = async () => get("/v1/key-summaries", { ...keyFilter(), cursor: param("cursor") });
  return browser(panel(load, list, { follows: ["prefix", "type", "cursor"] }));
}

/** @param {{keys: Key[], cursor: string | null}} page */
function list({ keys, cursor }) {
  return [
    table(
      keys.map((each) => ({ ...each, name: escape(each.key.data) })).sort(byName),
      { Key: (key) => keyLink(key), Type: typeBadge, "#TTL": ttl },
      cursor
        ? empty("No matches so far", "Choose Next to scan more of the keyspace.")
        : empty("No keys", "Change the filter or create a key."),
    ),
    pager("cursor", cursor),
  ];
}

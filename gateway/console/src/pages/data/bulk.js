// Deleting the keys that match the filter. Only the keys that the preview has counted are deleted.

import { get, send } from "../../lib/api.js";
import { fill, h } from "../../lib/dom.js";
import { count, plural } from "../../lib/format.js";
import { notify, prompt } from "../../lib/forms.js";
import { refresh } from "../../lib/panel.js";
import { guard } from "../../lib/permissions.js";
import { navigate, param, scope } from "../../lib/router.js";
import { escape } from "../../lib/text.js";
import { block, button, code, errorMessage, muted } from "../../lib/widgets.js";
import { KEYS_MAX, keyFilter } from "./scan.js";

/** @import { Datum } from "../../lib/text.js" */

const PAGE_KEYS = 10_000;
const BATCH_KEYS = 1000;
const LISTED_MAX = 100;

export const bulkDeleteButton = () => guard(button("Delete matches", bulkDelete, "small danger"), "SCAN 0", "DEL key");

async function bulkDelete() {
  /** @type {Map<string, Datum>} */
  const keys = new Map();
  const [status, names] = [h("p", { role: "status" }, "Scanning…"), h("div", { class: "preview" })];
  const dialog = prompt("Delete matching keys?", {
    action: "Delete",
    isDestructive: true,
    content: [status, names],
    submit: () => remove(keys, status, () => dialog.open),
  });
  const confirm = /** @type {HTMLButtonElement} */ (dialog.querySelector("button.primary"));
  confirm.disabled = true;
  try {
    const filter = keyFilter();
    let cursor = "";
    do {
      const page = await get("/v1/keys", { ...filter, cursor, limit: Math.min(PAGE_KEYS, KEYS_MAX - keys.size) });
      page.keys.forEach((/** @type {Datum} */ key) => keys.set(escape(key), key));
      cursor = page.cursor;
      fill(status, `Scanning… ${plural(keys.size, "key")} so far.`);
    } while (cursor && keys.size < KEYS_MAX && dialog.open);
    const criteria = [code(escape(filter.pattern)), filter.type && ` of type ${filter.type}`, ` in namespace ${param("namespace") || 0}`];
    if (!keys.size) return fill(status, "No keys match ", criteria, ".");
    fill(status, h("strong", {}, plural(keys.size, "key")), " matching ", criteria, " will be deleted permanently.");
    if (cursor) status.append(" The scan stopped at this limit, so repeat the deletion for the rest.");
    const listed = [...keys.keys()].slice(0, LISTED_MAX).sort();
    fill(names, block(listed.join("\n")), keys.size > LISTED_MAX && muted(`and ${count(keys.size - LISTED_MAX)} more`));
    confirm.disabled = false;
  } catch (error) {
    fill(names, errorMessage(error));
  }
}

/** Keys that fail stay in `keys`. @param {Map<string, Datum>} keys @param {Element} status @param {() => boolean} isWanted */
async function remove(keys, status, isWanted) {
  const [all, query] = [[...keys], scope()];
  let [deleted, failure] = [0, ""];
  try {
    for (let start = 0; start < all.length && isWanted(); start += BATCH_KEYS) {
      const batch = all.slice(start, start + BATCH_KEYS);
      const { results } = await send("POST", "/v1/batch", { query, json: { operations: batch.map(([, key]) => ({ op: "delete", key })) } });
      batch.forEach(([name], index) => {
        deleted += Number(results[index].done);
        if (results[index].error) failure ||= results[index].error.detail;
        else keys.delete(name);
      });
      fill(status, `Deleted ${count(deleted)} of ${plural(all.length, "key")}.`);
    }
    if (failure) throw new Error(`${plural(keys.size, "key")} could not be deleted: ${failure}`);
  } catch (error) {
    refresh();
    throw error;
  }
  notify(`Deleted ${plural(deleted, "key")}`);
  if (isWanted()) navigate({ key: null, cursor: null });
}

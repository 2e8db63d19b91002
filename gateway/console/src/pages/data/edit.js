// The buttons and dialogs that change a key.

import { scopedCommand } from "../../lib/api.js";
import { dangerButton, dataFields, inform, prompt } from "../../lib/forms.js";
import { guard, guardAny } from "../../lib/permissions.js";
import { navigate } from "../../lib/router.js";
import { escape, indentJson, unescape } from "../../lib/text.js";
import { button, code, errorMessage } from "../../lib/widgets.js";
import { JSON_TYPE, LARGE, TYPES, partsOf } from "./types.js";

/** @import { Datum } from "../../lib/text.js" */

/** Stands for the cells of any row, so that all rows share one permission check. */
const ANY_ROW = ["0", "0"];
const CHANGED = "The value has changed since it was loaded. Nothing was saved. Copy your text, cancel, and press Refresh.";
const GONE = "The key no longer exists. Nothing was saved.";

/** @param {string} label */
const input = (label) => ({ label, rows: label === "Value" ? 8 : undefined });

/** @param {Datum} key @param {Datum[]} command @param {string | null} ifZero The error for a reply of 0, if that is one. */
async function change(key, command, ifZero = null) {
  const reply = await scopedCommand(...command);
  if (reply !== null && (reply !== 0 || !ifZero)) return;
  const exists = await scopedCommand("EXISTS", key).catch(() => true);
  throw new Error(!exists ? GONE : reply === 0 && ifZero ? ifZero : CHANGED);
}

export function newKeyButton() {
  const examples = Object.values(TYPES).map((type) => type.create("key", ANY_ROW.slice(0, type.inputs.length)).join(" "));
  return guardAny(button("New key", nameKey, "small primary"), ...examples);
}

function nameKey() {
  prompt("New key", {
    action: "Continue",
    fields: [
      { name: "name", label: "Key", required: true, hint: "Use \\xNN for a byte and \\\\ for a backslash." },
      { name: "type", label: "Type", options: Object.keys(TYPES) },
    ],
    async submit({ name, type }) {
      const [key, exists] = [unescape(name), new Error("This key already exists.")];
      if (await scopedCommand("EXISTS", key)) throw exists;
      askForElement(`New ${type}`, key, type, async (inputs) => {
        if ((await scopedCommand("EXISTS", key)) || !(await scopedCommand(...TYPES[type].create(key, inputs)))) throw exists;
        navigate({ key: escape(key), at: null, find: null, group: null });
      });
    },
  });
}

/** @param {string} title @param {Datum} key @param {string} type @param {(inputs: Datum[]) => Promise<void>} save */
function askForElement(title, key, type, save) {
  const { fields, read } = dataFields(TYPES[type].inputs.map(input));
  prompt(title, { intro: code(escape(key)), fields, action: "Save", done: "Saved", submit: (values) => save(read(values)) });
}

/** @param {Datum} key @param {string} type */
export function addButton(key, type) {
  const { add, inputs } = TYPES[type];
  if (!add) return null;
  const ask = () => askForElement("Add element", key, type, (row) => change(key, add(key, row), "It already exists. Nothing was changed."));
  return guard(button("Add", ask, "small"), ...partsOf(add(key, ANY_ROW.slice(0, inputs.length))));
}

/** @param {Datum} key @param {string} type @param {Datum[]} cells */
export function editButton(key, type, cells) {
  const { columns, edit } = TYPES[type];
  if (!edit) return null;
  const last = cells.length - 1;
  const ask = () => {
    const datum = type === JSON_TYPE ? indentJson(String(cells[last])) : cells[last];
    const { fields, read } = dataFields([{ ...input(columns[last]), datum }]);
    const intro = last ? [`${columns[0]} `, code(escape(cells[0]))] : code(escape(key));
    prompt("Edit", { intro, fields, action: "Save", done: "Saved", submit: (values) => change(key, edit(key, cells, read(values)[0])) });
  };
  return guard(button("Edit", ask, "small"), ...partsOf(edit(key, ANY_ROW, "0")));
}

/** @param {Datum} key @param {string} type @param {Datum[]} cells */
export function removeButton(key, type, cells) {
  const { columns, remove } = TYPES[type];
  if (!remove) return null;
  const question = [`${columns[0]} `, code(escape(cells[0])), " will be removed."];
  const submit = () => change(key, remove(key, cells), "It was already removed.");
  return guard(dangerButton("Remove", question, submit), ...partsOf(remove(key, ANY_ROW)));
}

/** @param {Datum} key @param {string} type */
export function replaceButton(key, type) {
  const { digest, replace } = LARGE[type];
  /** @param {Datum | null} before */
  function ask(before) {
    if (before === null) throw new Error(GONE);
    const { fields, read } = dataFields([input("Value")]);
    prompt("Replace the whole value?", {
      intro: "This value is too large to edit in place.",
      fields,
      action: "Replace",
      isDestructive: true,
      done: "Saved",
      submit: (values) => change(key, replace(key, before, read(values)[0])).then(() => navigate({ at: null })),
    });
  }
  const start = () =>
    scopedCommand(...digest(key))
      .then(ask)
      .catch((error) => inform("Replace", errorMessage(error)));
  return guard(button("Replace", start, "small"), digest(key), TYPES[type].create(key, ["0"]));
}

/** @param {Datum} key @param {number | null} ttl_ms */
export function ttlButton(key, ttl_ms) {
  const value = ttl_ms === null ? "" : String(Math.ceil(ttl_ms / 1000));
  const hint = "The key is deleted after this time. Leave empty for no expiry.";
  const ask = () =>
    prompt("Set TTL", {
      fields: [{ name: "seconds", label: "Seconds", type: "number", min: 1, value, hint }],
      action: "Save",
      done: "TTL saved",
      async submit({ seconds }) {
        // PERSIST also replies 0 for a key that has no TTL.
        const isSet = await (seconds ? scopedCommand("EXPIRE", key, seconds) : scopedCommand("PERSIST", key));
        if (!isSet && (seconds || !(await scopedCommand("EXISTS", key)))) throw new Error(GONE);
      },
    });
  return guard(button("Set TTL", ask, "small"), ["EXPIRE", key, "1"]);
}

/** @param {Datum} key */
export function deleteButton(key) {
  async function remove() {
    await scopedCommand("DEL", key);
    navigate({ key: null, at: null, find: null, group: null });
  }
  return guard(dangerButton("Delete key", [code(escape(key)), " and its value will be deleted permanently."], remove), ["DEL", key]);
}

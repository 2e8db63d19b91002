// Viewing and editing one key.

import { get, scopedCommand } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { bytes, count, duration } from "../../lib/format.js";
import { dangerButton, dataFields, inform, prompt } from "../../lib/forms.js";
import { panel } from "../../lib/panel.js";
import { navigate, param, scope } from "../../lib/router.js";
import { bytesOf, display, escape, indentJson, isPlain, unescape } from "../../lib/text.js";
import { badge, block, button, card, code, empty, facts, muted, pager, placeholder, row, table } from "../../lib/widgets.js";
import { JSON_TYPE, TYPES } from "./types.js";

/** @import { Datum } from "../../lib/text.js" */
/** @import { DataType } from "./types.js" */
/** @typedef {{data: Datum, omitted_bytes: number}} Excerpt */
/** @typedef {{key: Datum, type: string, ttl_ms: number | null, length: number, rows: Excerpt[][], cursor: string | null}} Value */

const VIEW_CELLS_MAX = 200;

export function valuePanel() {
  async function load() {
    const name = param("key");
    if (name === undefined) return null;
    const key = unescape(name);
    return { key, ...(await get("/v1/values", { ...scope(), key, cursor: param("at") })) };
  }
  return panel(load, (value) => (value ? details(value) : placeholder("No key selected", "Select a key to view and edit its value.")), {
    follows: ["key", "at"],
  });
}

/** @param {Value} value */
function details(value) {
  const { key, type, ttl_ms, length } = value;
  const summary = { Type: badge(type, "info"), TTL: ttl_ms === null ? "No expiry" : duration(ttl_ms) };
  const isText = type === "string" || type === JSON_TYPE;
  const [content, action] = isText ? text(value, summary) : collection(value, { ...summary, Elements: count(length) });
  return card(
    code(escape(key)),
    [content, pager("at", value.cursor)],
    action,
    button("Set TTL", () => setTtl(value), "small"),
    dangerButton("Delete key", [code(escape(key)), " and its value will be deleted permanently."], async () => {
      await scopedCommand("DEL", key);
      navigate({ key: null, at: null });
    }),
  );
}

/** @param {Value} value @param {Parameters<typeof facts>[0]} summary */
function text({ key, type, length, rows: [[{ data }]] }, summary) {
  const [offset, size] = [Number(param("at") ?? 0), bytesOf(data).length];
  const isWhole = size === length;
  const range = isWhole ? undefined : `${count(offset + 1)}–${count(offset + size)}`;
  const shown = type === JSON_TYPE && isWhole ? indentJson(String(data)) : data;
  return [
    [facts({ ...summary, Size: bytes(length), Encoding: isPlain(data) ? "Text" : "Escaped", "Bytes shown": range }), block(display(shown))],
    isWhole ? button("Edit", () => edit(key, TYPES[type], [data]), "small") : button("Replace", () => replace(key, type), "small"),
  ];
}

/** @param {Value} value @param {Parameters<typeof facts>[0]} summary */
function collection({ key, type: name, rows }, summary) {
  const type = TYPES[name];
  /** @param {Excerpt[]} cells */
  function actions(cells) {
    const data = cells.map((cell) => cell.data);
    const { remove } = type;
    // A truncated cell must never be written back or used to identify an element.
    const isWhole = cells.every((cell) => !cell.omitted_bytes);
    const isIdentified = name === "list" ? isWhole : !cells[0].omitted_bytes;
    return row(
      isWhole && type.edit ? button("Edit", () => edit(key, type, data), "small") : button("View", () => view(cells), "small"),
      isIdentified &&
        remove &&
        dangerButton("Remove", [`${type.columns[0]} `, code(escape(data[0])), " will be removed."], () => change(remove(key, data))),
    );
  }
  /** @param {Excerpt[]} cells */
  const joined = (cells) => code(cells.map(({ data }, index) => (index % 2 ? "=" : index ? " " : "") + escape(data)).join(""));
  /** @type {Parameters<typeof table<Excerpt[]>>[1]} */
  const columns = { [type.columns[0]]: (cells) => joined(cells.slice(0, 1)) };
  if (type.columns[1]) columns[type.columns[1]] = (cells) => joined(cells.slice(1));
  return [
    [facts(summary), table(rows, { ...columns, Actions: actions }, empty("No elements on this page"))],
    button("Add", () => add(key, type, "Add element"), "small"),
  ];
}

/** @param {Excerpt[]} cells */
function view(cells) {
  const shown = cells
    .slice(0, VIEW_CELLS_MAX)
    .map(({ data, omitted_bytes }) =>
      h("div", {}, block(display(data)), omitted_bytes > 0 && muted(`${bytes(omitted_bytes)} more not shown`)),
    );
  inform("Element", shown, cells.length > VIEW_CELLS_MAX && muted("Further fields are not shown."));
}

/** @param {string} label */
const input = (label) => ({ label, rows: label === "Value" ? 8 : undefined });

export function createKey() {
  prompt("New key", {
    action: "Continue",
    fields: [
      { name: "name", label: "Key", required: true, hint: "Use \\xNN for a byte and \\\\ for a backslash." },
      { name: "type", label: "Type", options: Object.keys(TYPES) },
    ],
    async submit({ name, type }) {
      if (await scopedCommand("EXISTS", unescape(name))) throw new Error("This key already exists.");
      add(unescape(name), TYPES[type], `New ${type}`);
    },
  });
}

/** @param {Datum} key @param {DataType} type @param {string} title */
function add(key, type, title) {
  const { fields, read } = dataFields(type.inputs.map(input));
  prompt(title, {
    intro: code(escape(key)),
    fields,
    action: "Save",
    done: "Saved",
    async submit(values) {
      if (!(await scopedCommand(...type.add(key, read(values))))) throw new Error("It already exists. Nothing was changed.");
      navigate({ key: escape(key), at: null });
    },
  });
}

/** @param {Datum} key @param {DataType} type @param {Datum[]} cells */
function edit(key, { columns, edit: command }, cells) {
  if (!command) return;
  const last = cells.length - 1;
  const { fields, read } = dataFields([{ ...input(columns[last]), datum: cells[last] }]);
  const intro = last ? [`${columns[0]} `, code(escape(cells[0]))] : code(escape(key));
  prompt("Edit", { intro, fields, action: "Save", done: "Saved", submit: (values) => change(command(key, cells, read(values)[0])) });
}

/** @param {Datum} key @param {string} type */
function replace(key, type) {
  /** @param {Datum} value */
  const command = (value) => (type === JSON_TYPE ? ["JSON.SET", key, "$", value, "XX"] : ["SET", key, value, "XX", "KEEPTTL"]);
  const { fields, read } = dataFields([input("Value")]);
  prompt("Replace the whole value?", {
    intro: "This value is too large to edit in place.",
    fields,
    action: "Replace",
    isDestructive: true,
    done: "Saved",
    submit: (values) => change(command(read(values)[0])).then(() => navigate({ at: null })),
  });
}

/** @param {Datum[]} command */
async function change(command) {
  if ((await scopedCommand(...command)) === null) throw new Error("The value has changed since it was loaded. Refresh and try again.");
}

/** @param {Value} value */
function setTtl({ key, ttl_ms }) {
  const value = ttl_ms === null ? "" : String(Math.ceil(ttl_ms / 1000));
  prompt("Set TTL", {
    fields: [
      {
        name: "seconds",
        label: "Seconds",
        type: "number",
        min: 1,
        value,
        hint: "The key is deleted after this time. Leave empty for no expiry.",
      },
    ],
    action: "Save",
    done: "TTL saved",
    submit: ({ seconds }) => (seconds ? scopedCommand("EXPIRE", key, seconds) : scopedCommand("PERSIST", key)),
  });
}

// Viewing one key, and searching inside a collection.

import { get } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { bytes, count, duration } from "../../lib/format.js";
import { inform } from "../../lib/forms.js";
import { contains } from "../../lib/glob.js";
import { panel } from "../../lib/panel.js";
import { param, scope } from "../../lib/router.js";
import { bytesOf, escape, unescape } from "../../lib/text.js";
import { viewer } from "../../lib/viewer.js";
import { badge, button, card, code, empty, facts, muted, pager, placeholder, row, searchBox, table } from "../../lib/widgets.js";
import { addButton, deleteButton, editButton, removeButton, replaceButton, ttlButton } from "./edit.js";
import { consumerGroups } from "./groups.js";
import { JSON_TYPE, TYPES } from "./types.js";

/** @import { Datum, Excerpt } from "../../lib/text.js" */
/** @typedef {{key: Datum, type: string, ttl_ms: number | null, length: number, rows: Excerpt[][], cursor: string | null}} Value */

const VIEW_CELLS_MAX = 200;

/** One page of a search ends after this many matches, requests or characters. */
const SEARCH = { matches: 50, requests: 100, chars: 32 << 20, pageRows: 1000 };

/** Resets the URL parameters that are about one key. */
export const NEW_SELECTION = { at: null, find: null, group: null };

/** @param {string} type */
const isText = (type) => type === "string" || type === JSON_TYPE;

export function valuePanel() {
  return panel(load, (value) => (value ? details(value) : placeholder("No key selected", "Select a key to view and edit its value.")), {
    follows: ["key", ...Object.keys(NEW_SELECTION)],
  });
}

/** @returns {Promise<Value | null>} */
async function load() {
  const [name, wanted] = [param("key"), param("find")];
  if (name === undefined) return null;
  const query = { ...scope(), key: unescape(name), limit: wanted ? SEARCH.pageRows : undefined };
  /** @param {string} [cursor] @returns {Promise<Value>} */
  const read = async (cursor) => ({ key: query.key, ...(await get("/v1/values", { ...query, cursor })) });
  let page = await read(param("at"));
  if (!wanted || isText(page.type)) return page;
  const rows = [];
  for (let [requests, chars] = [1, 0]; ; requests++) {
    for (const cells of page.rows) {
      const texts = cells.slice(page.type === "list" ? 1 : 0).map(({ data }) => escape(data));
      chars += texts.reduce((sum, text) => sum + text.length, 0);
      if (texts.some((text) => contains(text, wanted))) rows.push(cells);
    }
    const isFull = rows.length >= SEARCH.matches || requests === SEARCH.requests || chars > SEARCH.chars;
    if (!page.cursor || isFull || param("key") !== name || param("find") !== wanted) return { ...page, rows };
    page = await read(page.cursor);
  }
}

/** @param {Value} value */
function details(value) {
  const { key, type, ttl_ms, length } = value;
  const summary = { Type: badge(type, "info"), TTL: ttl_ms === null ? "No expiry" : duration(ttl_ms) };
  const [content, action] = isText(type) ? text(value, summary) : collection(value, { ...summary, Elements: count(length) });
  return [
    card(code(escape(key)), [content, pager("at", value.cursor)], action, ttlButton(key, ttl_ms), deleteButton(key)),
    type === "stream" && consumerGroups(key),
  ];
}

/** @param {Value} value @param {Parameters<typeof facts>[0]} summary */
function text({ key, type, length, rows: [[{ data }]] }, summary) {
  const [offset, size] = [Number(param("at") ?? 0), bytesOf(data).length];
  const isWhole = size === length;
  const range = isWhole ? undefined : `${count(offset + 1)}–${count(offset + size)}`;
  return [
    [facts({ ...summary, Size: bytes(length), "Bytes shown": range }), viewer(data, offset)],
    isWhole ? editButton(key, type, [data]) : replaceButton(key, type),
  ];
}

/** @param {Value} value @param {Parameters<typeof facts>[0]} summary */
function collection({ key, type, rows, cursor }, summary) {
  /** @param {Excerpt[]} cells */
  function actions(cells) {
    const data = cells.map((cell) => cell.data);
    // A truncated cell must never be written back or used to identify an element.
    const isWhole = cells.every((cell) => !cell.omitted_bytes);
    const isIdentified = type === "list" ? isWhole : !cells[0].omitted_bytes;
    return row(
      button("View", () => view(type === "list" ? cells.slice(1) : cells), "small"),
      isWhole && editButton(key, type, data),
      isIdentified && removeButton(key, type, data),
    );
  }
  /** @param {Excerpt[]} cells */
  const joined = (cells) => code(cells.map(({ data }, index) => (index % 2 ? "=" : index ? " " : "") + escape(data)).join(""));
  const [first, second] = TYPES[type].columns;
  /** @type {Parameters<typeof table<Excerpt[]>>[1]} */
  const columns = { [first]: (cells) => joined(cells.slice(0, 1)) };
  if (second) columns[second] = (cells) => joined(cells.slice(1));
  const none = !param("find")
    ? empty("No elements on this page")
    : cursor
      ? empty("No matches so far", "Choose Next to search further.")
      : empty("No matching elements");
  return [
    [facts(summary), searchBox("find", "Find in this key", "at"), table(rows, { ...columns, Actions: actions }, none)],
    addButton(key, type),
  ];
}

/** @param {Excerpt[]} cells */
function view(cells) {
  const shown = cells
    .slice(0, VIEW_CELLS_MAX)
    .map(({ data, omitted_bytes }) => h("div", {}, viewer(data), omitted_bytes > 0 && muted(`${bytes(omitted_bytes)} more not shown`)));
  inform("Element", shown, cells.length > VIEW_CELLS_MAX && muted("Further fields are not shown."));
}

// Presentational components.

import { ApiError } from "./api.js";
import { h } from "./dom.js";
import { count } from "./format.js";
import { here, navigate, param } from "./router.js";

/** @import { Child } from "./dom.js" */
/** @import { Params } from "./router.js" */

const BLOCK_CHARS_MAX = 320_000;

/** The location from which each page of a list was reached. @type {Map<string, string | undefined>} */
const previousCursors = new Map();

/** @param {Child} title @param {Child} content @param {Child[]} actions */
export const card = (title, content, ...actions) =>
  h("section", { class: "card" }, h("div", { class: "card-head" }, h("h2", {}, title), row(actions)), content);

/** @param {Child[]} children */
export const row = (...children) => h("div", { class: "row" }, children);

/** A list next to the details of its selection. @param {Child} list @param {Child} details */
export const split = (list, details) => h("div", { class: "split" }, list, details);

/** @param {Child} text @param {"" | "good" | "warn" | "bad" | "info"} tone */
export const badge = (text, tone = "") => h("span", { class: `badge ${tone}` }, text);

/** @param {Child[]} text */
export const muted = (...text) => h("span", { class: "muted" }, text);

/** @param {string} title @param {Child[]} hint */
export const empty = (title, ...hint) => h("div", { class: "empty" }, h("strong", {}, title), h("p", {}, hint));

/** The details pane before anything is selected. @param {string} title @param {string} hint */
export const placeholder = (title, hint) => h("div", { class: "card" }, empty(title, hint));

/** Inline data, shortened if long. @param {string} text */
export const code = (text, charsMax = 120) =>
  text ? h("code", {}, text.length > charsMax ? `${text.slice(0, charsMax)}…` : text) : muted("(empty)");

/** @param {string} text */
export function block(text) {
  const omitted = text.length - BLOCK_CHARS_MAX;
  return h(
    "pre",
    { class: "scroll", tabindex: 0 },
    text.slice(0, BLOCK_CHARS_MAX) || muted("(empty)"),
    omitted > 0 && muted(`\n… ${count(omitted)} more characters`),
  );
}

/** @param {string} label @param {() => unknown} action */
export function button(label, action, style = "") {
  const element = h("button", { type: "button", class: style }, label);
  element.onclick = () => void action();
  return element;
}

/** @param {unknown} error @param {Child} [action] */
export function errorMessage(error, action) {
  const prefix = error instanceof ApiError && error.status === 403 && h("strong", {}, "Permission denied: ");
  return h("div", { class: "error", role: "alert" }, h("span", {}, prefix, error instanceof Error ? error.message : String(error)), action);
}

/** Labelled values. @param {Record<string, Child>} values */
export function facts(values) {
  const present = Object.entries(values).filter(([, value]) => value !== undefined);
  return h(
    "dl",
    { class: "facts" },
    present.map(([name, value]) => h("div", {}, h("dt", {}, name), h("dd", {}, value))),
  );
}

/**
 * @template T
 * @param {T[]} items
 * @param {Record<string, (item: T) => Child>} columns Cells by heading. A leading `#` aligns a column to the right.
 * @param {Child} [whenEmpty]
 */
export function table(items, columns, whenEmpty) {
  if (!items.length) return whenEmpty;
  /** @param {string} name */
  const style = (name) => (name === "Actions" ? "actions" : name.startsWith("#") && "number");
  const head = Object.keys(columns).map((name) => h("th", { scope: "col", class: style(name) }, name.replace(/^#/, "")));
  const rows = items.map((item) =>
    h(
      "tr",
      {},
      Object.entries(columns).map(([name, cell]) => h("td", { class: style(name) }, cell(item))),
    ),
  );
  return h("div", { class: "scroll", tabindex: 0 }, h("table", {}, h("thead", {}, h("tr", {}, head)), h("tbody", {}, rows)));
}

/** Paging through a cursor in the URL parameter `name`. @param {string} name @param {Params[string]} next */
export function pager(name, next) {
  const current = param(name);
  if (current === undefined && next == null) return null;
  const back = button(
    previousCursors.has(here({})) || !current ? "Previous" : "First page",
    navigate.bind(null, { [name]: previousCursors.get(here({})) }),
    "small",
  );
  const forward = button(
    "Next",
    () => {
      previousCursors.set(here({ [name]: next }), current);
      navigate({ [name]: next });
    },
    "small",
  );
  [back.disabled, forward.disabled] = [current === undefined, next == null];
  return h("div", { class: "row pager" }, back, forward);
}

/** A search box for the URL parameter `name`. It resets `cursor`. @param {string} name @param {string} label @param {Child[]} extras */
export const search = (name, label, ...extras) => searchBox(name, label, "cursor", extras);

/** Like `search`, for a list with another cursor. @param {string} name @param {string} label @param {string} cursor @param {Child} [extras] */
export function searchBox(name, label, cursor, extras) {
  const input = h("input", {
    type: "search",
    "aria-label": label,
    placeholder: label,
    value: param(name),
    "data-param": name,
    spellcheck: "false",
  });
  const form = h("form", { class: "toolbar" }, input, extras, h("button", {}, "Search"));
  form.onsubmit = (event) => {
    event.preventDefault();
    navigate({ [name]: input.value || null, [cursor]: null });
  };
  return form;
}

/**
 * A drop-down for the URL parameter `name`. It resets `cursor`.
 * @param {string} name @param {string} label @param {string[][]} options Values with their labels; the default's value is empty.
 */
export function picker(name, label, options) {
  const choices = options.map(([value, text]) => h("option", { value, selected: value === (param(name) ?? "") }, text ?? value));
  const select = h("select", { "aria-label": label, "data-param": name }, choices);
  select.onchange = () => navigate({ [name]: select.value || null, cursor: null });
  return select;
}

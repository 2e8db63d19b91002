// Locations have the form `#/page/tab?name=value`. Opening one never changes data.

import { h } from "./dom.js";

/** @import { Child } from "./dom.js" */

/**
 * @typedef {object} Page
 * @property {boolean} [isNamespaced] Whether to show the namespace picker.
 * @property {() => Child} [controls] Shown beside the title.
 * @property {string[]} [shares] The URL parameters that stay when the tab changes.
 * @property {{id: string, title: string, render: () => Child}[]} tabs
 */

/** @typedef {Record<string, string | number | null | undefined>} Params Null removes a parameter. */

export function route() {
  const [path, ...query] = location.hash.slice(1).split("?");
  return { path, params: new URLSearchParams(query.join("?")) };
}

/** @param {string} name */
export const param = (name) => route().params.get(name) ?? undefined;

/** The query parameter that selects the current namespace. */
export const scope = () => ({ namespace: param("namespace") || undefined });

/** A location in the current namespace. @param {string} path @param {Params} params */
export function url(path, params = {}) {
  const pairs = Object.entries({ ...scope(), ...params }).flatMap(([name, value]) => (value == null ? [] : [[name, String(value)]]));
  return `#${path}${pairs.length ? "?" : ""}${new URLSearchParams(pairs)}`;
}

/** The current location with some parameters changed. @param {Params} changes */
export const here = (changes) => url(route().path, { ...Object.fromEntries(route().params), ...changes });

/** @param {Params} changes */
export const navigate = (changes) => location.assign(here(changes));

/**
 * A link that selects a list item by setting one parameter.
 * @param {string} name @param {string} value @param {Child} content @param {Params} resets
 */
export function selector(name, value, content, resets = {}) {
  const href = here({ ...resets, [name]: value });
  return h("a", { href, "data-name": name, "data-value": value, "aria-current": String(param(name) === value) }, content);
}

/** Updates the selectors and filters after the URL has changed. */
export function syncControls() {
  for (const control of [...document.querySelectorAll("input"), ...document.querySelectorAll("select")]) {
    if (control.dataset.param) control.value = param(control.dataset.param) ?? "";
  }
  for (const link of document.links) {
    if (link.dataset.name) link.ariaCurrent = String(param(link.dataset.name) === link.dataset.value);
  }
}

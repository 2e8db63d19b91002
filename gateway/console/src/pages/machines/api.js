// The state machine routes.

import { request, segment } from "../../lib/api.js";
import { scope } from "../../lib/router.js";
import { parseExact } from "../../lib/text.js";

/**
 * @typedef {object} Definition
 * @property {string[]} states
 * @property {string} initial
 * @property {{from: string | string[], event: string, to: string, guard?: string}[]} transitions
 * @property {{state: string, after: number, event: string}[]} [timeouts]
 * @property {string[]} [final]
 */

/** @typedef {{machine: string, version: number, definition: Definition}} Machine */

/** Contexts are arbitrary JSON, so their numbers are not rounded. @param {string} path @param {import("../../lib/api.js").Query} [query] */
export async function read(path, query) {
  return parseExact(await (await request("GET", path, { query: { ...scope(), ...query } })).text());
}

/** @param {string} name @param {string | number} [version] @returns {Promise<Machine>} */
export const readMachine = (name, version) => read(`/v1/machines/${segment(name)}`, { version });

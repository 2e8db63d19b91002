// Queries of the SQL pages.

import { ApiError, send } from "../../lib/api.js";
import { panel } from "../../lib/panel.js";
import { param } from "../../lib/router.js";
import { code, empty } from "../../lib/widgets.js";
import { statements } from "./lexer.js";

/** @import { Child } from "../../lib/dom.js" */
/** @typedef {{tag: string, columns: string[], rows: (string | null)[][], is_truncated: boolean}} Result */
/** @typedef {Record<string, string>} Row NULL is the empty string. */

/** A column name in each of the console's own queries, by which they are recognized in statistics. */
export const MARKER = "corewheel_console";

export const IS_SUPERUSER = "(current_setting('is_superuser') = 'on')";

/** @param {string} query @returns {Promise<Result[]>} */
export const run = async (query, database = param("database")) => (await send("POST", "/v1/sql", { json: { query, database } })).results;

/** Runs queries that start with SELECT. @param {string[]} queries @param {string} [database] @returns {Promise<Row[][]>} */
export async function inspect(queries, database) {
  const results = await run(queries.map((query) => query.replace("SELECT", `SELECT 0 AS ${MARKER},`)).join(";"), database);
  return results.map(({ columns, rows }) => rows.map((row) => Object.fromEntries(columns.map((name, index) => [name, row[index] ?? ""]))));
}

/** The plan of one statement, which is not executed. @param {string} sql */
export function explain(sql) {
  const [first, ...others] = statements(sql);
  if (!first || others.length) throw new Error("Explain takes exactly one statement.");
  // With options in parentheses, a text that starts with ANALYZE is an error.
  return run(`EXPLAIN (COSTS) ${first.text}`);
}

/**
 * A panel that says how to turn SQL on if it is off. None polls, because each request is a login in the audit log.
 * @template T
 * @param {() => Promise<T>} load @param {(data: T) => Child} render @param {string[]} [follows]
 */
export function sqlPanel(load, render, follows) {
  /** @param {unknown} error */
  const ifOff = (error) => (error instanceof ApiError && error.code === "sql_unavailable" ? null : Promise.reject(error));
  const off = () => empty("SQL is off", "Start the server with ", code("--sql-port 5433"), ".");
  return panel(
    () => load().catch(ifOff),
    (data) => (data === null ? off() : render(data)),
    { follows },
  );
}

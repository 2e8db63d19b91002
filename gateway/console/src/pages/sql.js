// A SQL editor beside the list of tables.

import { ApiError, send } from "../lib/api.js";
import { fill, h } from "../lib/dom.js";
import { count } from "../lib/format.js";
import { form } from "../lib/forms.js";
import { panel, refresh } from "../lib/panel.js";
import { param } from "../lib/router.js";
import { button, card, code, empty, muted, picker, split, table } from "../lib/widgets.js";

/** @typedef {{tag: string, columns: string[], rows: (string | null)[][], is_truncated: boolean}} Result */

const CATALOG = `SELECT datname FROM pg_database WHERE NOT datistemplate ORDER BY 1;
  SELECT quote_ident(table_schema) || '.' || quote_ident(table_name), lower(table_type) FROM information_schema.tables
  WHERE table_schema NOT IN ('pg_catalog', 'information_schema') ORDER BY 1`;
const CELL_CHARS_MAX = 2000;

/** The editor's text outlives a visit to another page. */
let draft = "SELECT version()";

/** @type {import("../lib/router.js").Page} */
export const page = {
  id: "sql",
  title: "SQL",
  icon: "M4 5h16v14H4zM4 10h16M4 14.5h16M10 10v9",
  tabs: [{ id: "query", title: "Query", render: workspace }],
};

/** @param {string} query @returns {Promise<Result[]>} */
const run = async (query) => (await send("POST", "/v1/sql", { json: { query, database: param("database") } })).results;

function workspace() {
  const results = h("div", { "aria-live": "polite" });
  const editor = form({
    action: "Run",
    fields: [{ name: "query", label: "Statements", value: draft, rows: 8, hint: "Ctrl+Enter runs them as one transaction." }],
    async submit({ query }) {
      fill(results);
      fill(results, (await run(query)).map(result));
      refresh();
    },
  });
  const input = editor.getElementsByTagName("textarea")[0];
  input.oninput = () => (draft = input.value);
  input.onkeydown = (event) => {
    if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) editor.requestSubmit();
  };
  /** @param {string} name */
  function browse(name) {
    input.value = draft = `SELECT * FROM ${name} LIMIT 100`;
    editor.requestSubmit();
  }
  return split(card("Tables", tables(browse)), card("Query", [editor, results]));
}

/** @param {(name: string) => void} browse */
function tables(browse) {
  const load = () =>
    run(CATALOG).catch((error) => (error instanceof ApiError && error.code === "sql_unavailable" ? [] : Promise.reject(error)));
  return panel(load, ([databases, relations]) => {
    if (!databases) return empty("SQL is off", "Start the server with ", code("--sql-port 5433"), ".");
    const choices = databases.rows.map(([name]) => [name === "postgres" ? "" : String(name), String(name)]);
    return [
      h("div", { class: "toolbar" }, picker("database", "Database", choices)),
      table(
        relations.rows.map((row) => row.map(String)),
        {
          Name: ([name]) => code(name),
          Type: ([, type]) => muted(type),
          Actions: ([name]) => button("Browse", () => browse(name), "small"),
        },
        empty("No tables", "Create one with CREATE TABLE."),
      ),
    ];
  });
}

/** Column names may repeat, so this cannot use `table`. @param {Result} result */
function result({ tag, columns, rows, is_truncated }) {
  /** @param {string | null} value */
  const cell = (value) => h("td", {}, value === null ? muted("NULL") : code(value, CELL_CHARS_MAX));
  const head = columns.map((name) => h("th", { scope: "col" }, name));
  const body = rows.map((row) => h("tr", {}, row.map(cell)));
  return [
    h("p", { class: "note" }, tag, is_truncated && muted(` (showing the first ${count(rows.length)})`)),
    head.length > 0 && h("div", { class: "scroll", tabindex: 0 }, h("table", {}, h("thead", {}, h("tr", {}, head)), h("tbody", {}, body))),
  ];
}

// This node's statement statistics and index advice for one database.

import { h } from "../../lib/dom.js";
import { count, latency } from "../../lib/format.js";
import { dangerButton, inform, prompt } from "../../lib/forms.js";
import { refresh } from "../../lib/panel.js";
import { disable } from "../../lib/permissions.js";
import { param } from "../../lib/router.js";
import { block, button, card, code, empty, picker, table } from "../../lib/widgets.js";
import { IS_SUPERUSER, MARKER, explain, inspect, run, sqlPanel } from "./api.js";
import { parameters, statements, substitute } from "./lexer.js";

/** @import { Row } from "./api.js" */

const ROWS_MAX = 100;
const DATABASE = "(SELECT oid FROM pg_database WHERE datname = current_database())";
const ORDERS = [
  ["", "By total time", "total_exec_time"],
  ["mean", "By mean time", "mean_exec_time"],
  ["calls", "By calls", "calls"],
  ["keys", "By keys read", "shared_blks_hit"],
];

const STATE = `SELECT ${IS_SUPERUSER} AS is_superuser, current_setting('transaction_read_only') AS read_only,
  EXISTS (SELECT 1 FROM pg_extension WHERE extname = 'pg_stat_statements') AS is_recording`;
const ADVICE = `SELECT indexdef, scans, rows_read, rows_returned, pg_has_role(relowner, 'USAGE') AS is_owner
  FROM pg_index_advice JOIN pg_class ON pg_class.oid = relid ORDER BY rows_read DESC LIMIT ${ROWS_MAX}`;

export function statistics() {
  async function load() {
    const [[state], advice] = await inspect([STATE, ADVICE]);
    const [, , order] = ORDERS.find(([value]) => value === param("order")) ?? ORDERS[0];
    const query = `SELECT query, pg_get_userbyid(userid) AS role, calls, total_exec_time, mean_exec_time, max_exec_time, rows, shared_blks_hit
      FROM pg_stat_statements WHERE dbid = ${DATABASE} AND strpos(query, '${MARKER}') = 0 ORDER BY ${order} DESC LIMIT ${ROWS_MAX}`;
    return { state, advice, all: state.is_recording === "t" ? (await inspect([query]))[0] : null };
  }
  return sqlPanel(load, ({ state, advice, all }) => [adviceCard(advice, state), all ? statementCard(all, state) : offer(state)], ["order"]);
}

/** @param {HTMLButtonElement} action @param {Row} state */
const forSuperuser = (action, state) => disable(action, state.is_superuser !== "t" && "Only a superuser can do this");

/** @param {Row} state */
function offer(state) {
  const enable = () =>
    prompt("Record statements?", {
      intro: ["This runs ", code("CREATE EXTENSION pg_stat_statements"), " in this database."],
      action: "Enable",
      submit: () => run("CREATE EXTENSION IF NOT EXISTS pg_stat_statements"),
    });
  const hint = empty("Statements are not recorded", "This database does not have the extension ", code("pg_stat_statements"), ".");
  return card("Statements on this node", hint, forSuperuser(button("Enable", enable, "small primary"), state));
}

/** @param {Row[]} all @param {Row} state */
function statementCard(all, state) {
  /** @param {string} ms */
  const time = (ms) => latency(Number(ms) * 1e6);
  const list = table(
    all,
    {
      Statement: ({ query }) => code(query, 300),
      User: ({ role }) => role,
      "#Calls": ({ calls }) => count(Number(calls)),
      "#Total": (row) => time(row.total_exec_time),
      "#Mean": (row) => time(row.mean_exec_time),
      "#Max": (row) => time(row.max_exec_time),
      "#Rows": ({ rows }) => count(Number(rows)),
      "#Keys read": (row) => count(Number(row.shared_blks_hit)),
      Actions: ({ query }) =>
        /^(SELECT|INSERT|UPDATE|DELETE|MERGE|WITH)\b/.test(statements(query)[0]?.outline) && button("Plan", () => plan(query), "small"),
    },
    empty("No statements yet"),
  );
  const reset = dangerButton("Reset", "This node's statement statistics for this database will be deleted.", () =>
    inspect([`SELECT pg_stat_statements_reset(0, ${DATABASE}, 0)`]),
  );
  const note = all.length === ROWS_MAX && h("p", { class: "note" }, `Only the first ${ROWS_MAX} are listed.`);
  return card("Statements on this node", [list, note], picker("order", "Order", ORDERS), forSuperuser(reset, state));
}

/** Statistics keep no constants, so the user supplies them. @param {string} query */
function plan(query) {
  const names = parameters(query);
  prompt("Show the plan", {
    intro: ["The statement is not executed.", names.length > 0 && " Enter each constant as in SQL, such as 42 or 'text'."],
    content: h("div", { class: "preview" }, block(query)),
    fields: names.map((name) => ({ name, label: name, required: true })),
    action: "Explain",
    async submit(values) {
      const [{ rows }] = await explain(substitute(query, values));
      inform("Plan", block(rows.join("\n")));
    },
  });
}

/** @param {Row[]} advice @param {Row} state */
function adviceCard(advice, state) {
  /** @param {Row} proposal */
  function create({ indexdef, is_owner }) {
    const intro = [code(indexdef, 1000), " uses memory and slows writes. Use psql for a table that takes over 10 seconds to index."];
    const ask = () => prompt("Create this index?", { intro, action: "Create", done: "Index created", submit: () => run(indexdef) });
    const denial = (is_owner !== "t" || state.read_only === "on") && "Only the table's owner can do this, with write access";
    return disable(button("Create index", ask, "small"), denial);
  }
  const list = table(
    advice,
    {
      Index: ({ indexdef }) => code(indexdef, 300),
      "#Scans": ({ scans }) => count(Number(scans)),
      "#Rows read": (row) => count(Number(row.rows_read)),
      "#Rows returned": (row) => count(Number(row.rows_returned)),
      Actions: create,
    },
    h("p", { class: "note" }, "None. An index is proposed when a scan reads at least 1,000 rows and returns at most a tenth of them."),
  );
  return card("Index advice", list, button("Refresh", refresh, "small"));
}

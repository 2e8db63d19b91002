// This node's SQL sessions and their locks.

import { h } from "../../lib/dom.js";
import { count, duration } from "../../lib/format.js";
import { dangerButton } from "../../lib/forms.js";
import { refresh } from "../../lib/panel.js";
import { disable } from "../../lib/permissions.js";
import { param } from "../../lib/router.js";
import { badge, button, card, code, empty, muted, picker, row, table } from "../../lib/widgets.js";
import { IS_SUPERUSER, MARKER, inspect, sqlPanel } from "./api.js";

/** @import { Row } from "./api.js" */

const ROWS_MAX = 1000;

/** @param {string} column */
const age = (column) => `greatest(round(extract(epoch FROM clock_timestamp() - ${column}) * 1000), 0)`;

const SESSIONS = `SELECT pid, usename, datname, application_name, host(client_addr) AS host, state, wait_event_type, query, backend_start,
    xact_start, ${age("xact_start")} AS transaction_ms, ${age("state_change")} AS state_ms,
    ${IS_SUPERUSER} OR usename = current_user AS may_signal
  FROM pg_stat_activity ORDER BY state = 'idle', xact_start, pid`;

/** The name of a table is known only in its own database. */
const LOCKS = `SELECT l.pid, usename, locktype, mode, granted, d.datname, relation, relname, classid, objid
  FROM pg_locks l JOIN pg_stat_activity a ON a.pid = l.pid LEFT JOIN pg_database d ON d.oid = l.database
  LEFT JOIN pg_class c ON c.oid = relation AND d.datname = current_database() ORDER BY granted, l.pid`;

export function sessions() {
  return sqlPanel(
    () => inspect([SESSIONS, LOCKS]),
    ([all, locks]) => [sessionList(all), card("Locks", lockList(locks))],
    ["own"],
  );
}

/** @param {Row[]} all */
function sessionList(all) {
  /** @param {Row} session */
  const isOwn = ({ query }) => query.includes(`SELECT 0 AS ${MARKER},`);
  const list = table(
    all.filter((session) => param("own") || !isOwn(session)),
    {
      PID: ({ pid }) => pid,
      Client: (session) => [
        `${session.usename} on ${session.datname} `,
        isOwn(session) && badge("console"),
        h("p", {}, muted([session.application_name, session.host].filter(Boolean).join(", "))),
      ],
      State: ({ state, wait_event_type, state_ms }) => [
        wait_event_type === "Lock"
          ? badge("waiting for a lock", "bad")
          : badge(state, state === "active" ? "good" : state === "idle" ? "" : "warn"),
        h("p", {}, muted(`for ${duration(Number(state_ms))}`)),
      ],
      "#Transaction": ({ xact_start, transaction_ms }) => (xact_start ? duration(Number(transaction_ms)) : muted("–")),
      "Last statement": ({ query }) => code(query, 300),
      Actions: (session) =>
        row(
          session.state === "active" && signalButton(session, "Cancel query", "pg_cancel_backend", "The running statement fails."),
          signalButton(session, "Disconnect", "pg_terminate_backend", "The session ends, and its transaction is rolled back."),
        ),
    },
    empty("No sessions", "Each node lists the clients that are connected to it."),
  );
  const filter = picker("own", "Console sessions", [
    ["", "Hide the console's"],
    ["shown", "Show the console's"],
  ]);
  const note = all.length === ROWS_MAX && h("p", { class: "note" }, `Only the first ${count(ROWS_MAX)} are listed.`);
  return card("Sessions on this node", [list, note], filter, button("Refresh", refresh, "small"));
}

/** @param {Row} session @param {string} action @param {string} routine @param {string} effect */
function signalButton({ pid, usename, backend_start, may_signal }, action, routine, effect) {
  async function signal() {
    // A PID can be reused.
    const where = `pid = ${Number(pid)} AND backend_start = '${backend_start}'`;
    const [[session]] = await inspect([`SELECT pid FROM pg_stat_activity WHERE ${where}`]);
    const [[result]] = session ? await inspect([`SELECT ${routine}(${Number(pid)}) AS is_sent`]) : [[]];
    if (result?.is_sent !== "t") throw new Error("This session has already ended.");
  }
  const denial = may_signal !== "t" && "Only a superuser can do this to another user's session";
  return disable(dangerButton(action, `Session ${pid} of ${usename}: ${effect}`, signal), denial);
}

/** @param {Row[]} locks */
function lockList(locks) {
  return table(
    locks,
    {
      PID: ({ pid }) => pid,
      User: ({ usename }) => usename,
      Database: ({ datname }) => datname,
      Object: ({ locktype, relname, relation, classid, objid }) =>
        code(locktype === "advisory" ? `advisory ${classid}:${objid}` : relname || `table ${relation}`),
      Mode: ({ mode }) => mode,
      State: ({ granted }) => (granted === "t" ? badge("held") : badge("waiting", "bad")),
    },
    empty("No locks", "Written tables and advisory locks appear here."),
  );
}

// A command line with inline help from `COMMAND DOCS`. Its history may hold secrets, so it is never stored.

import { ApiError, command, scopedCommand, toObject } from "../../lib/api.js";
import { fill, h } from "../../lib/dom.js";
import { count } from "../../lib/format.js";
import { prompt } from "../../lib/forms.js";
import { escape, isPlain, splitArgs } from "../../lib/text.js";
import { block, button, card, code, errorMessage, muted, row } from "../../lib/widgets.js";

/** @import { Datum } from "../../lib/text.js" */
/** @typedef {{name: string, syntax: string, summary: string, complexity?: string}} Help */

const RESULTS_MAX = 50;
const ITEMS_MAX = 1000;

/** Commands whose first argument is a subcommand. */
const CONTAINERS = /^(ACL|CLIENT|CLUSTER|CONFIG|FUNCTION|LATENCY|NAMESPACE|REPLICASET|SCRIPT|SLOWLOG|XGROUP)$/i;

/** Parts of the names of commands that can delete data, run scripts or disrupt service. */
const DESTRUCTIVE = new RegExp(
  "DEL|UNLINK|FLUSH|DROP|ERASE|DESTROY|PURGE|REM|POP|TRIM|EXPIRE(AT)?$|RENAME|STORE|SWAPDB|MIGRATE|COMPACT|RETENTION|REVOKE|RELEASE|RESIGN|" +
    "(EVAL|EVALSHA|FCALL|TXN|BATCH)$|SHUTDOWN|KILL|PAUSE|RESET|REPLICAOF|SLAVEOF|FAILOVER|TRANSFER|RECOVER| SET| LOAD|.CONFIG",
  "i",
);

export function commandLine() {
  const input = h("input", {
    class: "mono",
    "aria-label": "Command",
    "aria-describedby": "help",
    placeholder: "Command",
    autocomplete: "off",
    spellcheck: "false",
    autofocus: true,
  });
  const form = h("form", { class: "toolbar" }, input, h("button", { class: "primary" }, "Run"));
  const [help, results] = [h("div", { id: "help", class: "help" }), h("div", { class: "results", role: "log" })];
  /** @type {Help[]} */
  let catalog = [];
  /** @type {string[]} */
  const history = [];
  let position = 0;

  /** @param {string} line */
  function setLine(line) {
    input.value = line;
    input.focus();
    showHelp();
  }

  function showHelp() {
    const typed = input.value.trimStart().replace(/\s+/g, " ").toUpperCase();
    if (!typed)
      return fill(help, muted('Type a command to see its syntax. Quote arguments like "two words\\x00". ↑ and ↓ recall earlier commands.'));
    const match = catalog.findLast(({ name }) => `${typed} `.startsWith(`${name} `));
    const candidates = catalog.filter(({ name }) => name.startsWith(typed) && name !== typed).slice(0, 10);
    fill(
      help,
      match && [h("code", {}, h("strong", {}, match.name), ` ${match.syntax}`), h("p", {}, match.summary, " ", muted(match.complexity))],
      row(candidates.map(({ name }) => button(name, () => setLine(`${name} `), "small mono"))),
    );
  }

  /** @param {string} line @param {Datum[]} args */
  async function run(line, args) {
    position = history.push(line);
    setLine("");
    const output = h("div", {}, muted("Running…"));
    results.prepend(h("div", {}, code(`› ${line}`, 500), output));
    results.children[RESULTS_MAX]?.remove();
    try {
      const reply = await scopedCommand(...args);
      const text = typeof reply === "string" && reply.replaceAll("\r\n", "\n");
      fill(output, block(text && isPlain(text) ? text : formatReply(reply)));
    } catch (error) {
      fill(output, errorMessage(error instanceof ApiError ? `${error.code.toUpperCase()} ${error.message}` : error));
    }
  }

  form.onsubmit = (event) => {
    event.preventDefault();
    try {
      const [line, args] = [input.value, splitArgs(input.value)];
      if (!args.length) return;
      const name = args
        .slice(0, CONTAINERS.test(escape(args[0])) ? 2 : 1)
        .map(escape)
        .join(" ");
      if (!DESTRUCTIVE.test(name)) return void run(line, args);
      prompt("Run this command?", {
        intro: [code(line), " can delete data or disrupt clients."],
        action: "Run",
        isDestructive: true,
        submit: () => run(line, args),
      });
    } catch (error) {
      fill(help, errorMessage(error));
    }
  };
  input.oninput = showHelp;
  input.onkeydown = (event) => {
    const next = position + Number(event.key === "ArrowDown") - Number(event.key === "ArrowUp");
    if (next === position || next < 0 || next > history.length) return;
    event.preventDefault();
    setLine(history[(position = next)] ?? "");
  };
  showHelp();
  command("COMMAND", "DOCS").then(
    (docs) => {
      catalog = parseDocs(docs).sort((a, b) => (a.name < b.name ? -1 : 1));
      showHelp();
    },
    (error) => fill(help, muted(`Help is unavailable: ${error.message}`)),
  );
  return card(
    "Run a command",
    [form, help, results],
    button("Clear", () => fill(results), "small"),
  );
}

/** @param {unknown[]} docs @returns {Help[]} */
function parseDocs(docs) {
  return Object.entries(toObject(docs)).flatMap(([name, fields]) => {
    const { summary, complexity, arguments: args = [], subcommands = [] } = toObject(fields);
    return [
      { name: name.toUpperCase().replace("|", " "), summary, complexity, syntax: args.map(syntax).join(" ") },
      ...parseDocs(subcommands),
    ];
  });
}

/** @param {unknown[]} argument @returns {string} */
function syntax(argument) {
  const { name, type, token, flags = [], arguments: parts } = toObject(argument);
  const body = parts ? parts.map(syntax).join(type === "oneof" ? " | " : " ") : type !== "pure-token" && name;
  const text = [token, body, flags.includes("multiple") && "…"].filter(Boolean).join(" ");
  return flags.includes("optional") ? `[${text}]` : type === "oneof" ? `<${text}>` : text;
}

/** Formats a reply in the style of redis-cli. @param {null | number | Datum | {error: string} | any[]} reply @returns {string} */
function formatReply(reply) {
  if (reply === null) return "(nil)";
  if (typeof reply === "number") return `(integer) ${reply}`;
  if (typeof reply === "string" || "base64" in reply) return `"${escape(reply).replaceAll('"', '\\"')}"`;
  if ("error" in reply) return `(error) ${reply.error}`;
  const lines = reply.slice(0, ITEMS_MAX).map((item, index) => {
    const label = `${index + 1}) `;
    return label + formatReply(item).replaceAll("\n", `\n${" ".repeat(label.length)}`);
  });
  if (reply.length > ITEMS_MAX) lines.push(`… ${count(reply.length - ITEMS_MAX)} more`);
  return lines.join("\n") || "(empty array)";
}

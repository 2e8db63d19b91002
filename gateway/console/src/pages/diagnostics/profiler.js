// The commands that one node executes, as they happen.

import { fill, h } from "../../lib/dom.js";
import { feed } from "../../lib/feed.js";
import { count, percent, time } from "../../lib/format.js";
import { contains } from "../../lib/glob.js";
import { nodeScope } from "../../lib/nodes.js";
import { replace } from "../../lib/panel.js";
import { guard } from "../../lib/permissions.js";
import { display } from "../../lib/text.js";
import { button, card, code, empty, table } from "../../lib/widgets.js";

/** @typedef {{time_ms: number, namespace: string, client: string, name: string, text: string}} Line */

const RETAINED_MAX = 10_000;
const SHOWN_MAX = 200;
const LINE_CHARS_MAX = 1000;
const RANKED_MAX = 10;
const LINE = /^([\d.]+) \[(\d+) (.*?)\] ("([^"]*).*)/s;

export function profiler() {
  const filter = h("input", { type: "search", "aria-label": "Filter", placeholder: "Filter by command, key or client" });
  const [log, ranking] = [h("div", { tabindex: -1 }), h("div")];
  /** Oldest first. @type {Line[]} */
  let lines = [];

  function draw() {
    const matches = lines.filter(({ client, text }) => contains(`${client} ${text}`, filter.value));
    const hint = empty("No commands", "Profiling slows a busy node. It stops after five minutes, or when you leave this page.");
    const columns = /** @type {Parameters<typeof table<Line>>[1]} */ ({
      Time: ({ time_ms }) => h("time", {}, `${time(time_ms)}.${String(time_ms % 1000).padStart(3, "0")}`),
      Namespace: ({ namespace }) => namespace,
      Client: ({ client }) => client,
      Command: ({ text }) => code(text, 200),
    });
    replace(log, table(matches.slice(-SHOWN_MAX).reverse(), columns, hint));
    fill(ranking, matches.length ? [rank(matches, "Command", "name"), rank(matches, "Client", "client")] : empty("Nothing to count"));
  }

  /** @param {import("../../lib/feed.js").Item[]} items */
  function add(items) {
    for (const { data } of items) {
      const [, seconds, namespace, client, text, name] = LINE.exec(display(data).slice(0, LINE_CHARS_MAX)) ?? [];
      if (text) lines.push({ time_ms: Math.floor(Number(seconds) * 1000), namespace, client, name: name.toUpperCase(), text });
    }
    lines = lines.slice(-RETAINED_MAX);
    draw();
  }

  const monitor = feed("/v1/monitor", add, (isRunning) => fill(toggle, isRunning ? "Stop" : "Start"));
  const toggle = button("Start", () => monitor.toggle(nodeScope()), "small primary");
  const clear = button("Clear", () => lines.splice(0) && draw(), "small");
  filter.oninput = draw;
  draw();
  return h(
    "div",
    { class: "split wide" },
    card("Commands", [h("div", { class: "toolbar" }, filter), monitor.problem, log], monitor.status, clear, guard(toggle, "MONITOR")),
    card(`Most frequent in the last ${count(RETAINED_MAX)}`, ranking),
  );
}

/** @param {Line[]} lines @param {string} heading @param {"name" | "client"} field */
function rank(lines, heading, field) {
  /** @type {Map<string, number>} */
  const counts = new Map();
  lines.forEach((line) => counts.set(line[field], (counts.get(line[field]) ?? 0) + 1));
  return table([...counts].sort((a, b) => b[1] - a[1]).slice(0, RANKED_MAX), {
    [heading]: ([name]) => code(name),
    "#Calls": ([, calls]) => count(calls),
    "#Share": ([, calls]) => percent(calls / lines.length),
  });
}

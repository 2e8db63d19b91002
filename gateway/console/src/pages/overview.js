// Live metrics of the cluster or of one node, and the findings of `corewheel doctor`.

import { get } from "../lib/api.js";
import { chart } from "../lib/chart.js";
import { h } from "../lib/dom.js";
import { bytes, compact, count, duration, latency, percent, plural } from "../lib/format.js";
import { healthBadge, problemList } from "../lib/health.js";
import { listNodes, nodePicker } from "../lib/nodes.js";
import { panel } from "../lib/panel.js";
import { here, param } from "../lib/router.js";
import { badge, card, code, errorMessage, facts, muted, picker, placeholder, table } from "../lib/widgets.js";
import { combine, sum } from "./overview/samples.js";

/** @import { Problem } from "../lib/health.js" */
/** @import { ClusterNode } from "../lib/nodes.js" */
/** @import { Sample } from "./overview/samples.js" */
/**
 * @typedef {{version: string, uptime_s: number, keys: number, io: string, durability: string, problems: Problem[],
 *   traffic: Record<"evicted" | "expired" | "errors", number>,
 *   clients: {connected: number}, memory: {used: number, max: number, policy: string},
 *   spill?: {status: string} & Record<"live_bytes" | "capacity_bytes" | "read_p50_us" | "read_p99_us" | "write_amplification", number>,
 *   cores: Record<"core" | "utilisation" | "keys" | "memory" | "clients", number>[]}} Status
 * @typedef {{status: Status, rate: number | undefined, fullInS: number | null}} Metrics
 * @typedef {{node?: ClusterNode, metrics?: Metrics, error?: string}} Report
 * @typedef {{check: string, verdict: "good" | "advice" | "bad", measured: string, reason: string, fix: string}} Finding
 */

const HOUR_MS = 3_600_000;
const RANGES = [
  ["5", "Last 5 minutes"],
  ["15", "Last 15 minutes"],
  ["", "Last hour"],
  ["360", "Last 6 hours"],
  ["1440", "Last day"],
];

/** @type {import("../lib/router.js").Page} */
export const page = {
  controls: () => [nodePicker("All nodes"), picker("minutes", "Time range", RANGES)],
  tabs: [{ id: "metrics", title: "Overview", render }],
};

function render() {
  /** By node and number of hours. @type {Map<string, Sample[]>} */
  const histories = new Map();

  /** @param {ClusterNode | undefined} node @param {number} hours */
  async function read(node, hours) {
    const [id, query] = [`${node?.id} ${hours}`, { node: node?.is_self ? undefined : node?.id }];
    const known = histories.get(id) ?? [];
    const after_ms = known.at(-1)?.time_ms;
    const [status, series] = await Promise.all([get("/v1/status", query), get("/v1/timeseries", { ...query, hours, after_ms })]);
    const samples = [...known.filter(({ time_ms }) => time_ms > (after_ms ?? 0) - hours * HOUR_MS), ...series.samples];
    histories.set(id, samples);
    return { status, rate: samples.at(-1)?.commands_per_s, fullInS: series.memory_full_in_s };
  }

  /** @param {ClusterNode} node @param {number} hours @returns {Promise<Report>} */
  async function report(node, hours) {
    if (!node.is_selectable) return { node };
    if (node.health !== "alive") return { node, error: "It does not answer." };
    return read(node, hours).then(
      (metrics) => ({ node, metrics }),
      (error) => ({ node, error: error.message }),
    );
  }

  async function load() {
    const spanMs = Math.min(Math.max(Number(param("minutes")) || 60, 1), 1440) * 60_000;
    const [hours, nodes] = [Math.ceil(spanMs / HOUR_MS), await listNodes()];
    const node = nodes.find((each) => (param("node") ? each.id === param("node") : each.is_self));
    if (param("node") && !node) throw new Error("The selected node is not a member of this cluster.");
    const isCombined = nodes.length > 1 && !param("node");
    /** @type {Report[]} */
    const reports = isCombined ? await Promise.all(nodes.map((each) => report(each, hours))) : [{ node, metrics: await read(node, hours) }];
    const known = reports.map((each) => histories.get(`${each.node?.id} ${hours}`) ?? []);
    const all = combine(known, hours === 1 ? 5000 : hours <= 6 ? 60_000 : 300_000);
    return { reports, samples: all.filter(({ time_ms }) => time_ms > all[all.length - 1].time_ms - spanMs) };
  }

  return [
    panel(load, dashboard, { everyMs: 5000, follows: ["minutes", "node"] }),
    card(
      `Doctor for ${location.host}`,
      panel(() => get("/v1/doctor"), findings, { everyMs: 60_000 }),
    ),
  ];
}

/** @param {{reports: Report[], samples: Sample[]}} data */
function dashboard({ reports, samples }) {
  const single = reports.length === 1 ? reports[0].metrics : undefined;
  const summary = h("div", { class: "card" }, single ? nodeFacts(single.status, reports[0].node) : clusterFacts(reports));
  const sources = `${reports.filter(({ metrics }) => metrics).length} of ${plural(reports.length, "node")}`;
  const cores = samples.at(-1)?.core_load.length ?? 0;
  return [
    reports.map(({ node, error }) => error && errorMessage(`The figures leave out ${node?.client_address}: ${error}`)),
    problemList(single ? single.status.problems : clusterProblems(reports)),
    summary,
    !single && nodeList(reports),
    samples.length
      ? h(
          "div",
          { class: "columns" },
          chart(
            "Throughput",
            samples,
            { "commands/s": (s) => s.commands_per_s },
            { format: compact, note: !single && `Sum of ${sources}` },
          ),
          chart(
            "Latency",
            samples,
            { p50: (s) => s.p50_ns, p99: (s) => s.p99_ns, "p99.9": (s) => s.p999_ns },
            { format: latency, note: single ? "Execution time" : "Execution time on the slowest node" },
          ),
          chart("Hit rate", samples, { "of reads": (s) => s.hit_rate }, { format: percent, max: 1 }),
          chart(
            "Memory",
            samples,
            { used: (s) => s.memory_bytes },
            { format: bytes, isBinary: true, note: single ? memoryLimit(single) : `Sum of ${sources}` },
          ),
          chart(
            "CPU load",
            samples,
            { mean: (s) => sum(s.core_load, Number) / s.core_load.length, "busiest core": (s) => Math.max(...s.core_load) },
            { format: percent, note: plural(cores, "core") },
          ),
          single && coreList(single.status),
        )
      : placeholder("Collecting metrics", "The first sample appears within ten seconds of startup."),
  ];
}

/** @param {Metrics} metrics */
function memoryLimit({ status: { memory }, fullInS }) {
  if (!memory.max) return "No limit";
  return `Limit ${bytes(memory.max)} · ${fullInS === null ? "no growth trend" : `full in ${duration(fullInS * 1000)}`}`;
}

/** @param {ClusterNode} node */
const roleBadge = ({ role }) => badge(role, role === "leader" ? "info" : "");

/** @param {Status} status @param {ClusterNode} [node] */
function nodeFacts(status, node) {
  return facts({
    Status: healthBadge(status.problems),
    Role: node && roleBadge(node),
    Group: node?.group ?? undefined,
    Version: status.version,
    Uptime: duration(status.uptime_s * 1000),
    [node?.group ? "Keys in this group" : "Keys"]: count(status.keys),
    Clients: count(status.clients.connected),
    Durability: status.durability,
    Eviction: status.memory.policy,
    ...totals([status]),
    "I/O": status.io,
    ...(status.spill && coldData(status.spill)),
  });
}

/** Each key is counted once, on its group's leader. @param {Report[]} reports */
function clusterFacts(reports) {
  const groups = new Set(reports.map(({ node }) => node?.group)).size;
  const leaders = reports.flatMap(({ node, metrics }) => (node?.role === "leader" && metrics?.status) || []);
  const all = reports.flatMap(({ metrics }) => metrics?.status ?? []);
  const alive = reports.filter(({ node }) => node?.health === "alive").length;
  const isPartial = leaders.length < groups;
  const problems = clusterProblems(reports);
  const isUnknown = !problems.length && (isPartial || alive < reports.length || reports.some(({ error }) => error));
  const keys = count(sum(leaders, (status) => status.keys));
  return facts({
    Status: isUnknown ? badge("Unknown", "warn") : healthBadge(problems),
    Nodes: `${alive} of ${reports.length} up`,
    Groups: groups > 1 ? groups : undefined,
    Version: [...new Set(all.map((status) => status.version))].join(", "),
    Keys: !leaders.length ? "Unknown" : isPartial ? `At least ${keys}` : keys,
    Clients: count(sum(all, (status) => status.clients.connected)),
    ...totals(all),
  });
}

/** Counts since each node started. @param {Status[]} all */
function totals(all) {
  return {
    Evictions: count(sum(all, ({ traffic }) => traffic.evicted)),
    Expirations: count(sum(all, ({ traffic }) => traffic.expired)),
    "Error replies": count(sum(all, ({ traffic }) => traffic.errors)),
  };
}

/** Each problem once, with the nodes that report it. @param {Report[]} reports @returns {Problem[]} */
function clusterProblems(reports) {
  const all = reports.flatMap(({ node, metrics }) => metrics?.status.problems.map((problem) => ({ ...problem, node })) ?? []);
  const fixes = new Map(all.map(({ what, fix }) => [what, fix]));
  return [...fixes].map(([what, fix]) => {
    const addresses = all.filter((each) => each.what === what).map(({ node }) => node?.client_address);
    return { what: `${what} (reported by ${addresses.join(", ")})`, fix };
  });
}

/** @param {Report[]} reports */
function nodeList(reports) {
  const rows = reports.flatMap(({ node, metrics }) => (node ? { ...node, metrics } : []));
  /** @param {(metrics: Metrics) => string} format @returns {(row: (typeof rows)[number]) => import("../lib/dom.js").Child} */
  const figure =
    (format) =>
    ({ metrics }) =>
      metrics ? format(metrics) : muted("–");
  /** @param {ClusterNode} node */
  function link({ id, client_address, http_address, is_selectable }) {
    const href = is_selectable ? here({ node: id }) : http_address && `${location.protocol}//${http_address}/console/#/overview?node=${id}`;
    return href ? h("a", { href }, code(client_address)) : code(client_address);
  }
  const list = table(rows, {
    Node: (node) => [link(node), node.is_self && muted(" (this node)")],
    ...(rows[0].group && { Group: (/** @type {ClusterNode} */ node) => node.group }),
    Role: roleBadge,
    Health: ({ health }) => badge(health, health === "alive" ? "good" : "bad"),
    "#Commands/s": figure(({ rate }) => (rate === undefined ? "–" : count(rate))),
    "#Keys": figure(({ status }) => count(status.keys)),
    "#Memory": figure(({ status }) => bytes(status.memory.used)),
    "#Clients": figure(({ status }) => count(status.clients.connected)),
    "#Uptime": figure(({ status }) => duration(status.uptime_s * 1000)),
  });
  const note = "The figures leave out the followers of other groups. Their links open their own consoles.";
  return h("div", { class: "card" }, list, rows.some((node) => !node.is_selectable) && h("p", { class: "note" }, note));
}

/** @param {Status} status */
function coreList({ cores }) {
  return card(
    "Load per core",
    table(cores, {
      Core: (core) => core.core,
      Load: (core) => [h("progress", { value: core.utilisation, "aria-label": `Load of core ${core.core}` }), percent(core.utilisation)],
      "#Keys": (core) => count(core.keys),
      "#Memory": (core) => bytes(core.memory),
      "#Clients": (core) => count(core.clients),
    }),
  );
}

/** @param {NonNullable<Status["spill"]>} spill */
function coldData(spill) {
  const size = `${bytes(spill.live_bytes)} of ${bytes(spill.capacity_bytes)}`;
  return {
    "On disk": spill.status === "ok" ? size : badge(`${size}, ${spill.status}`, "warn"),
    "Cold reads": `p50 ${latency(spill.read_p50_us * 1000)} · p99 ${latency(spill.read_p99_us * 1000)}`,
    "Write amplification": spill.write_amplification.toFixed(2),
  };
}

/** @param {Finding[]} all */
function findings(all) {
  return table(all, {
    Result: ({ verdict }) => badge(verdict, verdict === "advice" ? "warn" : verdict),
    Check: ({ check }) => check,
    Finding: ({ measured, reason, fix }) => [measured, reason && h("p", {}, muted(reason)), fix && h("p", {}, "Fix: ", h("code", {}, fix))],
  });
}

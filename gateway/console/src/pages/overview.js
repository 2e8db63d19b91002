// Live metrics and the findings of `corewheel doctor`.

import { get } from "../lib/api.js";
import { chart } from "../lib/chart.js";
import { h } from "../lib/dom.js";
import { bytes, compact, count, duration, latency, percent, plural } from "../lib/format.js";
import { panel } from "../lib/panel.js";
import { param } from "../lib/router.js";
import { badge, card, facts, muted, picker, placeholder, table } from "../lib/widgets.js";

/**
 * @typedef {{time_ms: number, commands_per_s: number, memory_bytes: number, core_load: number[]}
 *   & Record<"hit_rate" | "p50_ns" | "p99_ns" | "p999_ns", number | null>} Sample
 * @typedef {{version: string, uptime_s: number, keys: number, io: string, durability: string, is_loading: boolean,
 *   clients: {connected: number}, memory: {max: number, policy: string},
 *   spill?: {status: string} & Record<"live_bytes" | "capacity_bytes" | "read_p50_us" | "read_p99_us" | "write_amplification", number>,
 *   cores: Record<"core" | "utilisation" | "keys" | "memory" | "clients", number>[]}} Status
 * @typedef {{check: string, verdict: "good" | "advice" | "bad", measured: string, reason: string, fix: string}} Finding
 */

const SAMPLES_MAX = 720;

/** @type {import("../lib/router.js").Page} */
export const page = {
  id: "overview",
  title: "Overview",
  icon: "M3 12h4l3-8 4 16 3-8h4",
  tabs: [{ id: "metrics", title: "Overview", render }],
};

function render() {
  /** @type {Sample[]} */
  let samples = [];
  async function load() {
    const known = samples;
    const [status, series] = await Promise.all([get("/v1/status"), get("/v1/timeseries", { after_ms: known.at(-1)?.time_ms })]);
    samples = [...known, ...series.samples].slice(-SAMPLES_MAX);
    return { status, samples, fullInS: series.memory_full_in_s };
  }
  return [
    h(
      "div",
      { class: "title-action" },
      picker("minutes", "Time range", [
        ["", "Last hour"],
        ["15", "Last 15 minutes"],
        ["5", "Last 5 minutes"],
      ]),
    ),
    panel(load, dashboard, { everyMs: 5000, follows: ["minutes"] }),
    card(
      "Doctor",
      panel(() => get("/v1/doctor"), findings, { everyMs: 60_000 }),
    ),
  ];
}

/** @param {{status: Status, samples: Sample[], fullInS: number | null}} data */
function dashboard({ status, samples, fullInS }) {
  const since = (samples.at(-1)?.time_ms ?? 0) - (Number(param("minutes")) || 60) * 60_000;
  const recent = samples.filter((sample) => sample.time_ms > since);
  const { max, policy } = status.memory;
  const forecast = fullInS === null ? "no growth trend" : `full in ${duration(fullInS * 1000)}`;
  return [
    h(
      "div",
      { class: "card" },
      facts({
        Status: status.is_loading ? badge("Loading data", "warn") : badge("Running", "good"),
        Version: status.version,
        Uptime: duration(status.uptime_s * 1000),
        Keys: count(status.keys),
        Clients: count(status.clients.connected),
        Durability: status.durability,
        Eviction: policy,
        "I/O": status.io,
        ...(status.spill && coldData(status.spill)),
      }),
    ),
    recent.length
      ? h(
          "div",
          { class: "columns" },
          chart("Throughput", recent, { "commands/s": (s) => s.commands_per_s }, { format: compact }),
          chart(
            "Latency",
            recent,
            { p50: (s) => s.p50_ns, p99: (s) => s.p99_ns, "p99.9": (s) => s.p999_ns },
            { format: latency, note: "Execution time" },
          ),
          chart("Hit rate", recent, { "of reads": (s) => s.hit_rate }, { format: percent, max: 1 }),
          chart(
            "Memory",
            recent,
            { used: (s) => s.memory_bytes },
            { format: bytes, isBinary: true, note: max ? `Limit ${bytes(max)} · ${forecast}` : "No limit" },
          ),
          chart(
            "CPU load",
            recent,
            {
              mean: (s) => s.core_load.reduce((sum, load) => sum + load) / s.core_load.length,
              "busiest core": (s) => Math.max(...s.core_load),
            },
            { format: percent, note: plural(status.cores.length, "core") },
          ),
          card(
            "Load per core",
            table(status.cores, {
              Core: (core) => core.core,
              Load: (core) => [
                h("progress", { value: core.utilisation, "aria-label": `Load of core ${core.core}` }),
                percent(core.utilisation),
              ],
              "#Keys": (core) => count(core.keys),
              "#Memory": (core) => bytes(core.memory),
              "#Clients": (core) => count(core.clients),
            }),
          ),
        )
      : placeholder("Collecting metrics", "The first sample appears within ten seconds of startup."),
  ];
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

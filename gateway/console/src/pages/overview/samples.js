// Combines the metrics histories of several nodes.

/**
 * @typedef {Record<"time_ms" | "interval_ms" | "commands_per_s" | "reads" | "memory_bytes", number> & {core_load: number[]}
 *   & Record<"hit_rate" | "p50_ns" | "p99_ns" | "p999_ns", number | null>} Sample
 */

/** A node whose last sample is at most this much older than another's has only not reported yet. */
const LATE_MS = 15_000;

/** @template T @param {T[]} items @param {(item: T) => number} read */
export const sum = (items, read) => items.reduce((total, item) => total + read(item), 0);

/**
 * One sample for each `stepMs`. Within a node, rates and sizes are averaged. Across nodes, they are added.
 * Percentiles cannot be merged, so the highest is shown.
 * @param {Sample[][]} histories Each is oldest first. @param {number} stepMs @returns {Sample[]}
 */
export function combine(histories, stepMs) {
  const ends = histories.flatMap((samples) => samples.at(-1)?.time_ms ?? []);
  const end = Math.min(...ends.filter((time) => time >= Math.max(...ends) - LATE_MS));
  /** @param {Sample} sample */
  const stepOf = ({ time_ms }) => Math.min(Math.ceil(time_ms / stepMs) * stepMs, end);
  const perNode = histories.flatMap((samples) => {
    const reported = samples.filter(({ time_ms }) => time_ms <= end);
    return groups(reported, stepOf).map(([time_ms, parts]) => ({ ...merge(parts), ...average(parts), time_ms }));
  });
  return groups(perNode, (sample) => sample.time_ms).map(([time_ms, parts]) => ({ ...merge(parts), time_ms, interval_ms: stepMs }));
}

/** @param {Sample[]} samples @param {(sample: Sample) => number} timeOf */
function groups(samples, timeOf) {
  /** @type {Map<number, Sample[]>} */
  const all = new Map();
  for (const sample of samples) all.set(timeOf(sample), [...(all.get(timeOf(sample)) ?? []), sample]);
  return [...all].sort(([a], [b]) => a - b);
}

/** @param {Sample[]} parts @returns {Sample} */
function merge(parts) {
  const reads = sum(parts, (part) => part.reads);
  /** @param {"p50_ns" | "p99_ns" | "p999_ns"} name */
  const highest = (name) => Math.max(...parts.map((part) => part[name] ?? 0)) || null;
  return {
    ...parts[0],
    commands_per_s: sum(parts, (part) => part.commands_per_s),
    memory_bytes: sum(parts, (part) => part.memory_bytes),
    core_load: parts.flatMap((part) => part.core_load),
    reads,
    hit_rate: reads ? sum(parts, (part) => part.reads * (part.hit_rate ?? 0)) / reads : null,
    p50_ns: highest("p50_ns"),
    p99_ns: highest("p99_ns"),
    p999_ns: highest("p999_ns"),
  };
}

/** @param {Sample[]} parts Of one node. */
function average(parts) {
  /** @param {(part: Sample) => number} read */
  const mean = (read) => sum(parts, (part) => read(part) * part.interval_ms) / sum(parts, (part) => part.interval_ms);
  return {
    commands_per_s: mean((part) => part.commands_per_s),
    memory_bytes: mean((part) => part.memory_bytes),
    core_load: parts[0].core_load.map((_, core) => mean((part) => part.core_load[core] ?? 0)),
  };
}

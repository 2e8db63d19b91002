// Numbers and times for display.

/** @param {number} value */
export const count = (value) => Math.round(value).toLocaleString("en");

/** @param {number} value @param {string} noun */
export const plural = (value, noun) => `${count(value)} ${noun}${value === 1 ? "" : "s"}`;

/** @param {number} value */
export const compact = (value) => scaled(value, 1000, ["", "k", "M", "G"]);

/** @param {number} value */
export const bytes = (value) => scaled(value, 1024, [" B", " KiB", " MiB", " GiB", " TiB"]);

/** @param {number} ns */
export const latency = (ns) => scaled(ns, 1000, [" ns", " µs", " ms", " s"]);

/** @param {number} fraction */
export const percent = (fraction) => `${Number((fraction * 100).toFixed(1))}%`;

/** @param {number} ms */
export const time = (ms) => new Date(ms).toLocaleTimeString([], { hourCycle: "h23" });

/** @param {number} ms */
export const dateTime = (ms) => new Date(ms).toLocaleString([], { dateStyle: "medium", timeStyle: "medium", hourCycle: "h23" });

/** The two most significant units, such as `3h 20m`. @param {number} ms */
export function duration(ms) {
  if (ms > 0 && ms < 1000) return `${ms}ms`;
  const seconds = Math.round(ms / 1000);
  const parts = [seconds / 86400, (seconds / 3600) % 24, (seconds / 60) % 60, seconds % 60].map(Math.floor);
  const first = parts.findIndex(Boolean);
  return parts.flatMap((part, index) => (part && index <= first + 1 ? part + "dhms"[index] : [])).join(" ") || "0s";
}

/** @param {number} value @param {number} step @param {string[]} units @returns {string} */
function scaled(value, step, [unit, ...larger]) {
  return value >= step && larger.length ? scaled(value / step, step, larger) : Number(value.toPrecision(3)) + unit;
}

// A time series chart. The pointer or the arrow keys select a sample.

import { fill, h, svg } from "./dom.js";
import { time } from "./format.js";

/** @import { Child } from "./dom.js" */

/** Samples that are more intervals apart are not joined. */
const GAP = 1.5;

/**
 * @template {{time_ms: number, interval_ms: number}} T
 * @param {string} title @param {T[]} samples At least one.
 * @param {Record<string, (sample: T) => number | null>} series
 * @param {{format: (value: number) => string, max?: number, isBinary?: boolean, note?: Child}} options
 */
export function chart(title, samples, series, { format, max, isBinary, note }) {
  const last = samples.length - 1;
  const end = samples[last].time_ms;
  const start = Math.min(samples[0].time_ms, end - 60_000);
  const top = max ?? roundUp(Math.max(...Object.values(series).flatMap((read) => samples.map((sample) => read(sample) ?? 0))), isBinary);
  const xs = samples.map((sample) => (100 * (sample.time_ms - start)) / (end - start));

  const lines = Object.values(series).map((read, color) => {
    /** @type {number[][][]} */
    const runs = [];
    samples.forEach((sample, index) => {
      const [value, before] = [read(sample), samples[index - 1]];
      if (value === null) return;
      if (!before || read(before) === null || sample.time_ms - before.time_ms > GAP * sample.interval_ms) runs.push([]);
      runs[runs.length - 1].push([xs[index], 100 - (100 * value) / top]);
    });
    return svg(
      "g",
      { class: `series-${color}` },
      color === 0 && svg("path", { class: "area", d: runs.map((run) => `M${run.join(" ")}V100H${run[0][0]}Z`).join("") }),
      svg("path", { class: "line", d: runs.map((run) => `M${run.join(" ")}h0`).join("") }),
    );
  });
  const cursor = svg("path", { class: "cursor" });
  const attributes = { viewBox: "0 0 100 100", preserveAspectRatio: "none", role: "img", "aria-label": `${title} over time`, tabindex: 0 };
  const plot = svg("svg", attributes, svg("path", { class: "grid", d: "M0 0H100M0 50H100M0 100H100" }), lines, cursor);
  const [legend, caption] = [h("div", { class: "legend" }), h("span", { class: "muted" })];
  let selected = last;

  /** @param {number} index */
  function select(index) {
    selected = Math.max(0, Math.min(last, index));
    cursor.setAttribute("d", selected === last ? "" : `M${xs[selected]} 0V100`);
    fill(caption, selected === last ? note : time(samples[selected].time_ms));
    fill(
      legend,
      Object.entries(series).map(([name, read], color) => {
        const value = read(samples[selected]);
        return h("span", {}, h("strong", {}, value === null ? "–" : format(value)), h("span", { class: `series-${color}` }, name));
      }),
    );
  }

  plot.onpointermove = (event) => select(xs.findLastIndex((x) => x <= (100 * event.offsetX) / plot.clientWidth));
  plot.onpointerleave = plot.onblur = () => select(last);
  plot.onkeydown = ({ key }) => select(selected + Number(key === "ArrowRight") - Number(key === "ArrowLeft"));
  select(last);
  /** @param {string} style @param {string[]} labels */
  const axis = (style, labels) =>
    h(
      "div",
      { class: style },
      labels.map((label) => h("span", {}, label)),
    );
  return h(
    "section",
    { class: "card chart" },
    h("div", { class: "title" }, h("h2", {}, title), caption),
    legend,
    h("div", { class: "plot" }, axis("y", [top, top / 2, 0].map(format)), plot, axis("x", [start, (start + end) / 2, end].map(time))),
  );
}

/** A round upper bound for the axis. @param {number} value */
function roundUp(value, isBinary = false) {
  if (value <= 0) return 1;
  if (isBinary) return 2 ** Math.ceil(Math.log2(value));
  const unit = 10 ** Math.floor(Math.log10(value));
  return Math.ceil((value * 1.05) / unit) * unit;
}

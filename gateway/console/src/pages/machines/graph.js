// Draws a definition. The server computes the layout.

import { ApiError, send } from "../../lib/api.js";
import { h, svg } from "../../lib/dom.js";
import { count } from "../../lib/format.js";
import { panel } from "../../lib/panel.js";
import { here } from "../../lib/router.js";
import { empty, table } from "../../lib/widgets.js";

/** @import { Definition } from "./api.js" */
/** @typedef {{nodes: number[][], edges: number[][][], labels: {text: string, x: number, y: number}[]}} Layout */

const LABEL_CHARS_MAX = 32;
const MARGIN = 20;

/** @param {string} text */
const shorten = (text) => ([...text].length > LABEL_CHARS_MAX ? `${[...text].slice(0, LABEL_CHARS_MAX).join("")}…` : text);

/** @param {Definition} definition @param {() => Promise<Record<string, number>>} [loadCounts] Omitted for a preview. */
export function graph(definition, loadCounts) {
  return panel(
    () => layOut(definition),
    (layout) =>
      loadCounts
        ? panel(loadCounts, (counts) => draw(definition, layout, new Map(Object.entries(counts))), { everyMs: 5000 })
        : draw(definition, layout),
  );
}

/** Parallel transitions share an edge. Returns null for a graph that is too large. @param {Definition} definition @returns {Promise<Layout | null>} */
async function layOut({ states, transitions }) {
  /** @type {Map<string, {from: number, to: number, label: string}>} */
  const edges = new Map();
  for (const transition of transitions) {
    for (const source of [transition.from].flat()) {
      const [from, to] = [states.indexOf(source), states.indexOf(transition.to)];
      const labels = [edges.get(`${from} ${to}`)?.label, transition.event + (transition.guard ? "*" : "")];
      edges.set(`${from} ${to}`, { from, to, label: shorten(labels.filter(Boolean).join(", ")) });
    }
  }
  return send("POST", "/v1/graph-layouts", { json: { nodes: states.map(shorten), edges: [...edges.values()] } }).catch((error) => {
    if (error instanceof ApiError && [400, 413].includes(error.status)) return null;
    throw error;
  });
}

/** @param {Definition} definition @param {Layout | null} layout @param {Map<string, number>} [counts] */
function draw({ states, initial, final = [] }, layout, counts) {
  /** @param {string} state */
  const instances = (state) => count(counts?.get(state) ?? 0);
  if (!layout)
    return [empty("This machine is too large to draw"), counts && table(states, { State: (state) => state, "#Instances": instances })];
  const nodes = layout.nodes.map(([x, y, width, height], index) => {
    const state = states[index];
    const attributes = { class: `state ${state === initial ? "initial" : final.includes(state) ? "final" : ""}` };
    const shapes = [
      svg("rect", { x, y, width, height, rx: 9 }),
      svg("text", { x: x + width / 2, y: y + height / 2 - (counts ? 9 : 0) }, shorten(state)),
      counts && svg("text", { x: x + width / 2, y: y + height / 2 + 10, class: "count" }, instances(state)),
    ];
    if (!counts) return svg("g", attributes, shapes);
    return svg("a", { ...attributes, href: here({ state, cursor: null }) }, shapes);
  });
  const points = [
    ...layout.nodes.flatMap(([x, y, width, height]) => [
      [x, y],
      [x + width, y + height],
    ]),
    ...layout.labels.flatMap(({ x, y, text }) => [-4, 4].map((side) => [x + side * text.length, y])),
    ...layout.edges.flat(),
  ];
  const [[left, width], [top, height]] = [0, 1].map((axis) => {
    const values = points.map((point) => point[axis]);
    const min = Math.min(...values) - MARGIN;
    return [min, Math.max(...values) + MARGIN - min];
  });
  const drawing = svg(
    "svg",
    { class: "graph", viewBox: `${left} ${top} ${width} ${height}`, width, role: "group", "aria-label": "State graph" },
    svg(
      "marker",
      { id: "arrow", viewBox: "0 0 10 10", refX: 9, refY: 5, markerWidth: 6, markerHeight: 6, orient: "auto" },
      svg("path", { d: "M0 0L10 5L0 10z" }),
    ),
    layout.edges.map(([start, ...rest]) => svg("path", { class: "edge", d: `M${start}C${rest.join(" ")}`, "marker-end": "url(#arrow)" })),
    layout.labels.map(({ text, x, y }) => svg("text", { x, y, class: "event" }, text)),
    nodes,
  );
  // Scroll instead of shrinking the text further.
  drawing.style.minWidth = `${width * 0.6}px`;
  return [
    h("div", { class: "scroll", tabindex: 0 }, drawing),
    h("p", { class: "note" }, "Blue: initial state · Dashed: final state · * Guarded", counts && " · Counts include all versions"),
  ];
}

// Shows a value as text, indented JSON or a hex dump.

import { fill, h } from "./dom.js";
import { display, hexDump, indentJson, isJson, isPlain } from "./text.js";
import { block, button } from "./widgets.js";

/** @import { Datum } from "./text.js" */

/** @param {Datum} datum @param {number} offset The position of its first byte in the whole value. */
export function viewer(datum, offset = 0) {
  /** @type {Record<string, () => string>} */
  const views = { Text: () => display(datum), Hex: () => hexDump(datum, offset) };
  if (isJson(datum)) views.JSON = () => indentJson(String(datum));
  const content = h("div");
  const buttons = Object.keys(views).map((name) => button(name, () => show(name), "small"));

  /** @param {string} name */
  function show(name) {
    buttons.forEach((each) => (each.ariaPressed = String(each.textContent === name)));
    content.className = name === "Hex" ? "unwrapped" : "";
    fill(content, block(views[name]()));
  }

  show(views.JSON ? "JSON" : "Text");
  const hint = !isPlain(datum) && h("small", {}, "Text shows unprintable bytes as \\xNN.");
  return h("div", { class: "viewer" }, h("div", { class: "row", role: "group", "aria-label": "View as" }, buttons, hint), content);
}

// This node's settings and where their values come from.

import { get, send } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { prompt } from "../../lib/forms.js";
import { panel } from "../../lib/panel.js";
import { guard } from "../../lib/permissions.js";
import { param } from "../../lib/router.js";
import { badge, button, card, code, empty, muted, picker, search, table } from "../../lib/widgets.js";

/** @typedef {Record<"name" | "value" | "source" | "summary" | "accepts", string> & {is_mutable: boolean}} Setting */

export function settings() {
  const filter = search(
    "filter",
    "Name or description",
    picker("only", "Source", [
      ["", "All settings"],
      ["changed", "Not default"],
    ]),
  );
  return card("Settings of this node", [filter, panel(() => get("/v1/settings"), list, { follows: ["filter", "only"] })]);
}

/** @param {Setting[]} all */
function list(all) {
  const text = param("filter")?.toLowerCase() ?? "";
  const matches = all.filter(
    ({ name, summary, source }) => `${name} ${summary}`.toLowerCase().includes(text) && !(param("only") && source === "default"),
  );
  return table(
    matches,
    {
      Setting: ({ name, summary }) => [h("strong", {}, code(name)), h("p", { class: "muted summary" }, summary)],
      Value: ({ value }) => code(value),
      Source: ({ source }) => (source === "default" ? muted(source) : badge(source, source === "runtime" ? "warn" : "info")),
      Actions: (setting) =>
        setting.is_mutable
          ? guard(
              button("Edit", () => edit(setting), "small"),
              ["CONFIG", "SET", setting.name, ""],
            )
          : muted("Needs restart"),
    },
    empty("No matching settings"),
  );
}

/** @param {Setting} setting */
function edit({ name, value, summary, accepts }) {
  const type = ["requirepass", "masterauth"].includes(name) ? "password" : "text";
  prompt(name, {
    intro: `${summary} The change applies at once; CONFIG REWRITE saves it to the configuration file.`,
    fields: [{ name: "value", label: "Value", type, value, hint: `Takes ${accepts}.` }],
    action: "Apply",
    done: "Setting applied",
    async submit(values) {
      const current = (await get("/v1/settings")).find((/** @type {Setting} */ each) => each.name === name);
      if (current.value !== value) throw new Error("The setting has changed since it was loaded. Reload the page and try again.");
      await send("PATCH", "/v1/config", { json: { [name]: values.value } });
    },
  });
}

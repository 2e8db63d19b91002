// Edits a definition, with validation and a preview while typing. Versions are immutable, so saving adds one.

import { segment, send } from "../../lib/api.js";
import { fill, h } from "../../lib/dom.js";
import { form, notify } from "../../lib/forms.js";
import { panel } from "../../lib/panel.js";
import { navigate, param, scope, url } from "../../lib/router.js";
import { badge, button, card, code, table } from "../../lib/widgets.js";
import { readMachine } from "./api.js";
import { graph } from "./graph.js";

/** @import { Definition } from "./api.js" */
/** @typedef {{severity: string, message: string, path: string, line?: number}} Problem */

const DEBOUNCE_MS = 400;

const TEMPLATE = `states: [open, closed]
initial: open
final: [closed]
transitions:
  - {from: open, event: CLOSE, to: closed}
`;

/** @param {string} [name] Omitted for a new machine. */
export function editor(name) {
  if (!name) return workspace({ name: "", version: 1, text: TEMPLATE });
  /** Loaded once, so that a refresh cannot discard a draft. @type {Parameters<typeof workspace>[0] | undefined} */
  let start;
  return panel(
    async () =>
      (start ??= {
        name,
        version: (await readMachine(name)).version + 1,
        text: format((await readMachine(name, param("version"))).definition),
      }),
    workspace,
  );
}

/** JSON with one transition or timeout per line. @param {Definition} definition */
function format({ states, initial, ...rest }) {
  /** @param {unknown} value */
  const line = (value) => JSON.stringify(value, null, 1).replace(/,\n */g, ", ").replace(/\n */g, "");
  const fields = Object.entries({ states, initial, ...rest }).map(([name, value]) => {
    const isTable = Array.isArray(value) && typeof value[0] === "object";
    return `  "${name}": ${isTable ? `[\n    ${value.map(line).join(",\n    ")}\n  ]` : line(value)}`;
  });
  return `{\n${fields.join(",\n")}\n}\n`;
}

/** @param {{name: string, version: number, text: string}} start */
function workspace({ name, version, text }) {
  const preview = h("div", { "aria-live": "polite" });
  /** @param {string} definition */
  const validate = (definition) =>
    fill(
      preview,
      panel(() => send("POST", "/v1/machine-validations", { query: scope(), json: { definition } }), report),
    );
  const element = form(
    {
      fields: [
        { name: "machine", label: "Name", value: name, required: true, readonly: !!name },
        {
          name: "definition",
          label: "Definition (JSON or YAML)",
          value: text,
          rows: 14,
          hint: "Existing instances stay on their version.",
        },
      ],
      action: `Save as version ${version}`,
      async submit({ machine, definition }) {
        await send("PUT", `/v1/machines/${segment(machine)}/versions/${version}`, { query: scope(), json: { definition } });
        notify("Definition saved");
        location.assign(url("/machines", { machine }));
      },
    },
    button("Cancel", () => navigate({ edit: null })),
  );
  let timer = 0;
  element.oninput = ({ target }) => {
    if (!(target instanceof HTMLTextAreaElement)) return;
    clearTimeout(timer);
    timer = window.setTimeout(() => validate(target.value), DEBOUNCE_MS);
  };
  validate(text);
  return [card("Definition", element), card("Validation", preview)];
}

/** @param {{valid: boolean, problems: Problem[], definition?: Definition}} result */
function report({ valid, problems, definition }) {
  return [
    h("p", { class: "note" }, valid ? badge("Valid", "good") : badge("Invalid", "bad")),
    table(problems, {
      Severity: ({ severity }) => badge(severity, severity === "error" ? "bad" : "warn"),
      Location: ({ path, line }) => [path && code(path), line && ` line ${line}`],
      Problem: ({ message }) => message,
    }),
    valid && definition && graph(definition),
  ];
}

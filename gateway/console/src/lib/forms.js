// Forms, modal dialogs and notifications.

import { fill, h } from "./dom.js";
import { refresh } from "./panel.js";
import { escape, isPlain, unescape } from "./text.js";
import { button, errorMessage } from "./widgets.js";

/** @import { Child } from "./dom.js" */
/** @import { Datum } from "./text.js" */

/**
 * @typedef {object} Field
 * @property {string} name
 * @property {string} label
 * @property {string} [value]
 * @property {string} [hint]
 * @property {string[]} [options] Makes it a drop-down.
 * @property {number} [rows] Makes it a text area.
 * @property {string} [type]
 * @property {number} [min]
 * @property {string} [autocomplete]
 * @property {boolean} [required]
 * @property {boolean} [readonly]
 */

/**
 * @typedef {object} Form
 * @property {string} action The label of the submit button.
 * @property {Child} [intro]
 * @property {Child} [content] Shown between the introduction and the fields.
 * @property {Field[]} [fields]
 * @property {boolean} [isDestructive]
 * @property {(values: Record<string, string>) => Promise<unknown>} submit An error is shown in the form, which keeps its input.
 */

const NOTIFICATION_MS = 4000;
let lastId = 0;

export const notifications = h("div", { class: "notifications", role: "status" });

/** @param {string} text */
export function notify(text) {
  const message = h("p", {}, text);
  fill(notifications, message);
  setTimeout(() => message.remove(), NOTIFICATION_MS);
}

/** @param {Form} spec @param {Child} [cancel] */
export function form({ action, intro, content, fields = [], isDestructive, submit }, cancel) {
  const inputs = fields.map(field);
  const problem = h("div");
  const confirm = h("button", { class: isDestructive ? "primary danger" : "primary" }, action);
  const element = h(
    "form",
    { class: "form" },
    intro && h("p", {}, intro),
    content,
    inputs.map(({ group }) => group),
    problem,
    h("div", { class: "row" }, cancel, confirm),
  );
  element.onsubmit = async (event) => {
    event.preventDefault();
    if (confirm.ariaDisabled) return;
    confirm.ariaDisabled = "true";
    fill(problem);
    try {
      await submit(Object.fromEntries(inputs.map(({ control }) => [control.name, control.value])));
    } catch (error) {
      fill(problem, errorMessage(error));
    }
    confirm.ariaDisabled = null;
  };
  return element;
}

/** @param {Field} spec */
function field({ label, value, hint, options, ...rest }) {
  const id = `field-${++lastId}`;
  const attributes = { id, spellcheck: "false", autocomplete: "off", "aria-describedby": hint && `${id}-hint`, ...rest };
  const control = h(
    options ? "select" : rest.rows ? "textarea" : "input",
    attributes,
    options?.map((option) => h("option", { value: option }, option)),
  );
  if (value !== undefined) control.value = value;
  return {
    control,
    group: h("div", { class: "field" }, h("label", { for: id }, label), control, hint && h("small", { id: `${id}-hint` }, hint)),
  };
}

/** Opens a form in a dialog. On success, announces `done` and reloads the page's data. @param {string} title @param {Form & {done?: string}} spec */
export function prompt(title, spec) {
  /** @param {Record<string, string>} values */
  async function submit(values) {
    await spec.submit(values);
    dialog.close();
    if (spec.done) notify(spec.done);
    refresh();
  }
  const dialog = open(
    title,
    form(
      { ...spec, submit },
      button("Cancel", () => dialog.close()),
    ),
  );
  return dialog;
}

/**
 * A button that asks before it runs a destructive action. Cancel has the initial focus.
 * @param {string} action @param {Child} question @param {() => Promise<unknown>} submit
 */
export function dangerButton(action, question, submit) {
  return button(action, () => prompt(`${action}?`, { action, intro: question, isDestructive: true, submit, done: "Done" }), "small danger");
}

/** @param {string} title @param {Child[]} content */
export function inform(title, ...content) {
  const dialog = open(
    title,
    h(
      "div",
      { class: "form" },
      content,
      h(
        "div",
        { class: "row" },
        button("Close", () => dialog.close()),
      ),
    ),
  );
}

/** @param {string} title @param {Child} content */
function open(title, content) {
  const dialog = h("dialog", { "aria-label": title }, h("h2", {}, title), content);
  dialog.onclose = () => dialog.remove();
  document.body.append(dialog);
  dialog.showModal();
  return dialog;
}

/**
 * Fields that hold arbitrary bytes, followed by a choice of encoding. `read` decodes the submitted values, in order.
 * @param {(Omit<Field, "name" | "value"> & {datum?: Datum})[]} specs
 */
export function dataFields(specs) {
  const isText = specs.every(({ datum = "", rows }) => isPlain(datum) && (rows || !String(datum).includes("\n")));
  const hint = "Escaped reads \\xNN as a byte and \\\\ as a backslash.";
  return {
    fields: [
      ...specs.map(({ datum = "", ...spec }) => ({ ...spec, name: spec.label, value: isText ? String(datum) : escape(datum) })),
      { name: "encoding", label: "Encoding", options: ["Text", "Escaped"], value: isText ? "Text" : "Escaped", hint },
    ],
    /** @param {Record<string, string>} values */
    read: (values) =>
      specs.map(({ label, readonly, datum = "" }) =>
        readonly ? datum : values.encoding === "Text" ? values[label] : unescape(values[label]),
      ),
  };
}

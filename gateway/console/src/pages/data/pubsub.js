// Subscribing to channels, and publishing.

import { command } from "../../lib/api.js";
import { fill, h } from "../../lib/dom.js";
import { feed } from "../../lib/feed.js";
import { bytes, plural, time } from "../../lib/format.js";
import { dataFields, inform, prompt } from "../../lib/forms.js";
import { isGlob, toLiteral, toPattern } from "../../lib/glob.js";
import { replace } from "../../lib/panel.js";
import { guard, guardAny } from "../../lib/permissions.js";
import { escape } from "../../lib/text.js";
import { viewer } from "../../lib/viewer.js";
import { button, card, code, empty, errorMessage, muted, table } from "../../lib/widgets.js";

/** @import { Item } from "../../lib/feed.js" */

const MESSAGES_MAX = 200;
const SECONDS = 3600;

export function pubsub() {
  const input = h("input", { "aria-label": "Channel or pattern", placeholder: "Channel or pattern", value: "*", required: true });
  const toggle = guardAny(h("button", { class: "primary" }, "Subscribe"), "SUBSCRIBE channel", "PSUBSCRIBE *");
  const [form, list] = [h("form", { class: "toolbar" }, input, toggle), h("div", { tabindex: -1 })];
  /** @type {(Item & {received: number})[]} */
  let messages = [];
  let total = 0;

  /** @param {Item[]} items */
  function add(items) {
    const latest = items.slice(-MESSAGES_MAX).map((item) => ({ ...item, received: Date.now() }));
    [messages, total] = [[...latest.reverse(), ...messages].slice(0, MESSAGES_MAX), total + items.length];
    const rows = table(
      messages,
      {
        Received: ({ received }) => time(received),
        Channel: ({ channel }) => code(escape(channel?.data ?? "")),
        Message: ({ data }) => code(escape(data)),
        Actions: (message) => button("View", () => view(message), "small"),
      },
      empty("No messages", `Subscribe to see the latest ${MESSAGES_MAX}. Channels are shared by all namespaces and nodes.`),
    );
    replace(list, [total > 0 && h("p", { class: "note" }, `${plural(total, "message")} received`), rows]);
  }

  function clear() {
    [messages, total] = [[], 0];
    add([]);
  }

  const subscription = feed("/v1/messages", add, (isRunning) => {
    input.readOnly = isRunning;
    fill(toggle, isRunning ? "Unsubscribe" : "Subscribe");
  });
  form.onsubmit = (event) => {
    event.preventDefault();
    try {
      const target = isGlob(input.value) ? { pattern: toPattern(input.value) } : { channel: toLiteral(input.value) };
      subscription.toggle({ ...target, seconds: SECONDS });
    } catch (error) {
      fill(subscription.problem, errorMessage(error));
    }
  };
  clear();
  const actions = [button("Clear", clear, "small"), guard(button("Publish", publish, "small"), "PUBLISH channel message")];
  return card("Messages", [form, subscription.problem, list], subscription.status, actions);
}

/** @param {Item} message */
const view = ({ data, omitted_bytes }) =>
  inform("Message", viewer(data), omitted_bytes > 0 && muted(`${bytes(omitted_bytes)} more not shown`));

function publish() {
  const { fields, read } = dataFields([
    { label: "Channel", required: true },
    { label: "Message", rows: 5 },
  ]);
  prompt("Publish", { fields, action: "Publish", done: "Published", submit: (values) => command("PUBLISH", ...read(values)) });
}

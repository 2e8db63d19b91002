// A stream's consumer groups, their consumers and their pending entries.

import { scopedCommand, toObject } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { count, duration, plural } from "../../lib/format.js";
import { dangerButton, prompt } from "../../lib/forms.js";
import { panel } from "../../lib/panel.js";
import { guard } from "../../lib/permissions.js";
import { navigate, param } from "../../lib/router.js";
import { escape, unescape } from "../../lib/text.js";
import { button, card, code, empty, muted, row, table } from "../../lib/widgets.js";

/** @import { Datum } from "../../lib/text.js" */
/** @typedef {ReturnType<typeof toObject>} Info */
/** @typedef {[id: string, consumer: Datum, idle_ms: number, deliveries: number]} Pending */

const ROWS_MAX = 100;
const POSITION = { name: "id", label: "Last delivered ID", required: true, hint: "0 delivers all entries, and $ only new ones." };

/** @param {Datum} key */
export function consumerGroups(key) {
  async function load() {
    /** @type {Info[]} */
    const groups = (await scopedCommand("XINFO", "GROUPS", key)).map(toObject);
    const selected = groups.find(({ name }) => escape(name) === param("group"));
    if (!selected) return { groups };
    const [consumers, pending] = await Promise.all([
      scopedCommand("XINFO", "CONSUMERS", key, selected.name),
      scopedCommand("XPENDING", key, selected.name, "-", "+", String(ROWS_MAX)),
    ]);
    return { groups, selected, consumers: consumers.map(toObject), pending };
  }
  return panel(load, ({ groups, selected, consumers, pending }) => [
    groupList(key, groups),
    selected &&
      card(["Group ", code(escape(selected.name))], [consumerList(key, selected, consumers), pendingList(key, selected, pending)]),
  ]);
}

/** @param {number} total @param {string} noun */
const truncation = (total, noun) =>
  total > ROWS_MAX && h("p", { class: "note" }, `Showing the first ${ROWS_MAX} of ${count(total)} ${noun}.`);

/** @param {Datum} key @param {Info[]} groups */
function groupList(key, groups) {
  const create = () =>
    prompt("New consumer group", {
      fields: [
        { name: "name", label: "Name", required: true },
        { ...POSITION, value: "$" },
      ],
      action: "Create",
      done: "Group created",
      submit: ({ name, id }) => scopedCommand("XGROUP", "CREATE", key, unescape(name), id),
    });
  const list = table(
    groups.slice(0, ROWS_MAX),
    {
      Group: ({ name }) => code(escape(name)),
      "Last delivered": (group) => code(group["last-delivered-id"]),
      "#Pending": ({ pending }) => count(pending),
      "#Lag": ({ lag }) => (lag === null ? muted("unknown") : count(lag)),
      Actions: ({ name }) => button("Open", () => navigate({ group: escape(name) }), "small"),
    },
    empty("No consumer groups"),
  );
  const action = guard(button("New group", create, "small"), ["XGROUP", "CREATE", key, "group", "$"]);
  return card("Consumer groups", [list, truncation(groups.length, "groups")], action);
}

/** @param {Datum} key @param {Info} group @param {Info[]} consumers */
function consumerList(key, group, consumers) {
  const move = () =>
    prompt("Set position", {
      intro: "The group's consumers skip entries or receive them again.",
      fields: [{ ...POSITION, value: group["last-delivered-id"] }],
      action: "Save",
      done: "Saved",
      submit: ({ id }) => scopedCommand("XGROUP", "SETID", key, group.name, id),
    });
  const destroy = dangerButton("Delete group", [code(escape(group.name)), " will be deleted with its consumers and pending list."], () =>
    scopedCommand("XGROUP", "DESTROY", key, group.name).then(() => navigate({ group: null })),
  );
  /** @param {Info} consumer */
  const remove = ({ name, pending }) =>
    dangerButton("Delete", [code(escape(name)), ` will be deleted, and ${plural(pending, "message")} will no longer be pending.`], () =>
      scopedCommand("XGROUP", "DELCONSUMER", key, group.name, name),
    );
  return [
    h(
      "div",
      { class: "toolbar" },
      guard(button("Set position", move, "small"), ["XGROUP", "SETID", key, "group", "$"]),
      guard(destroy, ["XGROUP", "DESTROY", key, "group"]),
    ),
    table(
      consumers.slice(0, ROWS_MAX),
      {
        Consumer: ({ name }) => code(escape(name)),
        "#Pending": ({ pending }) => count(pending),
        "#Idle": ({ idle }) => duration(idle),
        Actions: (consumer) => guard(remove(consumer), ["XGROUP", "DELCONSUMER", key, "group", "consumer"]),
      },
      empty("No consumers"),
    ),
    truncation(consumers.length, "consumers"),
  ];
}

/** @param {Datum} key @param {Info} group @param {Pending[]} pending */
function pendingList(key, group, pending) {
  /** @param {Pending} entry */
  function actions([id, , idle_ms]) {
    const claim = () =>
      prompt(`Claim ${id}`, {
        fields: [{ name: "consumer", label: "New consumer", required: true }],
        action: "Claim",
        done: "Claimed",
        async submit({ consumer }) {
          // A new delivery resets the idle time.
          const claimed = await scopedCommand("XCLAIM", key, group.name, unescape(consumer), String(idle_ms), id, "JUSTID");
          if (!claimed.length) throw new Error("The entry was acknowledged, deleted or delivered again since it was loaded.");
        },
      });
    const acknowledge = dangerButton("Acknowledge", `Entry ${id} will count as processed.`, () =>
      scopedCommand("XACK", key, group.name, id),
    );
    return row(
      guard(button("Claim", claim, "small"), ["XCLAIM", key, "group", "consumer", "0", "0"]),
      guard(acknowledge, ["XACK", key, "group", "0"]),
    );
  }
  return [
    table(pending, {
      "Pending entry": ([id]) => code(id),
      Consumer: ([, consumer]) => code(escape(consumer)),
      "#Idle": ([, , idle_ms]) => duration(idle_ms),
      "#Deliveries": ([, , , deliveries]) => count(deliveries),
      Actions: actions,
    }),
    truncation(group.pending, "pending entries"),
  ];
}

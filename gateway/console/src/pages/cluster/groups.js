// The groups of a sharded cluster and its partition map.

import { get, send } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { bytes, count, plural } from "../../lib/format.js";
import { dangerButton, inform, prompt } from "../../lib/forms.js";
import { panel } from "../../lib/panel.js";
import { guard } from "../../lib/permissions.js";
import { badge, button, card, code, errorMessage, muted, row, table } from "../../lib/widgets.js";

/**
 * @typedef {{id: number, name: string, state: string, leader: string | null, members: {health: string}[], partitions: number,
 *   keys: number | null, memory_bytes: number | null}} Group
 * @typedef {{partition: number, to: number}} Move
 * @typedef {{own: number, groups: Group[], owners: number[], active: Move[], pending: Move[], planned: number, remaining: number,
 *   error: string | null, is_current: boolean}} Sharding
 */

const SLOTS = 16384;
/** The golden angle, which keeps the hues of any number of groups apart. */
const HUE_STEP = 137.5;

export const groupsPanel = () =>
  panel(
    async () => (await get("/v1/cluster")).sharding && get("/v1/cluster/groups"),
    (map) => map && [groups(map), partitions(map)],
    { everyMs: 2000 },
  );

/** A box with a group's number and color. @param {number} id @param {import("../../lib/dom.js").Attributes} attributes */
function tile(id, attributes = {}) {
  const element = h("span", { class: "group-tile", ...attributes }, id);
  element.style.setProperty("--hue", String(220 + id * HUE_STEP));
  return element;
}

/** @param {Sharding} map */
function groups(map) {
  return card(
    "Groups",
    table(map.groups, {
      Group: ({ id, name }) => [tile(id), " ", code(name), id === map.own && muted(" (this node's)")],
      State: ({ state, leader }) => (leader ? badge(state, state === "serving" ? "good" : "warn") : badge("no leader", "bad")),
      Leader: ({ leader }) => (leader ? code(leader) : muted("–")),
      Reachable: ({ members }) => `${members.filter(({ health }) => health === "alive").length} of ${members.length}`,
      "#Partitions": (group) => count(group.partitions),
      "#Keys": ({ keys }) => (keys === null ? muted("–") : count(keys)),
      "#Memory": ({ memory_bytes }) => (memory_bytes === null ? muted("–") : bytes(memory_bytes)),
      Actions: ({ name }) =>
        map.groups.length > 1 &&
        guard(
          button("Drain", () => plan("Drain", name), "small"),
          "REPLICASET DRAIN group",
        ),
    }),
    guard(
      button("Rebalance", () => plan("Rebalance"), "small"),
      "REPLICASET REBALANCE",
    ),
  );
}

/** @param {Sharding} map */
function partitions(map) {
  const width = SLOTS / map.owners.length;
  const names = new Map(map.groups.map(({ id, name }) => [id, name]));
  const targets = new Map([...map.pending, ...map.active].map(({ partition, to }) => [partition, names.get(to)]));
  const tiles = map.owners.map((owner, partition) => {
    const target = targets.get(partition);
    const slots = `${partition * width}–${(partition + 1) * width - 1}`;
    const title = `Partition ${partition}, slots ${slots}: ${names.get(owner)}${target ? `, moving to ${target}` : ""}`;
    return tile(owner, { title, "data-moving": target !== undefined });
  });
  const label = map.groups.map(({ name, partitions }) => `${name} owns ${plural(partitions, "partition")}`).join(", ");
  const moved = Math.max(map.planned - map.remaining, 0);
  return card(
    "Partition map",
    [
      !map.is_current && errorMessage("The first group does not answer. This is this node's copy of the map."),
      map.error && errorMessage(`The last plan stopped: ${map.error}`),
      h("div", { class: "partition-map", role: "img", "aria-label": label }, tiles),
    ],
    map.remaining > 0 &&
      row(
        h("progress", { value: moved, max: map.planned, "aria-label": "Partitions moved" }),
        `Moved ${moved} of ${map.planned}`,
        guard(
          dangerButton("Stop moving", "Partitions that have moved stay where they are.", () => send("POST", "/v1/cluster/cancel")),
          "REPLICASET CANCEL",
        ),
      ),
  );
}

/** Shows a plan, and starts it once confirmed. @param {string} action @param {string} [drain] */
async function plan(action, drain) {
  try {
    /** @type {{moves: {keys: number, bytes: number}[], warnings: string[]}} */
    const { moves, warnings } = await send("POST", "/v1/cluster/rebalance", { json: { drain, dry_run: true } });
    if (!moves.length && !drain) return inform(action, "The partitions are evenly spread.");
    const size = bytes(moves.reduce((sum, move) => sum + move.bytes, 0));
    prompt(drain ? `Drain ${drain}?` : "Rebalance?", {
      intro: `This moves ${plural(moves.length, "partition")} with about ${size}, while the cluster keeps serving. ${warnings.join(" ")}`,
      action,
      done: "Started",
      submit: () => send("POST", "/v1/cluster/rebalance", { json: { drain } }),
    });
  } catch (error) {
    inform(action, errorMessage(error));
  }
}

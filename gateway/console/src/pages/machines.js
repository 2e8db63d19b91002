// State machines: the list of definitions, and one machine's graph and instances.

import { segment } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { count, dateTime, duration } from "../lib/format.js";
import { inform } from "../lib/forms.js";
import { panel } from "../lib/panel.js";
import { guard } from "../lib/permissions.js";
import { navigate, param, selector, url } from "../lib/router.js";
import { escape } from "../lib/text.js";
import { badge, button, card, code, empty, muted, pager, picker, search, split, table } from "../lib/widgets.js";
import { read, readMachine } from "./machines/api.js";
import { editor } from "./machines/editor.js";
import { graph } from "./machines/graph.js";
import { createInstance, instancePanel } from "./machines/instance.js";

/** @import { Definition, Machine } from "./machines/api.js" */

/** @type {import("../lib/router.js").Page} */
export const page = {
  isNamespaced: true,
  tabs: [{ id: "all", title: "State machines", render }],
};

function render() {
  const [name, isEditing] = [param("machine"), param("edit") !== undefined];
  if (!name && !isEditing) {
    const list = panel(() => read("/v1/machines", { after: param("cursor") }), machineList);
    return card(
      "Definitions",
      list,
      guard(
        button("New machine", () => navigate({ edit: 1, cursor: null }), "small primary"),
        "SM.DEFINE machine 1 {}",
      ),
    );
  }
  return [
    h("nav", { "aria-label": "Breadcrumb" }, h("a", { href: url("/machines") }, "All machines"), muted(" / ", escape(name ?? "New"))),
    isEditing || !name ? editor(name) : panel(() => readMachine(name, param("version")), machineDetails),
  ];
}

/** @param {{items: {machine: string, versions: number[], instances: number}[], has_more: boolean}} page */
function machineList({ items, has_more }) {
  return [
    table(
      items,
      {
        Machine: ({ machine }) => h("a", { href: url("/machines", { machine }) }, code(escape(machine))),
        Versions: ({ machine, versions }) =>
          versions.slice(-20).map((version) => [h("a", { href: url("/machines", { machine, version }) }, badge(`v${version}`)), " "]),
        "#Instances": ({ instances }) => count(instances),
      },
      empty("No state machines", "Choose New machine to define one."),
    ),
    pager("cursor", has_more ? items.at(-1)?.machine : null),
  ];
}

/** @param {Machine} current */
function machineDetails(current) {
  const { machine, version, definition } = current;
  const load = () => read("/v1/instances", { machine, state: param("state"), after: param("cursor"), limit: 25 });
  const states = picker("state", "State", [["", "All states"], ...definition.states.map((state) => [state])]);
  const instances = [search("instance", "Instance ID"), panel(load, instanceList, { everyMs: 5000, follows: ["state", "cursor"] })];
  return [
    card(
      [code(escape(machine)), " ", badge(`v${version}`)],
      graph(definition, async () => (await read(`/v1/machines/${segment(machine)}/counts`)).states),
      button("Transitions", () => inform("Transitions", transitions(definition)), "small"),
      guard(
        button("Edit definition", () => navigate({ edit: 1 }), "small"),
        ["SM.DEFINE", machine, "1", "{}"],
      ),
    ),
    split(
      card(
        "Instances",
        instances,
        states,
        guard(
          button("New instance", () => createInstance(current), "small primary"),
          "SM.CREATE machine ID id",
        ),
      ),
      instancePanel(),
    ),
  ];
}

/** @param {Definition} definition */
function transitions({ transitions, timeouts = [] }) {
  return [
    table(
      transitions,
      {
        From: ({ from }) => [from].flat().join(", "),
        Event: ({ event }) => code(event),
        To: ({ to }) => to,
        Guard: ({ guard }) => guard && code(guard, 1000),
      },
      empty("No transitions"),
    ),
    table(timeouts, { State: ({ state }) => state, Timeout: ({ after }) => duration(after), Event: ({ event }) => code(event) }),
  ];
}

/** @param {{instances: {id: string, state: string, updated_at: number}[], has_more: boolean}} page */
function instanceList({ instances, has_more }) {
  return [
    table(
      instances,
      {
        ID: ({ id }) => selector("instance", id, code(escape(id)), { from: null }),
        State: ({ state }) => badge(state),
        "#Updated": ({ updated_at }) => muted(dateTime(updated_at)),
      },
      empty("No instances"),
    ),
    pager("cursor", has_more ? instances.at(-1)?.id : null),
  ];
}

// One instance: its context, timeline and events.

import { segment, send } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { dateTime } from "../../lib/format.js";
import { dangerButton, prompt } from "../../lib/forms.js";
import { panel } from "../../lib/panel.js";
import { guard } from "../../lib/permissions.js";
import { navigate, param, scope } from "../../lib/router.js";
import { escape, parseExact } from "../../lib/text.js";
import { badge, block, button, card, code, empty, facts, muted, pager, placeholder, row } from "../../lib/widgets.js";
import { read, readMachine } from "./api.js";

/** @import { Definition, Machine } from "./api.js" */
/**
 * @typedef {{id: string, machine: string, version: number, state: string, ctx: unknown, last_wal_offset: number, timeout_at?: number}} Instance
 * @typedef {{type: string, version: number, event?: string, initial_state?: string, from_state?: string, to_state?: string,
 *   payload?: unknown, timeout?: boolean}} Change
 * @typedef {{records: {time: number, entry: Change}[], has_more: boolean, next_offset: number}} Timeline
 */

export function instancePanel() {
  async function load() {
    const id = param("instance");
    if (!id) return null;
    const path = `/v1/instances/${segment(id)}`;
    const [instance, timeline] = await Promise.all([read(path), read(`${path}/history`, { from_offset: param("from"), limit: 50 })]);
    return { instance, timeline, definition: (await readMachine(instance.machine, instance.version)).definition };
  }
  return panel(
    load,
    (data) => (data ? details(data) : placeholder("No instance selected", "Select an instance to see its timeline and apply events.")),
    { everyMs: 5000, follows: ["instance", "from"] },
  );
}

/** @param {{instance: Instance, timeline: Timeline, definition: Definition}} data */
function details({ instance, timeline, definition }) {
  const { id, state, timeout_at } = instance;
  const events = [...new Set(definition.transitions.filter(({ from }) => [from].flat().includes(state)).map(({ event }) => event))];
  const summary = facts({
    State: badge(state, "info"),
    Machine: `${instance.machine} v${instance.version}`,
    "Times out": timeout_at && dateTime(timeout_at),
  });
  return [
    card(
      code(escape(id)),
      [summary, block(JSON.stringify(instance.ctx, null, 2))],
      events.length > 0 &&
        guard(
          button("Apply event", () => applyEvent(instance, events), "small primary"),
          ["SM.APPLY", id, "event"],
        ),
      guard(
        dangerButton("Delete instance", [code(escape(id)), " will be deleted."], async () => {
          await send("DELETE", `/v1/instances/${segment(id)}`, { query: scope() });
          navigate({ instance: null, from: null });
        }),
        ["SM.DELETE", id],
      ),
    ),
    card("Timeline", [
      timeline.records.length ? h("ol", { class: "timeline" }, timeline.records.map(step)) : empty("No retained history"),
      pager("from", timeline.has_more ? timeline.next_offset : null),
    ]),
  ];
}

/** @param {Timeline["records"][number]} record */
function step({ time, entry }) {
  const title =
    entry.event ??
    { create_instance: "Created", migrate_instance: `Migrated to v${entry.version}`, delete_instance: "Deleted" }[entry.type];
  const [state, payload] = [entry.to_state ?? entry.initial_state, JSON.stringify(entry.payload ?? {})];
  const summary = row(
    h("strong", {}, title),
    entry.from_state && [badge(entry.from_state), "→"],
    state && badge(state),
    entry.timeout && badge("timeout", "warn"),
  );
  return h("li", {}, h("div", { class: "title" }, summary, muted(dateTime(time))), payload !== "{}" && muted(code(payload, 500)));
}

/** Fails if the instance has changed since it was loaded. @param {Instance} instance @param {string[]} options */
function applyEvent({ id, last_wal_offset }, options) {
  prompt("Apply event", {
    fields: [
      { name: "event", label: "Event", options },
      { name: "payload", label: "Payload (JSON)", value: "{}", rows: 6 },
    ],
    action: "Apply",
    done: "Event applied",
    submit: ({ event, payload }) =>
      send("POST", `/v1/instances/${segment(id)}/events`, {
        query: scope(),
        json: { event, payload: parseExact(payload || "{}"), expected_wal_offset: last_wal_offset },
      }),
  });
}

/** @param {Machine} machine */
export function createInstance({ machine, version }) {
  prompt("New instance", {
    fields: [
      { name: "id", label: "ID", hint: "Leave empty to generate one." },
      { name: "context", label: "Context (JSON)", value: "{}", rows: 6 },
    ],
    action: "Create",
    done: "Instance created",
    async submit({ id, context }) {
      const json = { machine, version, instance_id: id || undefined, initial_ctx: parseExact(context || "{}") };
      navigate({ instance: (await send("POST", "/v1/instances", { query: scope(), json })).instance_id, from: null });
    },
  });
}

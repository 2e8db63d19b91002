// Versioned keys with their history, a live watch, leases and locks.

import { ApiError, events, get, request, segment, send } from "../lib/api.js";
import { fill, h } from "../lib/dom.js";
import { duration, time } from "../lib/format.js";
import { dangerButton, dataFields, inform, prompt } from "../lib/forms.js";
import { panel, refresh } from "../lib/panel.js";
import { guard } from "../lib/permissions.js";
import { navigate, param, scope, selector, url } from "../lib/router.js";
import { bytesOf, escape, unescape } from "../lib/text.js";
import { viewer } from "../lib/viewer.js";
import { badge, button, card, code, empty, errorMessage, facts, muted, pager, placeholder, search, split, table } from "../lib/widgets.js";

/** @import { Datum } from "../lib/text.js" */
/**
 * @typedef {{key: Datum, value: Datum, create_revision: number, mod_revision: number, version: number, lease?: string}} Entry
 * @typedef {{id: string, ttl_ms: number, remaining_ms: number}} Lease
 * @typedef {{name: Datum, claims: {lease: string, token: number, value: Datum}[]}} Lock
 */

const EVENTS_MAX = 200;
const REDRAW_MS = 250;
const POLL_MS = 3000;

/** @type {import("../lib/router.js").Page} */
export const page = {
  isNamespaced: true,
  tabs: [
    { id: "keys", title: "Versioned keys", render: keys },
    { id: "watch", title: "Watch", render: watch },
    { id: "leases", title: "Leases", render: leases },
    { id: "locks", title: "Locks and elections", render: locks },
  ],
};

const selection = () => ({ ...scope(), prefix: unescape(param("prefix") ?? ""), cursor: param("cursor") });

/** @param {Datum} key */
const keyLink = (key) => h("a", { href: url("/coordination/keys", { key: escape(key) }) }, code(escape(key)));

/** @param {string} [lease] */
const leaseLink = (lease) => (lease ? h("a", { href: url("/coordination/leases", { lease }) }, code(lease)) : muted("–"));

function keys() {
  /** @param {{entries: Entry[], cursor?: string}} page */
  const list = ({ entries, cursor }) => [
    table(
      entries,
      {
        Key: ({ key }) => selector("key", escape(key), code(escape(key)), { from: null }),
        "#Revision": (entry) => entry.mod_revision,
      },
      empty("No versioned keys", "Change the filter or create a key."),
    ),
    pager("cursor", cursor),
  ];
  const content = [
    search("prefix", "Key prefix"),
    panel(() => get("/v1/kv", { ...selection(), keys_only: true }), list, { follows: ["prefix", "cursor"] }),
  ];
  return split(
    card(
      "Keys",
      content,
      button("Refresh", refresh, "small"),
      guard(
        button("New key", () => put(), "small primary"),
        "KV.PUT key value",
      ),
    ),
    panel(loadKey, (key) => (key ? keyDetails(key) : placeholder("No key selected", "Select a key to see its history.")), {
      follows: ["key", "from"],
    }),
  );
}

async function loadKey() {
  const name = param("key");
  if (!name) return null;
  const key = unescape(name);
  const [now, history] = await Promise.all([
    get("/v1/kv", { ...scope(), key }),
    get(`/v1/history/${segment(key)}`, { ...scope(), from: param("from"), limit: 50 }),
  ]);
  return { name, current: now.entries[0], ...history };
}

/** @param {{name: string, current?: Entry, entries: Entry[], next?: number}} key */
function keyDetails({ name, current, entries, next }) {
  const history = table(
    entries,
    {
      Revision: (entry) => entry.mod_revision,
      Version: (entry) => entry.version || badge("deleted", "bad"),
      Value: (entry) => code(escape(entry.value)),
      Actions: (entry) => button("View", () => inform(`Revision ${entry.mod_revision}`, viewer(entry.value)), "small"),
    },
    empty("No retained versions"),
  );
  return [
    current
      ? card(
          code(name),
          [
            facts({
              Version: current.version,
              "Created at revision": current.create_revision,
              "Changed at revision": current.mod_revision,
              Lease: leaseLink(current.lease),
            }),
            viewer(current.value),
          ],
          guard(
            button("Edit", () => put(current), "small"),
            ["KV.PUT", current.key, ""],
          ),
          guard(
            dangerButton("Delete key", [code(name), " will be deleted. Its history remains until compaction."], () =>
              send("DELETE", `/v1/kv/${segment(current.key)}`, { query: { ...scope(), if_revision: current.mod_revision } }),
            ),
            ["KV.DEL", current.key],
          ),
        )
      : card(code(name), empty("This key does not exist now")),
    card("History", [history, pager("from", next)]),
  ];
}

/** Fails if the key has changed since it was loaded. @param {Entry} [entry] */
function put(entry) {
  const { fields, read } = dataFields([
    { label: "Key", datum: entry?.key, readonly: !!entry, required: true },
    { label: "Value", datum: entry?.value, rows: 8 },
  ]);
  prompt(entry ? "Edit" : "New key", {
    fields,
    action: "Save",
    done: "Saved",
    async submit(values) {
      const [key, value] = read(values);
      await send("PUT", `/v1/kv/${segment(key)}`, {
        query: { ...scope(), if_revision: entry?.mod_revision ?? 0, lease: entry?.lease },
        body: bytesOf(value),
      });
      navigate({ key: escape(key), from: null });
    },
  });
}

/** After a lost connection, the watch resumes at the next revision. */
function watch() {
  const [state, list] = [h("span", { role: "status" }, badge("Connecting")), h("div")];
  const stop = new AbortController();
  /** @type {{received: number, revision: number, type: string, key: Datum, value: Node}[]} */
  let changes = [];
  let [from, isDirty, isPaused] = [0, true, false];
  const pause = button(
    "Pause",
    () => {
      isPaused = !isPaused;
      fill(pause, isPaused ? "Resume" : "Pause");
    },
    "small",
  );

  const timer = setInterval(() => {
    if (!list.isConnected) return stop.abort();
    if (!isDirty || isPaused) return;
    isDirty = false;
    fill(
      list,
      table(
        changes,
        {
          Received: (change) => time(change.received),
          Revision: (change) => change.revision,
          Event: ({ type }) => badge(type, type === "put" ? "good" : "bad"),
          Key: (change) => keyLink(change.key),
          Value: (change) => change.type === "put" && change.value,
        },
        empty("Waiting for changes", `The latest ${EVENTS_MAX} writes and deletions appear here as they commit.`),
      ),
    );
  }, REDRAW_MS);
  stop.signal.onabort = () => clearInterval(timer);

  async function follow() {
    try {
      const response = await request("GET", "/v1/watch", { query: { ...selection(), from }, signal: stop.signal });
      for await (const { revision, events: batch = [] } of events(response)) {
        if (state.textContent !== "Live") fill(state, badge("Live", "good"));
        from = revision + 1;
        for (const { type, entry } of batch.slice(-EVENTS_MAX)) {
          changes = [{ received: Date.now(), revision, type, key: entry.key, value: code(escape(entry.value)) }, ...changes].slice(
            0,
            EVENTS_MAX,
          );
          isDirty = true;
        }
      }
    } catch (error) {
      // A stream that breaks throws a TypeError.
      if (!(error instanceof ApiError ? error.status === 0 || error.status >= 500 : error instanceof TypeError)) {
        fill(state, badge("Stopped", "bad"));
        list.before(errorMessage(error));
        stop.abort();
      }
    }
    if (stop.signal.aborted) return;
    fill(state, badge("Reconnecting", "warn"));
    setTimeout(follow, POLL_MS);
  }

  queueMicrotask(follow);
  return card("Changes", [search("prefix", "Key prefix"), list], state, pause);
}

function leases() {
  /** @param {{leases: Lease[], cursor?: string}} page */
  const list = (page) => [
    table(
      page.leases,
      {
        Lease: ({ id }) => selector("lease", id, code(id)),
        "#TTL": (lease) => duration(lease.ttl_ms),
        "#Remaining": (lease) => duration(lease.remaining_ms),
      },
      empty("No leases", "Clients create them with ", code("LEASE.GRANT"), "."),
    ),
    pager("cursor", page.cursor),
  ];
  /** @param {Lease & {keys: Datum[]}} lease */
  const details = ({ id, keys }) =>
    card(
      `Lease ${id}`,
      table(keys, { "Attached key": keyLink }, empty("No attached keys")),
      guard(
        dangerButton("Revoke", `The keys of lease ${id} will be deleted and its locks released.`, async () => {
          await send("DELETE", `/v1/leases/${id}`, { query: scope() });
          navigate({ lease: null });
        }),
        "LEASE.REVOKE 1",
      ),
    );
  const load = async (id = param("lease")) => id && get(`/v1/leases/${segment(id)}`, scope());
  return split(
    card(
      "Leases",
      panel(() => get("/v1/leases", { ...scope(), cursor: param("cursor") }), list, { everyMs: POLL_MS, follows: ["cursor"] }),
    ),
    panel(load, (lease) => (lease ? details(lease) : placeholder("No lease selected", "Select a lease to see its keys.")), {
      follows: ["lease"],
    }),
  );
}

function locks() {
  /** @param {{locks: Lock[], cursor?: string}} page */
  const list = (page) => [
    table(
      page.locks,
      {
        Name: ({ name }) => code(escape(name)),
        "Holder's lease": ({ claims }) => leaseLink(claims[0].lease),
        Value: ({ claims }) => code(escape(claims[0].value)),
        "#Fencing token": ({ claims }) => claims[0].token,
        "#Waiting": ({ claims }) => claims.length - 1,
        Actions: ({ name, claims: [{ lease }] }) =>
          guard(
            dangerButton("Release", [code(escape(name)), " passes to the next waiter, although its holder may still be working."], () =>
              send("DELETE", `/v1/locks/${segment(name)}`, { query: { ...scope(), lease } }),
            ),
            ["LOCK.RELEASE", name, lease],
          ),
      },
      page.cursor ? empty("No locks so far", "Choose Next to scan more keys.") : empty("No locks are held"),
    ),
    pager("cursor", page.cursor),
  ];
  return card(
    "Holders",
    [search("prefix", "Name prefix"), panel(() => get("/v1/locks", selection()), list, { follows: ["prefix", "cursor"] })],
    button("Refresh", refresh, "small"),
  );
}

// Search indexes: their schemas, backfill progress and queries.

import { get, scopedCommand, segment, send } from "../lib/api.js";
import { h } from "../lib/dom.js";
import { bytes, count, percent, plural } from "../lib/format.js";
import { dangerButton, prompt } from "../lib/forms.js";
import { panel } from "../lib/panel.js";
import { guard } from "../lib/permissions.js";
import { navigate, param, scope, selector, url } from "../lib/router.js";
import { escape, splitArgs, unescape } from "../lib/text.js";
import { badge, button, card, code, empty, facts, muted, pager, picker, placeholder, search, split, table } from "../lib/widgets.js";

/** @import { Datum } from "../lib/text.js" */
/** @typedef {{name: string, type: string}} Field */
/** @typedef {{key: Datum, fields: Record<string, Datum>}} Match */

const PAGE_SIZE = 25;
const FIELDS_HINT = "One per line, such as color TAG or title TEXT. Paths, such as $.price AS price NUMERIC, index JSON documents.";
const NEW_QUERY = { query: null, sort: null, cursor: null };

/** @type {Record<string, string>} */
const EXAMPLES = { TAG: ":{a | b*}", TEXT: ":(word prefix*)", NUMERIC: ":[1 100]", GEO: ":[2.35 48.85 10 km]" };

/** @type {import("../lib/router.js").Page} */
export const page = {
  isNamespaced: true,
  tabs: [{ id: "indexes", title: "Indexes", render: browser }],
};

function browser() {
  const list = panel(() => get("/v1/indexes", scope()), indexList, { everyMs: 5000 });
  return split(
    card("Indexes", list, guard(button("New index", createIndex, "small primary"), "FT.CREATE name SCHEMA field TAG")),
    panel(loadSelected, details, { follows: ["index"] }),
  );
}

/** @param {{indexes: string[]}} reply */
function indexList({ indexes }) {
  const hint = empty("No indexes", "Create one to find hashes or JSON documents by their fields.");
  return table(indexes, { Name: (name) => selector("index", name, code(escape(name)), NEW_QUERY) }, hint);
}

async function loadSelected() {
  const name = param("index");
  if (name === undefined) return null;
  const path = `/v1/indexes/${segment(name)}`;
  return { name, path, fields: /** @type {Field[]} */ ((await get(path, scope())).fields) };
}

/** @param {Awaited<ReturnType<typeof loadSelected>>} selected */
function details(selected) {
  if (!selected) return placeholder("No index selected", "Select an index to query it.");
  const { name, path, fields } = selected;
  const status = panel(() => get(path, scope()), statistics, { everyMs: 2000 });
  const schema = table(fields, {
    Field: (field) => code(escape(field.name)),
    Type: ({ type }) => badge(type),
    Example: (field) => (EXAMPLES[field.type] ? code(`@${field.name}${EXAMPLES[field.type]}`) : muted("Query it through the API")),
  });
  const drop = guard(
    dangerButton("Drop index", ["Drop ", code(escape(name)), "? Its documents are kept."], async () => {
      await scopedCommand("FT.DROPINDEX", name);
      navigate({ ...NEW_QUERY, index: null });
    }),
    ["FT.DROPINDEX", name],
  );
  const columns = fields.filter(({ type }) => type !== "VECTOR").map((field) => field.name);
  return [card(escape(name), [status, schema], drop), queryCard(path, columns)];
}

/** @param {{prefixes: Datum[], documents: number, memory_bytes: number, progress: number, pending_vectors: number, failures: number}} index */
function statistics({ prefixes, documents, memory_bytes, progress, pending_vectors, failures }) {
  return facts({
    State: progress < 1 ? badge(`Building: ${percent(progress)}`, "warn") : badge("Ready", "good"),
    Keys: code(prefixes.map((prefix) => `${escape(prefix)}*`).join(", ")),
    Documents: count(documents),
    Memory: bytes(memory_bytes),
    "Pending vectors": pending_vectors ? count(pending_vectors) : undefined,
    "Indexing failures": failures ? badge(count(failures), "bad") : undefined,
  });
}

/** @param {string} path @param {string[]} fields */
function queryCard(path, fields) {
  async function load() {
    const [sort, offset] = [param("sort"), Number(param("cursor") ?? 0)];
    const json = { query: param("query") ?? "*", fields, offset, limit: PAGE_SIZE, sort_by: sort?.slice(1), descending: sort?.[0] === "-" };
    return { offset, fields, ...(await send("POST", `${path}/search`, { query: scope(), json })) };
  }
  const orders = fields.flatMap((name) => [
    [`+${name}`, `${name}, ascending`],
    [`-${name}`, `${name}, descending`],
  ]);
  const controls = search("query", "Query", picker("sort", "Order", [["", "By relevance or key"], ...orders]));
  return card("Matches", [controls, panel(load, results, { follows: ["query", "sort", "cursor"] })]);
}

/** @param {{total: number, documents: Match[], offset: number, fields: string[]}} page */
function results({ total, documents, offset, fields }) {
  /** @type {Record<string, (match: Match) => Node>} */
  const columns = { Key: ({ key }) => h("a", { href: url("/data/keys", { key: escape(key) }) }, code(escape(key))) };
  for (const name of fields) {
    columns[`@${name}`] = (match) => (Object.hasOwn(match.fields, name) ? code(escape(match.fields[name]), 60) : muted("–"));
  }
  return [
    facts({ Found: plural(total, "document") }),
    table(documents, columns, empty("No matches", "A space means and, | means or, and - means not.")),
    pager("cursor", offset + PAGE_SIZE < total ? offset + PAGE_SIZE : null),
  ];
}

function createIndex() {
  prompt("New index", {
    action: "Create",
    done: "Index created",
    fields: [
      { name: "name", label: "Name", required: true },
      { name: "prefix", label: "Key prefix", hint: "Leave it empty to index all keys." },
      { name: "schema", label: "Fields", rows: 5, required: true, hint: FIELDS_HINT },
    ],
    async submit({ name, prefix, schema }) {
      const type = /^\s*["']?\$[.[]/.test(schema) ? "JSON" : "HASH";
      await scopedCommand("FT.CREATE", name, "ON", type, "PREFIX", "1", unescape(prefix), "SCHEMA", ...splitArgs(schema));
      navigate({ ...NEW_QUERY, index: name });
    },
  });
}

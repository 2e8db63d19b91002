// Tables and views with their columns, indexes and constraints.

import { h } from "../../lib/dom.js";
import { bytes, count } from "../../lib/format.js";
import { refresh } from "../../lib/panel.js";
import { param, selector } from "../../lib/router.js";
import { badge, block, button, card, code, empty, facts, muted, placeholder, search, split, table } from "../../lib/widgets.js";
import { inspect, sqlPanel } from "./api.js";

/** @import { Row } from "./api.js" */

const ROWS_MAX = 1000;

/** @param {string} condition */
const relations = (condition) => `SELECT c.oid, quote_ident(nspname) || '.' || quote_ident(relname) AS name,
    CASE relkind WHEN 'v' THEN 'view' WHEN 'm' THEN 'materialized view' WHEN 'p' THEN 'partitioned table' ELSE 'table' END AS kind,
    reltuples, pg_table_size(c.oid) AS size, pg_get_userbyid(relowner) AS owner
  FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
  WHERE relkind IN ('r', 'p', 'v', 'm') AND nspname NOT IN ('pg_catalog', 'information_schema') AND ${condition} ORDER BY name`;

export const RELATIONS = relations("true");

export function tables() {
  const text = () => (param("filter") ?? "").replace(/['\\]/g, "$&$&");
  const load = () => inspect([relations(`strpos(lower(nspname || '.' || relname), lower(E'${text()}')) > 0`)]);
  /** @param {Row[][]} results */
  const list = ([all]) => [
    table(
      all,
      { Name: ({ oid, name }) => selector("table", oid, code(name)), Type: ({ kind }) => muted(kind) },
      empty("No tables", "Change the filter, or create one with CREATE TABLE."),
    ),
    all.length === ROWS_MAX && h("p", { class: "note" }, `Only the first ${count(ROWS_MAX)} are listed.`),
  ];
  return split(
    card("Tables and views", [search("filter", "Name"), sqlPanel(load, list, ["filter"])], button("Refresh", refresh, "small")),
    sqlPanel(describe, details, ["table"]),
  );
}

async function describe() {
  const oid = param("table") ?? "";
  if (!/^\d+$/.test(oid)) return [[]];
  return inspect([
    relations(`c.oid = ${oid}`),
    `SELECT attname, format_type(atttypid, atttypmod) AS type, attnotnull, attidentity, pg_get_expr(adbin, adrelid) AS fallback
      FROM pg_attribute LEFT JOIN pg_attrdef ON adrelid = attrelid AND adnum = attnum
      WHERE attrelid = ${oid} AND attnum > 0 AND NOT attisdropped ORDER BY attnum`,
    `SELECT relname, indisprimary, indisunique, indisvalid, pg_get_indexdef(indexrelid) AS definition
      FROM pg_index JOIN pg_class ON pg_class.oid = indexrelid WHERE indrelid = ${oid} ORDER BY indisprimary DESC, relname`,
    `SELECT conname, pg_get_constraintdef(oid) AS definition FROM pg_constraint WHERE conrelid = ${oid} ORDER BY conname`,
    `SELECT pg_get_viewdef(oid) AS definition FROM pg_class WHERE oid = ${oid} AND relkind IN ('v', 'm')`,
  ]);
}

/** @param {Row[][]} results */
function details([[relation], columns, indexes, constraints, views]) {
  if (!relation) return placeholder("No table selected", "Select a table to see its columns and indexes.");
  const isAnalyzed = relation.kind !== "view" && Number(relation.reltuples) >= 0;
  const summary = facts({
    Type: badge(relation.kind, "info"),
    Owner: relation.owner,
    "Rows at last ANALYZE": isAnalyzed ? count(Number(relation.reltuples)) : undefined,
    Size: isAnalyzed && relation.size ? bytes(Number(relation.size)) : undefined,
  });
  const columnList = table(columns, {
    Column: ({ attname }) => code(attname),
    Type: ({ type }) => type,
    Nullable: ({ attnotnull }) => (attnotnull === "t" ? "No" : muted("Yes")),
    Default: ({ fallback, attidentity }) => (attidentity ? "Identity" : fallback ? code(fallback) : muted("–")),
  });
  const indexList = table(indexes, {
    Index: ({ relname }) => code(relname),
    Kind: ({ indisprimary, indisunique, indisvalid }) =>
      indisvalid !== "t" ? badge("not valid", "warn") : indisprimary === "t" ? badge("primary") : indisunique === "t" && badge("unique"),
    Definition: ({ definition }) => code(definition.replace(/^.*? USING /s, ""), 500),
  });
  const constraintList = table(constraints, { Constraint: ({ conname }) => code(conname), Definition: (row) => code(row.definition, 500) });
  return [
    card(code(relation.name), [summary, columnList]),
    indexList && card("Indexes", indexList),
    constraintList && card("Constraints", constraintList),
    views.map(({ definition }) => card("Definition", block(definition))),
  ];
}

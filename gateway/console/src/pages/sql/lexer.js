// Just enough of PostgreSQL's lexical rules to find statements, keywords and parameters outside of strings and comments.

const NAME = String.raw`[A-Za-z_\x80-\uffff][\w\x80-\uffff]*`;
const TOKEN = new RegExp(
  [
    String.raw`--[^\n\r]*|/\*`,
    String.raw`[eE]'(?:[^'\\]|\\[^]|'')*'?|'[^']*'?|"[^"]*"?`,
    String.raw`(\$(?:${NAME})?\$)[^]*?(?:\1|$)`,
    String.raw`\$\d+|${NAME}[\w$\x80-\uffff]*|\S`,
  ].join("|"),
  "g",
);

/** Keywords that remove or overwrite data, end sessions, or run code that may. */
const DESTRUCTIVE =
  /\b(DROP|TRUNCATE|DELETE|UPDATE|MERGE|ALTER|REVOKE|REASSIGN|OR REPLACE|PG_(?:TERMINATE|CANCEL)_BACKEND)\b|^(DO|CALL|EXECUTE)\b/;

/** Statements and clauses that only mention those keywords. */
const HARMLESS = /^(GRANT|CREATE (CONSTRAINT )?(TRIGGER|POLICY))\b.*|\b(ON|FOR|FOR NO KEY) (DELETE|UPDATE)\b|\bON COMMIT (DROP|DELETE)\b/g;

/** The tokens other than comments. @param {string} sql */
function tokenize(sql) {
  const tokens = [];
  TOKEN.lastIndex = 0;
  for (let match; (match = TOKEN.exec(sql));) {
    if (match[0] === "/*") TOKEN.lastIndex = commentEnd(sql, TOKEN.lastIndex);
    else if (!match[0].startsWith("--")) tokens.push({ text: match[0], start: match.index, end: TOKEN.lastIndex });
  }
  return tokens;
}

/** Block comments nest. @param {string} sql @param {number} start */
function commentEnd(sql, start) {
  let depth = 1;
  for (const { 0: mark, index } of sql.slice(start).matchAll(/\/\*|\*\//g)) {
    depth += mark === "/*" ? 1 : -1;
    if (!depth) return start + index + 2;
  }
  return sql.length;
}

/** Each statement's text, and its tokens in upper case with `?` for what is quoted. @param {string} sql */
export function statements(sql) {
  /** @type {ReturnType<typeof tokenize>[]} */
  const all = [[]];
  for (const token of tokenize(sql)) {
    if (token.text === ";") all.push([]);
    else all[all.length - 1].push(token);
  }
  return all
    .filter((tokens) => tokens.length)
    .map((tokens) => ({
      text: sql.slice(tokens[0].start, tokens[tokens.length - 1].end),
      outline: tokens.map(({ text }) => (/['"$]/.test(text) ? "?" : text.toUpperCase())).join(" "),
    }));
}

/** The statements that should be confirmed. @param {string} sql */
export function destructiveStatements(sql) {
  /** @param {string} outline */
  const runs = (outline) => !outline.startsWith("EXPLAIN ") || /\bANALY[SZ]E\b/.test(outline);
  const found = statements(sql).filter(({ outline }) => runs(outline) && DESTRUCTIVE.test(outline.replace(HARMLESS, "")));
  return found.map(({ text }) => text);
}

/** @param {string} sql */
const parameterTokens = (sql) => tokenize(sql).filter(({ text }) => /^\$\d+$/.test(text));

/** The distinct placeholders, such as `$1`. @param {string} sql */
export const parameters = (sql) => [...new Set(parameterTokens(sql).map(({ text }) => text))];

/** @param {string} sql @param {Record<string, string>} values SQL text for each placeholder. */
export const substitute = (sql, values) =>
  parameterTokens(sql).reduceRight((result, { text, start, end }) => result.slice(0, start) + values[text] + result.slice(end), sql);

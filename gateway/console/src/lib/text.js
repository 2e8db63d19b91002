// Lossless conversion between bytes and visible text, and parsing of command lines.

/** @typedef {string | {base64: string}} Datum A key or value in the HTTP API. */
/** @typedef {{data: Datum, omitted_bytes: number}} Excerpt The start of a long one. */

/** Control and formatting characters, which are invisible or reorder the text around them. */
const HIDDEN = /[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu;

const INDENT_MAX = 32;

/** @type {Record<string, string>} */
const ESCAPES = { n: "\n", r: "\r", t: "\t", "\\": "\\", '"': '"' };

/** @param {string} text */
export const utf8 = (text) => new TextEncoder().encode(text);

/** @param {Iterable<number>} bytes */
export const base64 = (bytes) => btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(""));

/** @param {Datum} datum */
export const bytesOf = (datum) =>
  typeof datum === "string" ? utf8(datum) : Uint8Array.from(atob(datum.base64), (char) => char.charCodeAt(0));

/** @param {string} prefix @param {Iterable<number>} bytes */
const hex = (prefix, bytes) => Array.from(bytes, (byte) => prefix + byte.toString(16).padStart(2, "0")).join("");

/** @param {Datum} datum */
export const percentEncode = (datum) => (typeof datum === "string" ? encodeURIComponent(datum) : hex("%", bytesOf(datum)));

/** Whether a text area can show and return the value unchanged. @param {Datum} datum */
export const isPlain = (datum) => typeof datum === "string" && datum.replace(/[\n\t]/g, "").search(HIDDEN) < 0;

/** The value itself if it is plain text, and otherwise its escaped form. @param {Datum} datum */
export const display = (datum) => (isPlain(datum) ? String(datum) : escape(datum));

/** One line of text, with `\xNN` for each unprintable byte and `\\` for a backslash. @param {Datum} datum */
export function escape(datum) {
  if (typeof datum === "string") return datum.replaceAll("\\", "\\\\").replace(HIDDEN, (char) => hex("\\x", utf8(char)));
  return atob(datum.base64)
    .replaceAll("\\", "\\\\")
    .replace(/[^ -~]/g, (char) => hex("\\x", [char.charCodeAt(0)]));
}

/** The inverse of `escape`. @param {string} text @returns {Datum} */
export function unescape(text) {
  const bytes = text.split(/(\\x[0-9a-fA-F]{2}|\\.?)/su).flatMap((part, index) => {
    if (index % 2 === 0) return [...utf8(part)];
    if (part.length === 4) return [parseInt(part.slice(2), 16)];
    if (part[1] in ESCAPES) return [ESCAPES[part[1]].charCodeAt(0)];
    throw new Error(`Invalid escape ${part}. Use \\xNN for a byte and \\\\ for a backslash.`);
  });
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(Uint8Array.from(bytes));
  } catch {
    return { base64: base64(bytes) };
  }
}

/** Splits a command line. Double quotes allow escapes; single quotes are literal. @param {string} line */
export function splitArgs(line) {
  return Array.from(line.matchAll(/(?:"((?:[^"\\]|\\.)*)"|'([^']*)')(?=\s|$)|\S+/gs), ([word, double, single]) => {
    if (double !== undefined) return unescape(double);
    if (single === undefined && /^["']/.test(word)) throw new Error("Unbalanced quotes.");
    return single ?? word;
  });
}

/** Parses JSON so that large integers survive `JSON.stringify`, where the browser supports it. @param {string} text */
export function parseExact(text) {
  const raw = Reflect.get(JSON, "rawJSON");
  /** @param {string} _ @param {unknown} value @param {{source: string}} [context] */
  const revive = (_, value, context) => (context && Number.isInteger(value) && !Number.isSafeInteger(value) ? raw(context.source) : value);
  return JSON.parse(text, revive);
}

/** Whether it is a JSON object or array. @param {Datum} datum */
export function isJson(datum) {
  try {
    return typeof datum === "string" && /^\s*[[{]/.test(datum) && Boolean(JSON.parse(datum));
  } catch {
    return false;
  }
}

/** Lines of 16 bytes, each with its position and its printable characters. @param {Datum} datum */
export function hexDump(datum, offset = 0) {
  const bytes = bytesOf(datum);
  return Array.from({ length: Math.ceil(bytes.length / 16) }, (_, index) => {
    const line = bytes.subarray(index * 16, index * 16 + 16);
    const text = String.fromCharCode(...line).replace(/[^ -~]/g, ".");
    return `${(offset + index * 16).toString(16).padStart(8, "0")} ${hex(" ", line).padEnd(48)}  ${text}`;
  }).join("\n");
}

/** Indents JSON without parsing it, which would round numbers and reorder members. @param {string} text */
export function indentJson(text) {
  let level = 0;
  const newline = () => `\n${"  ".repeat(Math.min(level, INDENT_MAX))}`;
  const compact = text.replace(/("(?:[^"\\]|\\.)*")|\s+/g, "$1");
  return compact.replace(/"(?:[^"\\]|\\.)*"|\[\]|\{\}|[[\]{},:]/g, (token) => {
    if (token.length > 1) return token;
    if (token === ":") return ": ";
    level += Number("[{".includes(token)) - Number("]}".includes(token));
    return "]}".includes(token) ? newline() + token : token + newline();
  });
}

// Filters as the user types them. They use the escapes of text.js, and `\*`, `\?` and `\[` for those characters themselves.

import { unescape } from "./text.js";

const TOKEN = /\\x[0-9a-fA-F]{2}|\\.?|./gsu;

/** @param {string} text */
const tokens = (text) => text.match(TOKEN) ?? [];

/** @param {string} text */
export const isGlob = (text) => tokens(text).some((token) => "*?[".includes(token));

/** The server's pattern for a filter. Text without a wildcard is a prefix. @param {string} text */
export function toPattern(text) {
  // A backslash makes the server take the next byte literally.
  const escaped = tokens(text).map((token) => (token[0] !== "\\" ? token : /^\\[*?[\]]/.test(token) ? `\\${token}` : `\\\\${token}`));
  if (tokens(text).at(-1) === "\\") throw new Error("Invalid escape at the end. Use \\\\ for a backslash.");
  return unescape(escaped.join("") + (isGlob(text) ? "" : "*"));
}

/** The bytes that a filter without wildcards names. @param {string} text */
export const toLiteral = (text) =>
  unescape(
    tokens(text)
      .map((token) => token.replace(/^\\(?=[*?[\]])/, ""))
      .join(""),
  );

/** The filter for the keys that start with an escaped name. @param {string} name */
export const prefixFilter = (name) => name.replace(/[*?[]/g, "\\$&");

/** Whether the parts of `wanted` between asterisks occur in `text`, in order and in any case. @param {string} text @param {string} wanted */
export function contains(text, wanted) {
  const lower = text.toLowerCase();
  let position = 0;
  for (const part of wanted.toLowerCase().split("*")) {
    const start = lower.indexOf(part, position);
    if (start < 0) return false;
    position = start + part.length;
  }
  return true;
}

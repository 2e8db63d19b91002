// Shows the problems in `/v1/status`. The server runs the checks of `corewheel status`; the console has none of its own.

import { badge, errorMessage } from "./widgets.js";

/** @typedef {{what: string, fix: string}} Problem */

/** @param {Problem[]} problems */
export function healthBadge(problems) {
  return problems.length ? badge("Unhealthy", "bad") : badge("Healthy", "good");
}

/** @param {Problem[]} problems */
export function problemList(problems) {
  return problems.map(({ what, fix }) => errorMessage(`Problem: ${what}. Fix: ${fix}.`));
}

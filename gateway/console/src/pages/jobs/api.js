// The job routes of the HTTP API.

import { segment, send } from "../../lib/api.js";
import { param, scope } from "../../lib/router.js";

/** @import { Datum } from "../../lib/text.js" */

/** @typedef {(typeof STATES)[number]} State */
/** @typedef {{queue: string} & Record<State | "schedules" | "bytes", number>} Stats */
/** @typedef {{name: string, cron: string, time_zone: string, missed: string, payload: Datum, next_run_at: number}} Schedule */
/**
 * @typedef {{state: State, payload: Datum, lease_expires_at: number | null}
 *   & Record<"id" | "priority" | "attempt" | "max_attempts" | "created_at" | "updated_at" | "run_at", number>
 *   & Record<"key" | "schedule" | "result" | "error", Datum | null>} Job
 */

export const STATES = /** @type {const} */ (["ready", "delayed", "active", "completed", "dead", "cancelled"]);

/**
 * A request below a queue, by default the selected one.
 * @param {string} method @param {string} path
 * @param {{queue?: string, query?: import("../../lib/api.js").Query, json?: unknown}} options
 */
export function call(method, path = "", { queue = param("queue") ?? "", query, json } = {}) {
  return send(method, `/v1/queues/${segment(queue)}${path}`, { query: { ...scope(), ...query }, json });
}

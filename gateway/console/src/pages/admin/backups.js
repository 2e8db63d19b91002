// Backups in the store that `--backup-to` names.

import { ApiError, get, segment, send } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { bytes, dateTime, plural } from "../../lib/format.js";
import { notify, prompt } from "../../lib/forms.js";
import { panel, refresh } from "../../lib/panel.js";
import { guard } from "../../lib/permissions.js";
import { badge, button, card, code, empty, errorMessage, table } from "../../lib/widgets.js";

/** @typedef {{id: string, groups?: string[], is_full: boolean, until_ms: number, bytes: number, stored_bytes: number}} Backup */

export function backups() {
  return panel(load, (store) =>
    store
      ? list(store)
      : card(
          "Backups",
          empty(
            "No backup store is configured",
            "Start the server with ",
            code("--dir"),
            " and ",
            code("--backup-to"),
            ", which takes a directory or an S3 URL.",
          ),
        ),
  );
}

async function load() {
  try {
    return await get("/v1/backups");
  } catch (error) {
    if (error instanceof ApiError && error.code === "no_store") return null;
    // Listing also fails until the first backup creates the store, so that action must stay available.
    if (error instanceof ApiError && error.code === "backup_failed") {
      return { backups: [], listError: /^cannot open the store .*\(os error 2\)$/.test(error.message) ? undefined : error.message };
    }
    throw error;
  }
}

/** @param {{backups: Backup[], is_under_way: boolean, failure?: string, unreadable?: string, listError?: string}} store */
function list({ backups, is_under_way, failure, unreadable, listError }) {
  return card(
    "Backups",
    [
      [failure, unreadable].map((problem) => problem && errorMessage(problem)),
      table(
        backups.toSorted((a, b) => b.until_ms - a.until_ms),
        {
          ID: ({ id }) => code(id),
          Kind: kind,
          "Contains writes until": ({ until_ms }) => dateTime(until_ms),
          "#Size": (backup) => bytes(backup.bytes),
          "#Stored": (backup) => bytes(backup.stored_bytes),
          Actions: ({ id }) =>
            guard(
              button("Verify", () => verify(id), "small"),
              "BGSAVE",
            ),
        },
        listError
          ? empty("The store cannot be listed", listError, ". A new store is created by its first backup.")
          : empty("No backups yet", "The first backup creates the store if it does not exist."),
      ),
      h("p", { class: "note" }, "Restoring is an offline operation; see ", code("corewheel restore --help"), "."),
    ],
    is_under_way && badge("In progress", "warn"),
    button("Refresh", refresh, "small"),
    guard(button("Back up now", create, "small primary"), "BGSAVE"),
  );
}

/** @param {Backup} backup */
function kind({ groups, is_full }) {
  if (groups) return badge(`cluster of ${plural(groups.length, "group")}`);
  return badge(is_full ? "full" : "incremental");
}

function create() {
  prompt("Back up now?", {
    intro: "The backup contains every write acknowledged so far. The server keeps serving.",
    action: "Back up",
    submit: async () => notify((await send("POST", "/v1/backups")) ? "Backup created" : "The backup continues in the background"),
  });
}

/** @param {string} id */
function verify(id) {
  prompt("Verify this backup?", {
    intro: ["Every file of ", code(id), " is read and compared with its checksum."],
    action: "Verify",
    async submit() {
      const result = await send("POST", `/v1/backups/${segment(id)}/verify`);
      if (result?.files_damaged) throw new Error(`The backup has ${plural(result.files_damaged, "corrupt file")}.`);
      notify(result ? "The backup is intact" : "Verification continues in the background");
    },
  });
}

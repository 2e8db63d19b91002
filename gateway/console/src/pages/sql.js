// The SQL server: an editor, the schema, and this node's sessions and statistics.

import { fill, h } from "../lib/dom.js";
import { picker } from "../lib/widgets.js";
import { inspect } from "./sql/api.js";
import { editor } from "./sql/editor.js";
import { sessions } from "./sql/sessions.js";
import { statistics } from "./sql/statistics.js";
import { tables } from "./sql/tables.js";

/** @type {import("../lib/router.js").Page} */
export const page = {
  controls: databasePicker,
  shares: ["database"],
  tabs: [
    { id: "query", title: "Query", render: editor },
    { id: "tables", title: "Tables", render: tables },
    { id: "sessions", title: "Sessions and locks", render: sessions },
    { id: "statements", title: "Statements", render: statistics },
  ],
};

function databasePicker() {
  const element = h("span");
  inspect(["SELECT datname FROM pg_database WHERE NOT datistemplate ORDER BY datname"], "postgres").then(
    ([all]) => {
      const options = all.map(({ datname }) => [datname === "postgres" ? "" : datname, datname]);
      fill(element, h("label", { class: "inline" }, "Database", picker("database", "Database", options)));
    },
    () => {},
  );
  return element;
}

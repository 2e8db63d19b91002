// Administration.

import { backups } from "./admin/backups.js";
import { namespaces } from "./admin/namespaces.js";
import { settings } from "./admin/settings.js";
import { users } from "./admin/users.js";

/** @type {import("../lib/router.js").Page} */
export const page = {
  id: "admin",
  title: "Administration",
  icon: "M3 6h18M3 12h18M3 18h18M8 4v4M16 10v4M10 16v4",
  tabs: [
    { id: "settings", title: "Settings", render: settings },
    { id: "namespaces", title: "Namespaces", render: namespaces },
    { id: "users", title: "Users and tokens", render: users },
    { id: "backups", title: "Backups", render: backups },
  ],
};

// Administration.

import { backups } from "./admin/backups.js";
import { namespaces } from "./admin/namespaces.js";
import { settings } from "./admin/settings.js";
import { users } from "./admin/users.js";

/** @type {import("../lib/router.js").Page} */
export const page = {
  tabs: [
    { id: "settings", title: "Settings", render: settings },
    { id: "namespaces", title: "Namespaces", render: namespaces },
    { id: "users", title: "Users and tokens", render: users },
    { id: "backups", title: "Backups", render: backups },
  ],
};

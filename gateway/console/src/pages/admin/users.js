// ACL users and their API tokens.

import { command, toObject } from "../../lib/api.js";
import { h } from "../../lib/dom.js";
import { dangerButton, inform, prompt } from "../../lib/forms.js";
import { panel } from "../../lib/panel.js";
import { guard } from "../../lib/permissions.js";
import { navigate, param, selector } from "../../lib/router.js";
import { escape, splitArgs, unescape } from "../../lib/text.js";
import { badge, block, button, card, code, empty, facts, placeholder, split, table } from "../../lib/widgets.js";

/** @import { Datum } from "../../lib/text.js" */

export function users() {
  /** @param {Datum[]} names */
  const list = (names) => table(names.map(escape), { Name: (name) => selector("user", name, code(name)) });
  async function load() {
    const name = param("user");
    if (!name) return null;
    const reply = await command("ACL", "GETUSER", unescape(name));
    if (!reply) throw new Error("There is no such user.");
    return { name: unescape(name), acl: toObject(reply) };
  }
  return split(
    card(
      "Users",
      panel(() => command("ACL", "USERS"), list),
      guard(button("New user", create, "small primary"), "ACL SETUSER name"),
    ),
    panel(
      load,
      (user) => (user ? details(user.name, user.acl) : placeholder("No user selected", "Select a user to see permissions and tokens.")),
      { follows: ["user"] },
    ),
  );
}

/** @param {Datum} name @param {ReturnType<typeof toObject>} acl The reply to `ACL GETUSER`. */
function details(name, { flags, passwords, tokens = [], ...permissions }) {
  const summary = facts({
    Status: flags.includes("on") ? badge("Enabled", "good") : badge("Disabled"),
    Passwords: flags.includes("nopass") ? badge("Not required", "warn") : passwords.length,
  });
  const rules = table(Object.entries(permissions), {
    Permission: ([kind]) => kind,
    Rules: ([, value]) => code([value].flat(2).map(escape).join(" "), 2000),
  });
  return [
    card(
      code(escape(name)),
      [summary, rules],
      guard(
        button("Edit", () => edit(name), "small"),
        "ACL SETUSER name",
      ),
      name !== "default" &&
        guard(
          dangerButton("Delete user", [code(escape(name)), " will be deleted and disconnected."], async () => {
            await command("ACL", "DELUSER", name);
            navigate({ user: null });
          }),
          "ACL DELUSER name",
        ),
    ),
    card(
      "Tokens",
      table(
        tokens,
        {
          Name: (token) => code(escape(token)),
          Actions: (token) =>
            guard(
              dangerButton("Revoke", ["The token ", code(escape(token)), " will stop working."], () =>
                command("ACL", "DELTOKEN", name, token),
              ),
              "ACL DELTOKEN name token",
            ),
        },
        empty("No tokens", "A token is a credential that can be revoked on its own."),
      ),
      guard(
        button("New token", () => createToken(name), "small"),
        "ACL ADDTOKEN name token",
      ),
    ),
  ];
}

const PASSWORD = { name: "password", type: "password", autocomplete: "new-password" };
const RULES = { name: "rules", label: "ACL rules", hint: "As in ACL SETUSER: on, off, ~cache:*, +@read, -flushall, resetkeys, resetpass." };

/** @param {Datum} name @param {Record<string, string>} values */
const setUser = (name, { rules, password }) => command("ACL", "SETUSER", name, ...splitArgs(rules), ...(password ? [`>${password}`] : []));

function create() {
  prompt("New user", {
    fields: [
      { name: "user", label: "Name", required: true },
      { ...PASSWORD, label: "Password", hint: "Leave empty to allow only tokens." },
      { ...RULES, value: "on ~* +@read" },
    ],
    action: "Create",
    done: "User created",
    async submit(values) {
      if (await command("ACL", "GETUSER", values.user)) throw new Error("This user already exists.");
      await setUser(values.user, values);
      navigate({ user: escape(values.user) });
    },
  });
}

/** @param {Datum} name */
function edit(name) {
  prompt("Edit user", {
    intro: "These rules are applied on top of the current ones.",
    fields: [RULES, { ...PASSWORD, label: "Add a password" }],
    action: "Apply",
    done: "User saved",
    async submit(values) {
      if (!(await command("ACL", "GETUSER", name))) throw new Error("This user no longer exists. Nothing was saved.");
      await setUser(name, values);
    },
  });
}

/** @param {Datum} user */
function createToken(user) {
  prompt("New token", {
    fields: [
      { name: "token", label: "Name", required: true },
      { name: "days", label: "Lifetime in days", type: "number", min: 1, value: "30", hint: "Leave empty for no expiry." },
    ],
    action: "Create",
    async submit({ token, days }) {
      if (toObject(await command("ACL", "GETUSER", user)).tokens?.includes(token)) throw new Error("This token already exists.");
      const secret = await command("ACL", "ADDTOKEN", user, token, ...(days ? ["EX", String(Number(days) * 86400)] : []));
      inform("Token created", h("p", {}, "Copy it now. It is not shown again."), block(secret));
    },
  });
}

// Invalidating cached items by their tags.

import { scopedCommand } from "../../lib/api.js";
import { prompt } from "../../lib/forms.js";
import { guard } from "../../lib/permissions.js";
import { unescape } from "../../lib/text.js";
import { button } from "../../lib/widgets.js";

export const invalidateButton = () => guard(button("Invalidate tag", ask, "small"), "CACHE.INVALIDATE TAGS 1 tag");

function ask() {
  const hint = "Clients get the old values for this long while one of them computes new ones. Leave empty to delete the items.";
  prompt("Invalidate a tag?", {
    intro: "This affects every item of the namespace that CACHE.SET has stored with the tag.",
    fields: [
      { name: "tag", label: "Tag", required: true },
      { name: "seconds", label: "Stale seconds", type: "number", min: 1, hint },
    ],
    action: "Invalidate",
    isDestructive: true,
    done: "Invalidated",
    async submit({ tag, seconds }) {
      const stale = seconds ? ["STALE", String(Math.round(Number(seconds) * 1000))] : [];
      await scopedCommand("CACHE.INVALIDATE", ...stale, "TAGS", "1", unescape(tag));
    },
  });
}

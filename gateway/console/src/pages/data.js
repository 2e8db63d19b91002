// Keys and their values, memory usage, pub/sub and a command line.

import { commandLine } from "./data/commands.js";
import { keyList } from "./data/keys.js";
import { memory } from "./data/memory.js";
import { pubsub } from "./data/pubsub.js";
import { keyTree } from "./data/tree.js";

/** @type {import("../lib/router.js").Page} */
export const page = {
  isNamespaced: true,
  shares: ["prefix", "type", "separator", "key"],
  tabs: [
    { id: "keys", title: "Keys", render: keyList },
    { id: "tree", title: "Key tree", render: keyTree },
    { id: "memory", title: "Memory", render: memory },
    { id: "pubsub", title: "Pub/sub", render: pubsub },
    { id: "commands", title: "Commands", render: commandLine },
  ],
};

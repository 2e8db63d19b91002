// Live feature flags: reads are local, and flags that change together appear together. Usage: feature-flags.js URLS
import { Client } from "corewheel";

const client = new Client(process.argv[2]);
await client.keys.transact([], { "flags/checkout": "old", "flags/banner": null });

for await (const flags of client.keys.mirror("flags/")) {
  const flag = (name: string) => flags.get(`flags/${name}`)?.value.toString() ?? "off";
  console.log(`checkout ${flag("checkout")}, banner ${flag("banner")}`);
  if (flag("checkout") === "new") break;
  // An operator would do this from another process.
  await client.keys.transact([], { "flags/checkout": "new", "flags/banner": "on" });
}
client.close();

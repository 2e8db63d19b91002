// Uses memjs. See ../libraries.py.
const assert = require("node:assert/strict");
const memjs = require("memjs");

async function main() {
  const [port, , password] = process.argv.slice(2);
  const login = password ? { username: "default", password } : {};
  const client = memjs.Client.create(`127.0.0.1:${port}`, { timeout: 30, conntimeout: 30, ...login });
  const text = async (key) => (await client.get(key)).value?.toString();
  await client.flush();
  const keys = Array.from({ length: 300 }, (_, number) => `key:${number}`);
  await Promise.all(keys.map((key) => client.set(key, key, { expires: 60 })));
  assert.deepEqual(await Promise.all(keys.map(text)), keys);
  assert.deepEqual([await client.add("page", "b", {}), await client.add("page", "x", {})], [true, false]);
  await client.append("page", "c");
  assert.equal(await text("page"), "bc");
  assert.equal((await client.increment("count", 1, { initial: 5 })).value, 5);
  assert.equal((await client.decrement("count", 2, {})).value, 3);
  assert.deepEqual([await client.touch("page", 60), await client.delete("page"), await text("page")], [true, true, undefined]);
  client.close();
  console.log("ok");
}

main();

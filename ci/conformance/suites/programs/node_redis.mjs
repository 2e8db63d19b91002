// node-redis as a leaderboard, a cache and a bus.
import assert from "node:assert/strict";
import { createClient, WatchError } from "redis";
import { tried } from "./tried.mjs";

const client = await createClient({ socket: { port: Number(process.env.PORT) } }).connect();
await tried("a leaderboard", async () => {
  await client.zAdd("scores", [{ score: 3, value: "c" }, { score: 1, value: "a" }, { score: 2, value: "b" }]);
  await client.zIncrBy("scores", 5, "a");
  assert.deepEqual(await client.zRangeWithScores("scores", 0, 1, { REV: true }), [{ value: "a", score: 6 }, { value: "c", score: 3 }]);
});
await tried("a cache of objects", async () => {
  await client.hSet("product:1", { name: "chair", price: "30" });
  await client.expire("product:1", 100);
  assert.equal((await client.hGetAll("product:1")).name, "chair");
});
await tried("transactions", async () => {
  assert.deepEqual(await client.multi().set("k", "1").incr("k").get("k").exec(), ["OK", 2, "2"]);
});
await tried("watching", async () => {
  const own = await client.duplicate().connect();
  await own.watch("watched");
  await client.set("watched", "1");
  await assert.rejects(own.multi().get("watched").exec(), WatchError);
  await own.close();
});
await tried("scripts", async () => {
  assert.equal(await client.eval("return redis.call('incrby', KEYS[1], ARGV[1])", { keys: ["counter"], arguments: ["5"] }), 5);
});
await tried("publish and subscribe", async () => {
  const subscriber = await client.duplicate().connect();
  let heard;
  const message = new Promise((resolve) => (heard = resolve));
  await subscriber.subscribe("news", heard);
  assert.equal(await client.publish("news", "hello"), 1);
  assert.equal(await message, "hello");
  subscriber.destroy();
});
await tried("streams", async () => {
  const id = await client.xAdd("events", "*", { kind: "login" });
  const [{ messages }] = await client.xRead({ key: "events", id: "0" });
  assert.deepEqual({ ...messages[0].message }, { kind: "login" });
  assert.equal(messages[0].id, id);
});
await tried("unique visitors", async () => {
  await client.pfAdd("visitors", Array.from({ length: 1000 }, (_, index) => `visitor:${index}`));
  assert.ok(Math.abs((await client.pfCount("visitors")) - 1000) < 50);
});
await tried("places", async () => {
  await client.geoAdd("cities", [{ longitude: 13.36, latitude: 38.11, member: "Palermo" }, { longitude: 15.08, latitude: 37.5, member: "Catania" }]);
  assert.deepEqual(await client.geoSearch("cities", { longitude: 15, latitude: 37 }, { radius: 100, unit: "km" }), ["Catania"]);
});
await client.close();
process.exit(0);

// ioredis against a server on $PORT: alone, in a pipeline, through its ready check, and as a cluster where CLUSTER=1.
import assert from "node:assert/strict";
import { Redis, Cluster } from "ioredis";

const port = Number(process.env.PORT);

async function alone() {
  const redis = new Redis({ port, host: "127.0.0.1", maxRetriesPerRequest: 1 });
  await redis.flushall();
  assert.equal(await redis.set("s", "hello", "PX", 100_000), "OK");
  assert.equal(await redis.get("s"), "hello");
  assert.equal(await redis.get("nothing"), null);
  assert.ok((await redis.pttl("s")) > 90_000);
  assert.equal(await redis.incrby("n", 5), 5);
  assert.equal(await redis.incrbyfloat("n", 0.5), "5.5");
  assert.equal(await redis.mset({ a: 1, b: 2 }), "OK");
  assert.deepEqual(await redis.mget("a", "nothing", "b"), ["1", null, "2"]);
  assert.deepEqual(await redis.getBuffer("s"), Buffer.from("hello"));
  assert.equal(await redis.bitcount("s"), 21);
  const pipeline = redis.pipeline();
  for (let number = 0; number < 1000; number++) pipeline.set(`p${number}`, number).get(`p${number}`);
  const replies = await pipeline.exec();
  assert.equal(replies.length, 2000);
  replies.forEach(([error, reply], index) => assert.deepEqual([error, reply], [null, index % 2 ? String((index - 1) / 2) : "OK"]));
  const seen = new Set();
  for await (const keys of redis.scanStream({ match: "p*", count: 100 })) keys.forEach((key) => seen.add(key));
  assert.equal(seen.size, 1000);
  await assert.rejects(redis.call("NOSUCH"), /unknown command/);
  await assert.rejects(redis.call("SET", "a"), /wrong number of arguments for 'set' command/);
  assert.match(await redis.info(), /redis_version:/);
  await listening(redis);
  assert.equal(await redis.quit(), "OK");
}

// A thousand messages to an exact name and to a pattern, in order; then the subscriber is an ordinary client again.
async function listening(redis) {
  const listener = redis.duplicate();
  const heard = [];
  listener.on("message", (channel, message) => heard.push([channel, Number(message)]));
  listener.on("pmessage", (pattern, channel, message) => heard.push([pattern, Number(message)]));
  assert.equal(await listener.subscribe("news"), 1);
  assert.equal(await listener.psubscribe("n*"), 2);
  const counts = await Promise.all(Array.from({ length: 1000 }, (_, number) => redis.publish("news", number)));
  assert.ok(counts.every((count) => count === 2));
  for (const end = Date.now() + 30_000; heard.length < 2000 && Date.now() < end; ) await new Promise((resolve) => setTimeout(resolve, 5));
  for (const name of ["news", "n*"]) {
    assert.deepEqual(heard.filter(([each]) => each === name).map(([, number]) => number), Array.from({ length: 1000 }, (_, number) => number));
  }
  await listener.unsubscribe("news");
  await listener.punsubscribe("n*");
  assert.equal(await listener.get("s"), "hello");
  await listener.quit();
}

async function clustered() {
  const cluster = new Cluster([{ host: "127.0.0.1", port }], { slotsRefreshTimeout: 5000 });
  await cluster.flushall();
  await Promise.all(Array.from({ length: 500 }, (_, number) => cluster.set(`key:${number}`, number)));
  const values = await Promise.all(Array.from({ length: 500 }, (_, number) => cluster.get(`key:${number}`)));
  values.forEach((value, number) => assert.equal(value, String(number)));
  assert.equal(cluster.nodes("master").length, Number(process.env.NODES ?? 1));
  assert.equal(await cluster.mset("{t}a", 1, "{t}b", 2), "OK");
  assert.deepEqual(await cluster.mget("{t}a", "{t}b"), ["1", "2"]);
  const sharded = new Cluster([{ host: "127.0.0.1", port }], { slotsRefreshTimeout: 5000, shardedSubscribers: false });
  const heard = new Promise((resolve) => sharded.on("message", (channel, message) => resolve([channel, message])));
  await sharded.subscribe("news");
  await cluster.publish("news", "hello");
  assert.deepEqual(await heard, ["news", "hello"]);
  await sharded.quit();
  await cluster.quit();
}

if (process.env.CLUSTER === "1") await clustered();
else await alone();
console.log(`ioredis${process.env.CLUSTER === "1" ? " Cluster" : ""}: every check holds`);

// These tests need the servers that ci/sdk/suite.py starts: a replica set, or a sharded cluster.
import { deepEqual, ok, rejects } from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { after, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { type CacheOptions, Client } from "corewheel";

// Longer than the suite's time limit, so that no test passes through an expiry.
const LONG_MS = 600_000;
const LONG = { ttlMs: LONG_MS, leaseMs: LONG_MS, waitMs: LONG_MS };
ok(process.env.SDK_URLS, "SDK_URLS is not set");
const client = new Client(process.env.SDK_URLS);
const { cache } = client;
after(() => client.close());

function broken(): never {
  throw new RangeError("the database is down");
}

/** A new key, which is also its value's tag. */
function entry() {
  const key = randomUUID();
  const get = <T>(compute: () => T | Promise<T>, options: Partial<CacheOptions<T>> = {}) =>
    cache.getOrCompute(key, compute, { ...LONG, tags: [key], ...options });
  return { key, get };
}

test("concurrent misses compute once, after a failure has passed the lease on", async () => {
  const { get } = entry();
  let calls = 0;
  const compute = async () => {
    const isFirst = ++calls === 1;
    // This call queues behind the first request of every other caller.
    await cache.delete(randomUUID());
    return isFirst ? broken() : "value";
  };
  const results = await Promise.all(Array.from({ length: 100 }, () => get(compute).catch((error) => error.name)));
  deepEqual([results.sort(), calls], [["RangeError", ...Array(99).fill("value")], 2]);
});

test("hits and misses return the same value", async () => {
  const { key, get } = entry();
  deepEqual([await get(() => [new Date(0), null]), await get(broken)], Array(2).fill(["1970-01-01T00:00:00.000Z", null]));
  const serializer = { encode: (value: Buffer) => value, decode: (data: Buffer) => data };
  for (const value of [Buffer.of(), Buffer.of(255)]) {
    ok(await cache.delete(key));
    deepEqual([await get(() => value, { serializer }), await get(broken, { serializer })], [value, value]);
  }
});

test("an overtaken fill is not stored", async () => {
  const { key, get } = entry();
  deepEqual([await get(() => cache.delete(key)), await get(() => cache.invalidate([key])), await get(() => "new")], [false, 0, "new"]);
});

test("a caller without the lease stores nothing", async () => {
  const { get } = entry();
  const compute = async () => [await get(() => "a", { waitMs: 0 }), await get(() => "b", { waitMs: 20 })];
  deepEqual([await get(compute), await get(broken)], Array(2).fill(["a", "b"]));
});

test("stale values", async () => {
  const { key, get } = entry();
  const refill = async () => `after ${await get<string>(broken)}`;
  await get(() => "old", { ttlMs: 1, staleMs: LONG_MS });
  await sleep(10);
  await rejects(get(broken), RangeError);
  deepEqual([await get(refill), await cache.invalidate([key], { staleMs: LONG_MS })], ["after old", 1]);
  deepEqual(await get(refill), "after after old");
});

test("tags", async () => {
  const entries = Array.from({ length: 20 }, entry);
  const fill = (value: string) => Promise.all(entries.map(({ get }, index) => get(() => value, { tags: [entries[index % 2].key] })));
  await fill("old");
  deepEqual([await cache.invalidate([entries[0].key, "unused"]), await cache.invalidate([])], [10, 0]);
  deepEqual(await fill("new"), Array(10).fill(["new", "old"]).flat());
});

test("mistakes throw and release the lease", async () => {
  const { get } = entry();
  const one = () => 1;
  const nothing = () => undefined;
  await rejects(get(nothing), TypeError);
  await rejects(get(one, { tags: "one" as never }), TypeError);
  await rejects(get(one, { ttlMs: 0 }), /expire/);
  await rejects(get(one, { leaseMs: 0 }), /LEASE/);
  deepEqual(await get(one), 1);
});

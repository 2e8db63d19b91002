// These tests need the servers that ci/sdk/suite.py starts.
import { deepEqual, match, ok, rejects, throws } from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { after, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { type Attempt, Client, type Message } from "corewheel";

function env(name: string): string {
  const value = process.env[`SDK_${name}`];
  ok(value, `SDK_${name} is not set`);
  return value;
}

const LONG_MS = 120_000;
const [client, lossy] = [new Client(env("URLS")), new Client(env("LOSSY_URL"))];
const { keys } = client;
after(() => [client, lossy].forEach((each) => each.close()));

const control = async (action: string) => ok((await fetch(`${env("CONTROL_URL")}/${action}`, { method: "POST" })).ok);
const aborted = async (signal: AbortSignal) => signal.aborted || once(signal, "abort");
const next = async <T>(source: AsyncGenerator<T, void>) => (await source.next()).value as T;

class Inbox {
  readonly messages: Message[] = [];
  readonly put = (message: Message) => this.messages.push(message);

  async take(): Promise<Message> {
    while (!this.messages.length) await sleep(10);
    return this.messages.shift()!;
  }
}

test("keys", async () => {
  const revision = await keys.put("k", Buffer.of(255));
  deepEqual(await keys.transact([["CREATE", "k", "=", 0]], { k: "no" }), null);
  ok(await keys.transact([["MOD", "k", "=", revision]], { k: null }));
  deepEqual([await keys.get("k"), (await keys.get("k", { revision }))?.value], [null, Buffer.of(255)]);
  for (const suffix of ["/1", "/2", "/3", "/4", "/5", "/6", "0"]) await keys.put(`big${suffix}`, Buffer.alloc(1 << 20));
  deepEqual([(await keys.range("big/")).entries.length, await keys.delete("big", { prefix: true })], [6, 7]);
  deepEqual(new Set(await Promise.all(Array.from({ length: 200 }, () => keys.increment("n")))).size, 200);
});

test("an object is refused instead of losing its contents", async () => {
  for (const value of [{ to: "sales" }, ["one"], new Map()]) {
    await rejects(keys.put("untyped", value as never), TypeError);
    await rejects(client.queue("untyped").add(value as never), TypeError);
  }
  await keys.put("untyped", Uint8Array.of(1, 2, 3).subarray(1) as never);
  deepEqual((await keys.get("untyped"))?.value, Buffer.of(2, 3));
});

test("connection settings", async () => {
  const secure = new Client(env("TLS_URLS"), { tls: { ca: readFileSync(env("CA_FILE")) }, retryMs: 10_000 });
  deepEqual(String(await secure.call(["PING"])), "PONG");
  secure.close();
  await rejects(secure.call(["PING"]), /CLOSED/);
  await rejects(new Client(env("TLS_URLS"), { retryMs: 0 }).call(["PING"]), /UNAVAILABLE.*certificate/);
  await rejects(new Client(env("URLS").replaceAll("@", "wrong@")).queue("q").work(String), /NOAUTH/);
  await rejects(new Client(`${env("LOSSY_URL")}99999`).call(["PING"]), /out of range/);
  throws(() => new Client(`${env("LOSSY_URL")}shop`), /namespace/);
});

test("a lost fill lease is not awaited", async () => {
  const options = { ttlMs: LONG_MS, leaseMs: 5 * LONG_MS, waitMs: 5 * LONG_MS };
  deepEqual(
    [await lossy.cache.getOrCompute("lose_ts_fill", () => "own", options), await client.cache.delete("lose_ts_fill")],
    ["own", false],
  );
});

test("compaction", async () => {
  const mirror = keys.mirror("c/");
  deepEqual((await next(mirror)).size, 0);
  await keys.transact([], { "c/a": "", "c/b": "" });
  deepEqual((await next(mirror)).size, 2);
  await keys.delete("c/a");
  await control("compact");
  await rejects(next(keys.watch("c/", { start: 1 })), /COMPACTED/);
  deepEqual([...(await next(mirror)).keys()], ["c/b"]);
});

test("only idempotent requests are repeated", async () => {
  await rejects(lossy.keys.increment("lose_ts_count"), /UNKNOWN/);
  deepEqual(await keys.increment("lose_ts_count"), 2n);
  await rejects(lossy.queue("once").add("lose_ts_add"), /UNKNOWN/);
  deepEqual(await lossy.queue("once").add("", { key: "lose_ts_key" }), 2);
  await (await lossy.group("once").join("lose_ts_join")).close();
});

test("machines", async () => {
  const { machines } = lossy;
  await machines.define("door", 1, { states: ["a", "b"], initial: "a", transitions: [{ from: "a", event: "GO", to: "b" }] });
  const id = await machines.create("door", "front", { ctx: { n: 1 } });
  ok((await machines.apply(id, "GO", { payload: { m: 2 }, key: "lose_ts_apply" })).replayed);
  deepEqual([(await next(machines.watch({ id, start: 0 }))).to_state, (await machines.get(id)).ctx], ["b", { n: 1, m: 2 }]);
  await machines.delete(id);
  await rejects(machines.get(id), /INSTANCE_NOT_FOUND/);
});

test("a lock renews itself and reports its loss", async () => {
  const [lock, lease] = [await client.lock("l", { ttlMs: 6000 }), await client.lease(6000)];
  await client.call(["LEASE.REVOKE", lease.id]);
  await rejects(client.lock("l", { waitMs: 7000 }), /HELD/);
  ok(!lock.lost.aborted);
  await keys.delete(lock.key);
  await Promise.all([lock.lost, lease.lost].map(aborted));
  deepEqual(await keys.transact([lock.guard], { fenced: "" }), null);
  await lock.close();
});

test("worker", async () => {
  const [queue, stop] = [client.queue("work"), new AbortController()];
  const results: Record<string, unknown> = { true: true, object: { sent: 1 }, bigint: 1n, huge: Buffer.alloc(2 << 20) };
  async function handle({ id, payload, attempt, lost }: Attempt) {
    if (String(payload) in results) return results[String(payload)];
    if (String(payload) === "cancel") await queue.cancel(id).then(() => aborted(lost));
    else if (String(payload) === "slow") await sleep(7000);
    else if (attempt === 1 || String(payload) === "broken") throw new Error("flaky");
    return payload;
  }
  const worker = queue.work(handle, { concurrency: 3, leaseMs: 6000, signal: stop.signal });
  const run = async (payload: string) =>
    (await queue.get(await queue.add(payload, { maxAttempts: 2, backoffMs: 1 }), { waitMs: LONG_MS }))!;
  const jobs = await Promise.all(["slow", "cancel", "flaky", "broken", ...Object.keys(results)].map(run));
  stop.abort();
  await worker;
  const outcomes = jobs.map((job) => `${job.state} ${job.attempt} ${job.result}`);
  deepEqual(outcomes.slice(0, 4), ["completed 1 slow", "cancelled 1 null", "completed 2 flaky", "dead 2 null"]);
  deepEqual(outcomes.slice(4), ["completed 1 true", 'completed 1 {"sent":1}', "completed 1 null", "completed 1 null"]);
  match(String(jobs[3].error), /flaky/);
  ok(await queue.retry(jobs[3].id));
});

test("schedules and bad jobs", async () => {
  const queue = client.queue("cron");
  deepEqual((await queue.schedule("s", "0 9 * * *", "", { timeZone: "Asia/Tokyo" })) % 86_400_000, 0);
  await queue.unschedule("s");
  await rejects(queue.schedule("s", "61 * * * *", ""), /BADCRON.*61/);
  await rejects(queue.schedule("s", "* * * * *", "", { timeZone: "Mars/Base" }), /BADZONE.*Mars\/Base/);
  await rejects(queue.add(Buffer.alloc(2 << 20)), /TOOLARGE.*payload/);
});

test("a group with a Python leader that crashes", async (t) => {
  const [group, inbox] = [client.group("mixed"), new Inbox()];
  const me = await group.join("node", { tags: { zone: "x" }, onMessage: inbox.put });
  await rejects(group.join("node", { onMessage: inbox.put }), /MEMBEREXISTS/);
  const events = group.events();
  deepEqual(await next(events), { type: "join", member: me.member });
  const python = spawn("venv/bin/python", ["python/tests/echo.py"], { stdio: "inherit" });
  t.after(() => python.kill());
  const member = { id: "python", roles: ["echo"], tags: {}, topics: ["*"] };
  deepEqual(await next(events), { type: "join", member });
  const [elected, leader] = [await next(events), await group.leader()];
  deepEqual(elected, { type: "leader", leader });
  for (const topic of ["reliable", "plain"]) {
    await me.send(topic, { é: [topic] }, { role: "echo", reliable: topic === "reliable" });
    deepEqual((await inbox.take()).data, { é: [topic] });
  }
  await rejects(me.campaign({ waitMs: 0 }), /HELD/);
  python.kill("SIGKILL");
  const leadership = await me.campaign();
  deepEqual(await next(events), { type: "leave", member });
  await me.close();
  ok(leadership.token > leader!.epoch && leadership.lost.aborted);
});

test("node priorities", async (t) => {
  const ranked = new Client(env("RANKED_URLS"));
  t.after(() => ranked.close());
  let used = "";
  for (const down of ["00", "b0", "00", "c0", "bc"]) used += (await ranked.keys.get(`via_${down}`))?.value;
  deepEqual(used, "bccba");
  throws(() => new Client(`${env("URLS")}?priority=high`), /priority "high"/);
});

test("addressing and topic filters", async () => {
  const [group, toA, toB] = [client.group("talk"), new Inbox(), new Inbox()];
  const a = await group.join("a", { onMessage: toA.put });
  const b = await group.join("b", { roles: ["r"], topics: ["x.*"], onMessage: toB.put });
  const sends = { "x.one": { to: "a" }, filtered: { to: "b" }, "x.role": { role: "r" }, y: {}, "x.all": {} };
  for (const reliable of [false, true]) {
    for (const [topic, target] of Object.entries(sends)) await a.send(topic, null, { ...target, reliable });
    for (const topic of ["x.one", "y", "x.all"]) deepEqual((await toA.take()).topic, topic);
    for (const topic of ["x.role", "x.all"]) deepEqual((await toB.take()).topic, topic);
  }
  await rejects(a.send("y", null, { role: "r", reliable: true }), /NOMEMBER/);
  await Promise.all([a.close(), b.close()]);
});

test("redelivery", async () => {
  const [group, failed, handled] = [client.group("again"), new Inbox(), new Inbox()];
  await client.call(["XADD", "groups/again/inbox/a", "*", "message", "["]);
  const first = await group.join("a", { onMessage: (message) => Promise.reject(new Error(`failure ${failed.put(message)}`)) });
  await first.send("t", 1, { to: "a", reliable: true });
  const attempts = [await failed.take(), await failed.take()];
  await first.close();
  const second = await group.join("a", { onMessage: handled.put });
  deepEqual(attempts, Array(2).fill(await handled.take()));
  await second.close();
});

test("failover", async () => {
  const [watch, inbox] = [keys.watch("f/", { start: await keys.put("start", "") }), new Inbox()];
  const me = await client.group("f").join("a", { onMessage: inbox.put, ttlMs: LONG_MS });
  const leadership = await me.campaign();
  for (const fault of ["kill", "freeze"]) {
    const before = await keys.put("f/key", "");
    await control(fault);
    await me.send(fault, null, { to: "a", reliable: true });
    const after = await keys.transact([leadership.guard], { "f/key": "" });
    for (const revision of [before, after]) deepEqual((await next(watch)).entry.modRevision, revision);
    while ((await inbox.take()).topic !== fault) ok(!leadership.lost.aborted);
    while (inbox.messages.shift()?.topic !== `after ${fault}`) await me.send(`after ${fault}`, null).then(() => sleep(100));
    await control("heal");
  }
  ok(!leadership.lost.aborted);
  await me.close();
});

test("loss is reported while a renewal hangs", async (t) => {
  const patient = new Client(env("URLS"), { timeoutMs: LONG_MS });
  t.after(() => patient.close());
  const lock = await patient.lock("cut", { ttlMs: 6000 });
  await control("freeze");
  await aborted(lock.lost);
  match(String(lock.lost.reason), /not renewed/);
});

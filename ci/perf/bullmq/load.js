// Adds and completes jobs through BullMQ or through JOB.* commands: node load.js bullmq|corewheel PORT JOBS
// Both use ioredis, the same number of jobs in flight, and retain completed jobs with their results.

import { Queue, Worker } from "bullmq";
import { Redis } from "ioredis";
import assert from "node:assert/strict";
import process from "node:process";

const CONCURRENCY = 100;
const PAYLOAD = "x".repeat(100);
const [system, port, total] = [process.argv[2], Number(process.argv[3]), Number(process.argv[4])];

/** Runs `step` once per job. @param {() => Promise<unknown>} step */
function repeat(step) {
  let started = 0;
  const loop = async () => {
    while (started++ < total) await step();
  };
  return Promise.all(Array.from({ length: CONCURRENCY }, loop));
}

const connection = new Redis({ host: "127.0.0.1", port, maxRetriesPerRequest: null });
if (system === "bullmq") {
  const queue = new Queue("q", { connection });
  await repeat(() => queue.add("job", PAYLOAD));
  const worker = new Worker("q", async () => "ok", { connection, concurrency: CONCURRENCY });
  let completed = 0;
  await new Promise((resolve, reject) => worker.on("error", reject).on("completed", () => ++completed === total && resolve(null)));
  assert.equal(await queue.getCompletedCount(), total);
  await Promise.all([worker.close(), queue.close()]);
} else {
  await repeat(() => connection.call("JOB.ADD", "q", PAYLOAD));
  await repeat(async () => {
    const [id, token] = /** @type {number[]} */ (await connection.call("JOB.CLAIM", "q", "LEASE", 30_000));
    assert.equal(await connection.call("JOB.ACK", "q", id, token, "RESULT", "ok"), 1);
  });
}
connection.disconnect();

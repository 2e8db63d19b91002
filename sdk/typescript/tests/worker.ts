// 25 job workers for ci/sdk/suite.py. Prints the ID and token of each accepted acknowledgement.
import { setTimeout } from "node:timers/promises";
import { type Attempt, Client } from "corewheel";

function handle(job: Attempt): Promise<string> {
  console.log(`start ${job.id} ${job.token}`);
  return setTimeout(Number(job.payload), String(job.token));
}

const queue = new Client(process.env.SDK_URLS ?? []).queue("load");
await queue.work(handle, { concurrency: 25, leaseMs: 4000, onCompleted: (job) => console.log(`ack ${job.id} ${job.token}`) });

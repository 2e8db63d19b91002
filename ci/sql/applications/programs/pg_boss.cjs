// pg-boss installs its partitioned schema, and several workers process jobs exactly once, with retries and a dead letter queue.
const { setTimeout } = require("node:timers/promises");
const { PgBoss } = require("pg-boss");

const JOBS = 30;

async function main() {
  const boss = new PgBoss(process.env.DATABASE_URL);
  boss.on("error", (error) => {
    throw error;
  });
  await boss.start();
  await boss.createQueue("dead");
  await boss.createQueue("work", { retryLimit: 1, deadLetter: "dead", partition: true });
  await boss.createQueue("single", { policy: "short" });
  console.log((await boss.send("single", {})) !== null, await boss.send("single", {}));
  await boss.schedule("single", "0 3 1 1 *");
  await boss.insert("work", Array.from({ length: JOBS }, (_, number) => ({ data: { number } })));
  const done = [];
  const options = { pollingIntervalSeconds: 0.5 };
  for (let worker = 0; worker < 6; worker++) {
    await boss.work("work", options, async ([job]) => {
      if (job.data.number === 7) throw new Error("refused");
      done.push(job.data.number);
    });
  }
  await boss.work("dead", options, async ([job]) => void done.push(-job.data.number));
  while (done.length < JOBS) await setTimeout(100);
  console.log(done.sort((a, b) => a - b).join());
  await boss.supervise();
  const [stats] = await boss.getQueueStats("single", { force: true });
  console.log(stats.queuedCount, (await boss.getSchedules()).length);
  await boss.createQueue("unused", { partition: true });
  await boss.deleteQueue("unused");
  await boss.stop();
}

main();

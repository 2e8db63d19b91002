// One long-lived ioredis client for ci/replica_set/clients.py. Each input line "KEY VALUE" is a SET, answered by one output line.
import process from "node:process";
import { createInterface } from "node:readline";
import { Cluster, Redis } from "ioredis";

const [mode, password, ...ports] = process.argv.slice(2);
const nodes = ports.map((port) => ({ host: "127.0.0.1", port: Number(port) }));
const options = { password, commandTimeout: 10_000 };
const client =
  mode === "cluster"
    ? new Cluster(nodes, { redisOptions: options })
    : new Redis({ ...options, sentinels: nodes, name: "mymaster", sentinelPassword: password, failoverDetector: mode === "detector" });
// Connection errors are expected during a failover; a failed command is reported below.
client.on("error", () => {});

for await (const line of createInterface({ input: process.stdin })) {
  process.stdout.write(`${await client.set(...line.split(" ")).catch((error) => error.name)}\n`);
}
client.disconnect();

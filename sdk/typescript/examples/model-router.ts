// Routes prompts to the cheapest model server, and fails over when that server dies. Usage: model-router.js URLS
import { randomUUID } from "node:crypto";
import { EventEmitter, once } from "node:events";
import { Client, type Membership } from "corewheel";

const [urls, name] = [process.argv[2], `models-${randomUUID()}`];

/** Stands in for a model: it answers with the prompt in capitals. */
async function serve(id: string, cost: string): Promise<Client> {
  const client = new Client(urls);
  const me: Membership = await client.group(name).join(id, {
    roles: ["model"],
    tags: { cost },
    topics: ["prompt.*"],
    ttlMs: 5000,
    onMessage: ({ sender, topic, data }) => me.send(topic, `${id}: ${String(data).toUpperCase()}`, { to: sender, reliable: true }),
  });
  return client;
}

const [small, large] = [await serve("small", "1"), await serve("large", "10")];
const client = new Client(urls);
const group = client.group(name);
const answers = new EventEmitter();
const router = await group.join("router", { topics: ["prompt.*"], onMessage: ({ topic, data }) => answers.emit(topic, data) });

async function ask(prompt: string): Promise<string> {
  const models = await group.members("model");
  for (const model of models.sort((a, b) => Number(a.tags.cost) - Number(b.tags.cost))) {
    const topic = `prompt.${randomUUID()}`;
    const answered = once(answers, topic, { signal: AbortSignal.timeout(5000) }).catch(() => []);
    await router.send(topic, prompt, { to: model.id });
    const [answer] = await answered;
    if (answer) return answer;
  }
  throw new Error("no model answered");
}

console.log(await ask("hello"));
// Like a crash: requests time out and go to the next model, until the lease expires and the server leaves the group.
small.close();
console.log(await ask("again"));
await router.close();
large.close();
client.close();

/** State machines. A change is retried only if it has an idempotency `key`. Replies keep the server's field names. */

import { type Argument, options, POLL_MS, type Transport } from "./transport.js";

export interface Instance<Context = unknown> {
  id: string;
  machine: string;
  version: number;
  state: string;
  ctx: Context;
  created_at: number;
  updated_at: number;
  last_wal_offset: number;
}

export interface Transition<Context = unknown> {
  from_state: string;
  to_state: string;
  ctx: Context;
  wal_offset: number;
  replayed?: boolean;
}

export interface MachineEvent extends Transition {
  instance_id: string;
  machine: string;
  event: string;
  payload: unknown;
  time: number;
  store?: number;
}

type CreateOptions = { ctx?: unknown; version?: number; key?: string };
type ApplyOptions = { payload?: unknown; ifState?: string; ifOffset?: number; key?: string };
type WatchOptions = { id?: string; machine?: string; start?: number | string; signal?: AbortSignal };
type Page = { events: MachineEvent[]; next_offset: number | string };

export class Machines {
  constructor(private readonly transport: Transport) {}

  /** `definition` is an object, or JSON or YAML text. */
  async define(machine: string, version: number, definition: string | object): Promise<void> {
    await this.call(["SM.DEFINE", machine, version, typeof definition === "string" ? definition : JSON.stringify(definition)]);
  }

  /** Returns the instance ID. */
  async create(machine: string, id?: string, { ctx, version, key }: CreateOptions = {}): Promise<string> {
    const command = ["SM.CREATE", machine, ...options({ ID: id, VERSION: version, CTX: JSON.stringify(ctx) })];
    return (await this.change<{ instance_id: string }>(key, command)).instance_id;
  }

  get<Context>(id: string): Promise<Instance<Context>> {
    return this.call(["SM.GET", id]);
  }

  apply<Context>(id: string, event: string, { payload, ifState, ifOffset, key }: ApplyOptions = {}): Promise<Transition<Context>> {
    return this.change(key, [
      "SM.APPLY",
      id,
      event,
      ...options({ PAYLOAD: JSON.stringify(payload), IFSTATE: ifState, IFOFFSET: ifOffset }),
    ]);
  }

  async delete(id: string, { key }: { key?: string } = {}): Promise<void> {
    await this.change(key, ["SM.DELETE", id]);
  }

  /** Yields each event once, from the offset or cursor `start` (0: the oldest) or from the first iteration. */
  async *watch({ id, machine, start, signal }: WatchOptions = {}): AsyncGenerator<MachineEvent, void> {
    const command = ["SM.WATCH", ...options({ ID: id, MACHINE: machine })];
    let offset = start ?? (await this.call<Page>(command)).next_offset;
    for (;;) {
      const reply = await this.transport.poll<Buffer>([...command, "FROM", offset, "BLOCK", POLL_MS], signal);
      if (!reply) return;
      const page: Page = JSON.parse(String(reply));
      offset = page.next_offset;
      yield* page.events;
    }
  }

  private change<T>(key: string | undefined, command: Argument[]): Promise<T> {
    return this.call([...command, ...options({ KEY: key })], Boolean(key));
  }

  private async call<T>(command: Argument[], idempotent = true): Promise<T> {
    return JSON.parse(String(await this.transport.call(command, idempotent)));
  }
}

/** Connections to the leader, and the retry policy. Each request has a connection to itself, so any request may block. */

import { setTimeout } from "node:timers/promises";
import type { ConnectionOptions } from "node:tls";
import { Redis } from "ioredis";
import { NodeOrder } from "./nodes.js";

export type Bytes = string | Buffer;
export type Argument = Bytes | number;
/** An integer reply. Lease IDs and counters need all 64 bits. */
export type Integer = string;

/** Long polls last this long, which bounds the time to notice an aborted signal. */
export const POLL_MS = 1000;
const CONNECTIONS_MAX = 64;
const ROUTES_MAX = 10_000;
const PARTITION_SLOTS = 64;
const CACHE_KEY_COMMANDS = ["CACHE.GET", "CACHE.RELEASE", "CACHE.SET", "DEL"];
const NOT_EXECUTED = ["READONLY", "CLUSTERDOWN", "LOADING", "MASTERDOWN", "MOVED"];
const INTERRUPTED = ["DISCONNECTED", "TRYAGAIN", "UNBLOCKED"];
export const OUTAGE = ["UNAVAILABLE", "UNKNOWN"];

export interface ClientOptions {
  /** Limits one attempt. Default: 3,000. */
  timeoutMs?: number;
  /** Limits the search for a leader. Default: 30,000. */
  retryMs?: number;
  tls?: ConnectionOptions;
  /** Receives errors from background tasks. Default: `console.warn`. */
  onWarning?: (error: unknown) => void;
}

/** `code` is the server's error code, UNAVAILABLE (not executed), or UNKNOWN (possibly executed). */
export class CorewheelError extends Error {
  override readonly name = "CorewheelError";

  constructor(
    readonly code: string,
    detail: string,
  ) {
    super(`${code} ${detail}`);
  }
}

/** Limits the number of concurrent requests. The others wait in arrival order. */
export class Admission {
  private readonly waiting: (() => void)[] = [];
  private running = 0;

  async run<T>(request: () => Promise<T>): Promise<T> {
    if (++this.running > CONNECTIONS_MAX) await new Promise<void>((resolve) => this.waiting.push(resolve));
    try {
      return await request();
    } finally {
      this.running--;
      this.waiting.shift()?.();
    }
  }
}

export class Transport {
  readonly namespace: number;
  readonly warn: (error: unknown) => void;
  private readonly open = new Set<Redis>();
  private readonly idle = new Set<Redis>();
  private readonly subscribers = new Set<Redis>();
  private readonly calls = new Admission();
  /** In a sharded cluster, the address that each store was last redirected to, and the connections to such addresses. */
  private readonly owners = new Map<string, string>();
  private readonly redirected = new WeakMap<Redis, string>();
  private readonly order: NodeOrder;
  private closed = false;

  constructor(
    urls: string[],
    private readonly settings: ClientOptions,
  ) {
    const namespaces = urls.map((url) => (/^\s*rediss?:/.test(url) ? Number(new URL(url).pathname.slice(1)) : NaN));
    if (new Set(namespaces).size !== 1 || !Number.isInteger(namespaces[0])) {
      throw new TypeError("expected at least one redis:// or rediss:// URL, and the same namespace number in all");
    }
    this.namespace = namespaces[0];
    this.order = new NodeOrder(urls);
    this.warn = settings.onWarning ?? ((error) => console.warn(`corewheel: ${error}`));
  }

  /** Queues behind other calls, so that a large `Promise.all` does not open a connection for each. */
  call<T>(command: Argument[], idempotent = false): Promise<T> {
    return this.calls.run(() => this.request(command, idempotent));
  }

  /** Repeats a request through an outage of any length. Returns null if the signal aborts first. */
  async poll<T>(command: Argument[], signal?: AbortSignal): Promise<T | null> {
    while (!signal?.aborted) {
      try {
        return await this.request(command, true, signal);
      } catch (error) {
        if (signal?.aborted) break;
        if (!hasCode(error, ...OUTAGE)) throw error;
        this.warn(error);
      }
    }
    return null;
  }

  /** Runs at once, for long polls and renewals. */
  async request<T>(command: Argument[], idempotent: boolean, signal?: AbortSignal): Promise<T> {
    const [name, ...args] = command.map(checkArgument);
    return this.retry(command, idempotent, signal, (connection) => connection.callBuffer(String(name), ...args) as Promise<T>);
  }

  /** Subscribes, and returns a task that resubscribes until the signal aborts. It changes node whenever requests do. */
  async subscribe(channels: string[], deliver: (message: string) => void, signal: AbortSignal): Promise<() => Promise<void>> {
    const connect = () =>
      this.retry(["SUBSCRIBE"], true, signal, async (connection) => {
        await connection.subscribe(...channels);
        this.subscribers.add(connection);
        return connection.on("message", (_, message) => deliver(message));
      });
    let connection = await connect();
    return async () => {
      signal.addEventListener("abort", () => connection.disconnect());
      while (!signal.aborted) {
        if (connection.status === "end") connection = await connect();
        else await new Promise((resolve) => connection.once("end", resolve));
      }
      connection.disconnect();
    };
  }

  close(): void {
    this.closed = true;
    for (const connection of this.open) connection.disconnect();
  }

  private async retry<T>(
    [name, ...args]: Argument[],
    idempotent: boolean,
    signal: AbortSignal | undefined,
    send: (connection: Redis) => Promise<T>,
  ): Promise<T> {
    const deadline = performance.now() + (this.settings.retryMs ?? 30_000);
    const store = storeOf(String(name), args);
    let uncertain = false;
    for (let backoffMs = 5; !this.closed; backoffMs = Math.min(backoffMs * 2, 400)) {
      const [generation, owner] = [this.order.generation, this.owners.get(store)];
      let connection, error;
      try {
        connection = this.reuse(owner) ?? (await this.connect(owner));
        return await send(connection);
      } catch (cause) {
        error = translate(cause as Error);
        if (!hasCode(error, ...NOT_EXECUTED, ...INTERRUPTED)) throw error;
        if (connection && hasCode(error, ...INTERRUPTED)) uncertain = true;
        connection?.disconnect();
        connection = undefined;
        this.owners.delete(store);
        if (this.owners.size >= ROUTES_MAX) this.owners.clear();
        if (error.code === "MOVED") this.owners.set(store, error.message.split(" ")[2]);
        else if (!owner) this.advance(generation);
      } finally {
        if (connection) this.release(connection, generation);
      }
      if ((uncertain && !idempotent) || performance.now() >= deadline || signal?.aborted) {
        throw new CorewheelError(uncertain ? "UNKNOWN" : "UNAVAILABLE", `${name}: ${error.message}`);
      }
      await sleep((backoffMs * (1 + Math.random())) / 2);
    }
    throw new CorewheelError("CLOSED", "the client is closed");
  }

  private reuse(owner?: string): Redis | undefined {
    for (const connection of this.idle) {
      if (this.redirected.get(connection) !== owner) continue;
      this.idle.delete(connection);
      if (connection.status === "ready" && connection.stream.writable) return connection;
    }
  }

  private async connect(owner?: string): Promise<Redis> {
    const { timeoutMs = 3000, tls } = this.settings;
    const url = new URL(this.order.url);
    // A redirect has no brackets around an IPv6 address.
    if (owner) url.host = owner.replace(/^(.*:.*):/, "[$1]:");
    const connection = new Redis(url.href, {
      ...(tls && { tls }),
      protocol: 2,
      stringNumbers: true,
      lazyConnect: true,
      enableReadyCheck: false,
      disableClientInfo: true,
      // On reconnecting, ioredis would resend commands whether they are idempotent or not.
      retryStrategy: () => null,
      connectTimeout: timeoutMs,
      commandTimeout: timeoutMs + POLL_MS,
    });
    // ioredis reports a failed AUTH, SELECT or TLS handshake only as an event.
    let failure: Error | undefined;
    connection.on("error", (error) => (failure ??= error));
    connection.once("end", () => [this.open, this.idle, this.subscribers].forEach((set) => set.delete(connection)));
    this.open.add(connection);
    if (owner) this.redirected.set(connection, owner);
    try {
      await connection.connect();
      // A follower may be configured to serve stale reads. Unlike ROLE, HELLO needs no permission.
      const { role } = fields<{ role: string }>((await connection.call("HELLO", 2)) as unknown[]);
      if (failure) throw failure;
      if (role !== "master") throw new CorewheelError("READONLY", "the node is not the leader");
      return connection;
    } catch (error) {
      connection.disconnect();
      throw failure ?? error;
    }
  }

  private release(connection: Redis, generation: number): void {
    this.order.succeeded(generation);
    if (generation !== this.order.generation) connection.disconnect();
    else if (!this.subscribers.has(connection) && this.idle.add(connection).size > CONNECTIONS_MAX) {
      const [oldest] = this.idle;
      this.idle.delete(oldest);
      oldest.disconnect();
    }
  }

  private advance(failedGeneration: number): void {
    if (!this.order.failed(failedGeneration)) return;
    for (const set of [this.idle, this.subscribers]) {
      for (const connection of set) connection.disconnect();
      set.clear();
    }
  }
}

function translate(error: Error): CorewheelError {
  if (error instanceof CorewheelError) return error;
  if (error.name !== "ReplyError") return new CorewheelError("DISCONNECTED", error.message);
  const [code, ...detail] = error.message.split(" ");
  return new CorewheelError(code === "WRONGPASS" ? "NOAUTH" : code, detail.join(" "));
}

/** JavaScript callers have no static types. ioredis would store an object as "[object Object]", and split an array into arguments. */
function checkArgument(value: unknown): Argument {
  if (value instanceof Uint8Array) return Buffer.from(value.buffer, value.byteOffset, value.byteLength);
  const hasNoText = typeof value === "object" && String(value).startsWith("[object ");
  if (hasNoText || Array.isArray(value)) throw new TypeError("expected a string or a Buffer; encode an object with JSON.stringify");
  return value as Argument;
}

export function hasCode(error: unknown, ...codes: string[]): boolean {
  return error instanceof CorewheelError && codes.includes(error.code);
}

/** A rejection handler that rethrows all but the given errors. */
export function ignore(...codes: string[]): (error: unknown) => void {
  return (error) => {
    if (!hasCode(error, ...codes)) throw error;
  };
}

/** Command options. True stands for a flag; null, undefined and false are left out. */
export function options(values: Record<string, Argument | boolean | null | undefined>): Argument[] {
  return Object.entries(values).flatMap(([name, value]) =>
    value == null || value === false ? [] : value === true ? [name] : [name, value],
  );
}

export function fields<T>(reply: unknown[]): T {
  return Object.fromEntries(reply.flatMap((name, index) => (index % 2 ? [] : [[String(name), reply[index + 1]]]))) as T;
}

/** Splits a wait into BLOCK arguments, at least one. None of them is 0, which would block forever. */
export function* pollIntervals(waitMs: number): Generator<number> {
  const deadline = performance.now() + waitMs;
  do yield Math.ceil(Math.max(1, Math.min(deadline - performance.now(), POLL_MS)));
  while (performance.now() < deadline);
}

/** Node.js fires a timer outside this range at once. */
export function timerDelay(ms: number): number {
  return Math.min(Math.max(ms, 0), 2 ** 31 - 1);
}

/** Returns false if the signal aborts first. */
export function sleep(ms: number, signal?: AbortSignal): Promise<boolean> {
  return setTimeout(timerDelay(ms), true, { signal }).catch(() => false);
}

/** Commands with the same result are expected to have the same owner. */
function storeOf(name: string, args: Argument[]): string {
  if (CACHE_KEY_COMMANDS.includes(name)) return `partition ${Math.floor(slotOf(String(args[0])) / PARTITION_SLOTS)}`;
  const [service, operation] = name.split(".");
  if (service !== "SM") return operation && service !== "JOB" ? service : `${service} ${args[0]}`.slice(0, 1000);
  // The low byte of an ID's slot decides its store, however many the namespace has.
  return `SM ${slotOf(String(args[args.indexOf("ID") + 1])) % 256}`;
}

/** The low 14 bits of the CRC-16 of a key or its hash tag. */
function slotOf(key: string): number {
  let crc = 0;
  for (const byte of Buffer.from(/^[^{]*\{([^}]+)\}/.exec(key)?.[1] ?? key)) {
    crc ^= byte << 8;
    for (let bit = 0; bit < 8; bit++) crc = (crc << 1) ^ (crc & 0x8000 ? 0x11021 : 0);
  }
  return crc % 16_384;
}

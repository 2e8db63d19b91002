/** Client for Corewheel's cache, versioned keys, locks, state machines, jobs and application clusters. Times are in milliseconds. */

import { Cache } from "./cache.js";
import { Group } from "./groups.js";
import { Queue } from "./jobs.js";
import { Keys } from "./keys.js";
import { acquire, grant, type Lease, type Lock, TTL_MS } from "./leases.js";
import { Machines } from "./machines.js";
import { type Argument, type ClientOptions, Transport } from "./transport.js";

export type { Cache, CacheOptions, Serializer } from "./cache.js";
export type { Group, GroupEvent, JoinOptions, Leader, Member, Membership, Message, SendOptions } from "./groups.js";
export type { Attempt, Job, Policy, Queue, WorkOptions } from "./jobs.js";
export type { Change, Comparison, Entry, Keys } from "./keys.js";
export type { Lease, Lock } from "./leases.js";
export type { Instance, MachineEvent, Machines, Transition } from "./machines.js";
export { type ClientOptions, CorewheelError } from "./transport.js";

export class Client {
  readonly cache: Cache;
  readonly keys: Keys;
  readonly machines: Machines;
  private readonly transport: Transport;

  /** `urls` lists every voter as `redis[s]://[user:password@]host:port[/namespace][?priority=N]`. */
  constructor(urls: string | string[] = "redis://127.0.0.1:6379", options: ClientOptions = {}) {
    this.transport = new Transport(typeof urls === "string" ? urls.split(",") : urls, options);
    this.cache = new Cache(this.transport);
    this.keys = new Keys(this.transport);
    this.machines = new Machines(this.transport);
  }

  lease(ttlMs = TTL_MS): Promise<Lease> {
    return grant(this.transport, ttlMs);
  }

  /** Waits for the lock, in arrival order. Throws HELD after `waitMs`. */
  async lock(name: string, { ttlMs = TTL_MS, waitMs = Infinity } = {}): Promise<Lock> {
    const lease = await this.lease(ttlMs);
    return acquire(this.transport, lease, ["LOCK.ACQUIRE", name, lease.id], waitMs, lease.close);
  }

  queue(name: string): Queue {
    return new Queue(this.transport, name);
  }

  group(name: string): Group {
    return new Group(this.transport, name);
  }

  /**
   * Runs a command on the leader. It must not change the connection's state, as SELECT and MULTI do.
   * Strings are returned as buffers, and integers as decimal strings.
   */
  call<T = unknown>(command: Argument[], { idempotent = false } = {}): Promise<T> {
    // As in ioredis, JavaScript callers may nest a list of arguments.
    return this.transport.call(command.flat(), idempotent);
  }

  /** Close leases, locks and memberships first, or they remain until they expire. */
  close(): void {
    this.transport.close();
  }
}

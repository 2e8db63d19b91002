/** Cached values with fill leases and tags. */

import { Admission, type Argument, type Bytes, hasCode, type Integer, options, OUTAGE, POLL_MS, type Transport } from "./transport.js";

type Lookup = [status: Buffer, value: Buffer | null, lease: Buffer | null];

/** The errors that cost only the caching of a value. */
const TOLERATED = [...OUTAGE, "LIMIT", "OOM"];

export interface Serializer<T> {
  encode(value: T): Bytes;
  decode(data: Buffer): T;
}

export interface CacheOptions<T> {
  /** How long the value is fresh. */
  ttlMs: number;
  /** At most 256. */
  tags?: readonly string[];
  /** For this long after the TTL, one caller refills the key and the others get the old value. */
  staleMs?: number;
  /** The result of a longer computation is not stored. Default: 30,000. */
  leaseMs?: number;
  /** Limits the wait for another caller's computation. Default: 10,000. */
  waitMs?: number;
  /** Default: JSON. */
  serializer?: Serializer<T>;
}

/** Values are ordinary Redis strings, separate from the versioned keys. */
export class Cache {
  /** Waits have their own limit, so that they cannot delay the call that ends them. */
  private readonly waits = new Admission();

  constructor(private readonly transport: Transport) {}

  /**
   * Returns the cached value. If it is missing, one caller runs `compute` and stores the result, while the others wait.
   * A result is not stored if its key or tags were invalidated meanwhile. After `waitMs`, or if the server is unavailable or full, the
   * caller computes the value without storing it.
   */
  async getOrCompute<T>(key: string, compute: () => T | PromiseLike<T>, settings: CacheOptions<T>): Promise<T> {
    const { ttlMs, tags = [], staleMs, leaseMs = 30_000, waitMs = 10_000, serializer = json<T>() } = settings;
    const storage = [...options({ PX: ttlMs, STALE: staleMs }), ...tagArguments(tags)];
    const [, cached, lease] = (await this.lookUp(key, leaseMs, waitMs).catch((error) => this.tolerate(error))) ?? [];
    if (cached && !lease) return serializer.decode(cached);
    try {
      const data = Buffer.from(serializer.encode(await compute()));
      // Decoding gives this caller the same types as a hit, and keeps an unreadable value out of the cache.
      const value = serializer.decode(data);
      if (lease) await this.store(key, data, lease, storage);
      return value;
    } catch (error) {
      if (lease) await this.release(key, lease);
      throw error;
    }
  }

  /** Deletes the values that have any of the tags, or leaves them stale for up to `staleMs`. Returns their number. */
  async invalidate(tags: readonly string[], { staleMs }: { staleMs?: number } = {}): Promise<number> {
    const listed = tagArguments(tags);
    if (!listed.length) return 0;
    return Number(await this.transport.call<Integer>(["CACHE.INVALIDATE", ...options({ STALE: staleMs }), ...listed], true));
  }

  /** Returns whether the key existed. A computation in progress will not be stored. */
  async delete(key: string): Promise<boolean> {
    return Number(await this.transport.call<Integer>(["DEL", key], true)) > 0;
  }

  private async lookUp(key: string, leaseMs: number, waitMs: number): Promise<Lookup | undefined> {
    // A lost reply may have carried the lease, and a repeated request would then wait for this very caller.
    const command = ["CACHE.GET", key, "LEASE", leaseMs];
    const found = await this.transport.call<Lookup>(command);
    const [, value, lease] = found;
    if (value || lease) return found;
    const deadline = performance.now() + waitMs;
    while (performance.now() < deadline) {
      const reply = await this.waits.run(() => {
        // The time in the queue counts. BLOCK 0 would wait forever.
        const blockMs = Math.ceil(Math.max(1, Math.min(deadline - performance.now(), POLL_MS)));
        return this.transport.request<Lookup | null>([...command, "BLOCK", blockMs], false);
      });
      if (reply) return reply;
    }
  }

  private async store(key: string, data: Buffer, lease: Buffer, storage: Argument[]): Promise<void> {
    try {
      // The first execution ends the lease, so a second one stores nothing.
      await this.transport.call(["CACHE.SET", key, data, "LEASE", lease, ...storage], true);
    } catch (error) {
      this.tolerate(error);
      if (!hasCode(error, ...OUTAGE)) await this.release(key, lease);
    }
  }

  /** If this fails, the lease expires. */
  private async release(key: string, lease: Buffer): Promise<void> {
    await this.transport.call(["CACHE.RELEASE", key, lease], true).catch(this.transport.warn);
  }

  private tolerate(error: unknown): undefined {
    if (!hasCode(error, ...TOLERATED)) throw error;
    this.transport.warn(error);
  }
}

function json<T>(): Serializer<T> {
  return {
    encode(value) {
      const text: string | undefined = JSON.stringify(value);
      if (text === undefined) throw new TypeError("the value has no JSON form; return null instead of undefined");
      return text;
    },
    decode: (data) => JSON.parse(String(data)) as T,
  };
}

function tagArguments(tags: readonly string[]): Argument[] {
  // JavaScript callers have no static types, and a string would be split into characters.
  if (!Array.isArray(tags)) throw new TypeError("expected an array of tags");
  return tags.length ? ["TAGS", tags.length, ...tags] : [];
}

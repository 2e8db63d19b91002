/** Versioned keys and watches. */

import { type Argument, type Bytes, hasCode, type Integer, options, POLL_MS, type Transport } from "./transport.js";

export type Comparison = [
  field: "VALUE" | "VERSION" | "CREATE" | "MOD" | "LEASE",
  key: string,
  operator: "=" | "!=" | "<" | ">",
  operand: Argument,
];
export type RawEntry = [Buffer, Buffer, Integer, Integer, Integer, Integer];
type Page = [revision: Integer, count: Integer, more: Integer, entries: RawEntry[], cursor: Buffer | null];
type Events = [revision: Integer, next: Integer, events: [Buffer, RawEntry][]];

export interface Entry {
  key: string;
  value: Buffer;
  createRevision: number;
  modRevision: number;
  version: number;
  /** "0" without a lease. */
  lease: string;
}

export interface Change {
  type: "put" | "delete";
  entry: Entry;
}

export function parseEntry([key, value, created, modified, version, lease]: RawEntry): Entry {
  return { key: String(key), value, createRevision: Number(created), modRevision: Number(modified), version: Number(version), lease };
}

export class Keys {
  constructor(private readonly transport: Transport) {}

  async get(key: string, { revision }: { revision?: number } = {}): Promise<Entry | null> {
    const reply = await this.transport.call<RawEntry | null>(["KV.GET", key, ...options({ REV: revision })], true);
    return reply && parseEntry(reply);
  }

  /** Returns the new revision. */
  async put(key: string, value: Bytes, { lease }: { lease?: string } = {}): Promise<number> {
    const [revision] = await this.transport.call<Integer[]>(["KV.PUT", key, value, ...options({ LEASE: lease })]);
    return Number(revision);
  }

  /** Returns the number of keys deleted. */
  async delete(key: string, { prefix = false } = {}): Promise<number> {
    const [, deleted] = await this.transport.call<Integer[]>(["KV.DEL", key, ...options({ PREFIX: prefix })]);
    return Number(deleted);
  }

  /** Returns the new value, or throws BOUNDS. The TTL starts when the key is created. */
  async increment(key: string, by = 1, { min, max, ttlMs }: { min?: number; max?: number; ttlMs?: number } = {}): Promise<bigint> {
    const [, value] = await this.transport.call<Integer[]>(["KV.INCR", key, ...options({ BY: by, MIN: min, MAX: max, TTL: ttlMs })]);
    return BigInt(value);
  }

  /** Applies the writes atomically; null deletes. Returns the revision, or null if a condition is false. */
  async transact(conditions: Comparison[], writes: Record<string, Bytes | null>): Promise<number | null> {
    const comparisons = conditions.flatMap((condition, index) => [index ? "AND" : "IF", ...condition]);
    const operations = Object.entries(writes).flatMap(([key, value]) => (value === null ? ["DEL", key] : ["PUT", key, value]));
    const [revision, succeeded] = await this.transport.call<Integer[]>(["KV.TXN", ...comparisons, "THEN", ...operations]);
    return Number(succeeded) ? Number(revision) : null;
  }

  /** Returns all entries at one revision. */
  async range(prefix: string): Promise<{ revision: number; entries: Entry[] }> {
    const end = Buffer.from(prefix || "\0");
    // UTF-8 never contains 0xff, so this cannot overflow.
    if (prefix) end[end.length - 1]++;
    const [revision, , , entries, firstCursor] = await this.transport.call<Page>(["KV.RANGE", prefix, "PREFIX"], true);
    for (let cursor = firstCursor; cursor;) {
      const [, , , page, next] = await this.transport.call<Page>(["KV.RANGE", cursor, "TO", end, "REV", revision], true);
      entries.push(...page);
      cursor = next;
    }
    return { revision: Number(revision), entries: entries.map(parseEntry) };
  }

  /** Yields each change once, from revision `start` or from the first iteration. Throws COMPACTED if the history is gone. */
  async *watch(prefix: string, { start, signal }: { start?: number; signal?: AbortSignal } = {}): AsyncGenerator<Change, void> {
    start ||= Number((await this.transport.call<Events>(["KV.WATCH", prefix, "PREFIX"], true))[1]);
    for await (const changes of this.pages(prefix, start, signal)) yield* changes;
  }

  /** Yields the entries now and after each revision, in a map that is updated in place. Reloads after a compaction. */
  async *mirror(prefix: string, { signal }: { signal?: AbortSignal } = {}): AsyncGenerator<ReadonlyMap<string, Entry>, void> {
    while (!signal?.aborted) {
      try {
        const loaded = await this.range(prefix);
        const entries = new Map(loaded.entries.map((entry) => [entry.key, entry]));
        yield entries;
        for await (const changes of this.pages(prefix, loaded.revision + 1, signal)) {
          for (const [index, { type, entry }] of changes.entries()) {
            if (type === "put") entries.set(entry.key, entry);
            else entries.delete(entry.key);
            if (changes[index + 1]?.entry.modRevision !== entry.modRevision) yield entries;
          }
        }
      } catch (error) {
        if (!hasCode(error, "COMPACTED")) throw error;
      }
    }
  }

  private async *pages(prefix: string, start: number, signal?: AbortSignal): AsyncGenerator<Change[]> {
    for (;;) {
      const reply = await this.transport.poll<Events>(["KV.WATCH", prefix, "PREFIX", "FROM", start, "BLOCK", POLL_MS], signal);
      if (!reply) return;
      const [, next, events] = reply;
      start = Number(next);
      yield events.map(([type, entry]) => ({ type: String(type) as Change["type"], entry: parseEntry(entry) }));
    }
  }
}

/** Self-renewing leases and locks. */

import { randomBytes } from "node:crypto";
import { type Comparison, Keys } from "./keys.js";
import {
  type Argument,
  CorewheelError,
  ignore,
  type Integer,
  OUTAGE,
  pollIntervals,
  sleep,
  timerDelay,
  type Transport,
} from "./transport.js";

export const TTL_MS = 15_000;
/** Loss is reported after this share of the TTL, which leaves a margin before the server can expire the lease. */
const SAFE_SHARE = 0.9;

export interface Lease {
  readonly id: string;
  /** Aborts when the lease is closed, revoked, or about to expire. */
  readonly lost: AbortSignal;
  /** Revokes the lease and deletes its keys. During an outage, it is left to expire. */
  close(): Promise<void>;
}

/** A held lock or leadership. */
export interface Lock {
  readonly key: string;
  /** Increases with each holder. */
  readonly token: number;
  /** A transaction condition that is true only while the lock is held. */
  readonly guard: Comparison;
  /** Aborts when the lock ends for any reason. */
  readonly lost: AbortSignal;
  /** Releases the lock. Call it after a loss too. */
  close(): Promise<void>;
}

export async function grant(transport: Transport, ttlMs: number, loss = new AbortController()): Promise<Lease> {
  // Choosing the ID here makes the grant idempotent.
  const id = String((randomBytes(8).readBigUInt64BE() >> 2n) + 1n);
  // Find the leader first, so that an election does not count against the TTL.
  await transport.call(["PING"], true);
  const sentAt = performance.now();
  await transport.call(["LEASE.GRANT", ttlMs, "ID", id], true).catch(ignore("LEASEEXISTS"));
  keepAlive(transport, ["LEASE.RENEW", id], ttlMs, sentAt, loss);
  async function close() {
    loss.abort();
    await transport.call(["LEASE.REVOKE", id], true).catch(ignore("NOLEASE", ...OUTAGE));
  }
  return { id, lost: loss.signal, close };
}

export async function acquire(
  transport: Transport,
  lease: Lease,
  command: Argument[],
  waitMs: number,
  release: () => Promise<void>,
): Promise<Lock> {
  const loss = new AbortController();
  const onLeaseLost = () => loss.abort(lease.lost.reason);
  lease.lost.addEventListener("abort", onLeaseLost);
  let released: Promise<void> | undefined;
  function close() {
    lease.lost.removeEventListener("abort", onLeaseLost);
    loss.abort();
    return (released ??= release());
  }
  try {
    for (const blockMs of pollIntervals(waitMs)) {
      const reply = await transport.poll<[Integer, Buffer, Integer]>([...command, "BLOCK", blockMs, "STAY"], lease.lost);
      if (lease.lost.aborted) throw new CorewheelError("NOLEASE", `the lease was lost while waiting for '${command[1]}'`);
      if (!reply) continue;
      const [key, token] = [String(reply[1]), Number(reply[2])];
      monitorKey(transport, key, token, loss);
      return { key, token, guard: ["CREATE", key, "=", token], lost: loss.signal, close };
    }
    throw new CorewheelError("HELD", `'${command[1]}' has another holder`);
  } catch (error) {
    await close();
    throw error;
  }
}

/** Renews until `loss` aborts. The TTL counts from when a request was sent, not from its reply. */
export function keepAlive(transport: Transport, renewal: Argument[], ttlMs: number, renewedAt: number, loss: AbortController): void {
  const expire = () => loss.abort(new CorewheelError("NOLEASE", "the lease was not renewed in time"));
  supervise(loss, async () => {
    while (await sleep(renewedAt + ttlMs / 4 - performance.now(), loss.signal)) {
      const sentAt = performance.now();
      // A separate timer, because the request may hang past the expiry.
      const expiry = setTimeout(expire, timerDelay(renewedAt + ttlMs * SAFE_SHARE - sentAt));
      await transport.poll(renewal, loss.signal).finally(() => clearTimeout(expiry));
      renewedAt = sentAt;
    }
  });
}

/** Aborts `loss` when the key is deleted. */
export function monitorKey(transport: Transport, key: string, createRevision: number, loss: AbortController): void {
  supervise(loss, async () => {
    for await (const entries of new Keys(transport).mirror(key, { signal: loss.signal })) {
      if (entries.get(key)?.createRevision !== createRevision) throw new CorewheelError("NOKEY", `'${key}' was deleted`);
    }
  });
}

/** Runs `task` in the background. Its error becomes the reason for the loss. */
export function supervise(loss: AbortController, task: () => Promise<void>): void {
  task().catch((error) => loss.abort(error));
}

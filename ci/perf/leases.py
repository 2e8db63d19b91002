"""Lease expiry lateness, and the memory of versioned keys.

Lateness is the time at which a watcher receives a key's deletion, minus the TTL and the time at which the grant was sent.
It includes the grant's latency, so it is an upper bound. The target is at most 10 ms at p99, and never less than zero.
"""

import argparse
import gc
import sys
import time

from judge import resp
from judge.server import Server

GRANTS_PER_BATCH = 20
EXPIRIES_PER_SECOND = 10_000


def grant_leases(client: resp.Client, count: int, lead_s: float) -> list[float]:
    """Grants leases with one key each that expire at a steady rate after `lead_s`. Returns their earliest allowed expiry times."""
    first = time.monotonic() + lead_s
    due = []
    for start in range(0, count, GRANTS_PER_BATCH):
        batch = range(start, start + GRANTS_PER_BATCH)
        ttls_ms = [int((first + index / EXPIRIES_PER_SECOND - time.monotonic()) * 1000) for index in batch]
        commands = [["LEASE.GRANT", ttl_ms, "ID", index + 1] for index, ttl_ms in zip(batch, ttls_ms, strict=True)]
        commands += [["KV.PUT", index, "", "LEASE", index + 1] for index in batch]
        sent = time.monotonic()
        if sent >= first or any(reply.startswith(b"-") for reply in client.pipeline_raw(commands)):
            sys.exit("leases began to expire before all were granted; use an optimized build on a quiet machine")
        due += [sent + ttl_ms / 1000 for ttl_ms in ttls_ms]
    return due


def measure_lateness(client: resp.Client, count: int, lead_s: float) -> None:
    due = grant_leases(client, count, lead_s)
    late_ms: list[float] = []
    revision = count + 2
    while len(late_ms) < count:
        _, revision, events = client.call("KV.WATCH", "", "PREFIX", "FROM", revision, "LIMIT", 100, "BLOCK", 0)
        now = time.monotonic()
        late_ms += [(now - due[int(entry[0])]) * 1000 for _, entry, _ in events]
    late_ms.sort()
    low, median, p99, high = (late_ms[int(share * (count - 1))] for share in (0, 0.5, 0.99, 1))
    print(f"{count} leases, ms late: min {low:.2f}, p50 {median:.2f}, p99 {p99:.2f}, max {high:.2f}")
    if low < 0:
        sys.exit("a lease expired early")


def measure_memory(server: Server, client: resp.Client, count: int) -> None:
    before = server.rss_bytes()
    for start in range(0, count, 1000):
        client.pipeline_raw([["KV.PUT", f"/key/{index * 7919 % count:011}", b"v" * 100] for index in range(start, start + 1000)])
    reply = client.call("KV.STATUS")
    status = dict(zip(reply[::2], reply[1::2], strict=True))
    assert status[b"keys"] == count, status
    resident, accounted = (server.rss_bytes() - before) // count, status[b"bytes"] // count
    print(f"{count} keys of 16 + 100 bytes, bytes per key: {resident} resident, {accounted} accounted")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--server", required=True, help="the corewheel binary")
    parser.add_argument("--quick", action="store_true", help="5,000 leases and 50,000 keys instead of 100,000 and 1,000,000")
    options = parser.parse_args()
    leases, lead_s, keys = (5_000, 10, 50_000) if options.quick else (100_000, 20, 1_000_000)
    # A collection in this process would count as lateness.
    gc.disable()
    with Server([options.server, "server"], cores="0") as server, server.client(timeout=60) as client:
        measure_lateness(client, leases, lead_s)
    with Server([options.server, "server"], cores="0") as server, server.client(timeout=60) as client:
        measure_memory(server, client, keys)


if __name__ == "__main__":
    main()

"""Keeps many leases alive over one connection to a follower of a three-node replica set, also across the loss of the leader."""

import argparse
import contextlib
import time
from concurrent.futures import ThreadPoolExecutor

from judge.etcd import Etcd, replicated
from judge.grpc_stream import GrpcStream, decode, encode
from judge.polling import wait_for
from judge.program import COREWHEEL
from judge.replica_set import Node

# Like generated IDs, these take nine bytes on the wire.
FIRST_ID = 1 << 60
GRANTS_PER_BATCH = 500


def grant(leader: Node, count: int, ttl_s: int, renewals: list[bytes]) -> None:
    """Grants leases with one key each, and appends their renewal requests."""
    with leader.client() as client:
        for first in range(FIRST_ID, FIRST_ID + count, GRANTS_PER_BATCH):
            ids = range(first, min(first + GRANTS_PER_BATCH, FIRST_ID + count))
            commands = [("LEASE.GRANT", ttl_s * 1000, "ID", id) for id in ids] + [("KV.PUT", f"leased/{id}", "", "LEASE", id) for id in ids]
            errors = [reply for reply in client.pipeline_raw(commands) if reply.startswith(b"-")]
            assert not errors, errors[0]
            renewals += [encode({1: id}) for id in ids]


def renew(stream: GrpcStream, renewals: list[bytes], ttl_s: int) -> float:
    """Renews every lease, then waits for the rest of a third of the TTL, as etcd's client does. Returns the time for the renewals."""
    requests, began = list(renewals), time.monotonic()
    responses = stream.exchange(requests)
    took = time.monotonic() - began
    # A response is a header, the ID as field 2, and the TTL as field 3.
    ttl = encode({3: ttl_s})
    for request, response in zip(requests, responses, strict=True):
        assert response.endswith(b"\x10" + request[1:] + ttl), f"renewing {decode(request)} gave {decode(response)} after {took:.1f} s"
    time.sleep(max(0.0, began + ttl_s / 3 - time.monotonic()))
    return took


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--leases", type=int, default=50_000)
    parser.add_argument("--ttl", type=int, default=10, help="in seconds")
    parser.add_argument("--rounds", type=int, default=9, help="renewals of each lease, before and again after the failover")
    options = parser.parse_args()
    with replicated(COREWHEEL) as cluster, ThreadPoolExecutor() as threads:
        leader, follower = cluster.leader(), cluster.followers()[0]
        etcd = Etcd(follower.spare_port)
        renewals: list[bytes] = []
        with contextlib.closing(GrpcStream(follower.spare_port, "/etcdserverpb.Lease/LeaseKeepAlive")) as stream:
            granting = threads.submit(grant, leader, options.leases, options.ttl, renewals)
            while not granting.done():
                renew(stream, renewals, options.ttl)
            granting.result()
            for phase in ("before", "after"):
                times = sorted(renew(stream, renewals, options.ttl) for _ in range(options.rounds))
                assert etcd.count(b"leased/") == options.leases
                median, longest = times[len(times) // 2], times[-1]
                print(f"leases: {options.leases} alive {phase} a failover; a round took {median:.2f} s, at most {longest:.2f} s")
                if phase == "before":
                    leader.kill()
        wait_for("the leases to expire without renewals", lambda: etcd.count(b"leased/") == 0)


if __name__ == "__main__":
    main()

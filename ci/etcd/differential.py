"""Sends seeded random operations to Corewheel and to etcd, and compares every response, error and watch event."""

import argparse
import collections
import contextlib
import random
from typing import Any

from judge.etcd import Etcd, EtcdError, Stream, reference, revision, standalone
from judge.program import COREWHEEL

# etcd's sort is stable for up to six entries, so ties have a defined order.
KEYS = [b"a", b"a\0", b"a/1", b"END", b"PREFIX", b"\xff"]
VALUES = [b"", b"1", b"2", b"ELSE", b"\xfe\r\n"]
LEASES = [1, -5, 2**63 - 1]
Fields = dict[str, Any]


class Generator(random.Random):
    revision = 1

    def some(self, probability: float, **fields: object) -> Fields:
        return {name: value for name, value in fields.items() if self.random() < probability}

    def recent(self) -> int:
        return max(1, self.revision - self.randint(-1, 12))

    def keys(self) -> Fields:
        return {"key": self.choice(KEYS), **self.some(0.6, range_end=self.choice([b"\0", b"\0", b"b", *KEYS])), **self.some(0.01, key=b"")}

    def range(self) -> Fields:
        request = self.keys() | self.some(0.25, limit=self.randint(-1, 3), revision=self.recent(), keys_only=True)
        bounds = {f"{bound}_{field}_revision": self.recent() for bound in ("min", "max") for field in ("mod", "create")}
        if self.random() < 0.4:
            request |= {"sort_order": self.randint(1, 2), "sort_target": self.randint(0, 4)}
        return request | self.some(0.08, count_only=True, **bounds)

    def put(self) -> Fields:
        request = {"key": self.choice(KEYS), "value": self.choice(VALUES)} | self.some(0.25, lease=self.choice(LEASES), prev_kv=True)
        return request | self.some(0.05, ignore_value=True, ignore_lease=True)

    def delete_range(self) -> Fields:
        return self.keys() | self.some(0.5, prev_kv=True)

    def compare(self) -> Fields:
        operands = {"version": self.randint(0, 2), "create_revision": self.recent(), "mod_revision": self.recent()}
        choices = [*operands.items(), ("value", self.choice(VALUES)), ("lease", self.choice(LEASES))]
        target = self.randrange(5)
        return self.keys() | {"target": target, "result": self.randrange(4)} | self.some(0.8, **dict([choices[target]]))

    def txn(self) -> Fields:
        """etcd overlooks a put that overlaps an open-ended delete or a sibling transaction's delete, so neither is generated."""

        def branch() -> list[Fields]:
            delete = {"request_delete_range": {name: b"\xff\xff" if each == b"\0" else each for name, each in self.delete_range().items()}}
            choices = [delete, *({f"request_{kind.__name__}": kind()} for kind in [self.range, self.put] * 3)]
            return self.sample(choices + ([{"request_txn": self.txn()}] if self.random() < 0.4 else []), self.randrange(4))

        return {"compare": [self.compare() for _ in range(self.randrange(3))], "success": branch(), "failure": branch()}

    def operation(self) -> tuple[str, Fields]:
        lease = {"ID": self.choice(LEASES)}
        choices: list[tuple[int, str, Fields]] = [
            (25, "kv/put", self.put()),
            (25, "kv/range", self.range()),
            (30, "kv/txn", self.txn()),
            (4, "kv/deleterange", self.delete_range()),
            (8, "lease/grant", lease | {"TTL": self.choice([3600, 7200, 10**10])}),
            (2, "lease/revoke", lease),
            (2, "lease/keepalive", lease),
            (3, "lease/timetolive", lease | self.some(0.7, keys=True)),
            (1, "lease/leases", {}),
        ]
        return self.choices(choices, [choice[0] for choice in choices])[0][1:]


def normalize(value: Any) -> Any:
    """Removes what may differ: node identity, remaining time, and the order of sets."""
    if isinstance(value, list):
        return [normalize(each) for each in value]
    if not isinstance(value, dict):
        return value
    ignored = {"cluster_id", "member_id", "raft_term"} | ({"TTL"} if "grantedTTL" in value else set())
    return {
        name: sorted(each, key=str) if name in ("keys", "leases") else normalize(each)
        for name, each in value.items()
        if name not in ignored
    }


def outcome(etcd: Etcd, path: str, request: Fields) -> Any:
    try:
        return normalize(etcd.call(path, **request))
    except EtcdError as error:
        return error.args


def drain(stream: Stream, end: int) -> list[Any]:
    """A watch's events before revision `end`, or the reason it was cancelled."""
    events: list[Any] = []
    with contextlib.closing(stream):
        while not events or int(events[-1]["kv"]["mod_revision"]) < end:
            response = stream.next()
            if response.get("canceled"):
                return [*events, response.get("compact_revision"), response.get("cancel_reason")]
            events += response.get("events", [])
    return [event for event in events if int(event["kv"]["mod_revision"]) < end]


def run_sequence(seed: int, servers: list[Etcd], counts: collections.Counter[str]) -> None:
    rng = Generator(seed)

    def check(path: str, request: Fields) -> None:
        ours, theirs = (outcome(etcd, path, request) for etcd in servers)
        assert ours == theirs, f"sequence {seed}: {path} {request}\nCorewheel: {ours}\netcd:      {theirs}"
        counts["errors" if isinstance(ours, tuple) else "responses"] += 1
        if isinstance(ours, dict):
            rng.revision = revision(ours)

    check("kv/put", {"key": KEYS[0]})
    watches = []
    for step in range(100):
        if step % 25 == 0:
            request: dict[str, Any] = rng.keys() | {"key": rng.choice(KEYS)}
            request |= rng.some(0.5, prev_kv=True, start_revision=rng.recent(), filters=[rng.randrange(2)])
            # etcd 3.4 loses a deletion at exactly the compacted revision, so watches start at odd revisions and compactions at even ones.
            if "start_revision" in request:
                request["start_revision"] |= 1
            streams = [etcd.start("watch", create_request=request) for etcd in servers]
            ours, theirs = (normalize(stream.next()) for stream in streams)
            assert ours == theirs, f"sequence {seed}: watch {request}\nCorewheel: {ours}\netcd:      {theirs}"
            if not ours.get("canceled"):
                watches.append((request, streams))
        check(*rng.operation())
    # Every watch sees one of these, whatever its range and filter.
    end = rng.revision + 1
    fill = ("kv/txn", {"success": [{"request_put": {"key": key}} for key in KEYS]})
    for operation in (fill, ("kv/deleterange", {"key": b"\0", "range_end": b"\0"}), fill):
        check(*operation)
    for request, streams in watches:
        ours, theirs = (drain(stream, end) for stream in streams)
        assert ours == theirs, f"sequence {seed}: watch {request}\nCorewheel: {ours}\netcd:      {theirs}"
        counts["events"] += len(ours)
    for _ in range(2):
        check("kv/compaction", {"revision": (rng.recent() + 1) & ~1, "physical": True})


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--sequences", type=int, default=5)
    options = parser.parse_args()
    counts: collections.Counter[str] = collections.Counter()
    with standalone(COREWHEEL) as (_, ours), reference() as theirs:
        for seed in range(options.seed, options.seed + options.sequences):
            run_sequence(seed, [ours, *theirs.values()], counts)
    print(f"differential: identical {dict(counts)}")


if __name__ == "__main__":
    main()

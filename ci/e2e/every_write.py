"""Every write of Redis 8 and Valkey 9, with every option, reaches a Corewheel replica unchanged.

The writes are generated from the peer's COMMAND DOCS, so a new release of a peer tests its own additions.
"""

import dataclasses
import os
import random
import re
from collections.abc import Iterator
from typing import Any

from e2e.migration import LATER, peer, run, same, settle
from e2e.pairs import follow, info
from judge import resp
from judge.commands import http_get, wait_gateway_ready
from judge.program import COREWHEEL, resp_server, tool_outcome
from judge.server import Server
from judge.suite import run_functions

SEED = int(os.environ.get("SEED", "1"))
ROUNDS_MIN = 4
ROUNDS_MAX = 400
WRITES_PER_ROUND = 5
# What each group's keys hold at the start of a round.
CONTENTS = {
    "string": ["SET KEY 2"],
    "generic": ["RPUSH KEY 3 1 2"],
    "bitmap": ["SET KEY 234"],
    "hyperloglog": ["PFADD KEY 1 2"],
    "list": ["RPUSH KEY 3 1 2 1 4"],
    "set": ["SADD KEY 1 2 3"],
    "hash": ["HSET KEY 1 1 2 2 3 3", f"HPEXPIREAT KEY {LATER} FIELDS 1 2"],
    "sorted-set": ["ZADD KEY 1 1 2 2 3 3"],
    "geo": ["GEOADD KEY 1 1 1 2.1 2.1 2 3 3 3 2.2 2.9 4"],
    "stream": [*(f"XADD KEY {n} f v" for n in range(1, 5)), "XGROUP CREATE KEY 1 0", "XREADGROUP GROUP 1 1 COUNT 3 STREAMS KEY >"],
}
# MIGRATE is replicated as DEL, and PFDEBUG changes no value.
EXCLUDED = {"migrate", "pfdebug"}
NOT_UNDERSTOOD = re.compile(rb"syntax|unknown|unrecognized|unsupported|not supported|wrong number", re.IGNORECASE)
Docs = dict[bytes, Any]


@dataclasses.dataclass
class Generator:
    rng: random.Random
    command: str
    keys: list[str]
    payload: bytes
    # One count for all repeated arguments, so that it agrees with "numkeys" and the like.
    repeats: int
    tokens: set[str] = dataclasses.field(default_factory=set)

    def arguments(self, specs: list[Docs]) -> Iterator[Any]:
        for spec in specs:
            flags = spec.get(b"flags", [])
            if b"optional" in flags and self.rng.random() < 0.5:
                continue
            for index in range(self.repeats if b"multiple" in flags else 1):
                if b"token" in spec and (index == 0 or b"multiple_token" in flags):
                    self.tokens.add(spec[b"token"].decode())
                    yield spec[b"token"]
                yield from self.values(spec)

    def values(self, spec: Docs) -> Iterator[Any]:
        kind = spec[b"type"].decode()
        name = spec[b"name"].decode()
        if kind == "block":
            yield from self.arguments(spec[b"arguments"])
        elif kind == "oneof":
            yield from self.arguments([self.rng.choice(spec[b"arguments"])])
        elif kind == "key":
            yield self.rng.choice(self.keys)
        elif name == "num-vertices":
            yield from [3, 0, 0, 0, 4, 5, 0]
        elif kind != "pure-token" and not ("BYPOLYGON" in self.tokens and name in ("longitude", "latitude")):
            yield self.value(name, spec.get(b"token", b"").decode())

    def value(self, name: str, token: str) -> Any:
        number = self.rng.randint(1, 4)
        if name == "timeout":
            return 0.001
        if token == "BLOCK":
            return 1
        if name.startswith("num"):
            return self.repeats
        if name.startswith("unix-time") or (name == "ttl" and self.command == "restore"):
            return LATER if "milli" in name or name == "ttl" else LATER // 1000
        if name in ("min", "max") and self.command != "zremrangebyscore":
            return self.rng.choice([number, f"[{number}"])
        if name.lower() == "id" and self.command in ("xadd", "xreadgroup"):
            return self.rng.choice([number + 4, 0, ">"])
        fixed = {
            "seconds": 3600, "milliseconds": 3_600_000, "min-idle-time": 0, "encoding": "u8", "serialized-value": self.payload,
            "db": 3, "destination-db": 3, "group": 1, "ifeq-digest": "0" * 16, "ifne-digest": "0" * 16, "ifdeq-digest": "0" * 16,
            "ifdne-digest": "0" * 16, "radius": 300, "width": 500, "height": 500, "last-id": 9,
        }
        return fixed.get(name, number)


def all_tokens(specs: list[Docs]) -> Iterator[str]:
    for spec in specs:
        if b"token" in spec:
            yield spec[b"token"].decode()
        yield from all_tokens(spec.get(b"arguments", []))


def documented_writes(client: resp.Client) -> dict[str, Docs]:
    client.call("HELLO", 3)
    docs = client.call("COMMAND", "DOCS")
    commands = client.call("COMMAND")
    for command in list(commands):
        docs.update(docs[command[0]].get(b"subcommands", {}))
        commands.extend(command[9])
    writes = {command[0].decode(): docs[command[0]] for command in commands if b"write" in command[2]}
    return {name: writes[name] for name in sorted(writes) if writes[name][b"group"].decode() in CONTENTS and name not in EXCLUDED}


def accepted_writes(client: resp.Client, rng: random.Random, name: str, docs: Docs, payload: bytes) -> Iterator[list[Any]]:
    """Sends variants of one command until each option has been accepted. Yields all that the server has run."""
    group = docs[b"group"].decode()
    specs = docs[b"arguments"]
    # The empty token stands for the command itself.
    untried = {"", *all_tokens(specs)}
    for number in range(ROUNDS_MAX):
        # The comparison reads the expiry times of fields only under this prefix.
        prefix = "timed" if group == "hash" else "key"
        keys = [f"{prefix}:{name}:{number}:{index}" for index in range(3)]
        for line in CONTENTS[group]:
            for key in keys[:2]:
                request = line.replace("KEY", key).split()
                assert not isinstance(client.call(*request), resp.Error), request
                yield request
        for _ in range(WRITES_PER_ROUND):
            generator = Generator(rng, name, keys, payload, repeats=rng.randint(1, 2))
            request = [*name.split("|"), *generator.arguments(specs)]
            # Redis 8.8 can propagate such a trim with the wrong ID, and then its own replica differs too.
            if {"MINID", "~"} <= generator.tokens and {"DELREF", "ACKED"} & generator.tokens:
                continue
            if not isinstance(client.call(*request), resp.Error):
                untried -= {"", *generator.tokens}
                yield request
        if not untried and number + 1 >= ROUNDS_MIN:
            return
    raise AssertionError(f"seed {SEED}: the peer accepted no {name} with {untried}")


def check_peer(name: str) -> None:
    rng = random.Random(SEED)
    with peer(name) as primary, resp_server() as replica, resp_server() as standalone, primary.client() as client:
        follow(replica, primary)
        payload = run(primary, "SET dumped 1; DUMP dumped")
        writes = documented_writes(client)
        assert len(writes) > 90, sorted(writes)
        requests = [request for command, docs in writes.items() for request in accepted_writes(client, rng, command, docs, payload)]
        settle(primary, replica)
        assert info(replica)["replica_skipped_writes"] == "0", replica.log()
        same(primary, replica)

        # A primary rewrites some options, which clients must be able to use too.
        with standalone.client() as direct:
            for request in requests:
                [reply] = direct.pipeline_raw([request])
                assert not (reply.startswith(b"-") and NOT_UNDERSTOOD.search(reply)), (request, reply)


def redis_8_writes_are_applied() -> None:
    check_peer("redis-8.8")


def valkey_9_writes_are_applied() -> None:
    check_peer("valkey-9.1")


def skipped_writes_are_reported_until_a_clean_full_sync() -> None:
    with peer("redis-8.8") as primary, peer("redis-8.8") as other, Server([COREWHEEL, "server"]) as replica:
        run(primary, "ARSET in-the-snapshot 0 a")
        follow(replica, primary)
        run(primary, "ARSET in-the-stream 0 a; SET replaced 1")
        with primary.client() as client:
            assert client.call("RESTORE", "replaced", 0, client.call("DUMP", "in-the-stream"), "REPLACE") == b"OK"
        settle(primary, replica)
        assert info(replica)["replica_skipped_writes"] == "3"
        assert run(replica, "EXISTS replaced") == 0
        wait_gateway_ready(replica)
        assert "\ncorewheel_replica_skipped_writes 3\n" in http_get(replica, "/metrics")
        _, report = tool_outcome(replica.port, "doctor", timeout_s=30)
        assert "this replica differs from its primary" in report, report

        follow(replica, other)
        fields = info(replica)
        assert (fields["replica_skipped_writes"], fields["unexpected_error_replies"]) == ("0", "3")


if __name__ == "__main__":
    run_functions([redis_8_writes_are_applied, valkey_9_writes_are_applied, skipped_writes_are_reported_until_a_clean_full_sync])

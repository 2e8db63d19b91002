"""Sends the same random operations to Corewheel and rstmdb, and compares results, error codes, pushed events and the log.

Corewheel may add fields. Offsets must correspond one to one. The sequences avoid the differences listed in docs/rstmdb.md.
Finally, rstmdb's data is imported and compared.
"""

import argparse
import random
import subprocess
from collections import Counter
from typing import Any

from judge.ports import LOOPBACK
from judge.program import COREWHEEL
from judge.rcp import Rcp, RcpError, Standalone, reference

STATES, EVENTS = ["a", "b", "c"], ["X", "Y", "Z"]
VALUES: list[object] = [None, True, False, 0, 1, 1.0, -2.5, 7, "", "x", "1", "é", [], [0], {}, {"p": 1}]
DELETABLE = 3
OFFSETS = {"offset", "wal_offset", "last_wal_offset", "current_wal_offset"}
INCOMPARABLE = {"message", "created_at", "updated_at", "subscription_id", "next_offset"}
Operation = tuple[str, dict[str, Any]]


class Generator(random.Random):
    def guard(self, depth: int = 0) -> str:
        field = self.choice(["ctx.p", "ctx.q", "ctx.q.p"])
        literal = self.choice(["null", "true", "false", "0", "1", "-2.5", '"x"', '""', '"1"'])
        if depth == 3 or self.random() < 0.5:
            equality, order = self.choice([" == ", "!="]), self.choice(["<", " <= ", " > ", ">="])
            return field + self.choice(["", equality + literal, order + self.choice(["0", "1", "-2.5"])])
        return self.choice(["!{}", "({})", "{} && {}", "{}||{}"]).format(self.guard(depth + 1), self.guard(depth + 1))

    def definition(self) -> dict[str, object]:
        transitions = [
            {"from": sources, "event": event, "to": self.choice(STATES)} | ({"guard": self.guard()} if self.random() < 0.6 else {})
            for event in EVENTS
            for sources in self.choice([[STATES], [["a"], ["b"], ["c"]], [["c", "a"]]])
        ]
        meta = {"meta": {"z": self.choice(VALUES), "a": 1}} if self.random() < 0.5 else {}
        return {"states": STATES, "initial": self.choice(STATES), "transitions": transitions, **meta}

    def document(self) -> object:
        return self.choice(VALUES) if self.random() < 0.1 else {name: self.choice(VALUES) for name in self.sample("pqr", 2)}

    def sometimes(self, **params: object) -> dict[str, object]:
        return {name: value for name, value in params.items() if self.random() < 0.2}

    def operation(self, machine: str) -> Operation:
        number = self.randrange(5)
        instance, version = {"instance_id": f"{machine}-{number}"}, {"machine": machine, "version": self.randrange(3)}
        match self.randrange(20):
            case 0:
                return "PUT_MACHINE", {**version, "definition": self.definition()}
            case 1:
                return self.choice(["GET_MACHINE", "LIST_MACHINES"]), version
            case 2 | 3 | 4:
                # A failed create makes rstmdb forget a deletion, so deletable instances use the version that always exists.
                version |= {"version": 1} if number < DELETABLE else {}
                return "CREATE_INSTANCE", {**instance, **version, "initial_ctx": self.document()}
            case 5:
                return "DELETE_INSTANCE", {"instance_id": f"{machine}-{number % DELETABLE}"}
            case 6 | 7:
                return "GET_INSTANCE", instance
            case 8:
                return "LIST_INSTANCES", {"machine": machine, **self.sometimes(state=self.choice(STATES), limit=0, offset=5)}
            case 9:
                operations = [self.operation(machine) for _ in range(self.randrange(4))]
                return "BATCH", {"mode": "best_effort", "ops": [{"op": op, "params": params} for op, params in operations]}
        options = self.sometimes(expected_state=self.choice(STATES), event_id="e", idempotency_key=self.randbytes(8).hex())
        return "APPLY_EVENT", {**instance, "event": self.choice(EVENTS), "payload": self.document(), **options}


class Pair:
    def __init__(self, ours: Rcp, theirs: Rcp) -> None:
        self.ours, self.theirs = ours, theirs
        self.offsets: dict[int, int] = {}
        self.outcomes: Counter[str] = Counter()

    def matches(self, ours: Any, theirs: Any, field: str = "") -> bool:
        if field in OFFSETS:
            return bool(self.offsets.setdefault(theirs, ours) == ours)
        if field == "instances":
            theirs = sorted(theirs, key=lambda instance: instance["id"])
        if type(ours) is not type(theirs) or field in {"ctx", "initial_ctx", "payload", "definition"}:
            return type(ours) is type(theirs) and bool(ours == theirs)
        if isinstance(theirs, dict):
            return all(name in ours and self.matches(ours[name], value, name) for name, value in theirs.items())
        if isinstance(theirs, list):
            return len(ours) == len(theirs) and all(map(self.matches, ours, theirs))
        return field in INCOMPARABLE or bool(ours == theirs)

    def call(self, op: str, **params: Any) -> Any:
        """Offsets in the parameters and the result are rstmdb's."""
        results = []
        translated = {name: self.offsets[value] for name, value in params.items() if name.endswith("_offset")}
        for client, own in (self.ours, params | translated), (self.theirs, params):
            try:
                results.append(client.call(op, **own))
            except RcpError as error:
                results.append({"code": error.code, "retryable": error.retryable})
        assert self.matches(*results), f"{op} {params}\ncorewheel: {results[0]}\nrstmdb:    {results[1]}"
        self.outcomes[results[1].get("code", "ok")] += 1
        return results[1]


def run_sequence(pair: Pair, watchers: Pair, seed: int) -> None:
    rng, machine = Generator(seed), f"seed{seed}"
    start = pair.theirs.call("WAL_STATS")["latest_offset"]
    pair.offsets[start] = pair.ours.call("WAL_STATS")["latest_offset"]
    watchers.call("WATCH_ALL", machines=[machine], events=EVENTS[:2], include_ctx=rng.random() < 0.5)
    pair.call("PUT_MACHINE", machine=machine, version=1, definition=rng.definition())
    for _ in range(200):
        op, params = rng.operation(machine)
        if op == "APPLY_EVENT":
            params |= rng.sometimes(expected_wal_offset=next(reversed(pair.offsets)))
        pair.call(op, **params)
    for record in pair.call("WAL_READ", from_offset=start, limit=1000)["records"]:
        if record["entry"].get("event") in EVENTS[:2]:
            events = watchers.ours.event(), watchers.theirs.event()
            assert pair.matches(*events), events


def check_import(pair: Pair, command: list[str]) -> None:
    for _ in range(2):
        subprocess.run([*command, "-n", "1"], check=True)
    pair.ours.call("HELLO", protocol_version=1, namespace="1")
    pair.offsets.clear()
    for machine in pair.call("LIST_MACHINES")["items"]:
        for version in machine["versions"]:
            pair.call("GET_MACHINE", machine=machine["machine"], version=version)
        for instance in pair.call("LIST_INSTANCES", machine=machine["machine"])["instances"]:
            pair.call("GET_INSTANCE", instance_id=instance["id"])
            assert pair.ours.call("GET_INSTANCE", instance_id=instance["id"])["created_at"] == instance["created_at"]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--sequences", type=int, default=100)
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    with Standalone(COREWHEEL, "--durability", "periodic:1000") as server, reference() as (port, _):
        pair = Pair(Rcp(server.rcp_port), Rcp(port))
        for seed in range(options.seed, options.seed + options.sequences):
            with Rcp(server.rcp_port) as ours, Rcp(port) as theirs:
                run_sequence(pair, Pair(ours, theirs), seed)
        assert len(set(pair.offsets.values())) == len(pair.offsets), "two changes share an offset"
        check_import(pair, [COREWHEEL, "machine", "import", f"{LOOPBACK}:{port}", "-p", str(server.port)])
    print(f"no differences in {pair.outcomes.total()} operations: {dict(pair.outcomes)}")


if __name__ == "__main__":
    main()

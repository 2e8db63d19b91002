#!/usr/bin/env python3
"""Clients that wait for keys: who is served, with what, and when, on the reference server and on ours.

    python3 ci/conformance/waiting.py --server "target/release/corewheel server" --cores 0,1 --seed 1 --scenes 200

A scene is a list of steps. In each some client says something, and then everybody is listened to until nothing more is to come:
whoever was answered, and what, must be the same on both servers. The next step begins when as many clients wait on ours as there.

At the end clients leave while they wait, and what comes then must not be lost.

With `--unchained` nobody waits for what another client's wait moves: where such lists are on several cores, one that waits for both may be
served from the first before others that came earlier, see docs/compatibility.md.
"""

import argparse
import os
import random
import select
import sys
import time

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), ".."))

from judge import resp
from judge.server import Server

WAITERS = 8
LISTS = ["l0", "l1", "l2", "l3"]
SETS = ["z0", "z1"]
# Now of one kind, now of the other. Waited for alone: since Redis 7.2 a key of the wrong kind among several ends a wait.
MIXED = "m"
QUIET_S = 0.004
PATIENCE_S = 30.0


class Side:
    """One server, its clients and what they were told."""

    def __init__(self, server):
        self.server = server
        self.speaker = server.client()
        self.waiters = [server.client() for _ in range(WAITERS)]
        self.ids = [waiter.call("CLIENT", "ID") for waiter in self.waiters]
        self.owed = [0] * WAITERS

    def begin(self):
        """Nobody waits, and nothing is there."""
        for index in range(WAITERS):
            if self.owed[index]:
                self.replace(index)
        self.until_blocked(0)
        self.speaker.call("FLUSHALL")

    def replace(self, index):
        """The client goes, and another one comes."""
        self.waiters[index].close()
        self.waiters[index] = self.server.client()
        self.ids[index] = self.waiters[index].call("CLIENT", "ID")
        self.owed[index] = 0

    def blocked(self):
        return int(resp.info(self.speaker, "clients")["blocked_clients"])

    def until_blocked(self, count):
        end = time.monotonic() + PATIENCE_S
        while self.blocked() != count:
            if time.monotonic() > end:
                return False
            time.sleep(0.0005)
        return True

    def act(self, step):
        """Says what a step has to say; the speaker's replies."""
        kind, who, words = step
        if kind == "wait":
            self.waiters[who].send(resp.encode(words))
            self.owed[who] += 1
        elif kind == "close":
            self.replace(who)
        elif kind == "unblock":
            return [self.speaker.call("CLIENT", "UNBLOCK", self.ids[who], *words)]
        else:
            self.speaker.send(b"".join(resp.encode(command) for command in words))
            return [self.speaker.raw() for _ in words]
        return []

    def listen(self, expected=None):
        """What waiters are told: until all the others are blocked, or until `expected` of them were."""
        told = {}
        end = time.monotonic() + PATIENCE_S
        while time.monotonic() < end and (expected is None or len(told) < expected):
            sockets = {self.waiters[index].socket: index for index in range(WAITERS) if self.owed[index]}
            ready, _, _ = select.select(list(sockets), [], [], QUIET_S)
            if not ready and expected is None and self.blocked() == sum(self.owed):
                break
            for socket in ready:
                index = sockets[socket]
                told[index] = self.waiters[index].raw()
                self.owed[index] -= 1
        return told


def keys(chance, among, most):
    return chance.sample(among, chance.randint(1, min(most, len(among))))


def waiting(chance, targets):
    """Something to wait for."""
    if chance.random() < 0.1:
        return [chance.choice(["BLPOP", "BRPOP", "BZPOPMIN", "BZPOPMAX"]), MIXED, "0"]
    side = lambda: chance.choice(["LEFT", "RIGHT"])
    limit = "0"
    kind = chance.randrange(9)
    if kind < 4:
        return [chance.choice(["BLPOP", "BRPOP"]), *keys(chance, LISTS, 3), limit]
    if kind == 4:
        return ["BLMOVE", chance.choice(LISTS), chance.choice(targets), side(), side(), limit]
    if kind == 5:
        return ["BRPOPLPUSH", chance.choice(LISTS), chance.choice(targets), limit]
    if kind == 6:
        some = keys(chance, LISTS, 3)
        return ["BLMPOP", limit, str(len(some)), *some, side(), "COUNT", str(chance.randint(1, 3))]
    if kind == 7:
        return [chance.choice(["BZPOPMIN", "BZPOPMAX"]), *keys(chance, SETS, 2), limit]
    some = keys(chance, SETS, 2)
    return ["BZMPOP", limit, str(len(some)), *some, chance.choice(["MIN", "MAX"]), "COUNT", str(chance.randint(1, 3))]


def speech(chance, number):
    """What changes keys. One key becomes ready at a time: which of several is first is another matter before Redis 7.2."""
    element = lambda: f"e{next(number)}"
    push = lambda key: [chance.choice(["LPUSH", "RPUSH"]), key, *[element() for _ in range(chance.randint(1, 4))]]
    key = chance.choice(LISTS + [MIXED])
    kind = chance.randrange(12)
    if kind < 6:
        return [push(key)]
    if kind == 6:
        return [["ZADD", chance.choice(SETS + [MIXED]), *[word for _ in range(chance.randint(1, 3)) for word in (str(chance.randint(0, 9)), element())]]]
    if kind == 7:
        return [["MULTI"], push(key), ["DEL", key], ["EXEC"]]
    if kind == 8:
        return [["MULTI"], push(key), push(key), ["LLEN", key], ["EXEC"]]
    if kind == 9:
        return [["MULTI"], ["DEL", key], ["SET", key, "word"], ["DEL", key], push(key), ["EXEC"]]
    if kind == 10:
        return [["MULTI"], push("aside"), ["RENAME", "aside", key], ["EXEC"]]
    return [[chance.choice(["DEL", "LPOP", "ZPOPMIN"]), key]]


def scene(seed, length, targets):
    chance, number = random.Random(seed), iter(range(1 << 30))
    for _ in range(length):
        kind = chance.randrange(20)
        if kind < 9:
            yield "wait", None, waiting(chance, targets)
        elif kind == 9:
            yield "close", chance.randrange(WAITERS), []
        elif kind == 10:
            yield "unblock", chance.randrange(WAITERS), chance.choice([[], ["TIMEOUT"], ["ERROR"]])
        else:
            yield "say", None, speech(chance, number)


def play(reference, ours, seed, length, targets):
    """The first difference, or none."""
    reference.begin()
    ours.begin()
    story = []
    for kind, who, words in scene(seed, length, targets):
        if kind == "wait":
            who = next((index for index in range(WAITERS) if not reference.owed[index]), None)
            if who is None:
                continue
        story.append(f"{kind} {who if who is not None else ''} {words}")
        said = [side.act((kind, who, words)) for side in (reference, ours)]
        told = reference.listen()
        heard = ours.listen(len(told))
        blocked = reference.blocked()
        if said[0] != said[1] or told != heard or not ours.until_blocked(blocked):
            return story, (said[0], told, blocked), (said[1], heard, ours.blocked())
    return None


def lost(server, rounds=400):
    """Whoever closes its connection before something comes is given nothing of it. What was lost all the same."""
    missing = []
    with server.client() as speaker:
        for index in range(rounds):
            key = f"left:{index}"
            words = (["BLPOP", key, "0"], ["BRPOPLPUSH", key, "act", "0"], ["BLPOP", key, "other", "0"])[index % 3]
            with server.client() as waiter:
                waiter.send(resp.encode(words))
                end = time.monotonic() + PATIENCE_S
                while resp.info(speaker, "clients")["blocked_clients"] != "1":
                    assert time.monotonic() < end, "timed out waiting for the client to block"
                    time.sleep(0.001)
            speaker.call("LPUSH", key, "x")
            if speaker.call("LLEN", key) != 1:
                missing.append(" ".join(words))
    return missing


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--server", default="target/release/corewheel server", help="command that starts the server under test")
    parser.add_argument("--reference", default="redis-server", help="command that starts the reference")
    parser.add_argument("--cores", default=None, help="cores for the server under test, such as 0,1")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--scenes", type=int, default=200)
    parser.add_argument("--length", type=int, default=40, help="steps in a scene")
    parser.add_argument("--unchained", action="store_true", help="moves go where nobody waits")
    options = parser.parse_args()

    with Server(options.reference) as server, Server(options.server, cores=options.cores) as other:
        reference, ours = Side(server), Side(other)
        for seed in range(options.seed, options.seed + options.scenes):
            difference = play(reference, ours, seed, options.length, ["d0", "d1", "d2"] if options.unchained else LISTS)
            if difference is not None:
                story, theirs, mine = difference
                print(f"seed {seed}:", *story, f"reference {theirs}", f"ours      {mine}", sep="\n    ")
                return 1
        ours.begin()
        missing = lost(other)
    if missing:
        print(f"waiting: {len(missing)} elements went to clients that had left, as with {missing[0]}")
        return 1
    print(f"waiting: {options.scenes} scenes from seed {options.seed} are the same")
    return 0


if __name__ == "__main__":
    sys.exit(main())

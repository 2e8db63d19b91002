#!/usr/bin/env python3
"""Clients that listen: the same script to the reference server and to ours, and the same frames must come to each client.

    python3 ci/conformance/listening.py --server "target/release/corewheel server" --cores 0,1

A script has a line for each command, the client's name first. After each command every client is asked for an echo, so that what it has
heard until then is known to have come. Random scripts follow the written ones, and then random commands on all types of keys, with
somebody listening to the news of them, and somebody watching some. What Redis keeps in no order is put into one.
"""

import argparse
import os
import random
import re
import sys
import time

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), ".."))

from conformance import grammar, grammar_collections, grammar_streams
from judge import resp
from judge.gateway import until
from judge.server import Server

LATE_SECONDS_MAX = 30.0

SCRIPTS = {
    "subscriptions": """
        a SUBSCRIBE
        a SUBSCRIBE x y x
        a PSUBSCRIBE x* [
        a PSUBSCRIBE x*
        b PUBLISH x 1
        b PUBLISH xx 2
        b PUBLISH [ 3
        b PUBLISH x
        a SSUBSCRIBE x s
        b SPUBLISH x 4
        b SPUBLISH xx 5
        b PUBSUB CHANNELS
        b PUBSUB CHANNELS y*
        b PUBSUB CHANNELS a b
        b PUBSUB NUMSUB
        b PUBSUB NUMSUB x y z x
        b PUBSUB NUMPAT
        b PUBSUB NUMPAT x
        b PUBSUB SHARDCHANNELS
        b PUBSUB SHARDNUMSUB s x z
        b PUBSUB NOTHING
        b PUBSUB
        a UNSUBSCRIBE z
        a UNSUBSCRIBE x
        b PUBLISH x 6
        a UNSUBSCRIBE
        a UNSUBSCRIBE
        a PUNSUBSCRIBE none
        a PUNSUBSCRIBE
        a GET k
        a SUNSUBSCRIBE
        a SUNSUBSCRIBE
        a GET k
    """,
    "what a listener may do": """
        a SUBSCRIBE x
        a GET k
        a MGET
        a NOTHING
        a CLIENT ID
        a HELLO 3
        a AUTH x
        a PING
        a PING hi
        a PING a b
        a RESET
        a PING
        a UNSUBSCRIBE
        b HELLO 3
        b SUBSCRIBE x
        b GET k
        b PING
        b PING hi
        a PUBLISH x 1
        b CLIENT REPLY OFF
        b SUBSCRIBE y
        b UNSUBSCRIBE none
        a PUBLISH y 2
        b CLIENT REPLY ON
        b UNSUBSCRIBE
        b UNSUBSCRIBE
        b PUBSUB NUMSUB x
    """,
    "news of keys": """
        w CONFIG SET notify-keyspace-events KEA
        w CONFIG GET notify-keyspace-events
        w CONFIG SET notify-keyspace-events KEAq
        a PSUBSCRIBE __key*__:*
        w SET k v
        w SET k v EX 100
        w SETEX k 100 v
        w PSETEX k 100000 v
        w GETEX k PERSIST
        w GETEX k EX 10
        w PERSIST k
        w PERSIST k
        w EXPIRE k 100
        w EXPIRE k -1
        w SETNX k v
        w SETNX k v
        w GETSET k w
        w APPEND k x
        w SETRANGE k 1 yy
        w GETDEL k
        w INCR n
        w DECRBY n 5
        w INCRBYFLOAT n 1.5
        w SETBIT b 7 1
        w BITFIELD b SET u8 0 5 GET u8 0
        w BITOP NOT c b
        w MSET x 1 y 2
        w MSETNX x 1 z 2
        w MSETNX p 1 q 2
        w DEL x y z
        w UNLINK p q
        w RPUSH l a b c d
        w LPUSH l a
        w RPUSHX l e
        w LPUSHX none e
        w LINSERT l BEFORE a z
        w LSET l 0 y
        w LREM l 1 y
        w LTRIM l 0 3
        w LPOP l
        w RPOP l
        w LMOVE l m LEFT RIGHT
        w RPOPLPUSH l m
        w LMPOP 1 m LEFT COUNT 5
        w SADD s a b c
        w SADD s a
        w SREM s a
        w SREM s none
        w SMOVE s t b
        w SPOP s
        w SADD s 1 2
        w SINTERSTORE u s s
        w SINTERSTORE u s none
        w SUNIONSTORE u s t
        w SDIFFSTORE u s t
        w HSET h f v g w
        w HSETNX h f v
        w HSETNX h i v
        w HINCRBY h n 5
        w HINCRBYFLOAT h n 0.5
        w HDEL h f g
        w HDEL h i n
        w ZADD z 1 a 2 b 3 c 4 d 5 e 6 f
        w ZADD z XX INCR 1 a
        w ZINCRBY z 1 a
        w ZREM z a
        w ZRANGESTORE y z 0 1
        w ZUNIONSTORE y 1 z
        w ZINTERSTORE y 1 z
        w ZDIFFSTORE y 1 z
        w ZPOPMIN z
        w ZPOPMAX z
        w ZREMRANGEBYRANK z 0 0
        w ZREMRANGEBYSCORE z 0 4
        w ZMPOP 1 z MAX
        w GEOADD g 13 38 here
        w GEOSEARCHSTORE f g FROMLONLAT 13 38 BYRADIUS 1 km
        w RENAME f e
        w RENAMENX e s
        w RENAMENX e d
        w COPY d f
        w MOVE f 1
        w FLUSHALL
        w CONFIG SET notify-keyspace-events KElm
        w GET none
        w RPUSH l a
        w SET k v
        w MGET k none1
        w CONFIG SET notify-keyspace-events En
        w SET k2 v
        w RPUSH k3 v
        w SET k2 w
        w CONFIG SET notify-keyspace-events ""
        w SET k v
    """,
    "copies of keys": """
        a HELLO 3
        a CLIENT TRACKING ON PREFIX a
        a CLIENT TRACKING ON
        a CLIENT TRACKING ON BCAST
        a CLIENT TRACKINGINFO
        a GET k
        w SET k 1
        w SET k 2
        a MGET k l m
        w MSET k 1 l 2
        a SET m 1
        a GET m
        w DEL m
        a GET m
        w EXPIRE m 10
        w SET m 1 EX 100
        a GET m
        w EXPIRE m -1
        a GET k
        w FLUSHDB
        a CLIENT TRACKING ON NOLOOP
        a GET k
        a SET k 1
        a GET k
        w SET k 2
        a CLIENT TRACKING OFF
        a CLIENT TRACKINGINFO
        a CLIENT GETREDIR
        a CLIENT TRACKING ON OPTIN
        a GET k
        w SET k 3
        a CLIENT CACHING NO
        a CLIENT CACHING YES
        a CLIENT TRACKINGINFO
        a GET k
        a GET l
        w SET l 1
        w SET k 4
        a CLIENT CACHING YES
        a MULTI
        a GET k
        a GET l
        a EXEC
        w SET k 5
        w SET l 5
        a CLIENT TRACKING OFF
        a CLIENT TRACKING ON OPTOUT
        a CLIENT CACHING NO
        a CLIENT TRACKINGINFO
        a GET k
        w SET k 6
        a GET k
        w SET k 7
        a CLIENT TRACKING OFF
        a CLIENT TRACKING ON BCAST PREFIX a PREFIX b
        a CLIENT TRACKING ON BCAST PREFIX ab
        a CLIENT TRACKING ON BCAST PREFIX c PREFIX cd
        a CLIENT TRACKING ON BCAST PREFIX c
        a CLIENT TRACKINGINFO
        w SET a1 1
        w SET d1 1
        w SET c1 1
        a RESET
        a CLIENT TRACKINGINFO
        b CLIENT TRACKING ON
        b GET k
        w SET k 8
        b CLIENT TRACKING MAYBE
        b CLIENT TRACKING ON REDIRECT 123456
        b CLIENT TRACKING ON REDIRECT x
        b CLIENT TRACKING ON OPTIN OPTOUT
        b CLIENT TRACKING ON BCAST OPTIN
    """,
    "who leaves hears nothing more": """
        a SUBSCRIBE x
        b SUBSCRIBE x
        b PSUBSCRIBE *
        c PUBLISH x 1
        a QUIT
        c PUBLISH x 2
        b RESET
        c PUBLISH x 3
        c PUBSUB NUMSUB x
        c PUBSUB NUMPAT
    """,
}


def random_script(rng, length):
    """Four clients, of which two speak RESP3, and a few names, so that much of it meets."""
    names = ["a", "b", "ab", "*", "a*", "[ab]", "?b"]
    yield "a HELLO 3"
    yield "b HELLO 3"
    for _ in range(length):
        client = rng.choice("abcd")
        some = " ".join(rng.choice(names) for _ in range(rng.randrange(1, 4)))
        one = rng.choice(names)
        # Who listens may not publish in RESP2, and in RESP3 Redis 7.0 puts what it tells itself before the answer; we do as 7.2 does.
        yield rng.choice([
            f"{client} SUBSCRIBE {some}", f"{client} PSUBSCRIBE {some}", f"{client} SSUBSCRIBE {some}",
            f"{client} UNSUBSCRIBE {some}", f"{client} PUNSUBSCRIBE {some}", f"{client} SUNSUBSCRIBE {some}",
            f"{client} {rng.choice(['UNSUBSCRIBE', 'PUNSUBSCRIBE', 'SUNSUBSCRIBE', 'RESET', 'PING', 'GET k'])}",
            *[f"p PUBLISH {one} {rng.randrange(1000)}"] * 5, f"p SPUBLISH {one} m", f"p PUBSUB NUMSUB {some}", "p PUBSUB CHANNELS", "p PUBSUB NUMPAT",
            f"p PUBSUB SHARDNUMSUB {some}", f"p PUBSUB CHANNELS {one}",
        ])
        if rng.randrange(40) == 0:
            yield f"{rng.choice('ab')} HELLO 3"


# Drawn by chance, about another database or setting, or waiting: their news cannot be compared.
NOT_COMPARED = {b"SPOP", b"SWAPDB", b"SELECT", b"FLUSHALL", b"CONFIG", b"DEBUG", b"CLIENT", b"BLPOP", b"BRPOP", b"BLMOVE", b"BRPOPLPUSH", b"BLMPOP", b"BZPOPMIN",
                b"BZPOPMAX", b"BZMPOP"}
# What may differ: we tell once of a key that a command names twice.
MAY_DIFFER = {b"MSET", b"MSETNX"}
WATCHED = ["k0", "k1", "k2", "k3", "{t}a"]


def compare_events(servers, sequences):
    """The same random commands to both; after each, both must have told of the same events, and who watched must have been told or not. How
    many were alike, and how many not."""
    listeners, clients, watchers = [Listener(server) for server in servers], *([server.client() for server in servers] for _ in range(2))
    for listener in listeners:
        listener.ask(["CONFIG", "SET", "notify-keyspace-events", "EA"])
        listener.ask(["PSUBSCRIBE", "__keyevent@*"])
        listener.frames()
    alike = failed = 0
    for seed in range(sequences):
        for client in clients:
            client.call("FLUSHALL")
        for command in (grammar, grammar_collections, grammar_streams)[seed % 3].sequence(random.Random(seed), 60):
            words = [word if isinstance(word, bytes) else str(word).encode() for word in command]
            if words[0].upper() in NOT_COMPARED:
                continue
            for watcher in watchers:
                watcher.call("WATCH", *WATCHED)
            for client in clients:
                client.send(resp.encode(words))
                client.raw()
            stopped = [(watcher.call("MULTI"), watcher.call("EXEC"))[1] is None for watcher in watchers]
            if stopped[0] != stopped[1]:
                failed += 1
                print(f"FAIL  watching {b' '.join(words)[:200]!r}, sequence {seed}: stopped by reference and ours {stopped}")
            wanted, got = [sorted(listener.frames()) for listener in listeners]
            end = time.monotonic() + LATE_SECONDS_MAX
            while len(got) < len(wanted) and words[0].upper() not in MAY_DIFFER and time.monotonic() < end:
                got = sorted(got + listeners[1].frames())
            alike += len(wanted)
            if wanted != got and words[0].upper() not in MAY_DIFFER:
                failed += 1
                print(f"FAIL  news of {b' '.join(words)[:200]!r}, sequence {seed}\n  reference {wanted}\n  ours      {got}")
    return alike, failed


class Listener:
    """A connection whose frames are taken until the echo of a word that only we know."""

    def __init__(self, server):
        self.server = server
        self.client = server.client()
        self.count = 0
        # What comes is read later.
        self.is_silent = False
        self.replies_are_off = False

    def ask(self, words):
        self.client.send(resp.encode(words))
        if words[:2] == ["CLIENT", "REPLY"]:
            self.is_silent = self.replies_are_off = words[2] != "ON"
        elif words[0] in ("MULTI", "EXEC"):
            # An echo would become part of the transaction.
            self.is_silent = words[0] == "MULTI"
        if self.replies_are_off:
            # No echo shows that the command has run before another client sends the next one.
            port = self.client.socket.getsockname()[1]
            last_command = rf" addr=\S+:{port} .* cmd={words[0].lower()}\b"
            with self.server.client() as observer:
                until(f"{words} to run", lambda: re.search(last_command, observer.call("CLIENT", "LIST").decode()))

    def frames(self):
        if self.is_silent:
            return []
        frames = []
        self.count += 1
        word = b"echo-%d" % self.count
        try:
            self.client.send(resp.encode([b"PING", word]))
            while True:
                frame = self.client.raw()
                if frame in (b"$%d\r\n%s\r\n" % (len(word), word), b"*2\r\n$4\r\npong\r\n$%d\r\n%s\r\n" % (len(word), word)):
                    return frames
                frames.append(frame)
        except (resp.Closed, OSError):
            return [*frames, b"closed"]


def play(server, script, wanted=None):
    """The frames of every client after every command. Where the reference has some that are not here yet, they are waited for."""
    clients, seen = {}, []
    for number, line in enumerate(script):
        name, *words = line.split()
        if name not in clients:
            clients[name] = Listener(server)
        clients[name].ask(words)
        # Whoever spoke first: when it has its echo, its command has run.
        order = [name, *(each for each in clients if each != name)]
        got = {each: clients[each].frames() for each in order}
        end = time.monotonic() + LATE_SECONDS_MAX
        while wanted and any(len(got[each]) < len(wanted[number][each]) for each in got) and time.monotonic() < end:
            for each, client in clients.items():
                got[each] += client.frames()
        seen.append({each: settled(words, frames) for each, frames in got.items()})
    for client in clients.values():
        client.client.close()
    return seen


def settled(words, frames):
    """Versions and numbers of connections are another server's; what is kept in no order is put into one."""
    frames = [re.sub(rb"(?s)^([%*]\d+\r\n\$6\r\nserver).*", rb"\1", frame) for frame in frames]
    if words[0].upper().endswith("UNSUBSCRIBE") and len(words) == 1:
        # Counted down, whatever the order of the names.
        frames = [re.sub(rb"(?s)unsubscribe\r\n(.*)(:\d+\r\n)$", rb"unsubscribe \2", frame) for frame in frames]
    elif words[:3] == ["CONFIG", "SET", "notify-keyspace-events"]:
        # The error lists the classes, and Redis 8 has added some that the reference lacks.
        frames = [frame.replace(b"KEtmdnocSTIV'", b"KEtmdn'") for frame in frames]
    elif words[0] in ("DEL", "MSET", "MSETNX", "UNLINK"):
        # Keys of several cores are told of in no order.
        frames.sort()
    elif words[0] == "PUBSUB" and words[1:2] in (["CHANNELS"], ["SHARDCHANNELS"]) or words[0] in ("PUBLISH",):
        frames = [b"".join(sorted(frame.split(b"$"))) for frame in frames]
        # Patterns match in no order either.
        frames.sort()
    return frames


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--server", default="target/release/corewheel server")
    parser.add_argument("--cores", default="0")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--scripts", type=int, default=20, help="how many random ones")
    parser.add_argument("--length", type=int, default=120)
    parser.add_argument("--sequences", type=int, default=60, help="of random commands whose news are compared")
    options = parser.parse_args()
    scripts = {name: [line.strip() for line in text.strip().splitlines()] for name, text in SCRIPTS.items()}
    for seed in range(options.seed, options.seed + options.scripts):
        scripts[f"seed {seed}"] = list(random_script(random.Random(seed), options.length))
    failed = frames = 0
    with Server("redis-server") as reference, Server(options.server, cores=options.cores) as ours:
        for name, script in scripts.items():
            wanted = play(reference, script)
            got = play(ours, script, wanted)
            frames += sum(len(each) for step in wanted for each in step.values())
            at = next((index for index, (one, other) in enumerate(zip(wanted, got)) if one != other), None)
            if at is not None:
                failed += 1
                for client in wanted[at]:
                    if wanted[at][client] != got[at][client]:
                        print(f"FAIL  {name}, line {at + 1}: {script[at]}\n  {client} reference {wanted[at][client]}\n  {client} ours      {got[at][client]}")
        events, told_wrong = compare_events((reference, ours), options.sequences)
    print(f"listening: {len(scripts) - failed} of {len(scripts)} scripts, {frames} frames alike; {events} events, {told_wrong} commands told of wrongly")
    return 1 if failed or told_wrong else 0


if __name__ == "__main__":
    sys.exit(main())

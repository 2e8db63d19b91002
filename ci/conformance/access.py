#!/usr/bin/env python3
"""Users and their rights, told and asked of a server and of redis-server alike.

    python3 ci/conformance/access.py --server "target/release/corewheel server" [--cores 0,1] [--seed 1] [--sequences 200]

First conversations of several clients, line by line; then users with random rules, for whom random commands are tried. What is compared is
what Redis 7.0 and 7.4 agree on: their words for a refusal differ, so a refusal is compared by its kind and by what was refused.
"""

import argparse
import os
import random
import re
import shlex
import sys

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), ".."))

from judge import resp
from judge.server import Server

HASH = "30c952fab122c3f9759f02a6d95c3758b246b4fee239957b2d4fee46e26170c4"

# `a> line` is said by client a to both servers. After `=` stands what only newer servers answer so; it is compared with ours alone.
CONVERSATIONS = {
    "logging in": f"""
        a> ACL SETUSER one >pw +@all ~* &*
        b> AUTH one pw
        a> ACL SETUSER one on
        b> AUTH one pw
        b> ACL WHOAMI
        b> AUTH one no
        b> AUTH nobody pw
        b> AUTH one pw pw
        b> ACL WHOAMI
        a> ACL SETUSER one <pw
        c> AUTH one pw
        a> ACL SETUSER one #{HASH}
        c> AUTH one pw
        a> ACL SETUSER one !{HASH}
        a> ACL SETUSER one <pw
        a> ACL SETUSER one #{HASH[:-1]}
        a> ACL SETUSER one nopass
        c> HELLO 2 AUTH one whatever SETNAME me
        c> CLIENT GETNAME
        c> RESET
        c> ACL WHOAMI
        a> CONFIG SET requirepass secret
        d> PING
        d> GET x
        d> AUTH secret
        d> PING
        a> CONFIG SET requirepass ""
        e> AUTH secret
        e> PING
        """,
    "what users are told": """
        a> ACL USERS
        a> ACL CAT
        a> ACL CAT nothing
        a> ACL CAT a b
        a> ACL GETUSER nobody
        a> ACL GETUSER default
        a> ACL SETUSER u
        a> ACL SETUSER u reset
        a> ACL GETUSER u
        a> ACL SETUSER u on >a >b >a ~x ~y* %R~z %W~x %RW~w &c &d*
        a> ACL GETUSER u
        a> ACL SETUSER u (~k +get) ( %R~l +@read &m ) resetkeys
        a> ACL GETUSER u
        a> ACL SETUSER u clearselectors resetchannels resetpass off
        a> ACL GETUSER u
        a> ACL SETUSER u allkeys ~x
        a> ACL SETUSER u allchannels &x
        a> ACL SETUSER u (~x
        a> ACL SETUSER u nonsense
        a> ACL SETUSER u +nothing
        a> ACL SETUSER u +@nothing
        a> ACL SETUSER u +config|nothing
        a> ACL SETUSER u +config|get|x
        a> ACL SETUSER u +get|
        a> ACL SETUSER u %X~x
        a> ACL SETUSER "a b"
        a> ACL GETUSER u
        a> ACL DELUSER u nobody
        a> ACL DELUSER default
        a> ACL USERS
        a> ACL SAVE
        a> ACL LOAD
        a> ACL GENPASS 0
        a> ACL GENPASS x
        a> ACL DRYRUN nobody GET x
        a> ACL DRYRUN default nothing
        a> ACL DRYRUN default GET
        a> ACL DRYRUN default GET x
        a> ACL NOTHING
        a> ACL SETUSER
        """,
    "refusals": """
        a> ACL SETUSER w on nopass ~job:* %R~conf:* +@read +@write +select|1 +acl|whoami -@dangerous
        b> AUTH w x
        b> SET job:1 x
        b> GET conf:1
        b> SET conf:1 x
        b> MGET job:1 job:2
        b> MGET job:1 other
        b> COPY conf:1 job:2
        b> COPY job:1 conf:2
        b> SELECT 1
        b> SELECT 2
        b> KEYS *
        b> CONFIG GET x
        b> ACL WHOAMI
        b> ACL LIST
        b> NOTHING
        b> GET
        a> ACL LOG
        a> ACL LOG 1
        a> ACL LOG x
        a> ACL LOG RESET
        a> ACL LOG
        a> CLIENT KILL USER nobody
        a> CLIENT KILL USER w
        b> PING
        c> AUTH w x
        a> ACL DELUSER w
        c> PING
        a> PING
        """,
}

# Words with which a command is tried, where that is more than it needs. Of a `PFMERGE` without sources Redis finds no key, and so lets
# everybody write it who may run the command; Valkey 8.0.1 was asked, and does the same. We do not.
WORDS_MIN = {"pfmerge": 3}
# Valkey 9 gave these optional arguments that Redis does not have. They are tried with the arity that they have in Redis.
FIXED_ARITY = {"cluster|replicate", "script|debug"}


def kind_of(text):
    """What was refused, whichever version says it."""
    match = re.search(r"permissions to (?:run the '([^']*)' command|access the '([^']*)' (key|channel))", text)
    if match:
        return f"refused {match[1] or match[3]} {match[2] or ''}".strip()
    if text.startswith("NOPERM"):
        return "refused " + next(word for word in ("command", "key", "channel") if re.search(rf"\b{word}s?\b", text))
    return text


def comparable(value):
    """A reply without what differs between versions and between runs."""
    if isinstance(value, resp.Error):
        # Relatives of Redis do not say its name.
        text = kind_of(str(value)).replace("Redis ", "")
        # A refused command is named by newer servers only.
        return re.sub(r"^refused (?!key|channel|command).*", "refused command", text) if str(value).startswith("NOPERM") else text
    if isinstance(value, bytes):
        return kind_of(value.decode("utf-8", "replace")).replace("valkey", "redis")
    if isinstance(value, list):
        items = [comparable(item) for item in value]
        if items[:1] == ["keyspace"]:
            # `ACL CAT`: the references have no JSON or Bloom module.
            return [name for name in items if name not in ("json", "bloom")]
        fields = dict(zip(items[::2], items[1::2])) if len(items) % 2 == 0 and all(isinstance(item, str) for item in items[::2]) else {}
        if "selectors" in fields or {"commands", "keys"} <= fields.keys():
            # The rules of commands are put in other words by 7.0, and it does not tell what is the default.
            fields.pop("commands")
            # Valkey 9.1 lists a user's databases even when they are unrestricted. Redis has no such field.
            if fields.get("databases") == "alldbs":
                del fields["databases"]
            fields["flags"] = [flag for flag in fields.get("flags", []) if flag != "sanitize-payload"]
            return fields
        if "version" in fields:
            # Valkey 9.1 reports its built-in Lua engine as a module, and Corewheel its search and JSON commands.
            fields["modules"] = [module for module in fields["modules"] if module[1] not in ("lua", "search", "ReJSON", "bf")]
            return {name: fields[name] for name in fields if name not in ("version", "id")}
        if "client-info" in fields:
            return {name: fields[name] for name in ("count", "reason", "context", "object", "username")}
        return items
    return value


class Pair:
    """One conversation with both servers. A client that was closed says so."""

    def __init__(self, ours, theirs):
        self.servers, self.clients = (ours, theirs), {}

    def ask(self, name, words):
        clients = self.clients.setdefault(name, [resp.Client(server.port) for server in self.servers])
        return [answer(client, words) for client in clients]


def answer(client, words):
    try:
        return comparable(client.call(*words))
    except (resp.Closed, ConnectionError, ValueError):
        return "closed"


def converse(ours, theirs):
    failures = 0
    for name, script in CONVERSATIONS.items():
        pair = Pair(ours, theirs)
        for line in filter(None, map(str.strip, script.splitlines())):
            client, _, words = line.partition("> ")
            mine, reference = pair.ask(client, shlex.split(words))
            if mine != reference:
                failures += 1
                print(f"{name}: {line}\n  ours      {mine}\n  reference {reference}")
        for server in (ours, theirs):
            with resp.Client(server.port) as client:
                users = [user for user in client.call("ACL", "USERS") if user != b"default"]
                client.call("ACL", "DELUSER", *users, "nobody")
                client.call("ACL", "LOG", "RESET")
    return failures


def slow_passwords(ours):
    """Passwords kept by argon2id, which redis-server does not have."""
    def expect(client, words, wanted):
        told = client.call(*shlex.split(words))
        if told != wanted and not (isinstance(told, resp.Error) and told.startswith(str(wanted))):
            raise SystemExit(f"slow passwords: {words}: {told!r} instead of {wanted!r}")

    with resp.Client(ours.port) as admin, resp.Client(ours.port) as one, resp.Client(ours.port) as other:
        expect(admin, "CONFIG SET acl-password-hash argon2id", b"OK")
        expect(admin, "ACL SETUSER slow on >pw +@all", b"OK")
        expect(admin, "CONFIG SET acl-password-hash sha256", b"OK")
        expect(admin, "ACL SETUSER quick on >pw +@all", b"OK")
        kept = admin.call("ACL", "GETUSER", "slow")[3][0].decode()
        assert re.fullmatch(r"\$argon2id\$v=19\$m=\d+,t=\d+,p=\d+\$[^$]+\$[^$]+", kept), kept
        for client in (one, other):
            # A pipeline: what follows the login waits for it.
            client.send(b"".join(resp.encode(words) for words in (["AUTH", "slow", "no"], ["AUTH", "slow", "pw"], ["ACL", "WHOAMI"])))
            told = [client.value() for _ in range(3)]
            assert told[0].startswith("WRONGPASS") and told[1:] == [b"OK", b"slow"], told
            expect(client, "AUTH nobody pw", "WRONGPASS")
            expect(client, "AUTH quick no", "WRONGPASS")
            expect(client, "AUTH quick pw", b"OK")
            assert client.call("HELLO", 3, "AUTH", "slow", "pw", "SETNAME", "me")[b"proto"] == 3
            expect(client, "CLIENT GETNAME", b"me")
        expect(admin, f"ACL SETUSER copy on #{kept} +@all", b"OK")
        expect(one, "AUTH copy pw", b"OK")
        expect(admin, "ACL SETUSER slow <pw", b"OK")
        expect(other, "AUTH slow pw", "WRONGPASS")
        expect(admin, "ACL DELUSER slow quick copy", 3)


def shared_commands(ours, theirs):
    """Commands that both have, with their arity."""
    def table(server):
        with resp.Client(server.port) as client:
            names = client.call("COMMAND", "LIST", "FILTERBY", "PATTERN", "*")
            return {info[0].decode(): info for info in client.call("COMMAND", "INFO", *names) if info}

    mine, reference = table(ours), table(theirs)
    names = sorted(mine.keys() & reference.keys())
    if "@blocking" not in str(reference["wait"][6]):
        # Only since 7.2 it is among the commands that block.
        names.remove("wait")
    return {name: (max(abs(reference[name][1]), WORDS_MIN.get(name, 0)), reference[name][1] > 0 or name in FIXED_ARITY, not reference[name][9])
            for name in names}


def random_rules(chance, commands, categories):
    rules = []
    for _ in range(chance.randint(1, 8)):
        sign = chance.choice("+-")
        pattern = chance.choice(["a*", "b*", "*1", "[ab]1", "a1", "?2", "*"])
        rules.append(chance.choice([
            sign + chance.choice(commands),
            f"{sign}@{chance.choice(categories)}",
            f"{sign}@{chance.choice(categories)}",
            chance.choice(["+@all", "-@all", "allkeys", "resetkeys", "~" + pattern]),
            chance.choice(["~", "%R~", "%W~", "%RW~"]) + pattern,
            "&" + pattern,
        ]))
    return rules


def try_random(ours, theirs, seed, sequences):
    commands = shared_commands(ours, theirs)
    callable_names = [name for name, (_, _, is_leaf) in commands.items() if is_leaf]
    clients = [resp.Client(server.port) for server in (ours, theirs)]
    categories = [name.decode() for name in clients[1].call("ACL", "CAT")]
    failures = tried = 0
    for sequence in range(seed, seed + sequences):
        chance = random.Random(sequence)
        rules = random_rules(chance, list(commands), categories)
        if chance.random() < 0.4:
            rules.append("(" + " ".join(random_rules(chance, list(commands), categories)) + ")")
        told = [answer(client, ["ACL", "SETUSER", "u", "reset", *rules]) for client in clients]
        if told[0] != told[1]:
            failures += 1
            print(f"seed {sequence}: {rules}\n  ours      {told[0]}\n  reference {told[1]}")
        for _ in range(60):
            name = chance.choice(callable_names)
            least, is_exact, _ = commands[name]
            words = name.split("|")
            count = least if is_exact else least + chance.randint(0, 3)
            words += [chance.choice(["a1", "b1", "a2", "c2", "1", "2"]) for _ in range(count - len(words))]
            mine, reference = [answer(client, ["ACL", "DRYRUN", "u", *words]) for client in clients]
            tried += 1
            if mine != reference:
                failures += 1
                print(f"seed {sequence}: {' '.join(rules)}\n  {' '.join(words)}\n  ours      {mine}\n  reference {reference}")
    print(f"access: {tried} commands tried by {sequences} users, {len(commands)} commands known to both")
    return failures


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--server", required=True)
    parser.add_argument("--reference", default="redis-server")
    parser.add_argument("--cores")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--sequences", type=int, default=200)
    options = parser.parse_args()
    with Server(options.server, cores=options.cores) as ours, Server(options.reference, port=ours.port + 7) as theirs:
        if ours.flavour != theirs.flavour:
            slow_passwords(ours)
        failures = converse(ours, theirs) + try_random(ours, theirs, options.seed, options.sequences)
    if failures:
        sys.exit(f"access: {failures} answers differ")


if __name__ == "__main__":
    main()

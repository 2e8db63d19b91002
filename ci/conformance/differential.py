#!/usr/bin/env python3
"""The same commands to the reference server and to ours; replies compared byte for byte.

    python3 ci/conformance/differential.py --server "target/release/corewheel server" --seed 1 --sequences 200

Every sequence starts from an empty server and ends by asking for its whole state. A sequence that is answered differently
is shrunk to the fewest commands that still are, and printed as something to type. Replies that may rightly differ are
listed in `ALLOWED`, each with its reason; nothing else may.
"""

import argparse
import collections
import os
import random
import sys
import time

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), ".."))

from judge import resp
from judge.server import Server
from conformance import grammar, grammar_collections, grammar_odd, grammar_streams

TIME_TOLERANCE_MS = 3_000
REPORTS_MAX = 25


def same_members(command, reference, ours):
    """A set in any order."""
    return isinstance(reference, list) and isinstance(ours, list) and sorted(reference) == sorted(ours)


def same_scan(command, reference, ours):
    """Redis promises the elements of a whole pass, not its pages: what begins in the middle is compared by shape only."""
    if command[1:2] != [b"0"]:
        return type(reference) is type(ours)
    if not (isinstance(reference, list) and isinstance(ours, list)):
        return False
    whole = reference[0] == ours[0] == b"0"
    return not whole or sorted(reference[1]) == sorted(ours[1])


def any_key(command, reference, ours):
    """A random key is any key."""
    return (reference is None) == (ours is None)


def near(command, reference, ours, tolerance_ms):
    """Time passed between the two."""
    unit = 1_000 if command[0].upper() in (b"TTL", b"EXPIRETIME") else 1
    return (isinstance(reference, int) and isinstance(ours, int) and reference > 0 and ours > 0
            and abs(reference - ours) * unit <= tolerance_ms)


def lists(command, reference, ours):
    """Each server lists its own commands, in its own order; what a description must hold is asked in handshakes.py."""
    return isinstance(reference, list) and isinstance(ours, list)


def same_dump(command, reference, ours):
    """The footer holds a format version that rose between releases; long strings may be compressed or not."""
    if not (isinstance(reference, bytes) and isinstance(ours, bytes)):
        return False
    return reference[:-10] == ours[:-10] or b"\xc3" in (reference[1:2], ours[1:2])


def same_kind_of_string(command, reference, ours):
    """Redis remembers how a string was made: appended to (`raw`), counted in floats (`embstr`). We look at the bytes it has now."""
    small = {b"listpack", b"intset"}
    # Since 7.2 small sets and lists are packed, where 7.0 has a table or a list of nodes.
    return {reference, ours} <= {b"embstr", b"raw", b"int"} or (reference in (b"hashtable", b"quicklist") and ours in small)


def number_of(reply):
    """A score, whichever protocol it came in."""
    try:
        return float(reply)
    except (TypeError, ValueError):
        return reply


def numbers(reply):
    return [numbers(each) for each in reply] if isinstance(reply, list) else number_of(reply)


def same_scores(command, reference, ours):
    """Since 7.2 the shortest digits that read back are written; 7.0 writes seventeen."""
    return numbers(reference) == numbers(ours)


def same_scored(command, reference, ours):
    """The same, in any order."""
    def pairs(reply):
        flat = len(command) > 3 and reply and not isinstance(reply[0], list)
        return sorted(map(repr, zip(numbers(reply[::2]), numbers(reply[1::2])) if flat else numbers(reply)))
    return isinstance(reference, list) and isinstance(ours, list) and pairs(reference) == pairs(ours)


def same_collection(command, reference, ours):
    """Members, or fields with their values, in any order."""
    if isinstance(reference, dict) or isinstance(ours, dict):
        return reference == ours
    if not (isinstance(reference, list) and isinstance(ours, list)):
        return False
    flat = command[0].upper() in (b"HGETALL", b"HRANDFIELD") and not any(isinstance(each, list) for each in reference)
    paired = flat and (command[0].upper() == b"HGETALL" or len(command) > 3)
    parts = [list(zip(each[::2], each[1::2])) if paired else each for each in (reference, ours)]
    return sorted(map(repr, parts[0])) == sorted(map(repr, parts[1]))


def same_sort(command, reference, ours):
    """Without an order a set's elements come in any, and so do those that are compared by equal texts."""
    words = [word.lower() for word in command]
    free = b"nosort" in words or (b"alpha" in words and b"by" in words)
    return free and isinstance(reference, list) and isinstance(ours, list) and (b"limit" in words and len(reference) == len(ours) or sorted(map(repr, reference)) == sorted(map(repr, ours)))


def same_page(command, reference, ours):
    """All elements of a collection in one page."""
    def elements(reply):
        pairs = command[0].upper() != b"SSCAN"
        return sorted(map(repr, zip(reply[1][::2], numbers(reply[1][1::2])))) if pairs else sorted(reply[1])
    if not (isinstance(reference, list) and isinstance(ours, list)) or command[2:3] != [b"0"]:
        return type(reference) is type(ours)
    return reference[0] == ours[0] == b"0" and elements(reference) == elements(ours)


# There is no radix tree here, and moments differ by what passed between the two servers. Since 7.2 consumers have one more.
STREAM_DETAILS = {b"radix-tree-keys", b"radix-tree-nodes", b"seen-time", b"active-time", b"idle", b"inactive"}
MOMENT_MS_MIN = 1_700_000_000_000


def plain_stream(reply, details=STREAM_DETAILS):
    """What `XINFO` says, without such details and without moments."""
    if isinstance(reply, dict):
        reply = [word for pair in reply.items() for word in pair]
    if isinstance(reply, list):
        is_detail = [isinstance(word, bytes) and word in details for word in reply]
        return [plain_stream(word, details) for index, word in enumerate(reply) if not (is_detail[index] or index and is_detail[index - 1])]
    return "moment" if isinstance(reply, int) and reply > MOMENT_MS_MIN else reply


def same_stream(command, reference, ours):
    """What a stream is from outside. How far a group has read is not guessed any more where entries are missing."""
    def same(theirs, mine, name=None):
        if isinstance(theirs, list) and isinstance(mine, list):
            return len(theirs) == len(mine) and all(map(same, theirs, mine, [None, *theirs]))
        return theirs == mine or (mine is None and name in (b"lag", b"entries-read"))
    return same(plain_stream(reference), plain_stream(ours))


def same_pending(command, reference, ours, tolerance_ms):
    """An entry's idle time is the third thing said of it."""
    if len(command) == 3 or not (isinstance(reference, list) and isinstance(ours, list)) or len(reference) != len(ours):
        return reference == ours
    return all(theirs[:2] + theirs[3:] == mine[:2] + mine[3:] and abs(theirs[2] - mine[2]) < tolerance_ms for theirs, mine in zip(reference, ours))


ALLOWED = {
    b"XINFO": same_stream,
    b"XPENDING": same_pending,
    **{name: same_collection for name in (b"SMEMBERS", b"SINTER", b"SUNION", b"SDIFF", b"HGETALL", b"HKEYS", b"HVALS", b"HRANDFIELD", b"SRANDMEMBER", b"SPOP")},
    **{name: same_page for name in (b"SSCAN", b"HSCAN", b"ZSCAN")},
    **{name: same_scores for name in (b"ZADD", b"ZINCRBY", b"ZSCORE", b"ZMSCORE", b"ZRANGE", b"ZREVRANGE", b"ZRANGEBYSCORE", b"ZREVRANGEBYSCORE", b"ZUNION", b"ZINTER",
                                      b"ZDIFF", b"ZPOPMIN", b"ZPOPMAX", b"ZMPOP", b"BZPOPMIN", b"BZPOPMAX", b"BZMPOP")},
    b"ZRANDMEMBER": same_scored,
    b"SORT": same_sort,
    b"SORT_RO": same_sort,
    b"KEYS": same_members,
    b"SCAN": same_scan,
    b"RANDOMKEY": any_key,
    b"DUMP": same_dump,
    b"COMMAND": lists,
    b"TTL": near,
    b"PTTL": near,
    b"EXPIRETIME": near,
    b"PEXPIRETIME": near,
    b"OBJECT": same_kind_of_string,
}

# (command, beginning of the reference's reply, beginning of ours, why). 7.0.15 is the reference we can run; the interface is 7.4's.
ALLOWED_TEXTS = [
    (b"BITCOUNT", b":0", b"-ERR", "since 7.2 the arguments are checked before the key is looked up"),
    (b"BITCOUNT", b"-ERR", b"-ERR", "since 7.2 the unit is checked before the numbers"),
    (b"BITPOS", b":", b"-ERR", "since 7.2 the arguments are checked before the key is looked up"),
    (b"BITPOS", b"-ERR", b"-ERR", "since 7.2 the unit is checked before the numbers"),
    (b"ZRANK", b"-ERR wrong number", b"-ERR syntax", "since 7.2 there may be a WITHSCORE"),
    (b"ZREVRANK", b"-ERR wrong number", b"-ERR syntax", "since 7.2 there may be a WITHSCORE"),
    *((name, b"", b"-ERR invalid cursor", "a negative cursor, or one with a NUL, is refused; 7.0 takes it for a number") for name in (b"SSCAN", b"HSCAN", b"ZSCAN")),
    *((name, b"-ERR Unbalanced XREAD", b"-ERR Unbalanced", "since 7.2 the command is named as it is") for name in (b"XREAD", b"XREADGROUP")),
    (b"XREAD", b"-ERR Invalid stream ID", b"", "since 7.4 `+` stands for the last entry"),
    (b"XREADGROUP", b"-ERR Invalid stream ID", b"-ERR The + ID", "the same"),
    (b"XSETID", b"+OK", b"-ERR The ID specified in XSETID is smaller than current", "since 7.2 it may not fall behind what was deleted"),
    (b"XSETID", b"-ERR The ID specified", b"-ERR The ID specified in XSETID is smaller than current", "the same"),
    (b"XADD", b"-ERR Elements are too large", b"-ERR The ID specified", "7.0 has no words for a millisecond that is full"),
    (b"SCAN", b"", b"-ERR invalid cursor", "a negative cursor is refused; 7.0 wraps it around"),
    (b"SCAN", b"-ERR", b"-ERR unknown type name", "the same, before the rest of the line is read"),
    (b"SCAN", b"*2", b"-ERR unknown type name", "a type that does not exist is a mistake; 7.0 finds no keys of it"),
]


def equal(command, reference, ours, tolerance_ms=TIME_TOLERANCE_MS):
    if reference == ours:
        return True
    if reference[:1] == ours[:1] == b"-" and shown(reference) == shown(ours):
        return True
    name = command[0].upper() if command else b""
    if any(name == allowed and reference.startswith(theirs) and ours.startswith(mine) for allowed, theirs, mine, _ in ALLOWED_TEXTS):
        return True
    rule = ALLOWED.get(name)
    if rule is None or reference[:1] == b"-" or ours[:1] == b"-":
        return False
    if rule in (near, same_pending):
        return rule(command, resp.decode(reference)[0], resp.decode(ours)[0], tolerance_ms)
    return rule(command, resp.decode(reference)[0], resp.decode(ours)[0])


def shown(error):
    """An error up to where it quotes a byte that ends strings in C or lines in the protocol."""
    return min((error.split(byte)[0].rstrip() for byte in (b"\x00", b"\r", b"\n", b"  ")), key=len)


GRAMMARS = {"strings": grammar, "collections": grammar_collections, "streams": grammar_streams, "odd": grammar_odd}


class Pair:
    """A connection to each server, opened again when one was closed."""

    depth = sys.maxsize

    def __init__(self, reference, ours, protocol):
        self.servers = (reference, ours)
        self.protocol = protocol
        self.clients = []
        self.connect()

    def connect(self):
        for client in self.clients:
            client.close()
        self.clients = [server.client() for server in self.servers]
        if self.protocol == 3:
            for client in self.clients:
                client.call("HELLO", "3")

    def first_difference(self, commands):
        """Index of the first command answered differently, with both replies; None where all are the same."""
        began = time.monotonic()
        try:
            batches = [commands[start:start + self.depth] for start in range(0, len(commands), self.depth)]
            replies = [[reply for batch in batches for reply in client.pipeline_raw(batch)] for client in self.clients]
        except (resp.Closed, OSError):
            replies = self.one_by_one(commands)
            self.connect()
        # Times can differ by as long as the two runs took, plus a second of rounding.
        tolerance_ms = max(TIME_TOLERANCE_MS, (time.monotonic() - began + 1) * 1000)
        for index, (command, reference, ours) in enumerate(zip(commands, *replies)):
            if not equal(command, reference, ours, tolerance_ms):
                return index, reference, ours
        return None

    def one_by_one(self, commands):
        """Slow, but says which command made a server hang up."""
        self.connect()
        replies = []
        for client in self.clients:
            mine = []
            for command in commands:
                try:
                    mine.append(client.pipeline_raw([command])[0])
                except (resp.Closed, OSError) as cause:
                    mine.append(b"connection lost: " + str(cause).encode())
                    break
            replies.append(mine)
        return replies


def shrink(pair, commands, signature):
    """Drops whatever is not needed for the same command to be answered differently."""
    commands = list(commands)
    chunk = max(1, len(commands) // 2)
    while chunk:
        start = 0
        while start < len(commands):
            attempt = commands[:start] + commands[start + chunk:]
            difference = pair.first_difference([[b"FLUSHALL"]] + attempt) if attempt else None
            if difference is not None and difference[0] > 0 and signature_of(attempt[difference[0] - 1], *difference[1:]) == signature:
                commands = attempt[:difference[0]]
            else:
                start += chunk
        chunk //= 2
    return commands


def signature_of(command, reference, ours):
    """What makes two differences the same one: the command and the shapes of the replies."""
    def shape(reply):
        return reply[:60] if reply[:1] in b"-c" else reply[:1]
    return command[0].upper(), shape(reference), shape(ours)


def show(command):
    return " ".join(quote(word) for word in command)


def quote(word):
    if word and all(33 <= byte <= 126 and byte not in b"\"'\\" for byte in word):
        return word.decode()
    return '"' + "".join(chr(byte) if 32 <= byte <= 126 and byte not in b'"\\' else f"\\x{byte:02x}" for byte in word) + '"'


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--server", default="target/release/corewheel server", help="command that starts the server under test")
    parser.add_argument("--reference", default="redis-server", help="command that starts the reference")
    parser.add_argument("--cores", default=None, help="cores for the server under test, such as 0,1")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--sequences", type=int, default=200)
    parser.add_argument("--length", type=int, default=60, help="commands in a sequence")
    parser.add_argument("--without", nargs="*", default=[], help="leave these commands out, while they are being built")
    parser.add_argument("--resp2", action="store_true", help="RESP2 only")
    parser.add_argument("--grammar", default="strings", choices=sorted(GRAMMARS))
    parser.add_argument("--cold", action="store_true", help="have the server under test keep every value on disk")
    parser.add_argument("--compressed", action="store_true", help="have the server under test compress every value")
    parser.add_argument("--io", default=None, choices=["uring", "epoll"])
    options = parser.parse_args()

    without = {name.upper().encode() for name in options.without}
    differences = collections.OrderedDict()
    commands_run = 0
    ours = Server(options.server, cores=options.cores, io=options.io)
    if options.cold:
        ours.words += ["--dir", f"{ours.folder.name}/data", "--durability", "none", "--disk-limit", "4gb", "--disk-spill-all", "yes"]
    if options.compressed:
        ours.words += ["--value-compression", "all"]
    with Server(options.reference) as reference, ours:
        for server in (reference, ours):
            with server.client() as client:
                for command in getattr(GRAMMARS[options.grammar], "PREPARE", []):
                    client.call(*command)
        pairs = {protocol: Pair(reference, ours, protocol) for protocol in ((2,) if options.resp2 else (2, 3))}
        for number in range(options.sequences):
            seed = options.seed + number
            commands = GRAMMARS[options.grammar].sequence(random.Random(seed), options.length)
            commands = [command for command in commands if command[0].upper() not in without]
            protocol = 2 if options.resp2 else 2 + seed % 2
            pair = pairs[protocol]
            if options.cold:
                # Values move to disk only between pipelines.
                pair.depth = 1 + seed % 3
            try:
                difference = pair.first_difference(commands)
            except OSError:
                differences["ended"] = [seed, protocol, commands[:-1], commands[-1], b"answered", b"the server ended; its log:\n" + ours.log()[-1500:].encode(), 1]
                break
            commands_run += len(commands)
            if difference is None:
                continue
            index, theirs, mine = difference
            signature = signature_of(commands[index], theirs, mine)
            if signature not in differences:
                script = shrink(pair, commands[:index + 1], signature)
                differences[signature] = [seed, protocol, script, commands[index], theirs, mine, 0]
                if len(differences) >= REPORTS_MAX:
                    print(f"stopping after {REPORTS_MAX} kinds of differences")
                    break
            differences[signature][-1] += 1
        if options.cold and not differences:
            with ours.client() as client:
                assert int(resp.info(client, "spill")["spill_reads"]) > 0, "no value was read from the disk"

    for seed, protocol, script, command, theirs, mine, count in differences.values():
        print(f"\nseed {seed}, RESP{protocol}, {count} sequences:")
        for line in script:
            print(f"    {show(line)}")
        print(f"  > {show(command)}\n    reference {theirs[:300]!r}\n    ours      {mine[:300]!r}")
    print(f"\ndifferential: {commands_run} commands in {options.sequences} sequences from seed {options.seed}, "
          f"{len(differences)} kinds of differences")
    return 1 if differences else 0


if __name__ == "__main__":
    sys.exit(main())

"""The test suite of Redis 7.0.15 itself, as Debian distributes its source, run against a server that is already there.

Each of its units is an area and gets a server of its own. What the suite marks as not for external servers is left out by itself.
"""

import os
import shutil
import subprocess

from conformance.suites import sources
from judge import suite_output

VERSION = "7.0.15"
SHA256 = "4b1dc4ee6d622a09fff9c6777191209750fb5e5a725ef78ea012d6eef4c22982"
UNIT_SECONDS_MAX = 150

# Units with something for an external server.
AREAS = ["unit/" + name for name in """
    dump keyspace scan info-command type/string type/incr type/list type/list-3 type/set type/zset type/hash type/stream type/stream-cgroups
    sort expire other multi quit latency-monitor pubsub slowlog scripting functions introspection introspection-2 bitops bitfield geo
    hyperloglog lazyfree pause tracking protocol violations replybufsize
""".split()]

# Of what a server needs beside the protocol: a replica, a file in the format of Redis, memory that is counted as Redis does.
TAGS_LEFT_OUT = ["-needs:repl", "-slow", "-large-memory", "-cli"]

# Left out on the reference too, so they do not count.
LEFT_OUT = [
    # These two expect a key to expire within a transaction or during SWAPDB. They fail with another database selected, which would
    # block the rest of their unit.
    "/blocked client.* key already expired",
    # It passes only if an expiry cycle is slow. That depends on timing, so it cannot be a known failure.
    "LATENCY of expire events are correctly collected",
]

# Changes to the suite, by file.
NEWER_WORDS = {
    # Redis says these since 7.2 in other words; who is refused what is the same.
    "*NOPERM*keys*": "*NOPERM*key*", "*NOPERM*channels*": "*NOPERM*channel*", 'assert_equal "This user has no ': 'assert_match "* has no ',
}
WORDS = {
    # Between units it asks for functions to be forgotten: a server that has none must not lose the whole unit for that.
    "support/server.tcl": {"\n    r function flush\n": "\n    catch {r function flush}\n"},
    # Where the name of this machine is not known, nothing would ever begin.
    "test_helper.tcl": {"[socket localhost $server_port]": "[socket 127.0.0.1 $server_port]"},
    "unit/acl.tcl": NEWER_WORDS | {
        # Since 7.2 `ACL LIST` says this always, and rules are kept as they were said.
        "assert_equal {user hpuser on nopass resetchannels": "assert_match {user hpuser on nopass *resetchannels",
        "got engulfed to +@all.\n        set cmdstr [dict get [r ACL getuser bob] commands]\n        assert_equal {+@all}":
            "got engulfed to +@all.\n        set cmdstr [dict get [r ACL getuser bob] commands]\n        assert_match {+@all*}",
        # Since 7.4 `ACL LOAD` leaves those connected whose user is as it was.
        "        catch {r ACL LIST} e\n        assert_match {*I/O error*} $e\n": "",
    },
    "unit/acl-v2.tcl": NEWER_WORDS,
    # Redis 7.0 tracks the keys that a script declares, later versions those it reads. These scripts now read what they declare.
    "unit/tracking.tcl": {f"redis.call('get', '{key}')\" 2": "redis.call('mget', unpack(KEYS))\" 2" for key in ("key1{t}", "key3{t}")},
}


def fetch(home, words=WORDS):
    """Puts the suite under `home`, once, with these words changed. Nothing of it is kept in this repository."""
    if shutil.which("tclsh") is None:
        subprocess.run(["apt-get", "-qq", "install", "-y", "--no-install-recommends", "tcl"], check=True, stdout=subprocess.DEVNULL)
    folder = os.path.join(home, f"redis-{VERSION}")
    if not os.path.isdir(folder):
        sources.from_debian("redis", "bookworm", SHA256, home)
    for name, changes in words.items():
        path = os.path.join(folder, "tests", name)
        with open(path, encoding="utf-8") as file:
            text = file.read()
        for before, after in changes.items():
            text = text.replace(before, after)
        with open(path, "w", encoding="utf-8") as file:
            file.write(text)
    return folder


def run(folder, port, area):
    """The tests of one unit: by name whether it passed, and if not why."""
    # Below the ports that the kernel gives to outgoing connections: one of those in its place, and no test runs.
    flags = ["--host", "127.0.0.1", "--port", str(port), "--baseport", str(10000 + port % 9000)]
    flags += [word for name in LEFT_OUT for word in ("--skiptest", name)]
    return play(folder, area, flags, os.environ)


def play(folder, area, flags, env, seconds_max=UNIT_SECONDS_MAX, tags_left_out=TAGS_LEFT_OUT):
    """The tests of one unit, with the suite's flags that say against what."""
    command = ["tclsh", "tests/test_helper.tcl", *flags, "--durable", "--ignore-encoding", "--single", area, "--timeout", str(seconds_max),
               "--tags", " ".join(tags_left_out)]
    return suite_output.parse_redis_tcl(suite_output.capture(command, folder, env, seconds_max + 20))

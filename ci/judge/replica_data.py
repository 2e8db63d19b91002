"""Workloads and probes for tests of a replica set's data."""

import os
from typing import Any

from . import resp
from .errors import Refused
from .replica_set import Node

_CPUS = sorted(os.sched_getaffinity(0))
# Three, two and four cores, so that no two nodes divide the slots alike.
CORES = [",".join(str(_CPUS[core % len(_CPUS)]) for core in range(count)) for count in (3, 2, 4)]

LIBRARY = """#!lua name=library
redis.register_function{function_name='fetch', callback=function(keys) return redis.call('GET', keys[1]) end, flags={'no-writes'}}"""

_WRITES = """MSET a 0 b 0 c 0 d 0; SWAPDB 0 5; MSET a 1 b 1; FLUSHDB; SET string value; MSET a 1 b 2 c 3; INCR counter; SET timed 1 EX 9000
RPUSH list 1 2 3; LMOVE list list2 LEFT LEFT; SADD set 1 2 3 x; SPOP set; HSET hash f 1 g 2; HINCRBYFLOAT hash f 0.1
HEXPIRE hash 9000 FIELDS 1 g; ZADD zset 1 a 2 b; ZUNIONSTORE union 2 zset set; XADD stream * f v; XGROUP CREATE stream group 0
XREADGROUP GROUP group reader STREAMS stream >; SETBIT bits 99 1; GEOADD geo 13 52 place; RENAME list2 renamed; PFADD sparse a
MULTI; INCR a; INCR b; INCR c; EXEC; ACL SETUSER alice on >secret ~* +@all
NAMESPACE CREATE tenant; KV.PUT versioned 1"""


def write_every_type(leader: Node) -> None:
    """Writes every data type, a transaction, a script, a function, a user and a namespace."""
    commands = [command.split() for command in _WRITES.replace("\n", ";").split(";")]
    commands += [["EVAL", "redis.call('INCR', 'a') return redis.call('INCR', 'b')", "0"], ["FUNCTION", "LOAD", LIBRARY]]
    commands += [["SET", "large", os.urandom(800_000).hex()]]
    with leader.client() as client:
        for command in commands:
            reply = client.call(*command)
            assert not isinstance(reply, resp.Error), (command[:2], reply)


def stale(node: Node, *arguments: object) -> Any:
    """The reply to a command from a client that accepts stale reads."""
    with node.client() as client:
        assert client.call("READONLY") == b"OK"
        return client.call(*arguments)


def error_of(node: Node, *arguments: object) -> str:
    """The command's error reply, or an empty string if it succeeds."""
    try:
        node.call(*arguments)
    except Refused as error:
        return str(error)
    return ""

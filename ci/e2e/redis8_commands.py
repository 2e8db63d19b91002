"""Commands added after Redis 7.0 reply as in Redis 8, reach a Redis 7.0 replica, and survive a crash."""

import os
import random
import tempfile
from typing import Any

from judge.commands import wait_loaded
from judge.polling import wait_for
from judge.program import COREWHEEL
from judge.server import Server
from judge.suite import run_functions

SEED = int(os.environ.get("SEED", "1"))
ROUNDS = 15
STEPS = 100
GROUPS = ["g", "h"]
BITMAPS = ["a", "b", "c", "d"]
SCRIPT_CALLS = [
    "RPUSH list x y", "BLPOP none list 0", "BLMOVE list other LEFT LEFT 0", "BRPOP list 0", "BZPOPMIN none 0",
    "XREAD BLOCK 0 STREAMS none $", "WAIT 1 0", "WAIT x 0", "SELECT x", "SELECT 16", "PING a b", "CLUSTER INFO",
]


def random_command(rng: random.Random, key: str, step: int) -> list[Any]:
    policy = rng.sample(["KEEPREF", "DELREF", "ACKED"], rng.choice([0, *[1] * 10, 2]))
    ids = [rng.randint(max(1, step - 40), step) for _ in range(rng.randint(1, 6))]
    id_list = ["IDS", len(ids) + rng.choice([0] * 20 + [-1, 1]), *ids]
    trim = ["MAXLEN", rng.randint(2, 20)] if rng.random() < 0.5 else ["MINID", min(ids)]
    # With KEEPREF, "MINID ~" may trim more than Redis, which also keeps a node for its deleted entries.
    if rng.random() < 0.4 and (trim[0] == "MAXLEN" or policy in (["DELREF"], ["ACKED"])):
        trim = [trim[0], "~", trim[1], "LIMIT", rng.randint(0, 12)]
    group = rng.choice(GROUPS)
    choices: list[tuple[int, list[Any]]] = [
        (12, ["XADD", key, step, "f", "v"]),
        (1, ["XADD", key, *policy, *trim, step, "f", "v"]),
        (2, ["XTRIM", key, *trim, *policy]),
        (2, ["XDELEX", key, *policy, *id_list]),
        (2, ["XACKDEL", key, group, *policy, *id_list]),
        (2, ["XGROUP", "CREATE", key, group, 0, "MKSTREAM"]),
        (4, ["XREADGROUP", "GROUP", group, "c", "COUNT", 5, *rng.choice([[], ["NOACK"]]), "STREAMS", key, ">"]),
        (2, ["SET", rng.choice(BITMAPS), rng.randbytes(rng.randint(0, 70)), "GET"]),
        (2, ["BITOP", rng.choice(["DIFF", "DIFF1", "ANDOR", "ONE", "AND"]), *rng.choices(BITMAPS, k=rng.randint(2, 5))]),
    ]
    return rng.choices([command for _, command in choices], [weight for weight, _ in choices])[0]


def contents(client: Any) -> list[Any]:
    values = [client.call("MGET", *BITMAPS)]
    for key in (f"s{number}" for number in range(ROUNDS)):
        values.append(client.call("XRANGE", key, "-", "+"))
        values.extend(client.call("XPENDING", key, group) for group in GROUPS)
    return values


def compare(ours: Any, reference: Any, *command: Any) -> None:
    actual, expected = ours.call(*command), reference.call(*command)
    assert actual == expected, f"seed {SEED}: {command}: {actual!r}, but Redis 8 replies {expected!r}"


def check_consumer_active_time(ours: Any, reference: Any, redis7: Server) -> None:
    ours.call("XGROUP", "CREATE", "idle", "g", "$", "MKSTREAM")
    ours.call("XGROUP", "CREATECONSUMER", "idle", "g", "c")
    for target in (ours, reference):
        target.call("RESTORE", "restored", 0, ours.call("DUMP", "idle"))
        assert target.call("XINFO", "CONSUMERS", "restored", "g")[0][-2:] == [b"inactive", -1]
    reply = ours.call("MIGRATE", "127.0.0.1", redis7.port, "idle", 0, 10000)
    assert redis7.client().call("EXISTS", "idle") == 1, reply


def commands_match_redis_8() -> None:
    rng = random.Random(SEED)
    with (
        tempfile.TemporaryDirectory() as directory,
        Server([COREWHEEL, "server"], extra=["--dir", directory, "--durability", "batch"]) as server,
        Server([os.environ["REDIS8_SERVER"]]) as redis8,
        Server([os.environ["REDIS7_SERVER"]]) as redis7,
    ):
        wait_loaded(server)
        ours, reference, replica = server.client(), redis8.client(), redis7.client()
        for call in SCRIPT_CALLS:
            compare(ours, reference, "EVAL", "return redis.pcall(unpack(ARGV))", 0, *call.split())
        compare(ours, reference, "EVAL", "return redis.acl_check_cmd('get')", 0)
        check_consumer_active_time(ours, reference, redis7)

        replica.call("REPLICAOF", "127.0.0.1", server.port)
        wait_for("the replica", lambda: b"master_link_status:up" in replica.call("INFO", "replication"), ignoring=(), details=redis7.log)
        compare(ours, reference, "CONFIG", "SET", "stream-node-max-entries", 5)
        for number in range(ROUNDS):
            for step in range(1, STEPS):
                compare(ours, reference, *random_command(rng, f"s{number}", step))
        expected = contents(reference)
        assert contents(ours) == expected, "the data differs from Redis 8"
        assert ours.call("WAIT", 1, 0) == 1
        assert contents(replica) == expected, "the Redis 7.0 replica has different data"

        server.kill()
        server.start()
        wait_loaded(server)
        assert contents(server.client()) == expected, "WAL replay produced different data"


if __name__ == "__main__":
    run_functions([commands_match_redis_8])

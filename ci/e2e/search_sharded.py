"""Search in a sharded cluster: every query equals the brute-force model while documents change and partitions move."""

import contextlib
import random

from judge import resp
from judge.commands import pairs
from judge.polling import wait_for
from judge.program import COREWHEEL
from judge.replica_set import Node
from judge.sharded import ShardedCluster
from judge.suite import run_functions
from search import model

rng = random.Random(1)


def write(cluster: ShardedCluster, hashes: model.Hashes) -> None:
    key = b"doc:%d" % rng.randrange(400)
    if rng.random() < 0.2:
        cluster.call("DEL", key)
        hashes.pop(key, None)
    else:
        cluster.call("HSET", key, *model.random_fields(rng))
        hashes[key] = pairs(cluster.call("HGETALL", key))


def check_while_moving(cluster: ShardedCluster, hashes: model.Hashes, groups: list[str], until_remaining: int) -> None:
    """Queries go directly to a leader and are not retried."""
    is_moving, rounds = True, 0
    while is_moving:
        is_moving, rounds = cluster.map()["remaining"] > until_remaining, rounds + 1
        write(cluster, hashes)
        model.check(cluster.groups[rng.choice(groups)].leader().call, hashes, rng, 1)
    print(f"{rounds} rounds of queries during the moves")


def check_shared_calls(first: Node, second: Node) -> None:
    """While one user's queries wait for another group, a second user's are still sent to it."""

    def calls_in_use() -> int:
        lines = first.http("GET", "/metrics")[1].decode().splitlines()
        return next(int(line.split()[-1]) for line in lines if line.startswith('corewheel_share_used{resource="group-calls"}'))

    with contextlib.ExitStack() as stack:
        *greedy, other = (stack.enter_context(first.client()) for _ in range(71))
        assert other.call("AUTH", "tenant", "x") == b"OK"
        second.pause()
        stack.callback(second.resume)
        for clients, expected in ((greedy, 48), ([other], 49)):
            for client in clients:
                client.send(resp.encode(["FT.SEARCH", "docs", "*", "LIMIT", 0, 0]))
            wait_for(f"{expected} calls", lambda: calls_in_use() == expected)  # noqa: B023 - called within the iteration


def check_definitions_and_cursors(first: Node, second: Node, hashes: model.Hashes) -> None:
    second.call(*"FT.CREATE growing PREFIX 1 doc: SCHEMA tag TAG".split())
    second.call(*"FT.ALIASADD current growing".split())
    second.call(*"FT.ALTER current SCHEMA ADD n NUMERIC".split())
    page, cursor = second.call(*"FT.AGGREGATE current @n>=0 LOAD 1 __key WITHCURSOR COUNT 7".split())
    rest, cursor = second.call("FT.CURSOR", "READ", "current", cursor, "COUNT", 1000)
    assert [row[1] for row in page[1:] + rest[1:]] == sorted(key for key, fields in hashes.items() if int(fields.get(b"n", -1)) >= 0)
    assert (len(page), cursor) == (8, 0)
    first.call("FT.DROPINDEX", "current")
    assert second.call("FT._LIST") == [b"docs"]


def check_hybrid_and_words(first: Node, second: Node, cluster: ShardedCluster) -> None:
    second.call(*"FT.CREATE shop PREFIX 1 item: SCHEMA text TEXT v VECTOR FLAT 6 TYPE UINT8 DIM 1 DISTANCE_METRIC L2".split())
    for number in range(20):
        cluster.call("HSET", f"item:{number}", "text", "shoe " * (20 - number) + "red " * number, "v", bytes([number]))
    assert second.call(*"FT.SYNUPDATE shop feet boot shoe".split()) == b"OK" and second.call(*"FT.DICTADD own shot".split()) == 1
    for node in (first, second):
        query = ["SEARCH", "boot", "VSIM", "@v", "$v", "COMBINE", "RRF", 2, "WINDOW", 3, "PARAMS", 2, "v", bytes([19])]
        for reply in (node.call("FT.HYBRID", "shop", *query), node.call("FT.PROFILE", "shop", "HYBRID", "QUERY", *query)[0]):
            assert [row[1] for row in reply[3]] == [b"item:%d" % number for number in (0, 19, 1, 18, 2, 17)], reply
        corrections = node.call(*"FT.SPELLCHECK shop shoo TERMS INCLUDE own".split())
        assert corrections == [[b"TERM", b"shoo", [[b"1", b"shoe"], [b"0", b"shot"]]]], corrections
    first.call("FT.DROPINDEX", "shop", "DD")


def search_during_moves() -> None:
    flags = ["--peer-election-ms", "10000", "--peer-suspect-ms", "30000", "--peer-dead-ms", "60000"]
    with ShardedCluster(COREWHEEL, groups=2, nodes=1, flags=flags) as cluster:
        first, second = (group.leader() for group in cluster.groups.values())
        second.call(*model.CREATE)
        assert first.call("FT._LIST") == second.call("FT._LIST") == [b"docs"]
        with first.client() as client:
            client.pipeline_raw([["HSET", f"doc:{number}", *model.random_fields(rng)] for number in range(300)])
            hashes = model.read_hashes(client)
        cluster.rebalance(wait=False)
        check_while_moving(cluster, hashes, ["main", "g1"], 96)
        first.call("REPLICASET", "CANCEL")
        wait_for("the last move", lambda: cluster.map()["remaining"] == 0)
        assert 0 < second.call("DBSIZE") < len(hashes)
        wait_for("the counters", lambda: pairs(first.call("FT.INFO", "docs"))[b"num_docs"] == len(hashes))

        first.call(*"ACL SETUSER tenant on nopass +@read ~doc:1*".split())
        with second.client() as client:
            assert client.call("AUTH", "tenant", "x") == b"OK"
            model.check(client.call, {key: fields for key, fields in hashes.items() if key.startswith(b"doc:1")}, rng)

        check_definitions_and_cursors(first, second, hashes)
        check_hybrid_and_words(first, second, cluster)
        check_shared_calls(first, second)

        first.call(*"FT.CREATE some PREFIX 1 doc:2 SCHEMA tag TAG".split())
        cluster.drain("g1", wait=False)
        first.call("FT.DROPINDEX", "some", "DD")
        hashes = {key: fields for key, fields in hashes.items() if not key.startswith(b"doc:2")}
        check_while_moving(cluster, hashes, ["main"], 8)
        assert first.call("FT._LIST") == [b"docs"]


if __name__ == "__main__":
    run_functions([search_during_moves])

"""Cursors, groups and reducers on more rows than one result holds, on one server and on two groups."""

import statistics
from collections.abc import Callable
from typing import Any

from judge import resp
from judge.polling import wait_for
from judge.program import COREWHEEL, resp_server
from judge.sharded import PARTITION_SLOTS, ShardedCluster, slot_of
from judge.suite import run_functions

COUNT = 102_000
FILL = "for n = ARGV[1], ARGV[2] do redis.call('HSET', KEYS[1] .. n, 'n', n) end"
BATCH = 1000


def fill(call: Callable[..., Any]) -> None:
    call("FT.CREATE", "orders", "SCHEMA", "n", "NUMERIC")
    for first in range(0, COUNT, BATCH):
        call("EVAL", FILL, 1, f"{{{first}}}", first, first + BATCH - 1)


def check(client: resp.Client) -> None:
    def aggregate(steps: str) -> Any:
        reply = client.call("FT.AGGREGATE", "orders", "*", "TIMEOUT", 0, *steps.split())
        assert not isinstance(reply, resp.Error), (steps, reply)
        return reply

    def read_all(steps: str) -> list[int]:
        page, cursor = aggregate(f"{steps} WITHCURSOR COUNT 30000")
        rows = page[1:]
        while cursor:
            page, cursor = client.call("FT.CURSOR", "READ", "orders", cursor)
            rows += page[1:]
        return [int(row[1]) for row in rows]

    assert read_all("SORTBY 2 @n DESC") == list(range(COUNT))[::-1]
    reducers = "STDDEV 1 @n REDUCE QUANTILE 2 @n 0.5 REDUCE COUNT_DISTINCTISH 1 @n REDUCE COUNT_DISTINCT 1 @n"
    [_, row] = aggregate(f"GROUPBY 0 REDUCE {reducers} REDUCE FIRST_VALUE 4 @n BY @n DESC REDUCE RANDOM_SAMPLE 2 @n 3")
    deviation, median, roughly, exactly, highest, sample = row[1::2]
    assert abs(float(deviation) - statistics.stdev(range(COUNT))) < 0.001
    assert abs(int(median) / COUNT - 0.5) < 0.025 and abs(int(roughly) / COUNT - 1) < 0.045, row
    assert (int(exactly), int(highest), len(set(sample))) == (COUNT, COUNT - 1, 3)
    top = aggregate("GROUPBY 1 @n REDUCE COUNT 0 AS count SORTBY 2 @n DESC MAX 2")
    assert top == [COUNT, *([b"n", b"%d" % number, b"count", b"1"] for number in (COUNT - 1, COUNT - 2))], top


def case_one_server() -> None:
    with resp_server() as server, server.client(timeout=300) as client:
        fill(client.call)
        check(client)
        assert "WITHCURSOR" in client.call("FT.AGGREGATE", "orders", "*", "TIMEOUT", 0, "LOAD", 1, "@n")


def case_two_groups() -> None:
    with ShardedCluster(COREWHEEL, groups=2, nodes=1) as cluster:
        used = {slot_of(str(first)) // PARTITION_SLOTS for first in range(0, COUNT, BATCH)}
        cluster.move_until(lambda: used & cluster.partitions_of("g1"), "REBALANCE")
        fill(cluster.call)
        wait_for("the index", lambda: cluster.call("FT.SEARCH", "orders", "*", "LIMIT", 0, 0) == [COUNT])
        with cluster.first.leader().client(timeout=300) as client:
            check(client)


if __name__ == "__main__":
    run_functions([case_one_server, case_two_groups])

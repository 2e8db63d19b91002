"""Scripts whose undeclared keys a read-through sink must load. A flush keeps the rows, and so stands in for eviction."""

import functools
import signal
from collections.abc import Callable

from connect._read_through import ReadThrough, cache, error_of
from connect._sink import Sqlite, connect, pipeline
from judge.connectors import CPUS, call
from judge.polling import wait_for
from judge.server import Server
from judge.suite import run_functions

# The tags `a` and `b` belong to different shards, if there are two.
COUNTERS = ["k:{a}1", "k:{a}2", "k:{b}1", "k:{b}2"]
# Counts its runs in a key that needs no load, and increments each argument.
INCREMENT = """
    local replies = {redis.call('INCR', '{a}runs')}
    for _, key in ipairs(ARGV) do table.insert(replies, redis.pcall('INCR', key)) end
    return replies"""


def on_one_and_two_shards(case: Callable[[Server, ReadThrough], None]) -> Callable[[], None]:
    @functools.wraps(case)
    def both() -> None:
        for cpus in (CPUS[:1], [CPUS[0], CPUS[-1]]):
            with cache(Sqlite(), cpus=cpus) as (server, sink):
                pipeline(server, [*(["SET", key, 10] for key in COUNTERS), ["FLUSHDB"]])
                case(server, sink)

    return both


@on_one_and_two_shards
def a_script_waits_and_takes_effect_once(server: Server, _: ReadThrough) -> None:
    declarations = [[], ["{a}runs"], ["{a}runs", "{b}"]]
    for runs, declared in enumerate(declarations, 1):
        reply = call(server, "EVAL", INCREMENT, len(declared), *declared, *COUNTERS, "k:new")
        assert reply == [1, *[10 + runs] * len(COUNTERS), runs], reply
        call(server, "FLUSHDB")
    # Pipelined scripts keep their order, and a transaction is rolled back whole.
    for declared in declarations:
        scripts = [["EVAL", INCREMENT, len(declared), *declared, f"k:{{a}}{len(declared)}:{index // 2}"] for index in range(20)]
        assert pipeline(server, [*scripts, ["FLUSHDB"]])[:-1] == [[index + 1, index % 2 + 1] for index in range(20)]
    transaction: list[list[object]] = [["MULTI"], ["INCR", "{a}runs"], ["EVAL", INCREMENT, 0, "k:{b}1"], ["EXEC"]]
    assert pipeline(server, transaction)[-1] == [1, [2, 14]]
    # It outlasts its time slice and reads the whole keyspace before it misses.
    slow = "local t = os.clock() while os.clock() - t < 0.02 do end redis.call('DBSIZE') "
    assert call(server, "EVAL", slow + INCREMENT, 1, "{a}runs", "k:{a}1") == [3, 14]


@on_one_and_two_shards
def a_failed_load_leaves_no_write(server: Server, sink: ReadThrough) -> None:
    sink.stop(signal.SIGKILL)
    connect("sink", sink.database, server, "--prefix=k:", "--read-through", "--load-timeout-ms=100", "--once")
    overwrite = "redis.call('SET', 'k:{a}2', 'lost') "
    for declared in ([], ["{a}runs"], ["{a}runs", "{b}"]):
        error = error_of(server, "EVAL", overwrite + INCREMENT, len(declared), *declared, "k:{a}1")
        assert error.startswith("TRYAGAIN the key is not in memory"), error
        assert call(server, "DBSIZE") == 0
    sink.start()
    assert wait_for("loads", lambda: call(server, "MGET", *COUNTERS)) == [b"10"] * len(COUNTERS)


@on_one_and_two_shards
def a_script_that_cannot_be_rolled_back_is_not_retried(server: Server, _: ReadThrough) -> None:
    script = "redis.call('FLUSHDB') redis.call('INCR', 'runs') return redis.call('INCR', 'k:{a}1')"
    error = error_of(server, "EVAL", script, 0)
    assert error.startswith("ERR") and "cannot be rolled back" in error, error
    assert call(server, "MGET", "runs", "k:{a}1") == [b"1", b"10"]
    # Such a script still waits for the keys that it has missed before that call.
    assert call(server, "EVAL", "local n = redis.call('INCR', 'k:{b}1') redis.call('INFO') return n", 0) == 11


def reruns_are_limited() -> None:
    with cache(Sqlite()) as (server, _):
        script = """
            redis.call('INCR', 'runs')
            for page = 1, 9 do
                local keys = {}
                for index = 1, 128 do keys[index] = 'k:{a}' .. page .. ':' .. index .. string.rep('x', 16000) end
                redis.call('MGET', unpack(keys))
            end"""
        assert "too many undeclared keys" in error_of(server, "EVAL", script, 0)
        assert call(server, "GET", "runs") is None


if __name__ == "__main__":
    cases = [a_script_waits_and_takes_effect_once, a_failed_load_leaves_no_write, a_script_that_cannot_be_rolled_back_is_not_retried]
    run_functions([*cases, reruns_are_limited])

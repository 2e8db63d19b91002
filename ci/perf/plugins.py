"""Compares the server's CPU time per FCALL of a WebAssembly function and of the same function in Lua. Run `bash ci/plugins/build` first."""

import argparse
import statistics
import subprocess
import time

from judge.server import Server
from judge.wasm import assemble, library, sample

WASM = assemble("""
    (import "corewheel" "reply_int" (func $reply (param i64)))
    (func (export "constant") (call $reply (i64.const 1)))
    (func (export "arithmetic") (local $n i64) (local $sum i64)
        (loop
            (local.set $n (i64.add (local.get $n) (i64.const 1)))
            (local.set $sum (i64.rem_u (i64.add (i64.mul (local.get $sum) (i64.const 31)) (local.get $n)) (i64.const 1000003)))
            (br_if 0 (i64.lt_u (local.get $n) (i64.const 1000))))
        (call $reply (local.get $sum)))""")
LUA = """#!lua name=lua
redis.register_function('lua_constant', function() return 1 end)
redis.register_function('lua_arithmetic', function()
    local sum = 0
    for n = 1, 1000 do sum = (sum * 31 + n) % 1000003 end
    return sum
end)
redis.register_function('lua_allow', function(keys, args)
    local limit, count = tonumber(args[1]), redis.call('INCR', keys[1])
    if count == 1 then redis.call('PEXPIRE', keys[1], args[2]) end
    return count <= limit and 1 or 0
end)
redis.register_function('lua_used', function(keys) return tonumber(redis.call('GET', keys[1]) or 0) end)
redis.register_function('lua_slug', function(_, args) return (args[1]:lower():gsub('%W+', '-')) end)
"""
# A function, its arguments, and the calls in one round.
CASES = [
    ("constant", ["0"], 200_000),
    ("used", ["1", "key"], 200_000),
    ("allow", ["1", "key", "1000000000", "600000"], 200_000),
    ("slug", ["0", "The Quick Brown Fox, Jumping over the Lazy Dog"], 50_000),
    ("arithmetic", ["0"], 10_000),
]


def cpu_ns_per_call(server: Server, calls: int, *command: str) -> float:
    # Linux derives the ID of a process's CPU clock from its PID, as clock_getcpuclockid does.
    clock = (~server.pid << 3) | 2
    before = time.clock_gettime_ns(clock)
    load = f"taskset -c 1 redis-benchmark -p {server.port} -n {calls} -c 8 -P 64 -q".split()
    subprocess.run([*load, *command], check=True, capture_output=True)
    return (time.clock_gettime_ns(clock) - before) / calls


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--server", default="target/release/corewheel", help="the server binary")
    parser.add_argument("--rounds", type=int, default=5)
    args = parser.parse_args()
    with Server([args.server, "server"], pin=0) as server, server.client() as client:
        for code in (library("wasm", WASM), library("limiter", sample("limiter")), LUA):
            assert isinstance(client.call("FUNCTION", "LOAD", code), bytes)
        for name, arguments, calls in CASES:
            names = (name, f"lua_{name}")
            assert len({client.call("FCALL", each, *arguments) for each in names}) == 1, name
            rounds = [[cpu_ns_per_call(server, calls, "FCALL", each, *arguments) for each in names] for _ in range(args.rounds)]
            wasm, lua = map(statistics.median, zip(*rounds, strict=True))
            print(f"{name}: WebAssembly {wasm:,.0f} ns, Lua {lua:,.0f} ns, ratio {statistics.median(w / v for w, v in rounds):.2f}")


if __name__ == "__main__":
    main()

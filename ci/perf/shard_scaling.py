#!/usr/bin/env python3
"""User-space instructions and cross-core messages per request at 2, 8 and 32 shards.

    PYTHONPATH=ci python3 ci/perf/shard_scaling.py --server target/release/corewheel

All workers share one CPU under callgrind, with epoll because valgrind does not support io_uring. One connection sends one pipeline
at a time. Instructions are summed over all threads, less what an idle server executes in the same time. Needs valgrind and cc.

Most workloads keep the share of remote keys and the batch size fixed, so that only the shard count varies. The spread pipeline of 16
does not: its batches shrink to one request. The second table varies the batch size alone, on the largest server.
"""

import argparse
import binascii
import os
import re
import subprocess
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from judge import resp
from judge.server import Server
from judge.valgrind import limit_mappings

SHARDS = (2, 8, 32)
ZADD = "return redis.call('ZADD', KEYS[1], 1, 'm')"
FAN_OUTS = (1, 2, 4, 8, 16)
Pipeline = list[list[str]]


def key_per_shard(shards: int) -> list[str]:
    keys = (f"key:{number:04}" for number in range(10_000))
    return list({binascii.crc_hqx(key.encode(), 0) % 16384 * shards // 16384: key for key in keys}.values())


def spread(keys: list[str], depth: int) -> Pipeline:
    """Distinct keys, on the shards of `keys` in turn. A repeated key would be parsed faster."""
    return [["SET", f"{{{keys[number % len(keys)]}}}{number:03}", "v"] for number in range(depth)]


def workloads(local: str, remote: list[str]) -> dict[str, list[Pipeline]]:
    return {
        "GET, own shard": [[["GET", local]]],
        "GET, other shards": [[["GET", key]] for key in remote],
        "SET, pipeline 16 to one other shard": [spread([key], 16) for key in remote],
        "SET, pipeline 16 over all other shards": [spread(remote, 16)],
        "SET, pipeline of 4 per other shard": [spread(remote, 4 * len(remote))],
        "MGET on two shards": [[["MGET", local, key]] for key in remote],
        "MSET on two shards": [[["MSET", local, "v", key, "v"]] for key in remote],
        "EVAL with ZADD, pipeline 4": [[["EVAL", ZADD, "1", f"{{{remote[0]}}}z"]] * 4],
    }


def send(client: resp.Client, pipelines: list[Pipeline], count: int) -> None:
    for number in range(count):
        for reply in client.pipeline_raw(pipelines[number % len(pipelines)]):
            if reply.startswith(b"-"):
                raise SystemExit(f"unexpected reply: {reply!r}")


def messages(client: resp.Client, work: Callable[[], object]) -> int:
    """The messages that `work` causes, less those of reading the counter."""
    _, first, second = (int(resp.info(client, "everything")["mesh_messages"]) for _ in range(3))
    work()
    return int(resp.info(client, "everything")["mesh_messages"]) - second - (second - first)


def instructions(pid: int, folder: str, work: Callable[[], object]) -> tuple[int, float]:
    """The instructions executed during `work`, and the seconds that it took."""
    subprocess.run(["callgrind_control", "--zero", str(pid)], check=True, capture_output=True)
    start = time.monotonic()
    work()
    subprocess.run(["callgrind_control", "--dump", str(pid)], check=True, capture_output=True)
    seconds = time.monotonic() - start
    dump = max(Path(folder).glob("counts.*"), key=lambda path: int(path.suffix[1:]))
    return int(re.findall(r"^totals: (\d+)", dump.read_text(), re.MULTILINE)[0]), seconds


def measure(binary: str, shards: int, count: int) -> tuple[dict[str, str], list[str]]:
    """The cost of each workload and, on the largest server, of each fan-out."""
    cores = ",".join([str(min(os.sched_getaffinity(0)))] * shards)
    with tempfile.TemporaryDirectory() as folder:
        library = limit_mappings(folder)
        valgrind = ["valgrind", "--quiet", "--tool=callgrind", "--fair-sched=yes", f"--callgrind-out-file={folder}/counts"]
        command = [*valgrind, binary, "server", "--http-port", "off", "--grpc-port", "off"]
        with Server(command, cores=cores, io="epoll", maxmemory="1gb", env={"LD_PRELOAD": library}) as server, server.client() as client:
            # Valgrind's own memory looks like fragmentation.
            send(client, [[["CONFIG", "SET", "activedefrag", "no", "connection-migration", "no"]]], 1)
            keys = key_per_shard(shards)
            local = next(key for key in keys if messages(client, partial(send, client, [[["GET", key]]], 20)) < 20)
            remote = [key for key in keys if key != local]
            send(client, [[["SET", key, "v"] for key in keys], [["ZADD", f"{{{remote[0]}}}z", "0", str(n)] for n in range(1000)]], 2)
            idle, idle_seconds = instructions(server.process.pid, folder, partial(time.sleep, 2))

            def cost(pipelines: list[Pipeline]) -> str:
                depth = len(pipelines[0])
                sent = messages(client, partial(send, client, pipelines, 100))
                total, seconds = instructions(server.process.pid, folder, partial(send, client, pipelines, count))
                return f"{(total - idle * seconds / idle_seconds) / (count * depth):,.0f} / {sent / (100 * depth):.1f}"

            results = {name: cost(pipelines) for name, pipelines in workloads(local, remote).items()}
            return results, [cost([spread(remote[:fan_out], 16)]) for fan_out in FAN_OUTS if shards == SHARDS[-1]]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", required=True, metavar="BINARY")
    parser.add_argument("--quick", action="store_true", help="send 500 pipelines per workload instead of 3,000")
    args = parser.parse_args()
    results, fan_outs = zip(*(measure(args.server, shards, 500 if args.quick else 3000) for shards in SHARDS), strict=True)
    print("| Instructions / messages per request |", *(f"{shards} shards |" for shards in SHARDS))
    print("| --- " * (len(SHARDS) + 1) + "|")
    for name in results[0]:
        print(f"| {name} |", *(f"{result[name]} |" for result in results))
    print(f"\n| Destinations, out of {SHARDS[-1]} shards |", *(f"{fan_out} |" for fan_out in FAN_OUTS))
    print("| --- " * (len(FAN_OUTS) + 1) + "|")
    print("| Requests per batch |", *(f"{16 // fan_out} |" for fan_out in FAN_OUTS))
    print("| SET, pipeline 16 |", *(f"{cost} |" for cost in fan_outs[-1]))


if __name__ == "__main__":
    main()

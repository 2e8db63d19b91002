"""One memory limit across cores, and the return of memory to the operating system, with real server processes."""

import itertools
import os
import re
import socket
import tempfile
from collections.abc import Iterable, Sequence
from contextlib import ExitStack
from pathlib import Path

from judge import resp
from judge.polling import wait_for
from judge.program import COREWHEEL
from judge.server import Server
from judge.suite import run_functions

MIB = 1 << 20
Command = Sequence[str | bytes | int]


def server(*flags: str) -> Server:
    """A server on two cores, which own the hash tags {b} and {a} respectively."""
    first, second = sorted(os.sched_getaffinity(0))[:2]
    return Server([COREWHEEL, "server"], cores=f"{first},{second}", extra=["--http-port", "off", "--grpc-port", "off", *flags])


def run(client: resp.Client, commands: Iterable[Command]) -> None:
    remaining = iter(commands)
    while batch := list(itertools.islice(remaining, 100)):
        errors = [reply for reply in client.pipeline_raw(batch) if reply.startswith(b"-")]
        assert not errors, errors[0]


def stat(client: resp.Client, name: str) -> int:
    return int(resp.info(client)[name])


def case_idle_core_evicts_and_logs_it() -> None:
    value = b"v" * 4000
    with tempfile.TemporaryDirectory() as data, server("--dir", data, "--maxmemory-policy", "volatile-lru") as target:
        with target.client() as client:
            wait_for("an empty database", lambda: client.call("DBSIZE") == 0, ignoring=(), details=target.log)
            run(client, (["SET", f"{{a}}{i}", value, "EX", 3600] for i in range(6000)))
            run(client, [["CONFIG", "SET", "maxmemory", resp.charged_memory(client)]])
            run(client, (["SET", f"{{b}}{i}", value] for i in range(2000)))
            wait_for("evictions", lambda: stat(client, "evicted_keys") > 1500, ignoring=(), details=lambda: resp.info(client, "memory"))
            run(client, [["CONFIG", "SET", "maxmemory", 0], ["SET", "{a}durable", 1]])
            keys = client.call("DBSIZE")
        target.kill()
        target.start()
        with target.client() as client:
            wait_for(f"{keys} keys", lambda: client.call("DBSIZE") == keys, ignoring=(), details=lambda: client.call("DBSIZE"))


def case_pipelined_values_are_not_copied() -> None:
    """The replies are 400 MB in all. Those of the two cores alternate, so most arrive before an earlier one."""
    values = {"{a}": b"a" * 400_000, "{b}": b"b" * 400_000}
    with server("--maxmemory", "32mb", "--maxmemory-policy", "allkeys-lru") as target, target.client() as client:
        run(client, (["SET", key, value] for key, value in values.items()))
        # Small replies open the window of forwarded requests.
        run(client, (["SET", i, "v"] for i in range(3000)))
        before = target.rss_bytes()
        keys = list(values) * 500
        replies = client.pipeline_raw([["GET", key] for key in keys])
        assert all(reply == b"$400000\r\n%s\r\n" % values[key] for key, reply in zip(keys, replies, strict=True))
        peak = re.search(r"^VmHWM:\s+(\d+) kB", Path(f"/proc/{target.pid}/status").read_text("utf-8"), re.M)
        assert peak and int(peak[1]) << 10 < before + 64 * MIB, (peak, before)
        assert stat(client, "evicted_keys") == 0


def case_unread_replies_stay_within_the_bound() -> None:
    """The replies are 800 MB in all. The limit and two allowances are 160 MiB; the rest is for replies in transit and freed pages."""
    with server("--maxmemory", "32mb", "--maxmemory-policy", "allkeys-lru") as target, ExitStack() as stack:
        client = stack.enter_context(target.client())
        run(client, [["SET", "k", b"v" * 1_000_000]])
        before = target.rss_bytes()
        for _ in range(100):
            reader = stack.enter_context(socket.create_connection(("127.0.0.1", target.port)))
            reader.sendall(b"MGET k k k k k k k k\r\n")
            assert reader.recv(1) == b"*"
        peak = re.search(r"^VmHWM:\s+(\d+) kB", Path(f"/proc/{target.pid}/status").read_text("utf-8"), re.M)
        assert peak and int(peak[1]) << 10 < before + 320 * MIB, (peak, before)
        assert stat(client, "evicted_keys") == 0


def fragment(client: resp.Client) -> None:
    """Writes about 20 MB of each layout and deletes 19 keys in 20."""
    members = [word for i in range(10) for word in (i, b"%d" % i * 1000)]
    layouts: list[tuple[int, Command]] = [
        (10_000, ["SET", b"v" * 1900, "EX", 3600]),
        (4000, ["SET", b"v" * 5000]),
        (1000, ["SET", b"v" * 20_000]),
        (2000, ["RPUSH", *[b"v" * 3000] * 3]),
        (4000, ["XADD", "*", "field", b"v" * 4000]),
        (2000, ["ZADD", *members]),
    ]
    for layout, (count, (name, *arguments)) in enumerate(layouts):
        run(client, ([name, f"{layout}:{i}", *arguments] for i in range(count)))
    for layout, (count, _) in enumerate(layouts):
        run(client, (["DEL", f"{layout}:{i}"] for i in range(count) if i % 20))


def case_defragments_by_default() -> None:
    with server() as target, target.client() as client:
        empty = target.rss_bytes()
        fragment(client)
        limit = empty + 40 * MIB
        wait_for(f"an RSS below {limit}", lambda: target.rss_bytes() < limit, ignoring=(), details=lambda: resp.info(client, "memory"))
        assert stat(client, "active_defrag_key_hits") > 0


def case_defragments_versioned_stores() -> None:
    with server() as target, target.client() as client:
        empty = target.rss_bytes()
        # Each value fills a leaf.
        run(client, (["KV.PUT", f"{i:05}", b"v" * 3500] for i in range(20_000)))
        run(client, (["KV.DEL", f"{i:05}"] for i in range(20_000) if i % 10))
        run(client, [["KV.COMPACT", client.call("KV.PUT", "last", "")[0]]])
        limit = empty + 40 * MIB
        wait_for(f"an RSS below {limit}", lambda: target.rss_bytes() < limit, ignoring=(), details=lambda: resp.info(client, "memory"))
        assert b"v" * 3500 in client.call("KV.GET", "19990")


def case_large_values_request_no_huge_pages() -> None:
    """The kernel would fill the gaps between them again after defragmentation."""
    with server() as target, target.client() as client:
        run(client, (["SET", i, b"v" * 5000] for i in range(20_000)))
        mappings = re.findall(r"^Rss: +(\d+) kB.*?^VmFlags:(.*?)$", Path(f"/proc/{target.pid}/smaps").read_text("utf-8"), re.M | re.S)
        small_bytes = sum(int(kib) << 10 for kib, flags in mappings if "hg" not in flags.split() and "wr" in flags.split())
        assert small_bytes > 20_000 * 5000, mappings


def case_purge_during_shard_transfers() -> None:
    script = "return redis.call('STRLEN', '{a}') + redis.call('STRLEN', '{b}')"
    with server("--set", "activedefrag=no") as target, target.client() as client:
        fragment(client)
        dumps = [["DUMP", key] for key in client.call("KEYS", "*00")]
        before, resident = client.pipeline_raw(dumps), target.rss_bytes()
        assert stat(client, "active_defrag_hits") == 0
        run(client, [["MEMORY", "PURGE"]])
        while stat(client, "active_defrag_running"):
            assert client.call("EVAL", script, 0) == 0
        wait_for("the purge", lambda: target.rss_bytes() < resident - 50 * MIB, ignoring=(), details=lambda: (resident, target.rss_bytes()))
        assert client.pipeline_raw(dumps) == before


if __name__ == "__main__":
    cases = [
        case_idle_core_evicts_and_logs_it,
        case_pipelined_values_are_not_copied,
        case_unread_replies_stay_within_the_bound,
        case_defragments_by_default,
        case_defragments_versioned_stores,
        case_large_values_request_no_huge_pages,
        case_purge_during_shard_transfers,
    ]
    run_functions(cases)

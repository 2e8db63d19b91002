"""Every way of copying a cache keeps what its eviction policy knows about the keys."""

import os
import signal
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from e2e.migration import peer, settle, tool, url
from judge import resp
from judge.async_group import ASYNC, data_followers, wait_copied
from judge.cgroup import SLACK_BYTES, MemoryGroup
from judge.load import fill
from judge.polling import wait_strictly
from judge.program import COREWHEEL, resp_server
from judge.server import Server, status_bytes
from judge.sharded import ShardedCluster
from judge.suite import run_functions, temporary_directory, with_fixture
from judge.threads import CheckedThread

LFU = {"maxmemory-policy": "allkeys-lfu", "lfu-decay-time": "0"}
LRU = {"maxmemory-policy": "allkeys-lru"}
ADAPTIVE = {"maxmemory-policy": "allkeys-adaptive", "maxmemory": "16mb"}
VALUE = "x" * 1000
SAMPLES: dict[str, list[object]] = {
    "string": ["SET", "string", "value", "EX", 100_000],
    "large": ["SET", "large", "x" * 3_000_000],
    "hash": ["HSET", "hash", "field", "value"],
    "list": ["RPUSH", "list", *range(20_000)],
    "stream": ["XADD", "stream", "*", "field", "value"],
}
FREQUENCIES = {key: 20 + index for index, key in enumerate(SAMPLES)}
IDLE_MINUTES = {key: 10 * (index + 1) for index, key in enumerate(SAMPLES)}
HOT = [f"old:{index}" for index in range(0, 8000, 20)]


def set_flags(settings: dict[str, str]) -> list[str]:
    return [word for name, value in settings.items() for word in ("--set", f"{name}={value}")]


def server(settings: dict[str, str]) -> Server:
    return resp_server("--cluster-ports", "off", *set_flags(settings))


def run_all(client: resp.Client, commands: list[list[object]]) -> None:
    for first in range(0, len(commands), 500):
        errors = [reply for reply in client.pipeline_raw(commands[first : first + 500]) if reply.startswith(b"-")]
        assert not errors, errors[:3]


def store_samples(target: Server) -> None:
    with target.client() as client:
        is_lfu = resp.info(client, "memory")["maxmemory_policy"] == "allkeys-lfu"
        for key, command in SAMPLES.items():
            client.call(*command)
            usage = ["FREQ", FREQUENCIES[key]] if is_lfu else ["IDLETIME", 60 * IDLE_MINUTES[key]]
            run_all(client, [["RESTORE", key, 0, client.call("DUMP", key), "REPLACE", *usage]])


def check_samples(target: Server, settings: dict[str, str]) -> None:
    with target.client() as client:
        if settings is LFU:
            assert {key: client.call("OBJECT", "FREQ", key) for key in SAMPLES} == FREQUENCIES
        else:
            assert {key: round(client.call("OBJECT", "IDLETIME", key) / 600) * 10 for key in SAMPLES} == IDLE_MINUTES


def warm_up(target: Server) -> None:
    with target.client() as client:
        run_all(client, [["SET", f"old:{index}", VALUE] for index in range(8000)])
        run_all(client, [["GETRANGE", key, 0, 0] for _ in range(3) for key in HOT])


def check_hot_keys_outlive_a_scan(target: Server) -> None:
    """A hot key rightly yields to a new one once it has been idle 32 times as long. So the scan pauses, however fast it runs."""
    with target.client() as client:
        run_all(client, [["SET", f"new:{index}", VALUE] for index in range(6000)])
        wait_strictly("the new keys to age", lambda: client.call("OBJECT", "IDLETIME", "new:5999") > 0)
        run_all(client, [["SET", f"new:{index}", VALUE] for index in range(6000, 14_000)])
        assert int(resp.info(client, "stats")["evicted_keys"]) > 6000
        assert client.call("EXISTS", *HOT) >= 0.95 * len(HOT)


@contextmanager
def restarted(old: Server) -> Iterator[None]:
    wait_strictly("the startup banner", lambda: "durability " in old.log())
    os.kill(old.pid, signal.SIGUSR2)
    wait_strictly("the old process to exit", lambda: not old.alive())
    with old.client() as client:
        successor = int(resp.info(client, "server")["process_id"])
    try:
        yield
    finally:
        os.kill(successor, signal.SIGKILL)


def replicate(primary: Server, replica: Server) -> None:
    with replica.client() as client:
        client.call("REPLICAOF", "127.0.0.1", primary.port)
    settle(primary, replica)


def hot_restart(_: Path) -> None:
    for settings in (LFU, LRU):
        with server(settings) as ours:
            store_samples(ours)
            with restarted(ours):
                check_samples(ours, settings)
    with server(ADAPTIVE) as ours:
        warm_up(ours)
        with restarted(ours):
            check_hot_keys_outlive_a_scan(ours)


def hot_restart_without_room_for_two_copies(_: Path) -> None:
    keys = 3000
    with MemoryGroup() as group:
        ours = server(LFU)
        with group.starting():
            ours.start()
        with ours.folder, ours.client() as client:
            try:
                store_samples(ours)
                fill(ours.port, 0, keys, value_of=lambda number: b"%010d" % number * 10_000)
                used_bytes = status_bytes(ours.pid, "RssAnon")
                group.limit(used_bytes + (30 << 20) - SLACK_BYTES)
                os.kill(ours.pid, signal.SIGUSR2)
                wait_strictly("the refusal", lambda: "the new process alone needs" in ours.log())
                group.limit(used_bytes + (50 << 20))
                client.call("SET", "counter", 0)
                stop = threading.Event()
                counts: list[object] = []
                writer = CheckedThread(target=lambda: counts.extend(client.call("INCR", "counter") for _ in iter(stop.is_set, True)))
                writer.start()
                with restarted(ours):
                    stop.set()
                    writer.join()
                    assert "do not fit in memory" in ours.log(), ours.log()
                    assert counts == list(range(1, len(counts) + 1))
                    assert client.call("DBSIZE") == keys + len(SAMPLES) + 1
                    assert client.call("GET", f"key:{7:012}") == b"0000000007" * 10_000
                    check_samples(ours, LFU)
            finally:
                ours.kill()


def hot_restart_with_a_wal(root: Path) -> None:
    with resp_server("--cluster-ports", "off", "--dir", root, *set_flags(LFU), "--set", "lfu-log-factor=0") as ours:
        with ours.client() as client:
            client.call("SET", "hot", "value")
            run_all(client, [["GET", "hot"] for _ in range(50)])
            before = client.call("OBJECT", "FREQ", "hot")
        with restarted(ours), ours.client() as client:
            assert client.call("OBJECT", "FREQ", "hot") == before > 50


def full_syncs_with_redis(_: Path) -> None:
    for settings in (LFU, LRU):
        flags = [word for name, value in settings.items() for word in (f"--{name}", value)]
        with peer("redis-7.0", *flags) as first, server(settings) as ours, peer("redis-7.0", *flags) as last:
            store_samples(first)
            replicate(first, ours)
            check_samples(ours, settings)
            with last.client() as client:
                client.call("REPLICAOF", "127.0.0.1", ours.port)
            settle(first, last)
            check_samples(last, settings)


def export_and_import(root: Path) -> None:
    for settings in (LFU, LRU):
        with server(settings) as source, server(settings) as target:
            store_samples(source)
            tool("export", "rdb", root / "dump.rdb", "--force", "--from", url(source))
            check_samples(source, settings)
            tool("import", root / "dump.rdb", "--to", url(target))
            check_samples(target, settings)


def use_counts_in_a_file(root: Path) -> None:
    """Redis does not know the option for them, and must get the keys anyway."""
    with server(ADAPTIVE) as source, server(ADAPTIVE) as target, peer("redis-7.0") as redis:
        warm_up(source)
        subprocess.run(["redis-cli", "-p", str(source.port), "--rdb", root / "dump.rdb"], check=True, capture_output=True)
        for each in (target, redis):
            tool("import", root / "dump.rdb", "--to", url(each))
            with each.client() as client:
                assert client.call("DBSIZE") == 8000
        check_hot_keys_outlive_a_scan(target)


def moves_and_full_syncs_of_groups(_: Path) -> None:
    frequencies = {f"key:{index}": 20 + index for index in range(40)}
    with ShardedCluster(COREWHEEL, flags=[*ASYNC, *set_flags(LFU)]) as cluster:
        cluster.call("SET", "model", "value")
        payload = cluster.call("DUMP", "model")
        for key, frequency in frequencies.items():
            cluster.call("RESTORE", key, 0, payload, "FREQ", frequency)
        follower = data_followers(cluster.first)[0]
        follower.stop()
        follower.start()
        wait_copied(cluster.first)
        with follower.client() as client:
            client.call("READONLY")
            assert {key: client.call("OBJECT", "FREQ", key) for key in frequencies} == frequencies

        second = cluster.create_group("g1")
        cluster.start_group("g1", second)
        cluster.rebalance()
        assert second.call("DBSIZE") > 0
        assert {key: cluster.call("OBJECT", "FREQ", key) for key in frequencies} == frequencies


if __name__ == "__main__":
    cases = [
        hot_restart,
        hot_restart_without_room_for_two_copies,
        hot_restart_with_a_wal,
        full_syncs_with_redis,
        export_and_import,
        use_counts_in_a_file,
        moves_and_full_syncs_of_groups,
    ]
    run_functions(with_fixture(temporary_directory, cases))

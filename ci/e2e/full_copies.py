"""Every full copy is one point in time, while keys are renamed and amounts are moved between shards."""

import contextlib
import os
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from judge import resp
from judge.async_group import ASYNC, wait_copied
from judge.commands import wait_loaded
from judge.polling import wait_for
from judge.program import COREWHEEL, resp_server, run_tool
from judge.replica_set import Node, ReplicaSet
from judge.server import Server
from judge.suite import Case, run_functions, temporary_directory

JOBS, ACCOUNTS, BALANCE, FILLERS = 60, 8, 1000, 8000
# The writer uses a second namespace, so that a policy can make only that one unlogged.
NAMESPACE = 1
COUNTERS = [f"counter:{n}" for n in range(6)]
ROUNDS = 40
# Makes a copy of a busy server, and returns its data directory.
Route = Callable[[Server, Path], Path]


def fill(client: resp.Client) -> None:
    client.call("SELECT", NAMESPACE)
    client.pipeline_raw([("SET", f"filler:{n}", f"{n:0200}") for n in range(FILLERS)])
    client.pipeline_raw([("SET", f"new:{n}", n) for n in range(JOBS)])
    client.pipeline_raw([("SET", f"account:{n}", BALANCE) for n in range(ACCOUNTS)])


def write(server: Server, is_over: threading.Event) -> None:
    with server.client() as client, contextlib.suppress(OSError, resp.Closed):
        client.call("SELECT", NAMESPACE)
        old, new = "new", "busy"
        while not is_over.is_set():
            for n in range(JOBS):
                payer, payee = f"account:{n % ACCOUNTS}", f"account:{(n + 3) % ACCOUNTS}"
                transfer = [("MULTI",), ("DECRBY", payer, n), ("INCRBY", payee, n), ("EXEC",)]
                client.pipeline_raw([("RENAME", f"{old}:{n}", f"{new}:{n}"), *transfer])
            old, new = new, old


@contextlib.contextmanager
def busy(server: Server) -> Iterator[None]:
    is_over = threading.Event()
    writer = threading.Thread(target=write, args=(server, is_over))
    writer.start()
    try:
        with server.client() as client:
            client.call("SELECT", NAMESPACE)
            wait_for("the writer", lambda: client.call("EXISTS", "busy:0"))
        yield
    finally:
        is_over.set()
        writer.join()


def assert_consistent(client: resp.Client) -> None:
    names = [f"{state}:{n}" for state in ("new", "busy") for n in range(JOBS)]
    values = client.call("MGET", *names, *(f"account:{n}" for n in range(ACCOUNTS)))
    assert sorted(int(job) for job in values[: len(names)] if job is not None) == list(range(JOBS)), values
    assert sum(map(int, values[len(names) :])) == ACCOUNTS * BALANCE, values


def backup(_: Server, root: Path) -> Path:
    run_tool("backup", "create", "--dir", root / "data", "--to", root / "store")
    run_tool("restore", "--from", root / "store", "--dir", root / "copy")
    return root / "copy"


def snapshot(server: Server, root: Path) -> Path:
    with server.client() as client:
        assert client.call("SAVE") == b"OK"
    return crash(server, root)


def crash(server: Server, root: Path) -> Path:
    server.kill()
    return root / "data"


def sync(server: Server, root: Path) -> Path:
    """Does what `redis-cli --rdb` does. A first start then loads the file."""
    with server.client() as client:
        assert client.call("REPLCONF", "capa", "eof") == client.call("REPLCONF", "rdb-only", 1) == b"OK"
        client.send(resp.encode(["SYNC"]))
        while not (header := client.file.readline().strip()):
            pass
        assert header.startswith(b"$EOF:"), header
        mark, data = header.removeprefix(b"$EOF:"), b""
        while mark not in data:
            piece = client.file.read1(1 << 16)
            assert piece, "the file is incomplete"
            data += piece
    (root / "copy").mkdir()
    (root / "copy/dump.rdb").write_bytes(data.partition(mark)[0])
    return root / "copy"


def copy_case(route: Route, durability: str) -> Case:
    def run() -> None:
        with temporary_directory() as root:
            with resp_server("--dir", root / "data", "--durability", durability) as server:
                wait_loaded(server)
                with server.client() as client:
                    fill(client)
                    if route is crash:
                        # The crash may lose the newest writes, which must not include these.
                        assert client.call("WAITAOF", 1, 0, 0) == [1, 0]
                with busy(server):
                    copy = route(server, root)
            with resp_server("--dir", copy, cores=2) as restored, restored.client() as client:
                wait_loaded(restored)
                client.call("SELECT", NAMESPACE)
                assert client.call("DBSIZE") == FILLERS + JOBS + ACCOUNTS
                assert_consistent(client)

    run.__name__ = f"{route.__name__}_at_{durability.replace(' ', '_')}"
    return run


def replica_reads() -> None:
    with resp_server() as primary, resp_server(cores=2) as replica, primary.client() as source, replica.client() as client:
        fill(source)
        client.call("SELECT", NAMESPACE)
        with busy(primary):
            client.call("REPLICAOF", "127.0.0.1", primary.port)
            wait_for("the full sync", lambda: resp.info(client)["master_link_status"] == "up")
            for _ in range(300):
                assert_consistent(client)


def assert_prefix(client: resp.Client) -> int:
    """Checks that the counters are as after some number of increments in turn, and returns the first."""
    counts = [int(count or 0) for count in client.call("MGET", *COUNTERS)]
    assert counts == sorted(counts, reverse=True) and counts[0] - counts[-1] <= 1, counts
    return counts[0]


def assert_reads_see_prefixes(source: resp.Client, readers: list[resp.Client], extra: tuple[object, ...] = ("PING",)) -> None:
    """One client increments keys on all shards in turn, with and without pipelining."""
    increments = [("INCR", key) for key in COUNTERS]
    first = assert_prefix(source)

    def count() -> None:
        for _ in range(ROUNDS):
            source.pipeline_raw([*increments, extra] * 9)
            for increment in increments:
                source.call(*increment)

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(count)
        while not writer.done():
            for reader in readers:
                assert_prefix(reader)
        writer.result()
    wait_for("the last write", lambda: all(assert_prefix(reader) == first + 10 * ROUNDS for reader in readers))


def replicas_keep_the_order_of_writes() -> None:
    with contextlib.ExitStack() as stack:
        primary, *replicas = map(stack.enter_context, (resp_server(), resp_server(cores=2), Server(os.environ["REDIS7_SERVER"])))
        source, *readers = (stack.enter_context(server.client()) for server in (primary, *replicas))
        for reader in readers:
            reader.call("REPLICAOF", "127.0.0.1", primary.port)
        wait_for("the full syncs", lambda: all(resp.info(reader)["master_link_status"] == "up" for reader in readers))
        assert_reads_see_prefixes(source, readers)
        # A field's TTL divides the stream's transactions, and only Corewheel joins them again.
        source.call("HSET", "hash", "field", 1)
        assert_reads_see_prefixes(source, readers[:1], ("HEXPIRE", "hash", 1000, "FIELDS", 1, "field"))
        # This Redis rejects the command, which must cost it no other write.
        assert_reads_see_prefixes(source, readers[:1], ("JSON.SET", "document", "$", 1))
        assert source.call("WAIT", 2, 0) == 2
        assert readers[1].call("MGET", *COUNTERS) == source.call("MGET", *COUNTERS)
        assert readers[0].call("HTTL", "hash", "FIELDS", 1, "field")[0] > 0
        assert resp.info(source)["sync_full"] == "2"


def assert_a_script_delays_no_other_shard(leader: Node, reader: resp.Client) -> None:
    with leader.client() as runner, leader.client() as writer:
        assert writer.call("CONFIG", "SET", "busy-reply-threshold", 600_000) == b"OK"
        runner.send(resp.encode(["EVAL", "while true do end", 1, "{a}"]))
        for number in range(20):
            assert writer.call("SET", "{b}", number) == b"OK"
            wait_for("the write", lambda: reader.call("GET", "{b}") == writer.call("GET", "{b}"), interval_s=0.01)
        assert writer.call("SCRIPT", "KILL") == b"OK"


def followers_case(name: str, *flags: str) -> Case:
    def run() -> None:
        two_cores = f"0,{(os.cpu_count() or 1) - 1}"
        with ReplicaSet(COREWHEEL, 2, flags=["--follower-reads", *flags], cores=[two_cores]) as group:
            wait_copied(group)
            (follower,) = group.followers()
            with group.leader().client() as source, follower.client() as reader:
                assert_reads_see_prefixes(source, [reader])
                assert_a_script_delays_no_other_shard(group.leader(), reader)

    run.__name__ = f"{name}_followers_keep_the_order_of_writes"
    return run


def crash_keeps_a_prefix() -> None:
    with temporary_directory() as root:
        for crashes in range(1, 5):
            with resp_server("--dir", root, "--durability", "periodic:1000") as server, server.client() as client:
                wait_loaded(server)
                assert_prefix(client)
                client.call("MSET", *(word for key in COUNTERS for word in (key, 0)))
                for _ in range(40 * crashes):
                    client.pipeline_raw([("INCR", key) for key in COUNTERS] * 10)
                client.send(b"".join(resp.encode(("INCR", key)) for key in COUNTERS) * 100)
                server.kill()


ROUTES: list[tuple[Route, str]] = [
    (backup, "batch"),
    (backup, "periodic:1000"),
    (backup, "none"),
    (backup, "batch 1=none"),
    (snapshot, "none"),
    (snapshot, "batch 1=none"),
    (crash, "periodic:1000"),
    (sync, "none"),
]

if __name__ == "__main__":
    copies = [copy_case(*row) for row in ROUTES]
    followers = [followers_case("asynchronous", *ASYNC), followers_case("periodic", "--durability", "periodic:1000")]
    run_functions([*copies, replica_reads, replicas_keep_the_order_of_writes, *followers, crash_keeps_a_prefix], threads=2)

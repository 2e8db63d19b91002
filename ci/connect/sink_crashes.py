"""Kills each party of a sink at random moments under load. Both sides must end equal. `SEED` selects the faults and the load."""

import contextlib
import os
import random
import signal
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor

from connect._sink import Database, Sink, Sqlite, connect, keys, pipeline, rows, sinks
from judge import resp
from judge.connectors import Source, call, corewheel, crash, new_source
from judge.errors import Refused
from judge.polling import wait_for
from judge.process import suspend
from judge.program import COREWHEEL
from judge.replica_set import Node, ReplicaSet, use_default_elections
from judge.server import Server
from judge.sharded import ShardedCluster
from judge.suite import run_functions, with_fixture

SEED = int(os.environ.get("SEED", 1))
RNG = random.Random(SEED)
# Enough keys that a lost change is rarely repaired by a later one.
KEYS = 4000
COMMANDS = ["SET k:{a} {b}", "DEL k:{a}", "PEXPIRE k:{a} {b}", "RENAME k:{a} k:{b}", "HSET k:h{a} {b} 1", "RPUSH k:l{a} {b}"]


def fill(server: Server | Node) -> None:
    pipeline(server, (["SET", f"k:{index}", str(index) * 200] for index in range(KEYS)))


@contextlib.contextmanager
def writes(servers: Sequence[Server | Node]) -> Iterator[None]:
    done = threading.Event()

    def write(rng: random.Random) -> int:
        accepted = 0
        while not done.wait(0.01):
            with contextlib.suppress(OSError, resp.Closed, Refused):
                call(rng.choice(servers), *rng.choice(COMMANDS).format(a=rng.randrange(KEYS), b=rng.randrange(KEYS)).split())
                accepted += 1
        return accepted

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write, random.Random(RNG.random()))
        try:
            yield
        finally:
            done.set()
    assert writer.result()


def inject(source: Source, connectors: Sequence[Sink], crash_corewheel: Callable[[], None], pause_s_max: float = 2) -> None:
    """Crashes each party twice."""

    def crash_connectors() -> None:
        for sink in connectors:
            assert sink.stop(signal.SIGKILL) == -signal.SIGKILL
            sink.start()

    faults: list[Callable[[], None]] = [crash_connectors, crash_corewheel, source.restart]
    for fault in RNG.sample(faults * 2, 6):
        time.sleep(RNG.uniform(0, pause_s_max))
        fault()


def wait_drained(connectors: Sequence[Sink], *leaders: Server | Node) -> None:
    for sink in connectors:
        sink.wait_equal(*leaders)
    wait_for("no backlog", lambda: [sink["pending"] for sink in sinks(leaders[0])] == [0] * len(connectors))


def standalone(source: Source) -> None:
    # The connector must override this.
    source.sql("ALTER USER postgres SET synchronous_commit = off")
    with corewheel() as server:
        fill(server)
        with Sink(source, server) as first, Sink(Sqlite(), server) as second:
            for pause_s_max in (0.3, 2):
                with writes([server]):
                    inject(source, [first, second], lambda: crash(server), pause_s_max)
                wait_drained([first, second], server)


def competing_connectors(source: Source) -> None:
    def compete(database: Database) -> None:
        with corewheel() as server, Sink(database, server) as first, Sink(database, server) as second:
            fill(server)
            with writes([server]):
                wait_for("a standby", lambda: "standing by" in first.log() + second.log())
                for sink in (first, second):
                    suspend(sink.process.pid)
                    time.sleep(RNG.uniform(2, 5))
                    sink.process.send_signal(signal.SIGCONT)
                assert first.stop(signal.SIGKILL) == -signal.SIGKILL
            wait_drained([second], server)

    compete(source)
    compete(Sqlite())


def replica_set(source: Source) -> None:
    with ReplicaSet(COREWHEEL) as nodes:
        fill(nodes.leader())
        with Sink(source, nodes.followers()[0]) as first, Sink(Sqlite(), nodes.leader()) as second:
            with writes(nodes.nodes):
                inject(source, [first, second], lambda: crash(nodes.leader()))
            wait_drained([first, second], nodes.leader())
        source.sql("DELETE FROM corewheel_keys WHERE expires_at IS NOT NULL")
        nodes.wait_healthy()
        nodes.call("FLUSHDB")
        with ThreadPoolExecutor() as pool:
            load = pool.submit(connect, "load", source, nodes.leader())
            wait_for("the first keys", lambda: nodes.call("DBSIZE"))
            nodes.leader().kill()
            source.restart()
        assert "0 rejected" in load.result() and keys(nodes.leader()) == rows(source)


def moving_partitions(source: Source) -> None:
    def leaders() -> list[Node]:
        return [group.leader() for group in cluster.groups.values()]

    with (
        ShardedCluster(COREWHEEL, nodes=1) as cluster,
        Sink(source, leaders()[0], delete_on_flush=True) as first,
        Sink(Sqlite(), leaders()[0], delete_on_flush=True) as second,
    ):
        both, snapshot = [first, second], Sqlite()
        fill(leaders()[0])
        cluster.add_group("g1")
        with writes(cluster.live()):
            cluster.rebalance(wait=False)
            inject(source, both, lambda: crash(RNG.choice(leaders())))
            cluster.wait_moved()
        wait_for("expiry", lambda: not any(expires_at for _, _, expires_at in keys(*leaders()).values()))
        wait_drained(both, *leaders())
        for flag in ("--once", "--drop"):
            connect("sink", snapshot, leaders()[1], "--prefix=k:", flag)
        # This flushes only one group's partitions.
        call(leaders()[1], "FLUSHDB")
        wait_drained(both, *leaders())
        assert 0 < len(rows(source)) < len(rows(snapshot))
        cluster.drain("main", wait=False)
        connect("load", snapshot, leaders()[0])
        cluster.wait_moved()
        wait_drained(both, *leaders())
        assert rows(source) == rows(snapshot)


if __name__ == "__main__":
    print(f"SEED={SEED}")
    use_default_elections()
    run_functions(with_fixture(new_source, [standalone, competing_connectors, replica_set, moving_partitions]))

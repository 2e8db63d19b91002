"""Kills each party at random moments under load. Both sides must end equal. `SEED` selects the faults and the load."""

import contextlib
import os
import random
import signal
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import psycopg

from judge.connectors import Mirror, Source, corewheel, crash, new_source
from judge.program import COREWHEEL
from judge.replica_set import Node, ReplicaSet, use_default_elections
from judge.sharded import ShardedCluster
from judge.suite import run_functions, with_fixture

SEED = int(os.environ.get("SEED", 1))
RNG = random.Random(SEED)
ROWS = 2000
# No statement overwrites a body, so a wrong one stays until its row is deleted.
STATEMENTS = [
    "INSERT INTO t VALUES ({a}, {b}, repeat(md5('{b}'), {b} % 2 * 100)) ON CONFLICT DO NOTHING",
    "UPDATE t SET n = nullif({b} % 5, 0) WHERE id BETWEEN {a} AND {a} + 3",
    "UPDATE t SET id = {b} WHERE id = {a} AND NOT EXISTS (SELECT FROM t WHERE id = {b})",
    "UPDATE t SET id = -1 WHERE id = {a}; UPDATE t SET id = {a} WHERE id = {b}; UPDATE t SET id = {b} WHERE id = -1",
    "DELETE FROM t WHERE id = {a}",
    "UPDATE t SET n = n + 1 WHERE {a} < 30",
]


@contextlib.contextmanager
def load(source: Source) -> Iterator[None]:
    done = threading.Event()

    def write(rng: random.Random) -> int:
        commits = 0
        while not done.wait(0.05):
            with contextlib.suppress(psycopg.OperationalError, psycopg.IntegrityError), source.connect() as connection:
                while not done.wait(0.02):
                    chosen = rng.choices(STATEMENTS, k=rng.randint(1, 3))
                    connection.execute("; ".join(sql.format(a=rng.randrange(ROWS), b=rng.randrange(ROWS)) for sql in chosen))
                    commits += 1
        return commits

    with ThreadPoolExecutor() as pool:
        writers = [pool.submit(write, random.Random(RNG.random())) for _ in range(2)]
        try:
            yield
        finally:
            done.set()
    assert all(writer.result() for writer in writers)


def inject(source: Source, mirror: Mirror, crash_corewheel: Callable[[], None], pause_s_max: float = 3) -> None:
    """Crashes each party twice."""

    def crash_connector() -> None:
        assert mirror.stop(signal.SIGKILL) == -signal.SIGKILL
        mirror.start()

    faults: list[Callable[[], None]] = [crash_connector, crash_corewheel, source.restart]
    with load(source):
        for fault in RNG.sample(faults * 2, 6):
            time.sleep(RNG.uniform(0.1, pause_s_max))
            fault()


def while_streaming(source: Source) -> None:
    source.fill(ROWS // 2, 3200)
    for kind in ("hash", "json"):
        with corewheel() as server, Mirror(source, server, format=kind, lock_ttl=1, checkpoint_ms=2000) as mirror:
            mirror.wait_log()
            for _ in range(2):
                inject(source, mirror, lambda: crash(server))
                mirror.wait_equal(source, server)
            # A new copy would hide a replay error.
            assert mirror.copies() == 1


def while_copying_with_weak_durability(source: Source) -> None:
    with corewheel("--durability", "periodic:1000") as server, Mirror(source, server, lock_ttl=1) as mirror:
        for first in (0, 20_000, 10_000):
            source.sql(f"TRUNCATE t; INSERT INTO t SELECT generate_series({first}, {first} + 40000)")
            inject(source, mirror, lambda: crash(server), 1.5)
            mirror.wait_equal(source, server)


def replica_set(source: Source) -> None:
    source.fill(ROWS // 2, 3200)
    with ReplicaSet(COREWHEEL) as nodes, Mirror(source, nodes.followers()[0], lock_ttl=2) as mirror:
        mirror.wait_log()
        inject(source, mirror, lambda: crash(nodes.leader()))
        mirror.wait_equal(source, nodes.leader())
        nodes.wait_healthy()
        with load(source):
            nodes.leader().pause()
            nodes.leader()
        mirror.wait_equal(source, nodes.leader())
        assert mirror.copies() == 1


def moving_partitions(source: Source) -> None:
    def leaders() -> list[Node]:
        return [group.leader() for group in cluster.groups.values()]

    source.fill(ROWS // 2, 3200)
    with ShardedCluster(COREWHEEL, nodes=1) as cluster, Mirror(source, cluster.live()[0], lock_ttl=2) as mirror:
        mirror.wait_log()
        cluster.add_group("g1", nodes=3)
        with load(source):
            cluster.rebalance()
        victims = [0, 1]
        inject(source, mirror, lambda: crash(leaders()[victims.pop()]))
        mirror.wait_equal(source, *leaders())
        assert mirror.copies() == 1
        source.sql("TRUNCATE t; INSERT INTO t SELECT generate_series(500, 1500)")
        mirror.wait_equal(source, *leaders())
        # This moves the lock too.
        cluster.drain("main", wait=False)
        source.sql("TRUNCATE t")
        with load(source):
            cluster.wait_moved()
        mirror.wait_equal(source, *leaders())


if __name__ == "__main__":
    print(f"SEED={SEED}")
    use_default_elections()
    run_functions(with_fixture(new_source, [while_streaming, while_copying_with_weak_durability, replica_set, moving_partitions]))

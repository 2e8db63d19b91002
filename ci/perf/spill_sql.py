"""Compares default pgbench with PostgreSQL 15 when the data is five times the memory. Both servers sync their commits.

Each server is in a cgroup that limits its memory and page cache together. Needs root, postgresql-15 and psycopg.
"""

import argparse
import contextlib
import os
import statistics
import time

from judge import resp
from judge.cgroup import MemoryGroup
from judge.sql import Endpoint, Postgres, SqlServer
from judge.tpcc import throughput

DATA_PER_MEMORY = 5
ACCOUNTS_PER_BRANCH = 100_000
# In Corewheel. PostgreSQL needs 15, with its index.
MB_PER_BRANCH = 12
ROUNDS = 5


def load(endpoint: Endpoint, branches: int) -> None:
    """Unlike `pgbench -i`, uses transactions that fit in memory, and a filler that Corewheel cannot omit as padding."""
    endpoint.tool("pgbench", "-i", "-I", "dtp")
    with endpoint.connect() as connection:
        connection.execute(f"INSERT INTO pgbench_branches SELECT bid, 0 FROM generate_series(1, {branches}) bid")
        connection.execute(f"INSERT INTO pgbench_tellers SELECT tid, (tid + 9) / 10, 0 FROM generate_series(1, {10 * branches}) tid")
        for branch in range(1, branches + 1):
            keys = f"generate_series({(branch - 1) * ACCOUNTS_PER_BRANCH + 1}, {branch * ACCOUNTS_PER_BRANCH})"
            connection.execute(f"INSERT INTO pgbench_accounts SELECT aid, {branch}, 0, repeat('x', 84) FROM {keys} aid")
        connection.execute("VACUUM ANALYZE")


def tps(endpoint: Endpoint, seconds: int) -> float:
    return throughput(endpoint.tool("pgbench", "-n", "-c16", "-j2", f"-T{seconds}"))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--server", required=True, help="the corewheel binary; corewheel-sql is beside it or named by COREWHEEL_SQL")
    parser.add_argument("--memory-mb", type=int, default=128)
    parser.add_argument("--seconds", type=int, default=5, help="the length of each round")
    options = parser.parse_args()
    os.environ["PGOPTIONS"] = "-c statement_timeout=0"
    memory = options.memory_mb << 20
    ours = SqlServer(*f"--durability batch --cores 1 --maxmemory {memory} --disk-limit {10 * memory}".split(), binary=options.server)
    peer = Postgres("fsync=on", f"shared_buffers={options.memory_mb // 2}MB", "max_wal_size=4GB")
    with contextlib.ExitStack() as stack:
        for server in (ours, peer):
            group = stack.enter_context(MemoryGroup())
            with group.starting():
                stack.enter_context(server)
            load(server, round(options.memory_mb * DATA_PER_MEMORY / MB_PER_BRANCH))
            # Corewheel discards the history of the load after 10 seconds, and only clean pages can leave the page cache.
            time.sleep(15)
            os.sync()
            group.limit(memory)
            tps(server, options.seconds)
        rounds = [(tps(ours, options.seconds), tps(peer, options.seconds)) for _ in range(ROUNDS)]
        own, other = map(statistics.median, zip(*rounds, strict=True))
        print(f"pgbench: {own:,.0f} transactions/s, PostgreSQL {other:,.0f}, ratio {own / other:.2f}")
        with ours.engine.client() as client:
            info = resp.info(client)
        print(", ".join(f"{name} {info[name]}" for name in ("used_memory", "spill_live_bytes", "spill_reads", "spill_blocking_reads")))


if __name__ == "__main__":
    main()

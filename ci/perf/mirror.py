"""The lag of `corewheel connect mirror` and of a PostgreSQL subscription. Reads the programs from `COREWHEEL` and `COREWHEEL_CONNECT`.

Each follows its own table of one source, and they take turns under the same load. Lag is the time from a commit's reply until a polling
reader has the new value, so it includes one read. Fails if the mirror's p99 is more than twice the subscription's.
"""

import argparse
import gc
import statistics
import subprocess
import sys
import time
from collections.abc import Callable

from judge.connectors import Mirror, Source, corewheel
from judge.polling import wait_for
from judge.sql import POSTGRES_BIN, Postgres, outcome

ROWS = 10_000
COLUMNS = "(id int PRIMARY KEY, n int, body text)"
RATIO_MAX = 2


def wait_replicated(table: str, read: Callable[[], int], value: int) -> None:
    wait_for(f"the update of {table}", lambda: read() == value, interval_s=0.0001, ignoring=())


def sample_ms(source: Source, table: str, read: Callable[[], int], options: argparse.Namespace) -> list[float]:
    """Probes with row 0 while pgbench updates the others."""
    command = [f"{POSTGRES_BIN}/pgbench", "-n", "-Mprepared", f"-R{options.rate}", f"-T{options.seconds}", "-f-"]
    lags = []
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, env=source.env()) as load, source.connect() as writer:
        assert load.stdin
        load.stdin.write(f"\\set id random(1, {ROWS})\nUPDATE {table} SET n = n + 1 WHERE id = :id;\n".encode())
        load.stdin.close()
        while load.poll() is None:
            [(value,)] = outcome(writer, f"UPDATE {table} SET n = n + 1 WHERE id = 0 RETURNING n")
            committed = time.monotonic()
            wait_replicated(table, read, value)
            lags.append((time.monotonic() - committed) * 1000)
            time.sleep(0.004)
    assert load.returncode == 0
    return lags


def compare(durability: str, synchronous_commit: str, options: argparse.Namespace) -> float:
    """Returns the median ratio of the p99 lags."""
    with Source() as source, Postgres("fsync=on") as subscriber, corewheel("--durability", durability) as server:
        for table in ("mirror", "subscription"):
            source.sql(f"CREATE TABLE {table} {COLUMNS}; INSERT INTO {table} SELECT generate_series(0, {ROWS}), 0, repeat('x', 100)")
        source.sql("CREATE PUBLICATION p FOR TABLE subscription")
        mirror = Mirror(source, server, "mirror", lock_ttl=15, checkpoint_ms=5000)
        with mirror, subscriber.connect() as sql, server.client() as client:
            sql.execute(f"CREATE TABLE subscription {COLUMNS}")
            sql.execute(f"CREATE SUBSCRIPTION s CONNECTION '{source.dsn()}' PUBLICATION p WITH (synchronous_commit = {synchronous_commit})")
            wait_for("the subscription's copy", lambda: outcome(sql, "SELECT 1 FROM pg_subscription_rel WHERE srsubstate = 'r'"))
            mirror.wait_log()
            readers: dict[str, Callable[[], int]] = {
                "mirror": lambda: int(client.call("HGET", "mirror:0", "n")),
                "subscription": lambda: outcome(sql, "SELECT n FROM subscription WHERE id = 0")[0][0],
            }
            rounds = [
                {table: statistics.quantiles(sample_ms(source, table, read, options), n=100) for table, read in readers.items()}
                for _ in range(options.rounds)
            ]
    print(f"durability {durability} against synchronous_commit {synchronous_commit}, {options.rate} updates per second")
    for table in readers:
        p50, p99 = (statistics.median(result[table][percent - 1] for result in rounds) for percent in (50, 99))
        print(f"  {table}: p50 {p50:.2f} ms, p99 {p99:.2f} ms")
    ratios = [result["mirror"][98] / result["subscription"][98] for result in rounds]
    print(f"  p99 ratio: {statistics.median(ratios):.2f} ({min(ratios):.2f}-{max(ratios):.2f})")
    return statistics.median(ratios)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rate", type=int, default=1000, help="background updates per second")
    parser.add_argument("--seconds", type=int, default=8, help="per side and round")
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    # A collection in this process would count as lag.
    gc.disable()
    if max(compare("batch", "on", options), compare("periodic:1000", "off", options)) > RATIO_MAX:
        sys.exit(f"the mirror's p99 lag is more than {RATIO_MAX} times the subscription's")


if __name__ == "__main__":
    main()

"""Times the shapes of ci/sql/growth.py at two sizes, on the SQL server and on PostgreSQL 15. It shows growth that no counter covers.

Needs postgresql-15, psycopg, and release builds of both programs in COREWHEEL and COREWHEEL_SQL.
"""

import argparse
import statistics
import time

from judge.sql import Connection, Endpoint, Postgres, SqlServer
from judge.sql_growth import DATA, SCHEMA, Dimension


def median_ms(connection: Connection, dimension: Dimension, statements: list[str], runs: int) -> float:
    times = []
    for _ in range(runs):
        start = time.perf_counter()
        dimension.run(connection, statements)
        times.append(time.perf_counter() - start)
    return 1000 * statistics.median(times)


def measure(server: Endpoint, dimension: Dimension, sizes: list[int], runs: int) -> dict[str, list[float]]:
    shapes = dimension.shapes()
    times: dict[str, list[float]] = {name: [] for name in shapes}
    server.tool("createdb", dimension.name)
    with server.connect(dbname=dimension.name) as connection:
        for old_size, size in zip([0, *sizes], sizes, strict=False):
            dimension.grow(connection, old_size, size)
            for name, statements in shapes.items():
                times[name].append(median_ms(connection, dimension, statements, runs))
    return times


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, nargs=2, default=[20_000, 200_000], help="rows of the largest tables")
    parser.add_argument("--tables", type=int, nargs=2, default=[200, 2000], help="tables, each with a view, type, function and trigger")
    parser.add_argument("--runs", type=int, default=5)
    options = parser.parse_args()
    with SqlServer() as ours, Postgres("random_page_cost=1.1", "fsync=on") as peer:
        for dimension, sizes in ((DATA, options.rows), (SCHEMA, options.tables)):
            results = [measure(server, dimension, sizes, options.runs) for server in (ours, peer)]
            print(f"\n| Shape | Corewheel at {sizes[0]:,}, ms | At {sizes[1]:,} | Ratio | PostgreSQL, ms | At {sizes[1]:,} | Ratio |")
            print("| --- " * 7 + "|")
            for name in dimension.shapes():
                cells = (f"{small:.2f} | {large:.2f} | {large / small:.1f}" for small, large in (result[name] for result in results))
                print(f"| {name} | {' | '.join(cells)} |")


if __name__ == "__main__":
    main()

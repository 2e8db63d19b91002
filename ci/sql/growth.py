"""No everyday statement does more work as the data or the schema grows, unless it does on PostgreSQL too.

Work is counted, not timed: keys and visited catalog entries here, and buffers on PostgreSQL. `--verbose` prints the counts.
"""

import sys

from judge.sql import Connection, Endpoint, Postgres, SqlServer
from judge.sql_growth import DATA, SCHEMA, Dimension
from judge.suite import QUICK, run_functions

WORK = """SELECT coalesce(sum(shared_blks_hit + shared_blks_read + shared_blks_dirtied * %s), 0)
    FROM pg_stat_statements WHERE query !~ 'pg_stat'"""


def count_work(connection: Connection, dimension: Dimension, statements: list[str], is_ours: bool) -> int:
    def visits() -> int:
        return int(connection.execute("SELECT pg_stat_get_catalog_visits()").fetchall()[0][0]) if is_ours else 0

    connection.execute("SELECT pg_stat_statements_reset()")
    before = visits()
    dimension.run(connection, statements)
    # The buffers that PostgreSQL dirties are among those that it reads.
    return visits() - before + int(connection.execute(WORK, [int(is_ours)]).fetchall()[0][0])


def measure(server: Endpoint, dimension: Dimension, sizes: tuple[int, int]) -> dict[str, list[int]]:
    """The work of each shape at both sizes."""
    is_ours, shapes = isinstance(server, SqlServer), dimension.shapes()
    work: dict[str, list[int]] = {name: [] for name in shapes}
    server.tool("createdb", dimension.name)
    with server.connect(dbname=dimension.name) as connection:
        connection.execute("CREATE EXTENSION pg_stat_statements")
        if is_ours:
            # At these sizes, reading a whole table from the columnar cache can be cheaper than one search of an index.
            connection.execute("SET min_columnar_table_rows = 1000000000")
        for old_size, size in zip((0, *sizes), sizes, strict=False):
            dimension.grow(connection, old_size, size)
            for name, statements in shapes.items():
                # PostgreSQL fills its catalog caches in the first run.
                runs = [count_work(connection, dimension, statements, is_ours) for _ in range(1 if is_ours else 2)]
                work[name].append(min(runs))
    return work


def compare(ours: Endpoint, reference: Endpoint, dimension: Dimension, sizes: tuple[int, int], work_per_unit: float) -> set[str]:
    """The shapes that grow only here, by at least `work_per_unit` for each unit that is added."""
    mine, theirs = measure(ours, dimension, sizes), measure(reference, dimension, sizes)
    growing = set()
    for name, (small, large) in mine.items():
        grows_here = large - small >= work_per_unit * (sizes[1] - sizes[0])
        grows_there = theirs[name][1] > 1.5 * theirs[name][0] + 10
        if grows_here or grows_there or "--verbose" in sys.argv:
            print(f"{name}: {small} to {large} here, {theirs[name][0]} to {theirs[name][1]} on PostgreSQL")
        assert not name.startswith("control") or (grows_here and grows_there), f"the counters miss the growth of {name}"
        if grows_here and not grows_there:
            growing.add(name)
    return growing


def work_does_not_grow() -> None:
    settings = [
        "shared_preload_libraries=pg_stat_statements",
        "pg_stat_statements.track_planning=on",
        "random_page_cost=1.1",
        "autovacuum=off",
    ]
    with SqlServer() as ours, Postgres(*settings) as reference:
        # The smaller size must exceed what a scan reads ahead.
        growing = compare(ours, reference, DATA, (4000, 9000) if QUICK else (10_000, 50_000), 0.05)
        growing |= compare(ours, reference, SCHEMA, (20, 150) if QUICK else (100, 1000), 0.5)
    assert not growing, f"these grow here but not on PostgreSQL: {sorted(growing)}"
    print(f"{len(DATA.shapes()) + len(SCHEMA.shapes())} shapes grow no faster than on PostgreSQL")


def edits_do_not_copy_their_variable() -> None:
    """Copying any of the three variables for each edit would move terabytes."""
    body = """DECLARE a int[]; m int[] := array_fill(1, ARRAY[2, n]); s text := '';
        BEGIN
            FOR i IN 1..n / 2 LOOP
                a := a || i; a[cardinality(a) + 1] := a[i]; m[1][i] := m[2][i] + 1; s := s || repeat('x', 200);
            END LOOP;
            RETURN concat_ws(' ', cardinality(a), m[1][n / 2], length(s));
        END"""
    with SqlServer() as ours, ours.connect() as connection:
        connection.execute(f"CREATE FUNCTION edit(n int) RETURNS text LANGUAGE plpgsql AS $${body}$$; SET statement_timeout = '5min'")
        assert connection.execute("SELECT edit(200000)").fetchall() == [("200000 2 20000000",)]


def an_index_on_a_call_is_still_used() -> None:
    with SqlServer() as ours, ours.connect() as connection:
        connection.execute("""CREATE FUNCTION after(int) RETURNS int IMMUTABLE RETURN $1 + 1; CREATE TABLE t (a int)""")
        query = "EXPLAIN SELECT * FROM t WHERE after(a) = 5"
        assert "(a + 1)" in str(connection.execute(query).fetchall())
        connection.execute("CREATE INDEX by_call ON t (after(a))")
        assert "using by_call" in str(connection.execute(query).fetchall())


if __name__ == "__main__":
    run_functions([work_does_not_grow, edits_do_not_copy_their_variable, an_index_on_a_call_is_still_used])

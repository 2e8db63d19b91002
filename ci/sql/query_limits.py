"""A query that needs too much memory, time or nesting fails alone, and no query reads or writes files."""

import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from judge.polling import wait_for
from judge.server import status_bytes
from judge.sql import Connection, SqlServer, outcome, sql_process
from judge.suite import run_functions

WIDE = "(select g, repeat('x', 5000) || g as t from generate_series(1, 1000000000) g)"
TOO_LARGE = [
    f"select string_agg(t, '' order by g) from {WIDE} s",
    f"select count(*) from {WIDE} x join {WIDE} y on x.t < y.t",
    f"select t, count(*) over () from {WIDE} s",
    f"select 'a' not in (select t from {WIDE} s)",
    "with recursive r (t) as (select repeat('x', 100000) union select t || 'x' from r) select count(*) from r",
    "select string_agg(repeat('x', 5000), '') over () from generate_series(1, 100000) g",
]
SPILLING = [
    f"select * from {WIDE} s order by t",
    f"select count(*) from {WIDE} x join {WIDE} y using (t)",
    f"select t, count(*) from {WIDE} s group by t",
    f"select g, max(t) from {WIDE} s group by g",
    f"select count(*) from (select distinct t from {WIDE} s) d",
    f"select count(distinct t) from {WIDE} s",
    f"with s as materialized {WIDE} select count(*) from s",
    f"do $$ declare r record; begin for r in select * from {WIDE} s loop end loop; end $$",
]
ENDLESS = [
    "select count(*) from generate_series(1, 1000000000000)",
    "select g from generate_series(1, 1000000000000) g where g < 0",
    "select count(*) from generate_series(1, 5000) x, generate_series(1, 1000000000000) y",
    "select 1 from generate_series(1, 5000) x join generate_series(1, 1000000000000) y on x + y < 0",
    "select 1 from generate_series(1, 5000) x join generate_series(1, 1000000000000) y on x * 0 = y * 0 and x + y < 0",
    "select count(x) from (select array_agg(g) over (rows 50000 preceding) x from generate_series(1, 1000000000) g) s",
    "with recursive r (n) as (select 1 union all select n from r) select count(*) from r",
    "select (select count(*) from generate_series(g, 1000000000000)) from generate_series(1, 2) g",
    "do $$ begin loop begin perform 1; exception when others or query_canceled then end; end loop; end $$",
]
# A prefix, an opening and a closing part that repeat around a core, and a number of repetitions that must work.
NESTED = [
    ("select ", "(", "1", ")", 150),
    ("select ", "abs(", "1", ")", 150),
    ("select ", "case when true then ", "1", " end", 150),
    ("select ", "(select ", "g from generate_series(1, 1) g", ")", 80),
    ("", "select * from (", "select 1", " limit 1) s", 80),
    ("select ", "", "1", " * 1", 900),
    ("select ", "", "1", "::int", 900),
    ("", "", "select 1", " union all select 1 where false", 900),
    ("select ", "nullif(", "1", ", 2)", 10),
]


def nesting(connection: Connection) -> None:
    for prefix, opening, core, closing, depth in NESTED:
        for count, expected in ((depth, [(1,)]), (10_000 if opening == "(" else 6000, "54001")):
            actual = outcome(
                connection, prefix + opening * count + core + closing * count
            )
            assert actual == expected, (opening, closing, count, actual)
    assert (
        outcome(connection, "select " + "nullif(" * 60 + "1" + ", 2)" * 60) == "54001"
    )
    assert outcome(connection, "select " + "position(" * 60 + "1 1" + ")" * 60) == "42601"
    assert (
        outcome(connection, "select 1" + " + 1" * 4990 + " is distinct from 1")
        == "54001"
    )
    assert (
        outcome(
            connection, "select 1 from " + ", ".join(f"abs(1) t{n}" for n in range(101))
        )
        == "54001"
    )
    assert outcome(connection, "select 1 where true" + " or 1 = 2" * 6000) == [(1,)]
    doubling = "".join(
        f", t{n + 1} as (select x.* from t{n} x, t{n} y)" for n in range(50)
    )
    assert outcome(
        connection, f"with t0 as (select 1){doubling} select * from t50"
    ) == [(1,)]


def nested_routines(connection: Connection) -> None:
    """Recursion stops while the stack still has room for the most complex statement."""
    body = "begin " * 150 + "execute sql; return " + "abs(" * 400 + "recurse(sql)" + ")" * 400 + ";" + " end;" * 150
    connection.execute(f"create function recurse(sql text) returns int language plpgsql as $$ {body} $$")
    for prefix, opening, core, closing, depth in NESTED:
        assert outcome(connection, "select recurse(%s)", [prefix + opening * depth + core + closing * depth]) == "54001", (opening, closing)


def shared_memory(connection: Connection) -> None:
    """Subqueries share the limit while they are nested, and release their memory when they end."""
    connection.execute("create table wide as select g, repeat('x', 2000) || g as t from generate_series(1, 3000) g")
    for level in (
        "select case when g = 1 then ({}) end from wide order by g + 0, t limit 1 for share",
        "select max(case when g = 1 then ({}) end) from wide x join (select t from wide) y using (t)",
    ):
        nested = "select 1"
        for _ in range(10):
            nested = level.format(nested)
        assert outcome(connection, nested) == "53200", level
        assert outcome(connection, f"select sum(({level.format('n')})) from generate_series(1, 10) n") == [(55,)], level


def multiplied_values(connection: Connection, pid: int) -> None:
    """Small inputs whose products are large are refused, or handled in parts."""
    connection.execute("create table keyed (a text, b int, c int, d int); create index on keyed (a, b); create index on keyed (b, c, d)")
    connection.execute("create table setting as select 1 as id, to_jsonb(repeat('x', 100000)) as j")
    connection.execute("create table event as select 1 as id, '1'::jsonb as j from generate_series(1, 4096)")
    columns = [f"c{number}" for number in range(1500)]
    for number in range(30):
        connection.execute(f"create table broad{number} ({' int, '.join(columns)} int)")
    bounds, pairs = (" and ".join(f"d > -{n}" for n in range(1200)), " or ".join(f"b = {n} and c = {n}" for n in range(1200)))
    for sql, expected in (
        ("select from keyed where a = repeat('x', 1000000) and b = any (array(select generate_series(1, 250)))", "53200"),
        (f"select from keyed where {bounds} and ({pairs})", []),
        ("select count(*) from event join setting on event.j <> setting.j", [(4096,)]),
        ("select count(*) from event join setting using (id) group by setting.j", [(4096,)]),
        ("select count(*) from information_schema.columns", "53200"),
        (f"select from broad0 group by rollup ({', '.join(columns)})", "54001"),
    ):
        Path(f"/proc/{pid}/clear_refs").write_text("5")
        before = status_bytes(pid, "VmHWM")
        assert (actual := outcome(connection, sql)) == expected, (sql[:80], actual)
        assert status_bytes(pid, "VmHWM") - before < 100 << 20, sql[:80]


def interruption(connection: Connection, other: Connection) -> None:
    connection.execute("set statement_timeout = 200")
    for sql in ENDLESS:
        assert outcome(connection, sql) == "57014", sql
    connection.execute("set statement_timeout = 0")
    with ThreadPoolExecutor() as pool:
        running = pool.submit(outcome, connection, ENDLESS[3])

        def cancelled() -> bool:
            assert outcome(other, "select 1") == [(1,)]
            connection.cancel_safe()
            return running.done()

        wait_for("the cancellation", cancelled)
        assert running.result() == "57014"


def files(connection: Connection) -> None:
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder) / "rows.csv"
        path.write_text("1\n")
        connection.execute("create table t (x int)")
        for sql in (
            f"select * from '{path}'",
            f"select * from read_csv('{path}')",
            f"select pg_read_file('{path}')",
            f"create external table x (x int) stored as csv location '{path}'",
            f"copy t from '{path}'",
            f"copy (select 2) to '{path}'",
        ):
            assert outcome(connection, sql) in (
                "0A000",
                "42501",
                "42601",
                "42883",
                "42P01",
            ), sql
        assert path.read_text() == "1\n"


def row_locks() -> None:
    """A transaction's locks may exceed their quarter of maxmemory."""
    with SqlServer("--threads", "2", "--maxmemory", "96mb") as server, server.wait_ready() as connection:
        connection.execute("create table locked (k text primary key)")
        insert = "insert into locked select g || repeat('x', 1000) from generate_series(1, {}) g"
        with connection.transaction(force_rollback=True):
            assert outcome(connection, insert.format(30_000)) == "INSERT 0 30000"
        assert outcome(connection, insert.format(1000)) == "INSERT 0 1000"


def queries_are_limited() -> None:
    row_locks()
    with (
        SqlServer("--sql-query-memory-mb", "32") as server,
        server.wait_ready() as connection,
        server.connect() as other,
    ):
        for sql in TOO_LARGE:
            assert (actual := outcome(connection, sql)) == "53200", (sql, actual)
        connection.execute("set temp_file_limit = '40MB'")
        for sql in SPILLING:
            assert (actual := outcome(connection, sql)) == "53400", (sql, actual)
        copies = ", ".join("t" * 600)
        assert (
            outcome(
                connection,
                f"select cardinality(array[{copies}]) from repeat('x', 1000000) t",
            )
            == "54000"
        )
        # Streaming and top-N queries may read more than the limit.
        assert outcome(
            connection,
            f"select g from (select * from {WIDE} s limit 20000) s order by t limit 1",
        ) == [(1,)]
        grouped = "select g, count(*) from generate_series(1, 100000) g group by g order by g offset 99999"
        assert outcome(connection, grouped) == [(100000, 1)]
        multiplied_values(connection, sql_process(server.engine.pid))
        shared_memory(connection)
        nesting(connection)
        nested_routines(connection)
        files(connection)
        interruption(connection, other)


if __name__ == "__main__":
    run_functions([queries_are_limited])

"""Compares written and generated queries with PostgreSQL, and checks plans, locks,  parameter types and unsupported features."""

import argparse
import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from psycopg import pq

from judge.sql import PARTITIONS, Connection, Postgres, SqlServer, outcome, partitioned
from sql._query_generator import Generator

UNSUPPORTED = {
    "select * from a order by i fetch first 1 row with ties for update": "WITH TIES",
    "select (select max(a.i)) from a": "enclosing query",
    "select cmin from a": "cmin",
    "select * from w for update": "row locking",
}
PARAMETERS = [
    "select $1, $2 + 1, $3::date, coalesce($4, n) from a where v = $5 and id = any ($6) limit $7",
    "select * from a join b using (id) where a.j in ($1, $2) and b.d between $3 and $4 and $5",
    "select id from a union select $1",
    "select case when b then $1 else j end, (select f from b where t like $2) from a",
    "insert into a (id, v, n) values ($1, $2, $3) on conflict (id) do update set d = $4",
    "insert into a (id, d) select $1, $2",
    "update a set n = n + $1, c = $2 where (i, t) = ($3, $4)",
]
SELECTIVE = [
    "select * from big join a on big.id = a.i",
    "select * from a left join big on big.parent = a.id",
    "select * from big x, big y, big z where x.parent = y.id and y.parent = z.id and z.id = 5",
    "select * from big where id in (select i from a)",
    "select * from a where not exists (select from big where parent = a.j)",
    "select * from (select id, upper(label) from big) s join a using (id)",
    "select * from (select parent, count(*) from big group by 1) s where parent = 7",
    "with recursive r as (select 300 id union all select big.id from big, r where parent = r.id) select * from r",
]


def statements(name: str) -> list[str]:
    lines = (Path(__file__).parent / "queries" / name).read_text().splitlines()
    return [partitioned(line, PARTITIONS) for line in lines if not line.startswith("--")]


def is_ordered(sql: str) -> bool:
    outer, count = re.subn(r"\([^()]*\)", "", sql)
    return is_ordered(outer) if count else " order by " in sql


def run(connection: Connection, sql: str) -> tuple[object, str]:
    """The SQLSTATE, or the tag, columns and text of the result; and the error message."""
    result = connection.pgconn.exec_(sql.encode())
    assert not connection.closed, f"the connection was lost: {sql}"
    if result.status == pq.ExecStatus.FATAL_ERROR:
        return result.error_field(
            pq.DiagnosticField.SQLSTATE
        ), result.get_error_message()
    columns = [
        (result.fname(column), result.ftype(column)) for column in range(result.nfields)
    ]
    rows = [
        [result.get_value(row, column) for column in range(result.nfields)]
        for row in range(result.ntuples)
    ]
    return (
        result.command_status,
        columns,
        rows if is_ordered(sql) else sorted(rows, key=repr),
    ), ""


def compare(
    ours: Connection, reference: Connection, queries: list[str], *, valid: bool
) -> int:
    """Prints and counts the differences. With `valid`, PostgreSQL must accept every query."""
    differences = 0
    for sql in queries:
        (actual, message), (expected, rejection) = run(ours, sql), run(reference, sql)
        if actual != expected or (valid and rejection):
            differences += 1
            print(
                f"{sql}\n  ours:       {actual!s:.600} {message}\n  PostgreSQL: {expected!s:.600} {rejection}",
                flush=True,
            )
    return differences


def parameter_types(connection: Connection, sql: str) -> list[int]:
    assert (
        connection.pgconn.prepare(b"", sql.encode()).status == pq.ExecStatus.COMMAND_OK
    ), sql
    description = connection.pgconn.describe_prepared(b"")
    return [description.param_type(index) for index in range(description.nparams)]


def check_plans(ours: Connection) -> None:
    # The table is so small that scanning the cache would be as fast as a lookup.
    ours.execute("set enable_columnar_cache = off")
    for sql in SELECTIVE:
        plan = "\n".join(line for (line,) in ours.execute(f"explain analyze {sql}"))
        read = [
            int(rows)
            for rows in re.findall(
                r"Index Scan using \w+ on big.*actual.* rows=(\d+)", plan
            )
        ]
        assert "Seq Scan on big" not in plan and 0 < sum(read) < 50, f"{sql}\n{plan}"
    plan = "\n".join(
        line
        for (line,) in ours.execute(
            "explain select 1 / (x.id - x.id) from big x join big y on x.id = y.parent"
        )
    )
    assert "Hash Join" in plan and plan.count("Seq Scan on big") == 2, plan
    ours.execute("reset enable_columnar_cache")


def check_locks(server: SqlServer, ours: Connection) -> None:
    """A join locks only the rows that it returns, and concurrent workers never take the same job."""
    first = (
        "select big.id from big join a using (id) order by 1 limit 2 for update of big"
    )
    with server.connect() as other, other.transaction():
        assert outcome(other, first) == [(1,), (2,)]
        assert outcome(ours, f"{first} skip locked") == [(3,), (4,)]
        assert outcome(ours, f"{first} nowait") == "55P03"
        assert outcome(ours, "select id from a where id = 1 for update nowait") == [
            (1,)
        ]

    def work(source: str) -> list[int]:
        jobs = f"select id from {source} where id <= 40 and label <> 'done' order by id limit 2 for update of big skip locked"
        taken = []
        with server.connect() as worker:
            while rows := worker.execute(
                f"update big set label = 'done' where id in ({jobs}) returning id"
            ).fetchall():
                taken += [job for (job,) in rows]
        return taken

    with ThreadPoolExecutor() as pool:
        assert sorted(
            job
            for taken in pool.map(work, ["big", "big join b using (id)"] * 2)
            for job in taken
        ) == list(range(1, 41))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--quick", action="store_true", help="generate 100 queries instead of 3000"
    )
    parser.add_argument(
        "--seed", type=int, default=0, help="seed of the first generated query"
    )
    options = parser.parse_args()
    generated = [
        Generator(options.seed + offset).statement()
        for offset in range(100 if options.quick else 3000)
    ]
    with (
        SqlServer() as server,
        Postgres("jit=off") as postgres,
        server.wait_ready() as ours,
        postgres.connect() as reference,
    ):
        assert compare(ours, reference, statements("setup.sql"), valid=True) == 0
        differences = compare(ours, reference, statements("compared.sql"), valid=False)
        for half in (generated[::2], ["analyze", *generated[1::2]]):
            differences += compare(ours, reference, half + SELECTIVE, valid=True)
            # The expected plans name unpartitioned tables.
            if not PARTITIONS:
                check_plans(ours)
        for sql in PARAMETERS:
            assert parameter_types(ours, sql) == parameter_types(reference, sql), sql
        for sql, feature in UNSUPPORTED.items():
            code, message = run(ours, sql)
            assert code == b"0A000" and feature in message, (sql, code, message)
        check_locks(server, ours)
        assert differences == 0, f"{differences} queries differ from PostgreSQL"


if __name__ == "__main__":
    main()
    print("ok")

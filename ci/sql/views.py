"""A view keeps its meaning when its tables are renamed and extended, and PostgreSQL gives the same rows for its printed definition."""

from judge.sql import Connection, Postgres, SqlServer, outcome
from judge.suite import QUICK, run_functions
from sql._query_generator import Generator
from sql.queries import run, statements

CHANGES = """
ALTER TABLE a RENAME TO swapped; ALTER TABLE b RENAME TO a; ALTER TABLE swapped RENAME TO b;
ALTER TABLE a RENAME i TO "Select"; ALTER TABLE c RENAME t TO i2; ALTER TABLE a RENAME id TO i;
ALTER TABLE a ADD x int; ALTER TABLE b ADD x int, ADD g int; ALTER TABLE c ADD t int;
CREATE SCHEMA elsewhere; ALTER TABLE e SET SCHEMA elsewhere; CREATE TABLE e (other int)
"""
# Its columns share names, so it is printed with `*`, which then includes the new columns.
STAR_OF_JOIN = "select x.* from (a join c using (id)) x"


def rows(connection: Connection, sql: str) -> object:
    """The types and the sorted rows, or the error."""
    result, message = run(connection, sql)
    if not isinstance(result, tuple):
        return result, message
    _, columns, values = result
    return [oid for _, oid in columns], sorted(values, key=repr)


def create_views(ours: Connection, reference: Connection, queries: list[str]) -> dict[str, str]:
    """Returns the query of each view. Those that PostgreSQL cannot store or run are left out."""
    views = {}
    for number, sql in enumerate(queries):
        if sql.startswith(("select", "with", "values", "(")) and reference.pgconn.prepare(b"", sql.encode()).error_message == b"":
            columns = ", ".join(f"c{index}" for index in range(reference.pgconn.describe_prepared(b"").nfields))
            create = f"CREATE VIEW view{number} ({columns}) AS {sql}"
            if not run(reference, create)[1] and not run(reference, f"TABLE view{number}")[1]:
                assert not (message := run(ours, create)[1]), (sql, message)
                views[f"view{number}"] = sql
    return views


def views_keep_their_meaning() -> None:
    generated = [Generator(seed).statement() for seed in range(60 if QUICK else 1500)]
    with SqlServer() as server, Postgres("jit=off") as postgres, server.wait_ready() as ours, postgres.connect() as reference:
        for connection in (ours, reference):
            connection.execute(";".join(statements("setup.sql")))
        views = create_views(ours, reference, statements("compared.sql") + generated)
        for connection in (ours, reference):
            connection.execute(CHANGES)
        differences = 0
        for name, sql in views.items():
            expected = rows(reference, f"TABLE {name}")
            [printed] = outcome(ours, f"SELECT pg_get_viewdef('{name}'), pg_get_viewdef('{name}', true)")
            texts = [] if sql == STAR_OF_JOIN else printed
            for connection, text in [(ours, f"TABLE {name}"), *((reference, text) for text in texts)]:
                if (actual := rows(connection, text)) != expected:
                    differences += 1
                    print(f"{sql}\n{text}\n  actual:   {actual!s:.400}\n  expected: {expected!s:.400}", flush=True)
                    break
    assert len(views) > 150 and differences == 0, f"{differences} of {len(views)} views differ"


if __name__ == "__main__":
    run_functions([views_keep_their_meaning])

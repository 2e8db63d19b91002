"""Measures the sizes of indexes and of large values, on the SQL server and on PostgreSQL 15.

Ours are the growth of the memory that counts toward `maxmemory`, without the history of the last seconds, and that of an uncompressed
snapshot. PostgreSQL's is the growth of the table with its indexes, after `VACUUM`. All are counts, so any build will do.

Needs postgresql-15, psycopg, and the programs in COREWHEEL and COREWHEEL_SQL.
"""

import argparse
import time
from dataclasses import dataclass
from pathlib import Path

from judge import resp
from judge.polling import wait_for
from judge.sql import Connection, Postgres, SqlServer

# History that small is left by an idle database.
HISTORY_BYTES_MAX = 4096
# INFO shows the history as of the last periodic tick, which can be before the last commit.
INFO_DELAY_S = 1
PEOPLE = "CREATE TABLE t (id {key} PRIMARY KEY, email text, status int)"
PERSON = "INSERT INTO t SELECT {key}, {email}, g % 50 FROM generate_series({{first}}, {{last}}) g"
NUMBERED_EMAIL = "'user' || g || '@example.com'"
RANDOM_EMAIL = "left(md5(g::text), 10) || '@' || (ARRAY['gmail.com', 'example.org', 'mail.de'])[1 + g % 3]"
TRIGRAMS = "CREATE INDEX ON t USING gin (email gin_trgm_ops)"
# Otherwise PostgreSQL's size includes the free pages of its pending list.
UNBUFFERED_TRIGRAMS = f"{TRIGRAMS} WITH (fastupdate = off)"
DOCUMENTS = """INSERT INTO t SELECT g, (SELECT jsonb_agg(jsonb_build_object(
    'sku', 'item-' || n, 'quantity', (g + n) % 7, 'status', 'in stock', 'note', 'ships within two days')) FROM generate_series(1, 90) n)
    FROM generate_series({first}, {last}) g"""


@dataclass
class Case:
    name: str
    table: str
    insert: str
    # Without one, the table is measured.
    index: str | None = None
    # The share of --rows that it has.
    scale: float = 1
    # Whether the index exists first, and each row has its own commit.
    is_incremental: bool = False


def people(name: str, index: str, email: str = NUMBERED_EMAIL, *, has_uuid: bool = False) -> Case:
    key_type, key = ("uuid", "md5(g::text)::uuid") if has_uuid else ("int", "g")
    return Case(name, PEOPLE.format(key=key_type), PERSON.format(key=key, email=email), index)


NUMBERED = people("Trigram index of numbered email addresses", TRIGRAMS)
CASES = [
    NUMBERED,
    people("Trigram index of random email addresses", TRIGRAMS, RANDOM_EMAIL),
    Case("The first, with one commit per row", NUMBERED.table, NUMBERED.insert, UNBUFFERED_TRIGRAMS, scale=0.2, is_incremental=True),
    people("The first, in a table with a random `uuid` key", TRIGRAMS, has_uuid=True),
    people("B-tree with 50 distinct values", "CREATE INDEX ON t (status)"),
    Case("Table of repetitive 8 KB `jsonb`", "CREATE TABLE t (id int PRIMARY KEY, document jsonb)", DOCUMENTS, scale=0.02),
]


def our_sizes(server: SqlServer) -> list[int]:
    with server.engine.client() as engine:
        time.sleep(INFO_DELAY_S)
        wait_for("the end of the history", lambda: int(resp.info(engine)["mem_sql_history"]) < HISTORY_BYTES_MAX)
        memory = resp.charged_memory(engine)
        engine.call("SAVE")
    newest = max(Path(server.engine.folder.name, "data/snap").iterdir())
    return [memory, sum(file.stat().st_size for file in newest.iterdir())]


def measure(server: SqlServer | Postgres, case: Case, rows: int) -> list[float]:
    """Bytes per row."""

    def sizes(connection: Connection) -> list[int]:
        if isinstance(server, SqlServer):
            # The lock waits until a large commit has been applied. The changes of the last commit stay, so that must be a small one.
            connection.execute("DO $$ BEGIN LOCK t; END $$")
            connection.execute("COMMENT ON TABLE t IS 'measured'")
            return our_sizes(server)
        connection.execute("VACUUM t")
        return [size for (size,) in connection.execute("SELECT pg_total_relation_size('t')")]

    def growth(index: str | None) -> list[int]:
        with server.connect() as connection:
            connection.execute(f"CREATE EXTENSION IF NOT EXISTS pg_trgm; {case.table}")
            if index and not case.is_incremental:
                connection.execute(case.insert.format(first=1, last=rows))
            before = sizes(connection)
            if index:
                connection.execute(index)
            if case.is_incremental:
                for row in range(1, rows + 1):
                    connection.execute(case.insert.format(first=row, last=row))
            elif not index:
                connection.execute(case.insert.format(first=1, last=rows))
            after = sizes(connection)
            # A dropped table would shrink while the next is measured.
            connection.execute("ALTER TABLE t RENAME TO measured_" + ("index" if index else "table"))
        return [late - early for early, late in zip(before, after, strict=True)]

    with server:
        total = growth(case.index)
        table = growth(None) if case.is_incremental else [0] * len(total)
    return [(whole - part) / rows for whole, part in zip(total, table, strict=True)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=20_000, help="rows of the largest tables")
    parser.add_argument("--only", default="", help="a part of the names of the cases to measure")
    options = parser.parse_args()
    print("| Bytes per row | Memory | Snapshot | PostgreSQL | Memory / PostgreSQL's |")
    print("| --- " * 5 + "|")
    for case in CASES:
        if options.only in case.name:
            rows = int(options.rows * case.scale)
            memory, disk = measure(SqlServer(), case, rows)
            [peer] = measure(Postgres(), case, rows)
            print(f"| {case.name} | {memory:,.1f} | {disk:,.1f} | {peer:,.1f} | {memory / peer:.2f} |", flush=True)


if __name__ == "__main__":
    main()

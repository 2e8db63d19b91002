"""pgvector's Python client, unchanged, with psycopg, asyncpg, SQLAlchemy and Django, on our server and on PostgreSQL with pgvector.

`run_servers` installs them. `PGVECTOR_BIN` is the folder of that PostgreSQL's programs.
"""

import asyncio
import os
import random
from pathlib import Path
from typing import Any

import asyncpg
import django
import pgvector.asyncpg
import pgvector.django
import pgvector.psycopg
import pgvector.sqlalchemy
import sqlalchemy
from django.conf import settings
from django.db import connections, models
from pgvector import Vector

from judge.polling import wait_for
from judge.sql import Endpoint, Postgres, SqlServer, outcome
from sql import extension_members

DIMENSIONS = 32
ROWS = 5000
CLASSES = {"<->": "vector_l2_ops", "<+>": "vector_l1_ops", "<#>": "vector_ip_ops", "<=>": "vector_cosine_ops"}
SMALL = [[1, 1, 1], [2, 2, 2], [1, 1, 2]]
REFUSED = [
    "SELECT '[1]'::vector <-> '[1,2]'",
    "SELECT '[]'::vector",
    "CREATE INDEX ON item USING hnsw (v vector_l2_ops) WITH (m = 40)",
    "CREATE INDEX ON item USING hnsw (v)",
    "CREATE INDEX ON item USING hnsw ((v || v) vector_l2_ops)",
    "SET hnsw.ef_search = 0",
]


def measure_recall(endpoint: Endpoint) -> dict[str, float]:
    """By operator, the part of the ten nearest rows that an index with the default options finds."""
    rng = random.Random(1)
    vectors = [Vector([rng.gauss(0, 1) for _ in range(DIMENSIONS)]) for _ in range(ROWS + 30)]
    recall = {}
    with endpoint.connect() as session:
        session.execute(f"CREATE EXTENSION vector; CREATE TABLE item (id int PRIMARY KEY, v vector({DIMENSIONS}))")
        pgvector.psycopg.register_vector(session)
        with session.cursor().copy("COPY item FROM STDIN (FORMAT binary)") as rows:
            rows.set_types(["int4", "vector"])
            for row in enumerate(vectors[:ROWS]):
                rows.write_row(row)
        for symbol, name in CLASSES.items():
            sql = f"SELECT id FROM item ORDER BY v {symbol} %s LIMIT 10"
            expected = [set(session.execute(sql, [target])) for target in vectors[ROWS:]]
            session.execute(f"CREATE INDEX {name} ON item USING hnsw (v {name}); ANALYZE item")
            session.execute(sql, vectors[:1])

            def is_linked(sql: str = sql, name: str = name) -> bool:
                plan = "\n".join(line for (line,) in session.execute(f"EXPLAIN {sql}", vectors[:1]))
                assert f"Index Scan using {name}" in plan, plan
                return isinstance(endpoint, Postgres) or "Unlinked Vectors: 0" in plan

            wait_for("the graph", is_linked)
            found = [set(session.execute(sql, [target])) for target in vectors[ROWS:]]
            recall[symbol] = sum(len(a & b) for a, b in zip(found, expected, strict=True)) / (10 * len(found))
    return recall


def plain(value: Any) -> list[float]:
    return list(value.to_list() if isinstance(value, Vector) else value)


async def with_asyncpg(endpoint: Endpoint) -> object:
    session = await asyncpg.connect(endpoint.dsn())
    await pgvector.asyncpg.register_vector(session)
    await session.execute("CREATE TABLE by_asyncpg (v vector(3))")
    await session.executemany("INSERT INTO by_asyncpg VALUES ($1)", [[row] for row in SMALL])
    rows = await session.fetch("SELECT v, v <=> $1 FROM by_asyncpg ORDER BY v <-> $1 LIMIT 2", [1, 1, 3])
    await session.close()
    return [(plain(value), round(distance, 5)) for value, distance in rows]


def with_sqlalchemy(endpoint: Endpoint) -> object:
    engine = sqlalchemy.create_engine(endpoint.dsn().replace("postgresql:", "postgresql+psycopg:"))
    table = sqlalchemy.Table("by_sqlalchemy", sqlalchemy.MetaData(), sqlalchemy.Column("v", pgvector.sqlalchemy.VECTOR(3)))
    sqlalchemy.Index("near", table.c.v, postgresql_using="hnsw", postgresql_with={"m": 8}, postgresql_ops={"v": "vector_l2_ops"})
    with engine.begin() as session:
        table.create(session)
        session.execute(table.insert(), [{"v": row} for row in SMALL])
        rows = session.scalars(sqlalchemy.select(table).order_by(table.c.v.l2_distance([1, 1, 3])).limit(2)).all()
        reflected = sqlalchemy.inspect(session)
        options = reflected.get_indexes(table.name)[0]["dialect_options"]
        described = (repr(reflected.get_columns(table.name)[0]["type"]), options["postgresql_using"], options["postgresql_with"])
    engine.dispose()
    return [plain(row) for row in rows], described


def with_django(alias: str) -> object:
    index = pgvector.django.HnswIndex(name="close", fields=["v"], m=16, ef_construction=64, opclasses=["vector_cosine_ops"])
    meta = type("Meta", (), {"app_label": alias, "db_table": "by_django", "indexes": [index]})
    model: Any = type("Item", (models.Model,), {"__module__": __name__, "Meta": meta, "v": pgvector.django.VectorField(dimensions=3)})
    with connections[alias].schema_editor() as editor:
        editor.create_model(model)
    items = model.objects.using(alias)
    items.bulk_create([model(v=row) for row in SMALL])
    closest = items.order_by(pgvector.django.CosineDistance("v", [1, 1, 3]))[0]
    return plain(closest.v), plain(items.aggregate(mean=models.Avg("v"))["mean"])


def main() -> None:
    with SqlServer() as ours, Postgres(programs=Path(os.environ["PGVECTOR_BIN"])) as reference:
        endpoints: dict[str, Endpoint] = {"default": ours, "reference": reference}
        options = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres"}
        settings.configure(DATABASES={name: options | {"HOST": e.host, "PORT": e.port, "USER": e.user} for name, e in endpoints.items()})
        django.setup()
        recalls, answers = [], []
        for alias, endpoint in endpoints.items():
            recalls.append(measure_recall(endpoint))
            with endpoint.connect() as session:
                errors = [outcome(session, sql) for sql in REFUSED]
            answers.append([errors, asyncio.run(with_asyncpg(endpoint)), with_sqlalchemy(endpoint), with_django(alias)])
        print(f"recall here: {recalls[0]}\nrecall of pgvector: {recalls[1]}")
        assert answers[0] == answers[1], f"\nours:     {answers[0]}\npgvector: {answers[1]}"
        assert all(recalls[0][symbol] > recalls[1][symbol] - 0.05 for symbol in CLASSES)
        for endpoint in endpoints.values():
            with endpoint.connect() as session:
                session.execute("DROP EXTENSION vector CASCADE")
            extension_members.install(endpoint, ["vector"])
        extension_members.assert_each_accepts_the_members_of_the_other(ours, reference)


if __name__ == "__main__":
    main()

"""Compares psql's describe commands, the system catalogs and information_schema with PostgreSQL's."""

import collections
import difflib
import random

from judge.sql import Connection, Endpoint, Postgres, SqlServer
from judge.suite import run_functions

SCHEMA = """
CREATE SCHEMA sales;
CREATE TABLE customers (
    id serial PRIMARY KEY, obsolete int, email varchar(80) NOT NULL UNIQUE, name text DEFAULT 'none', country char(2),
    age smallint CHECK (age > 0), balance numeric(12,2) DEFAULT 0, joined timestamptz(3) DEFAULT now(), tags text[], profile jsonb
);
ALTER TABLE customers DROP COLUMN obsolete;
CREATE TABLE orders (
    id bigint GENERATED ALWAYS AS IDENTITY, line int, "Placed On" date, weight real, token uuid, wait interval,
    customer int REFERENCES customers ON DELETE CASCADE DEFERRABLE INITIALLY DEFERRED,
    twice int GENERATED ALWAYS AS (line * 2) STORED, PRIMARY KEY (id, line)
);
CREATE TABLE sales."Returns" ("order" bigint, line int, FOREIGN KEY (line, "order") REFERENCES orders (line, id) MATCH FULL);
CREATE TABLE sales.orders (photo bytea, note varchar(9) DEFAULT 'it''s', items int DEFAULT '0', paid bool DEFAULT 'false');
CREATE INDEX recent ON orders (customer, "Placed On" DESC) WHERE line > 1;
CREATE UNIQUE INDEX ON customers (lower(name));
CREATE INDEX email_prefix ON customers (email varchar_pattern_ops NULLS FIRST);
CREATE VIEW adults AS SELECT DISTINCT id, email FROM customers WHERE age > 17;
CREATE MATERIALIZED VIEW totals AS SELECT customer, count(*) FROM orders GROUP BY customer;
CREATE SEQUENCE tickets AS integer START 5 INCREMENT 2 MAXVALUE 99 CYCLE;
SELECT setval('tickets', 7);
COMMENT ON TABLE customers IS 'People';
COMMENT ON COLUMN customers.email IS 'Login';
GRANT SELECT, INSERT ON customers TO PUBLIC;
"""

COMMANDS = r"""
\d
\dt
\dt sales.*
\di
\dv
\dm
\ds
\dn
\df
\dT
\dp
\l shop
\d+ customers
\d orders
\d sales."Returns"
\d+ adults
\d totals
\d recent
\d customers_lower_idx
\d tickets
\d *_id_seq
SELECT 'orders'::regclass, 'sales.orders'::regclass, 'recent'::regclass, to_regclass('missing'), 'pg_class'::regclass::oid;
SELECT pg_get_serial_sequence('orders', 'id'), obj_description('customers'::regclass), has_table_privilege('orders', 'select');
SELECT conname, contype, conkey, confkey, confdeltype, pg_get_constraintdef(oid) FROM pg_constraint WHERE oid > 16383 ORDER BY 1;
SELECT indexrelid::regclass::text, indkey, indkey[0], indoption, indcollation FROM pg_index WHERE indrelid = 'orders'::regclass ORDER BY 1;
SELECT oid, typname, typlen, typelem::regtype, typinput FROM pg_type WHERE typname IN ('int4', '_text', 'jsonb') ORDER BY 1;
SELECT rolname, rolsuper, usesuper FROM pg_roles JOIN pg_user ON usesysid = oid WHERE rolname = current_user;
SELECT setting FROM pg_settings WHERE name = 'TimeZone';
SELECT set_config('TimeZone', 'Asia/Tokyo', false), set_config('TimeZone', NULL, false);
CREATE INDEX next_line ON orders ((line + 1) DESC);
SELECT pg_get_indexdef('next_line'::regclass, 0, true);
\d next_line
DROP INDEX next_line;
SET search_path = sales, public;
\dt
"""

# Views whose every column is compared, by the column that holds the schema.
VIEWS = {
    "schemaname": "pg_tables pg_indexes pg_sequences pg_views pg_matviews",
    "schema_name": "schemata",
    "sequence_schema": "sequences",
    "table_schema": "tables views columns key_column_usage constraint_column_usage",
    "constraint_schema": "table_constraints check_constraints referential_constraints",
}

# Queries on the rows that describe built-in objects, each with the least number of rows.
BUILTINS = [
    (
        """SELECT oid, typname, typnamespace, typlen, typbyval, typtype, typcategory, typispreferred, typdelim, typelem, typarray,
        typinput::text, typoutput::text, typreceive::text, typsend::text, typalign, typstorage, typtypmod, typcollation
        FROM pg_type WHERE typnamespace = 11 AND typtype <> 'c' AND typname NOT LIKE '\\_pg\\_%'""",
        90,
    ),
    (
        """SELECT proname, prokind, proretset, prorettype, proargtypes::text FROM pg_proc
        WHERE proname IN ('lower', 'array_in', 'enum_in', 'int4send', 'numeric_recv', 'now', 'sum', 'rank', 'json_each')
        AND prorettype <> 2249""",
        12,
    ),
    ("SELECT oprname, oprkind, oprleft, oprright, oprresult FROM pg_operator WHERE oprright IN (23, 1700) AND oprname IN ('=', '-')", 10),
    ("SELECT castsource, casttarget, castcontext FROM pg_cast WHERE castsource IN (20, 23, 1082, 1700, 3802)", 30),
    ("SELECT oid, amname, amtype FROM pg_am WHERE oid < 10000", 7),
    (# GIN's classes for scalars belong to an extension.
    """SELECT opcmethod, opcname, opcintype, opcdefault FROM pg_opclass WHERE opcname ~ '^(int4|text|jsonb|array|range)_(p.*)?ops'
        AND NOT (opcmethod = 2742 AND opcname IN ('int4_ops', 'text_ops'))""", 15),
    ("SELECT oid, collname, collprovider, collencoding, collcollate, collctype FROM pg_collation WHERE oid < 10000", 3),
    ("SELECT rngtypid, rngsubtype, opcname FROM pg_range JOIN pg_opclass c ON c.oid = rngsubopc", 6),
    (
        """SELECT word, catcode, catdesc FROM pg_get_keywords()
        WHERE word < 'error' AND word NOT IN ('absent', 'conditional', 'empty', 'enforced')""",
        120,
    ),
]

OID, NAME = 26, 19
SEARCHED_IN_FULL = {"objid", "refobjid", "conindid", "confrelid", "inhparent", "typname", "typelem", "typarray", "objoid"}
MORE_OBJECTS = """
CREATE EXTENSION citext; CREATE TYPE mood AS ENUM ('ok'); CREATE DOMAIN positive AS int CHECK (VALUE > 0); CREATE TYPE pair AS (m mood);
CREATE TABLE events (k positive PRIMARY KEY, who citext, p pair[], m mood DEFAULT 'ok') PARTITION BY LIST (k);
CREATE TABLE events_1 PARTITION OF events DEFAULT; CREATE TABLE nothing (id int PRIMARY KEY);
CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
CREATE TRIGGER touch BEFORE UPDATE ON orders FOR EACH ROW EXECUTE FUNCTION touch();
CREATE POLICY own ON orders USING (customer IN (SELECT id FROM customers));
COMMENT ON CONSTRAINT orders_pkey ON orders IS 'Key'; COMMENT ON INDEX recent IS 'Recent'; COMMENT ON TYPE mood IS 'Mood';
"""
COLUMNS = "SELECT attrelid::regclass::text, attname, atttypid::regtype::text FROM pg_attribute WHERE attrelid > 16383 ORDER BY 1, 2"
CHANGES = [
    "ALTER TABLE customers RENAME TO x; ALTER TABLE orders RENAME TO customers; ALTER TABLE x RENAME TO orders",
    "CREATE SCHEMA x; ALTER SCHEMA sales RENAME TO y; ALTER SCHEMA x RENAME TO sales",
    "ALTER TYPE mood RENAME TO feeling; ALTER TYPE pair ADD ATTRIBUTE n int; ANALYZE",
    "ALTER TABLE events ADD flag boolean DEFAULT true; DROP EXTENSION citext CASCADE",
    # More records than one entry of the log holds.
    "".join(f"CREATE SCHEMA s{number};" for number in range(1100)) + "DROP TABLE events",
    "".join(f"DROP SCHEMA s{number};" for number in range(1100)),
]


def view_queries(server: Endpoint) -> str:
    """Leaves out the check constraints that PostgreSQL derives from NOT NULL."""
    script = "SET search_path = public, information_schema;\n"
    with server.connect() as connection:
        connection.execute(script)
        for schema, views in VIEWS.items():
            for view in views.split():
                description = connection.execute(f"SELECT * FROM {view}").description or []
                columns = ", ".join(column.name for column in description)
                declared = "AND constraint_name NOT LIKE '%not_null'" if "constraint_name" in columns else ""
                script += f"SELECT {columns} FROM {view} WHERE {schema} IN ('public', 'sales') {declared} ORDER BY {columns};\n"
    return script


def compare_builtins(ours: Endpoint, reference: Endpoint) -> None:
    """Every built-in row of ours must be one of PostgreSQL's."""
    with ours.connect() as mine, reference.connect() as theirs:
        for query, rows_min in BUILTINS:
            rows = set(mine.execute(query))
            assert len(rows) >= rows_min, (query, len(rows))
            assert not (extra := rows - set(theirs.execute(query))), (query, sorted(extra))


def check_searches(connection: Connection) -> None:
    """A lookup by OID or name must return the rows that a full scan has for that value."""
    rng = random.Random(1)
    tables = "SELECT oid::regclass::text FROM pg_class WHERE oid < 16384 AND relname !~ 'activity|locks'"
    for (table,) in connection.execute(tables).fetchall():
        cursor = connection.execute(f"SELECT * FROM {table}")
        keys = [column.name for column in cursor.description or [] if column.type_code in (OID, NAME)]
        rows = connection.execute(f"SELECT {', '.join(keys)} FROM {table}").fetchall() if keys else []
        for position, key in enumerate(keys):
            counts = collections.Counter(row[position] for row in rows if row[position] is not None)
            # The users' objects come last.
            values = list(counts)[-40:] if key in SEARCHED_IN_FULL else rng.sample(list(counts), min(len(counts), 2))
            for value in values:
                found = connection.execute(f"SELECT count(*) FROM {table} WHERE {key} = %s", [str(value)]).fetchall()
                assert found == [(counts[value],)], (table, key, value, found, counts[value])


def check_reloading(server: SqlServer) -> None:
    """A catalog that has followed changes, forward or back to an old snapshot, must equal one that is loaded whole."""

    def dump() -> list[str]:
        return [line for line in server.tool("pg_dump", "--schema-only", "shop").splitlines() if not line.startswith("\\")]

    with server.connect(dbname="shop") as old, server.connect(dbname="shop") as new:
        before = new.execute(COLUMNS).fetchall()
        old.execute("SELECT 1")
        for change in CHANGES:
            new.execute("COMMENT ON VIEW adults IS NULL")
            expected = new.execute(COLUMNS).fetchall()
            # This takes a snapshot, but does not load its catalog.
            old.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT * FROM nothing WHERE id = 1")
            new.execute(change)
            new.execute("SELECT 1")
            assert old.execute(COLUMNS).fetchall() == expected, change
            old.execute("COMMIT")
        assert new.execute(COLUMNS).fetchall() != before
    # A session on an idle database must not load the whole catalog again.
    visits = [int(server.tool("psql", "-Atc", "SELECT pg_stat_get_catalog_visits()", "shop")) for _ in range(3)]
    assert visits[2] - visits[1] < 10, visits
    followed = dump()
    server.restart()
    server.wait_ready("shop").close()
    assert dump() == followed


def psql(server: Endpoint, script: str) -> list[str]:
    return server.tool("psql", "--no-psqlrc", "--echo-all", "--set=ON_ERROR_STOP=1", "shop", stdin=script).splitlines()


def catalogs_match_postgres() -> None:
    with SqlServer() as ours, Postgres() as postgres:
        postgres.tool("createuser", "--superuser", ours.user)
        reference = Endpoint(postgres.port, ours.user)
        for server in (ours, reference):
            server.tool("createdb", "shop")
        compare_builtins(ours, reference)
        psql(reference, "ALTER SCHEMA public OWNER TO CURRENT_USER")
        script = SCHEMA + COMMANDS + view_queries(ours)
        expected, actual = psql(reference, script), psql(ours, script)
        assert actual == expected, "\n".join(difflib.unified_diff(expected, actual, "PostgreSQL", "ours", lineterm=""))

        output = "\n".join(psql(ours, "\\l\n\\du\nANALYZE;\n\\dt+"))
        for text in (" postgres ", " shop ", "Superuser", "0 bytes | People"):
            assert text in output, (text, output)

        with ours.connect(dbname="shop") as connection:
            connection.execute(MORE_OBJECTS)
            check_searches(connection)
        check_reloading(ours)
    print(f"{len(expected)} lines of psql output match PostgreSQL's")


if __name__ == "__main__":
    run_functions([catalogs_match_postgres])

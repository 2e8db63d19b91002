"""What PostgREST asks when it starts and serves a request, compared with PostgreSQL.

No registry has the program, so these are our own queries over the same catalogs, functions and settings.
"""

from judge.sql import Postgres, SqlServer
from sql.tables import observe

SETUP = """
CREATE SCHEMA api; CREATE ROLE visitor; CREATE ROLE gate; GRANT visitor TO gate;
ALTER ROLE visitor SET statement_timeout = '3s'; ALTER ROLE visitor SET session_replication_role = origin;
ALTER ROLE gate SET pgrst.db_max_rows = 10;
CREATE DOMAIN api.code AS varchar(8); CREATE TYPE api.mood AS ENUM ('sad', 'glad');
CREATE TABLE api.author (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, code api.code UNIQUE, mood api.mood DEFAULT 'glad');
CREATE TABLE api.book (id serial PRIMARY KEY, author int REFERENCES api.author, title text NOT NULL);
CREATE VIEW api.titles AS SELECT title, author AS writer FROM api.book;
CREATE FUNCTION api.find(word text, most int DEFAULT 5) RETURNS SETOF api.book LANGUAGE sql STABLE SET statement_timeout = '1s'
    AS 'SELECT * FROM api.book WHERE title LIKE word LIMIT most';
COMMENT ON COLUMN api.book.title IS 'As printed';
GRANT USAGE ON SCHEMA api TO visitor; GRANT SELECT ON ALL TABLES IN SCHEMA api TO visitor;
INSERT INTO api.author (code) VALUES ('ann'); INSERT INTO api.book (author, title) VALUES (1, 'Wheels')"""
IN_API = "= ANY ('{api}'::regnamespace[])"
STARTUP = [
    "SELECT current_setting('server_version_num')::int / 10000",
    """SELECT unnest(setconfig) FROM pg_db_role_setting
       WHERE setrole = quote_ident('gate')::regrole::oid
       AND setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_catalog))""",
    """SELECT rolname, name, context, has_parameter_privilege(member, name, 'set')
       FROM pg_auth_members JOIN pg_roles ON oid = roleid, unnest(rolconfig) item JOIN pg_settings ON name = split_part(item, '=', 1)
       WHERE member = 'gate'::regrole""",
    f"""SELECT relname, relkind, pg_relation_is_updatable(oid::regclass, true) & 28, relispartition FROM pg_class
        WHERE relnamespace {IN_API} AND relkind IN ('r', 'v')""",
    f"""SELECT attrelid::regclass::text, attname, col_description(attrelid, attnum), attidentity, pg_get_expr(adbin, adrelid),
            information_schema._pg_char_max_length(information_schema._pg_truetypid(a.*, t.*), information_schema._pg_truetypmod(a.*, t.*)),
            (SELECT array_agg(enumlabel ORDER BY enumsortorder) FROM pg_enum WHERE enumtypid = t.oid)
        FROM pg_attribute a JOIN pg_type t ON t.oid = atttypid JOIN pg_class c ON c.oid = attrelid
        LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum) WHERE relnamespace {IN_API} AND relkind = 'r' AND attnum > 0""",
    """WITH RECURSIVE base (own, next) AS (SELECT oid, typbasetype FROM pg_type WHERE typname = 'code'
           UNION SELECT oid, typbasetype FROM base JOIN pg_type ON oid = next) SELECT own::regtype::text FROM base WHERE next = 0""",
    f"""SELECT conname, confrelid::regclass::text, array_agg((own, other) ORDER BY place)
        FROM pg_constraint, unnest(conkey, confkey) WITH ORDINALITY pair (own, other, place)
        WHERE contype = 'f' AND conparentid = 0 AND connamespace {IN_API} GROUP BY 1, 2""",
    r"""SELECT ev_class::regclass::text, found[1]::oid::regclass::text, found[2]
        FROM pg_rewrite, regexp_matches(ev_action::text, ':resorigtbl (\d+) :resorigcol (\d+)', 'g') found
        WHERE ev_class = 'api.titles'::regclass""",
    f"""SELECT proname, proargnames, pronargdefaults, proretset, provolatile, provariadic, prorettype::regtype::text, proconfig,
            parse_ident(prorettype::regtype::text), has_function_privilege('visitor', oid, 'execute')
        FROM pg_proc WHERE pronamespace {IN_API} AND prokind = 'f' AND prorettype <> 'trigger'::regtype""",
    "SELECT count(*) FROM pg_cast JOIN pg_type ON pg_type.oid = castsource WHERE castmethod = 'f' AND typname = 'code'",
    "SELECT name FROM pg_timezone_names WHERE name = 'Europe/Paris'",
    'LISTEN "pgrst"',
]
REQUEST = [
    "BEGIN ISOLATION LEVEL READ COMMITTED READ ONLY",
    """SELECT set_config('search_path', '"api", "public"', true), set_config('role', 'visitor', true),
           set_config('request.jwt.claims', '{"role": "visitor"}', true)""",
    """WITH source AS (SELECT title, row_to_json(writer.*)::jsonb AS author FROM api.find('W%') book
           LEFT JOIN LATERAL (SELECT code FROM author WHERE author.id = book.author) writer ON true)
       SELECT count(page), coalesce(json_agg(page), '[]'), nullif(current_setting('response.status', true), '') FROM (TABLE source) page""",
    "COMMIT",
]


def main() -> None:
    with SqlServer() as server, Postgres() as postgres, server.connect() as ours, postgres.connect() as reference:
        for connection in (ours, reference):
            connection.execute(SETUP)
        for sql in STARTUP + REQUEST:
            actual, expected = observe(ours, sql), observe(reference, sql)
            assert not expected[1], f"{sql}\n{expected[1]}"
            assert actual == expected, f"{sql}\n  ours:       {actual}\n  PostgreSQL: {expected}"
    print(f"{len(STARTUP + REQUEST)} statements agree")


if __name__ == "__main__":
    main()

"""Every describe command that psql's help lists runs, with each modifier, and the maintenance programs of PostgreSQL work."""

import difflib
import re

from judge.sql import Endpoint, Postgres, SqlServer

SCHEMA = """
CREATE ROLE staff; ALTER ROLE staff SET work_mem = '8MB'; CREATE EXTENSION citext; CREATE SCHEMA shop;
CREATE TYPE shop.mood AS ENUM ('ok'); CREATE DOMAIN shop.positive AS int NOT NULL CHECK (VALUE > 0); CREATE TYPE shop.pair AS (a int);
CREATE TABLE shop.item (id serial PRIMARY KEY, price shop.positive, CHECK (id < 9) NO INHERIT, name text CHECK (name <> ''));
CREATE UNLOGGED TABLE shop.book (pages int) INHERITS (shop.item); CREATE VIEW shop.names AS SELECT name FROM shop.item;
CREATE TABLE shop.log (day date) PARTITION BY RANGE (day); CREATE TABLE shop.rest PARTITION OF shop.log DEFAULT;
CREATE FUNCTION shop.add(a int, b int) RETURNS int LANGUAGE sql AS 'SELECT a + b';
CREATE AGGREGATE shop.total(int) (sfunc = shop.add, stype = int); CREATE POLICY own ON shop.item TO staff USING (id > 0);
GRANT SELECT (name), UPDATE ON shop.item TO staff WITH GRANT OPTION; REVOKE USAGE ON TYPE shop.mood FROM PUBLIC;
ALTER DEFAULT PRIVILEGES IN SCHEMA shop GRANT SELECT ON TABLES TO staff; COMMENT ON CONSTRAINT item_pkey ON shop.item IS 'Key';
"""
# Their output is the same on both servers.
COMPARED = [
    *(rf"\{name} shop.*" for name in ["d", "da", "dD+", "df", "di", "dp", "dP", "ds", "dt", "dT+", "dv", "dd"]),
    *(
        rf"\{command}"
        for command in ["d+ shop.item", "d+ shop.book", "ddp", "dn+ shop", "drds", "du staff", "sf shop.add", "sv shop.names"]
    ),
]


def commands(server: Endpoint) -> list[str]:
    section = server.tool("psql", "-X", "-c", r"\?").partition("Informational")[2].partition("\n\n")[0]
    found = []
    for name, letters, modifiers in re.findall(r"(?m)^  \\((?:d|l|z)\w*)(?:\[([a-z]+)\])?(?:\[(S?\+?)\])?", section):
        for variant in ["", *letters]:
            found += [rf"\{name}{variant}{modifiers}", rf"\{name}{variant}{modifiers.replace('S', '')} shop*"]
    assert len(found) > 100, found
    return found


def main() -> None:
    with SqlServer() as ours, Postgres() as reference:
        with ours.engine.client() as engine:
            engine.call("ACL", "SETUSER", reference.user, "on", "nopass", "role=admin")
        ours.user, ours.password = reference.user, "any"
        outputs = []
        for server in (reference, ours):
            server.tool("psql", "-X", "-v", "ON_ERROR_STOP=1", stdin=SCHEMA)
            outputs.append(server.tool("psql", "-X", "-v", "ON_ERROR_STOP=1", stdin="\n".join(COMPARED)).splitlines())
        errors = []
        described = list(commands(reference))
        for command in described:
            try:
                ours.tool("psql", "-X", "-c", command)
            except AssertionError as error:
                # A command also fails if its pattern matches nothing.
                errors += [str(error)] if "ERROR" in str(error) else []
        assert not errors, "\n".join(errors)
        assert outputs[0] == outputs[1], "\n".join(difflib.unified_diff(outputs[0], outputs[1], "PostgreSQL", "ours", lineterm=""))
        for program, *arguments in [("vacuumdb", "--analyze", "--jobs=2"), ("reindexdb", "--schema=shop"), ("pg_dumpall",)]:
            ours.tool(program, *arguments)
    print(f"{len(described)} commands run, and {len(COMPARED)} print what they do for PostgreSQL")


if __name__ == "__main__":
    main()

"""Privileges on the functions and types of extensions survive a dump, between us and PostgreSQL in both directions."""

import os

from judge.sql import Endpoint, Postgres, SqlServer, outcome

EXTENSIONS = "btree_gin btree_gist citext fuzzystrmatch hstore ltree pg_stat_statements pg_trgm pgcrypto tsm_system_rows unaccent uuid-ossp"
MEMBERS = """SELECT 'FUNCTION ' || oid::regprocedure FROM pg_proc JOIN pg_depend ON objid = oid AND classid = 1255 AND deptype = 'e'
    WHERE pronamespace = 'added'::regnamespace
    UNION ALL SELECT 'TYPE ' || oid::regtype FROM pg_type JOIN pg_depend ON objid = oid AND classid = 1247 AND deptype = 'e'
    WHERE typnamespace = 'added'::regnamespace AND typelem = 0 AND typrelid = 0"""
GRANTS = """ALTER SCHEMA public OWNER TO CURRENT_USER; GRANT USAGE ON SCHEMA added TO PUBLIC;
    REVOKE ALL ON ALL FUNCTIONS IN SCHEMA added FROM PUBLIC; GRANT ALL ON ALL FUNCTIONS IN SCHEMA added TO pg_monitor;
    REVOKE ALL ON FUNCTION added.digest(text, text) FROM pg_monitor; GRANT ALL ON FUNCTION added.uuid_nil() TO PUBLIC;
    REVOKE ALL ON TYPE added.hstore FROM PUBLIC; GRANT ALL ON TYPE added.hstore TO pg_monitor WITH GRANT OPTION"""
PROBES = [
    "SELECT added.digest('a', 'md5')",
    "SELECT added.digest('a'::bytea, 'md5')",
    "SELECT added.uuid_nil()",
    "SELECT added.similarity('a', 'b')",
    "SELECT added.akeys('a=>1')",
    "SELECT has_type_privilege('added.hstore', 'USAGE'), has_type_privilege('added.hstore', 'USAGE WITH GRANT OPTION')",
    "SELECT has_function_privilege('added.nlevel(added.ltree)', 'EXECUTE')",
]


def install(endpoint: Endpoint, extensions: list[str]) -> None:
    with endpoint.connect() as session:
        session.execute("CREATE SCHEMA added;" + "".join(f'CREATE EXTENSION "{name}" SCHEMA added;' for name in extensions))


def members(endpoint: Endpoint) -> list[str]:
    with endpoint.connect() as session:
        return [member for (member,) in session.execute(MEMBERS)]


def assert_each_accepts_the_members_of_the_other(ours: Endpoint, reference: Endpoint) -> None:
    """The extensions must be in the schema `added`."""
    for source, target in [(ours, reference), (reference, ours)]:
        listed = members(source)
        assert len(listed) > 10, listed
        with target.connect() as session:
            outcomes = {member: outcome(session, f"GRANT ALL ON {member} TO PUBLIC") for member in listed}
        refused = [member for member, result in outcomes.items() if result != "GRANT"]
        assert not refused, "\n".join([f"{type(target).__name__} lacks:", *refused])
        print(f"{type(target).__name__} accepts the {len(listed)} members of {type(source).__name__}")


def effects(endpoint: Endpoint, database: str) -> list[object]:
    with endpoint.wait_ready(database) as session:
        results = []
        for role in ("pg_monitor", "pg_signal_backend"):
            session.execute(f"SET ROLE {role}")
            results += [outcome(session, probe) for probe in PROBES]
        return results


def main() -> None:
    with SqlServer() as ours, Postgres() as reference:
        with ours.engine.client() as engine:
            engine.call("ACL", "SETUSER", reference.user, "on", "nopass", "role=admin")
        ours.user, ours.password = reference.user, "any"
        os.environ["PGPASSWORD"] = ours.password
        for endpoint in (ours, reference):
            install(endpoint, EXTENSIONS.split())
            endpoint.tool("psql", "-v", "ON_ERROR_STOP=1", "-c", GRANTS)
        expected = effects(reference, "postgres")
        assert effects(ours, "postgres") == expected, (effects(ours, "postgres"), expected)
        for number, (source, target) in enumerate([(ours, ours), (ours, reference), (reference, ours)]):
            target.tool("psql", "-c", f"CREATE DATABASE copy{number}")
            target.tool("psql", "-v", "ON_ERROR_STOP=1", f"copy{number}", stdin=source.tool("pg_dump", "postgres"))
            assert effects(target, f"copy{number}") == expected, (number, effects(target, f"copy{number}"), expected)
        assert_each_accepts_the_members_of_the_other(ours, reference)
        with ours.connect() as session:
            assert outcome(session, "GRANT ALL ON FUNCTION added.misspelled(text) TO PUBLIC") == "42883"


if __name__ == "__main__":
    main()

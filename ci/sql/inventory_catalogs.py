"""Checks the system catalogs, settings and statements that PostgreSQL 15's manual documents against that server.

Each must agree, or be refused in the sections [catalogs], [settings] and [statements] of inventory/refused.txt. A refusal that
is no longer needed fails the test.
"""

import fnmatch
import html
import re
from pathlib import Path

from judge.sql import Connection, Postgres, SqlServer, outcome

MANUAL = Path("/usr/share/doc/postgresql-doc-15/html")
LISTS = Path(__file__).resolve().parent / "inventory"
# Types that do not exist here, with those that the catalogs have instead.
SUBSTITUTES = {"xid": "int8", "_aclitem": "_text", "pg_node_tree": "text", "pg_lsn": "text", "anyarray": "_text"}
RELATIONS = """SELECT relnamespace::regnamespace::text, relname FROM pg_class
    WHERE relnamespace::regnamespace::text IN ('pg_catalog', 'information_schema') AND relkind IN ('r', 'v') ORDER BY 2"""
SETTINGS = "SELECT name, category, vartype, unit, context FROM pg_settings"


def pages(*patterns: str) -> list[str]:
    found = [path.read_text() for pattern in patterns for path in sorted(MANUAL.glob(pattern))]
    assert found, f"{MANUAL} lacks {patterns}; install postgresql-doc-15"
    return found


def refusals(section: str) -> list[str]:
    text = re.split(r"(?m)^\[", (LISTS / "refused.txt").read_text().partition(f"[{section}]\n")[2])[0]
    entries = [line for line in re.sub(r"\n +", " ", text).splitlines() if line and not line.startswith("#")]
    assert all(entry.partition(": ")[2] for entry in entries), "every refusal needs a reason"
    return [pattern for entry in entries for pattern in entry.partition(": ")[0].split()]


def report(section: str, items: dict[str, str], groups: dict[str, str]) -> list[str]:
    """`items` has each difference, or an empty string. A refusal may also match an item's group. Returns the faults."""
    patterns = refusals(section)
    unused = set(patterns)
    faults = []
    refused = 0
    for name, difference in items.items():
        matching = {pattern for pattern in patterns if any(fnmatch.fnmatchcase(own, pattern) for own in (name, groups.get(name, name)))}
        if difference and matching:
            unused -= matching
            refused += 1
        elif difference:
            faults.append(f"{name}: {difference}")
    agreeing = {name for name, difference in items.items() if not difference}
    print(f"{len(items)} {section}: {len(agreeing)} agree, {refused} are refused")
    return faults + [f"the refusal {pattern} matches nothing that differs" for pattern in unused]


def columns(connection: Connection, relation: str, type_names: dict[int, str]) -> dict[str, str] | str:
    """Reads every row, so that a catalog that cannot be computed is noticed too."""
    result = connection.pgconn.exec_(f"SELECT * FROM {relation}".encode())
    if result.error_message:
        return result.get_error_message()
    types = [type_names[result.ftype(column)] for column in range(result.nfields)]
    return {(result.fname(column) or b"").decode(): SUBSTITUTES.get(name, name) for column, name in enumerate(types)}


def check_catalogs(ours: Connection, reference: Connection) -> list[str]:
    documented = set(
        re.findall(r'class="(?:structname|literal)">(\w+)<', "".join(pages("catalog*", "view*", "infoschema*", "monitoring*")))
    )
    type_names: dict[int, str] = dict(reference.execute("SELECT oid, typname FROM pg_type").fetchall())
    items = {}
    for schema, name in reference.execute(RELATIONS).fetchall():
        if name in documented:
            actual, expected = (columns(connection, f"{schema}.{name}", type_names) for connection in (ours, reference))
            assert isinstance(expected, dict), expected
            lacking = actual if isinstance(actual, str) else sorted(expected.items() - actual.items())
            items[name] = str(lacking or "")
    return report("catalogs", items, {})


def check_settings(ours: Connection, reference: Connection) -> list[str]:
    documented = {name.lower().replace("-", "_") for name in re.findall(r'id="GUC-([\w-]+)"', "".join(pages("runtime-config-*")))}
    own = {name: rest for name, _, *rest in ours.execute(SETTINGS).fetchall()}
    items, groups = {}, {}
    for name, category, vartype, unit, context in reference.execute(SETTINGS).fetchall():
        if name.lower() not in documented:
            continue
        groups[name] = "category=" + category.replace(" ", "")
        items[name] = "absent" if name not in own else ""
        if name in own and (vartype, unit) != tuple(own[name][:2]):
            items[name] = f"{own[name][:2]} instead of {vartype}, {unit}"
        elif name in own and context in ("user", "superuser"):
            [(value,)] = ours.execute(f"SHOW {name}").fetchall()
            result = outcome(ours, "SELECT set_config(%s, %s, true)", [name, value])
            items[name] = "" if result == [(value,)] or name.startswith("transaction_") else f"setting it gives {result}"
    return report("settings", items, groups)


def run(connection: Connection, sql: str) -> object:
    if sql.startswith("COPY"):
        with connection.cursor().copy(sql) as copy:
            return list(copy.rows())
    return outcome(connection, sql)


def check_statements(ours: Connection, reference: Connection) -> list[str]:
    """Runs inventory/statements.sql, in which each line starts with the title of a page of the manual."""
    titles = {html.unescape(title) for page in pages("sql-*") for title in re.findall(r'class="refentrytitle">([A-Z ]+)</span></h2>', page)}
    items = dict.fromkeys((title.replace(" ", "_") for title in titles), "no example")
    for line in (LISTS / "statements.sql").read_text().splitlines():
        if line.startswith("--"):
            continue
        name, _, sql = line.partition(": ")
        assert name.partition("/")[0] in items, f"the manual has no page for {name}"
        actual, expected = (run(connection, sql) for connection in (ours, reference))
        assert not (isinstance(expected, str) and re.fullmatch(r"\d\w{4}", expected)), f"PostgreSQL fails with {expected}: {sql}"
        items[name] = "" if actual == expected else f"{actual} instead of {expected}"
    return report("statements", items, {})


def main() -> None:
    with SqlServer() as server, Postgres() as postgres, server.connect() as ours, postgres.connect() as reference:
        # The statements come first, so that the catalogs have objects of every kind.
        faults = check_statements(ours, reference) + check_catalogs(ours, reference) + check_settings(ours, reference)
    assert not faults, "\n" + "\n".join(faults)


if __name__ == "__main__":
    main()

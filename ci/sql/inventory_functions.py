"""Calls PostgreSQL's documented functions and operators, and all its casts, on both servers.

The reference manual gives the names and the examples, and a running PostgreSQL gives the signatures of each name. An item must agree,
or be refused in inventory/refused.txt. A refusal that is no longer needed fails the test.
"""

import argparse
import html
import re
from collections.abc import Iterator
from dataclasses import dataclass
from fnmatch import fnmatchcase
from pathlib import Path

from judge.sql import Connection, Postgres, SqlServer
from sql._inventory_samples import POLYMORPHIC, SAMPLES, SETUP, SPECIAL_SAMPLES
from sql.scalars import Answer, answer, select

MANUAL = Path("/usr/share/doc/postgresql-doc-15/html")
LISTS = Path(__file__).with_name("inventory")
# The extensions that are compared, and their pages of the manual.
EXTENSIONS = {"hstore": "hstore", "ltree": "ltree", "pg_trgm": "pgtrgm", "unaccent": "unaccent", "uuid-ossp": "uuid-ossp"}
# The results of these pages' functions describe one server, so only their types are compared.
SERVER_PAGES = {"functions-admin", "functions-info"}
# Neither are the results of these the same twice.
UNREPEATABLE = re.compile(
    r"\b(now|\w+_timestamp\(\)|current_(time|timestamp)|localtime(stamp)?|timeofday|\w*random\w*|uuid_generate_v[14]\w*)(?!\w)"
)
CALLS_PER_SIGNATURE = 3

FUNCTIONS = """
    SELECT proname, prokind, coalesce(aggnumdirectargs, 0), coalesce(aggkind, 'n') <> 'n', provariadic::regtype::text, pronargdefaults,
           proargtypes::regtype[]::text[], prorettype::regtype::text
    FROM pg_proc LEFT JOIN pg_aggregate ON aggfnoid = oid WHERE proname = ANY(%s) ORDER BY 1, 7"""
OPERATORS = """
    SELECT oprname, array_remove(ARRAY[oprleft, oprright], 0::oid)::regtype[]::text[]
    FROM pg_operator WHERE oprname = ANY(%s) ORDER BY 1, 2"""
CASTS = "SELECT castsource::regtype::text, casttarget::regtype::text FROM pg_cast WHERE castsource <> casttarget ORDER BY 1, 2"


@dataclass
class Item:
    label: str
    # The names of its functions and types, which refusals match.
    words: set[str]
    expressions: list[str]
    compares_values: bool = True


@dataclass
class Manual:
    # The page of each function.
    functions: dict[str, str]
    operators: set[str]
    examples: list[tuple[str, str]]


def read_manual() -> Manual:
    def plain(markup: str) -> str:
        return " ".join(html.unescape(re.sub(r"<[^>]+>", "", markup)).replace("\u200b", "").split())

    manual = Manual({}, set(), [])
    for path in [*sorted(MANUAL.glob("functions-*.html")), *(MANUAL / f"{page}.html" for page in EXTENSIONS.values())]:
        text = path.read_text()
        # Some pages describe their functions in prose, with a synopsis.
        for synopsis in re.findall(r'<pre class="synopsis">(.*?)</pre>', text, re.S):
            manual.functions.update((name, path.stem) for name in re.findall(r"(\w+)\s*\(", plain(synopsis)))
        if path.stem == "functions-matching":
            manual.functions.update((name, path.stem) for name in re.findall(r'<code class="function">(\w+)</code>', text))
        for entry in re.findall(r'<td class="func_table_entry">(.*?)</td>', text, re.S):
            for signature in re.findall(r'<p class="func_signature">(.*?)</p>', entry, re.S):
                for name in re.findall(r'<code class="function">(\w+)</code>', signature):
                    manual.functions.setdefault(name.lower(), path.stem)
                manual.operators.update(map(plain, re.findall(r'<code class="literal">([^<]+)</code>', signature)))
            examples = re.findall(r'<p>\s*<code class="literal">([^<]+)</code>\s*→', entry)
            manual.examples += [(path.stem, plain(example)) for example in examples]
    manual.operators |= {"~~", "~~*", "!~~", "!~~*"}
    return manual


def argument_lists(types: list[str], samples: dict[str, list[str]] = SAMPLES) -> list[list[str]]:
    """Sample arguments. Neighbors get different values, except in the last list. A type without samples gets NULL."""
    pools = [samples.get(POLYMORPHIC.get(name, name), [f"NULL::{name}"]) for name in types]
    steps = [1] * (CALLS_PER_SIGNATURE - 1) + [0]
    return [[pool[(call + step * position) % len(pool)] for position, pool in enumerate(pools)] for call, step in enumerate(steps)]


def type_words(types: list[str]) -> set[str]:
    return {name.removesuffix("[]") for name in types}


def functions(reference: Connection, manual: Manual) -> Iterator[Item]:
    rows = reference.execute(FUNCTIONS, [list(manual.functions)])
    for name, kind, direct, is_ordered_set, variadic, defaults, types, result in rows:
        passed = types if variadic == "-" else [*types[:-1], variadic, variadic]
        calls = []
        for arguments in argument_lists(passed, SAMPLES | SPECIAL_SAMPLES.get(name, {})):
            if is_ordered_set:
                # A hypothetical row has as many values as there are sort keys.
                given, keys = (arguments[:direct], arguments[direct:]) if variadic == "-" else (arguments[:1], arguments[1:])
                calls.append(f'"{name}"({", ".join(given)}) WITHIN GROUP (ORDER BY {", ".join(keys)}) FROM generate_series(1, 3)')
            elif kind in "aw":
                window = " OVER ()" if kind == "w" else ""
                star = "*" if kind == "a" else ""
                calls.append(f'"{name}"({", ".join(arguments) or star}){window} FROM generate_series(1, 3)')
            else:
                calls += [f'"{name}"({", ".join(arguments[: len(arguments) - omitted])})' for omitted in range(defaults + 1)]
        compares_values = manual.functions[name] not in SERVER_PAGES and not UNREPEATABLE.match(f"{name}()")
        # Only a trigger can call a trigger function.
        compares_values = compares_values and result != "trigger"
        words = {name, f"{name}({','.join(types)})"}
        yield Item(f"{name}({', '.join(types)})", words | type_words([*types, result]), calls, compares_values)


def operators(reference: Connection, manual: Manual) -> Iterator[Item]:
    for symbol, types in reference.execute(OPERATORS, [list(manual.operators)]):
        calls = [" ".join([*operands[:-1], symbol, operands[-1]]) for operands in argument_lists(types)]
        yield Item(" ".join(["operator", *types[:-1], symbol, types[-1]]), {types[0] + symbol} | type_words(types), calls)


def casts(reference: Connection) -> Iterator[Item]:
    for source, target in reference.execute(CASTS):
        calls = [f"CAST({value} AS {target})" for [value] in argument_lists([source])]
        # Objects have other OIDs here.
        compares_values = not (source.startswith("reg") or target.startswith("reg"))
        yield Item(f"cast {source} to {target}", type_words([source, target]), calls, compares_values)


def examples(reference: Connection, manual: Manual, refusals: list[str]) -> Iterator[Item]:
    for page, example in dict.fromkeys(manual.examples):
        expression = re.sub(r"(?i)^select ", "", example)
        names = set(re.findall(r"\w+", re.sub(r"'[^']*'", "", expression).lower()))
        # Some examples read tables that the manual does not define.
        if any(is_match(names, pattern) for pattern in refusals) or not isinstance(select(reference, expression), str):
            yield Item(f"example {example}", names, [expression], page not in SERVER_PAGES and not UNREPEATABLE.search(example))


def read_refusals() -> list[str]:
    """The patterns of the section `[functions]`. An entry is `PATTERN...: REASON`, and continues on indented lines."""
    section = re.split(r"(?m)^\[", (LISTS / "refused.txt").read_text().partition("[functions]\n")[2])[0]
    entries = [entry.partition(": ") for entry in re.sub(r"\n +", " ", section).splitlines() if entry and not entry.startswith("#")]
    assert all(reason for _, _, reason in entries), "each refusal needs a reason"
    return [pattern for patterns, _, _ in entries for pattern in patterns.split()]


def is_match(words: set[str], pattern: str) -> bool:
    return any(fnmatchcase(word, pattern) for word in words)


def difference(item: Item, ours: Connection, reference: Connection) -> str | None:
    def compared(connection: Connection, expression: str) -> object:
        answer = select(connection, expression) if item.compares_values else described(connection, expression)
        # The types of extensions have other OIDs on each server.
        return answer if isinstance(answer, str) else ([oid if oid < 10_000 else "extension" for oid in answer[0]], answer[1])

    for expression in item.expressions:
        actual, expected = compared(ours, expression), compared(reference, expression)
        # The samples may name no object, but a call must not find the function unimplemented.
        if not item.compares_values and select(ours, expression) in ("0A000", "XX000"):
            actual = select(ours, expression)
        if actual != expected:
            return f"SELECT {expression}\n    ours:       {actual!s:.200}\n    PostgreSQL: {expected!s:.200}"
    return None


def described(connection: Connection, expression: str) -> Answer:
    prepared = connection.pgconn.prepare(b"", f"SELECT {expression}".encode())
    return answer(prepared if prepared.error_message else connection.pgconn.describe_prepared(b""))


def is_unknown(item: Item, ours: Connection) -> bool:
    return isinstance(described(ours, item.expressions[0]), str)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true", help="has no effect: the whole test is quick")
    parser.parse_args()
    manual, refusals = read_manual(), read_refusals()
    assert len(manual.functions) > 500 and len(manual.examples) > 500, "the manual's markup has changed"
    differences: dict[str, str] = {}
    needed_refusals: set[str] = set()
    refused = 0
    with SqlServer() as server, Postgres() as postgres, server.connect() as ours, postgres.connect() as reference:
        for connection in (ours, reference):
            connection.execute("".join(f'CREATE EXTENSION "{name}";' for name in EXTENSIONS) + SETUP)
        items = [*functions(reference, manual), *operators(reference, manual), *casts(reference), *examples(reference, manual, refusals)]
        for item in items:
            if patterns := {pattern for pattern in refusals if is_match(item.words, pattern)}:
                refused += 1
                if not patterns <= needed_refusals and (is_unknown(item, ours) or difference(item, ours, reference)):
                    needed_refusals |= patterns
            elif found := difference(item, ours, reference):
                differences[item.label] = found
    for label, found in differences.items():
        print(f"{label}\n  {found}")
    print(f"{len(items)} items: {len(items) - refused - len(differences)} agree, {refused} are refused, {len(differences)} differ")
    assert not differences, "the items above differ from PostgreSQL"
    assert needed_refusals == set(refusals), f"these refusals match nothing that is refused: {set(refusals) - needed_refusals}"


if __name__ == "__main__":
    main()

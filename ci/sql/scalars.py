"""Compares generated scalar expressions with PostgreSQL: result types, text and binary values, and SQLSTATEs."""

import argparse
import random
import re
from collections.abc import Iterator

from psycopg.pq import DiagnosticField, Format
from psycopg.pq.abc import PGresult

from judge.sql import Connection, Postgres, SqlServer
from sql._scalar_cases import (
    CORNERS,
    POOLS,
    QUADRATIC,
    QUERY_TEMPLATES,
    SPELLINGS,
    STYLE_TEMPLATES,
    STYLES,
    TEMPLATES,
    UNSUPPORTED,
    VALID,
    literals,
)

Answer = str | tuple[list[int], list[list[bytes | None]]]


def answer(result: PGresult) -> Answer:
    """The SQLSTATE, or the column types and the undecoded rows."""
    if result.error_message:
        return (result.error_field(DiagnosticField.SQLSTATE) or result.error_message).decode()
    columns = range(result.nfields)
    rows = [[result.get_value(row, column) for column in columns] for row in range(result.ntuples)]
    return [result.ftype(column) for column in columns], rows


def select(connection: Connection, expression: str, result_format: Format = Format.TEXT) -> Answer:
    return answer(connection.pgconn.exec_params(f"SELECT {expression}".encode(), [], result_format=result_format))


def alternatives(template: str) -> Iterator[str]:
    if choice := re.search(r"\{(.*?)\}", template):
        for word in choice[1].split():
            yield from alternatives(template.replace(choice[0], word, 1))
    else:
        yield template


def generate(templates: list[str], samples: int, rng: random.Random) -> Iterator[str]:
    def value(pool: re.Match[str]) -> str:
        bound = 10 ** rng.randint(1, 18)
        if pool[1] == "decimal":
            return f"({rng.randint(-bound // 3, bound)}e-{rng.randint(0, 12)})"
        if pool[1] == "double":
            return f"'{rng.randint(-bound, bound)}e{rng.randint(-25, 15)}'::float8"
        return rng.choice(POOLS[pool[1]])

    for template in templates:
        for form in alternatives(template):
            count = samples * (1 + 4 * form.count("<any>"))
            yield from dict.fromkeys(re.sub(r"<([a-z][^ <>]*)>", value, form) for _ in range(count))


def regex(rng: random.Random, depth: int) -> str:
    """A pattern over few letters, so that a match can often be divided among its groups in several ways."""

    def atom() -> str:
        if rng.random() < 0.05:
            return rng.choice(["^", "$", r"\y", r"\m"])
        is_group = depth > 0 and rng.random() < 0.6
        body = f"({rng.choice(['', '', '?:'])}{regex(rng, depth - 1)})" if is_group else rng.choice(["a", "b", ".", "[aé]"])
        return body + rng.choice(["", "", "", "", "*", "+", "?", "*?", "+?", "??", "{2}", "{1,2}", "{1,1}?", "{0}"])

    return "|".join("".join(atom() for _ in range(rng.randint(1, 3))) for _ in range(rng.choice([1, 1, 2])))


def lookaround(rng: random.Random, depth: int) -> str:
    inner = lookaround(rng, depth - 1) if depth > 0 and rng.random() < 0.3 else regex(rng, 1)
    constraint = f"({rng.choice(['?=', '?!', '?<=', '?<!'])}{inner})"
    return rng.choice(["^{}", "a{}", "{}b", "^(a{}|b)+$", "^({}.)*$", ".{}é"]).format(constraint)


def irregular(rng: random.Random) -> str:
    """A pattern with groups, and with lookaround or a back reference."""
    middle = rng.choice([r"\1", r"\1+", r"\1*?", r"(b|\1)*", r"(\1|a){2}", "(?=a)", "(?<!b)", "((?!aa).)*"])
    return f"({regex(rng, 1)}){rng.choice(['', '(a*)', '.*?'])}{middle}{rng.choice(['', '$', '(a|ab)', '(.*)'])}"


def headline(rng: random.Random) -> str:
    words = "dog dogs cat runs the a an over quickly yesterday 12 -3 well-fed dog-like <b> &amp; http://a.org/x".split()
    text = "".join(rng.choice(words) + rng.choice([" ", " ", " ", ", ", " - "]) for _ in range(rng.choice([3, 12, 80])))
    query = rng.choice(["dog", "dog & cat", "dog | cat & run", "dog <-> cat", "dog & !cat", "do:* & dog & fed", "bird", "!dog"])
    least = rng.randint(1, 6)
    options = f"MinWords={least}, MaxWords={least + rng.randint(1, 8)}, ShortWord={rng.randint(0, 4)}"
    options += f", MaxFragments={rng.choice([0, 0, 1, 3])}"
    return f"ts_headline('english', '{text}', '{query}', '{rng.choice([options] * 6 + ['', 'HighlightAll=on'])}')"


def expressions(samples: int, rng: random.Random) -> Iterator[str]:
    for names, texts in SPELLINGS.items():
        for name in names.split():
            yield from literals(texts, f"::{name}")
    yield from CORNERS
    yield from generate(TEMPLATES, samples, rng)
    yield from generate(QUERY_TEMPLATES, max(1, samples // 10), rng)
    for _ in range(samples * 10):
        for pattern in (regex(rng, rng.randint(1, 2)), irregular(rng)):
            arguments = f"'{''.join(rng.choices('aaabbé ', k=rng.randint(0, 9)))}', '{pattern}'"
            yield rf"regexp_match({arguments}), regexp_replace({arguments}, '<\&:\1>', 'g')"
        yield headline(rng)
    for _ in range(samples * 20):
        yield f"'{''.join(rng.choices('aaabbé ', k=rng.randint(0, 5)))}' ~ '{lookaround(rng, 2)}'"
    yield from (f"'aB' ~* '{pattern}'" for pattern in ["a(?=b)", "(?=a", "(?=a))", "(?=a)*", "(?<!a)b"])


def check_binary_formats(ours: Connection, reference: Connection) -> None:
    for value in (value for name in VALID for value in POOLS[name]):
        expected = select(reference, value, Format.BINARY)
        assert not isinstance(expected, str), (value, expected)
        assert select(ours, value, Format.BINARY) == expected, value
        types, [row] = expected
        assert answer(ours.pgconn.exec_params(b"SELECT $1", row, types, [Format.BINARY])) == select(reference, value), value


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true")
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    rng = random.Random(options.seed)
    compared = errors = differences = 0
    with SqlServer() as server, Postgres() as postgres, server.connect() as ours, postgres.connect() as reference:
        samples = 8 if options.quick else 150
        passes = [(zone, "ISO, MDY", "postgres", expressions(samples, rng)) for zone in ("UTC", "America/New_York")]
        passes += [("America/New_York", *styles, generate(STYLE_TEMPLATES, samples, rng)) for styles in STYLES]
        for *settings, selected in passes:
            for connection in (ours, reference):
                connection.pgconn.exec_("SET TimeZone = '{}'; SET DateStyle = '{}'; SET IntervalStyle = {}".format(*settings).encode())
            for expression in selected:
                actual, expected = select(ours, expression), select(reference, expression)
                compared += 1
                errors += isinstance(expected, str)
                if actual != expected:
                    differences += 1
                    print(f"{settings}: SELECT {expression}\n  ours:       {actual!s:.300}\n  PostgreSQL: {expected!s:.300}")
        for connection in (ours, reference):
            connection.execute("RESET ALL")
        check_binary_formats(ours, reference)
        for expression in UNSUPPORTED:
            assert not isinstance(select(reference, expression), str), expression
            assert select(ours, expression) == "0A000", expression
        ours.execute("SET statement_timeout = 200")
        for expression in QUADRATIC:
            assert select(ours, expression) == "57014", expression
    print(f"{compared} expressions, of which {errors} are errors in PostgreSQL: {differences} differences")
    assert differences == 0
    assert errors < compared / 2, "most generated expressions should be valid"


if __name__ == "__main__":
    main()

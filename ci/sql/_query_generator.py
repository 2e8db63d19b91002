"""Seeded random queries over the tables of queries/setup.sql. Every result is deterministic up to row order."""

import random
from collections.abc import Callable

COLUMNS = {
    "int": ["id", "i", "j"],
    "numeric": ["n"],
    "float": ["f"],
    "text": ["t", "v"],
    "char": ["c"],
    "bool": ["b"],
    "date": ["d"],
}
LITERALS = {
    "int": ["0", "1", "2", "5", "null::int"],
    "numeric": ["0.50", "2.00", "-1.00"],
    "float": ["0.25::float8", "1::float8"],
    "text": ["'a'::text", "'ab'::text", "null::text"],
    "char": ["'a'::char(3)"],
    "bool": ["true", "false", "null::bool"],
    "date": ["date '2020-02-29'"],
}
SCHEMA = [(name, kind) for kind, names in COLUMNS.items() for name in names]
BOUNDS = [
    "unbounded preceding",
    "2 preceding",
    "1 preceding",
    "current row",
    "1 following",
    "3 following",
    "unbounded following",
]


class Generator:
    """`scope` is the list of visible aliases. Every relation has the same columns."""

    def __init__(self, seed: int) -> None:
        self.random, self.aliases = random.Random(seed), 0
        self.tables = ["a", "a", "b", "c", "c", "w"] * 5 + ["e"]

    def pick(self, *choices: str | Callable[[], str]) -> str:
        choice = self.random.choice(choices)
        return choice if isinstance(choice, str) else choice()

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def kind(self) -> str:
        return self.pick("int", "int", "int", *COLUMNS)

    def column(self, scope: list[str], kind: str) -> str:
        return f"{self.pick(*scope)}.{self.pick(*COLUMNS[kind])}"

    def direction(self) -> str:
        return self.pick("", " desc") + self.pick("", " nulls first", " nulls last")

    def order(self, width: int) -> str:
        return " order by " + ", ".join(
            f"{position + 1}{self.direction()}"
            for position in self.random.sample(range(width), width)
        )

    def value(self, scope: list[str], kind: str, depth: int) -> str:
        column, literal = self.column(scope, kind), self.pick(*LITERALS[kind])
        if self.chance(0.65):
            return column
        if kind == "bool":
            return f"({self.condition(scope, depth)})"
        if depth > 0 and self.chance(0.3):
            return self.subquery(
                scope, depth, lambda inner: self.aggregate(inner, kind)
            )
        return self.pick(
            literal,
            f"coalesce({column}, {literal})",
            f"({column} + 1)"
            if kind in ("int", "numeric", "date")
            else f"nullif({column}, {literal})",
            lambda: f"case when {self.condition(scope, 0)} then {column} end",
        )

    def equality(self, left: list[str], right: list[str]) -> str:
        kind = self.kind()
        other = self.pick("int", "numeric", "float") if kind == "numeric" else kind
        return f"{self.column(left, kind)} = {self.column(right, other)}"

    def subquery(
        self, scope: list[str], depth: int, output: Callable[[list[str]], str]
    ) -> str:
        source, inner = self.source(depth - 1, 1 + self.chance(0.2))
        link = self.pick("true", self.equality(scope, inner))
        return f"(select {output(inner)} from {source} where {link} and {self.pick('true', self.condition(scope + inner * 2, depth - 1))})"

    def condition(self, scope: list[str], depth: int) -> str:
        kind, operator, negation = (
            self.kind(),
            self.pick("=", "<>", "<", "<=", ">", ">="),
            self.pick("", "not "),
        )
        column = self.column(scope, kind)
        if depth > 0 and self.chance(0.5):
            test = self.pick(
                f"{negation}exists",
                f"{column} {negation}in",
                f"{column} {operator} {self.pick('any', 'all')}",
            )
            return f"{test} {self.subquery(scope, depth, lambda inner: self.value(inner, kind, 0))}"
        return self.pick(
            f"{column} {operator} {self.pick(*LITERALS[kind])}",
            f"{column} is {negation}null",
            f"{column} {negation}in ({self.pick(*LITERALS[kind])}, {self.pick(*LITERALS[kind])})",
            f"{column} is {negation}distinct from {self.column(scope, kind)}",
            lambda: f"{column} {operator} {self.value(scope, kind, depth)}",
            lambda: (
                f"{negation}({self.condition(scope, depth)} {self.pick('and', 'or')} {self.condition(scope, 0)})"
            ),
        )

    def aggregate(
        self, scope: list[str], kind: str, distinct: str = "distinct "
    ) -> str:
        column = self.column(scope, kind)
        calls = (
            [f"bool_and({column})", f"bool_or({column})"]
            if kind == "bool"
            else [f"min({column})", f"max({column})"]
        )
        if kind == "int":
            calls += [
                "count(*)",
                f"count({self.pick('', distinct)}{self.column(scope, self.kind())})",
                f"sum({column}::int)",
            ]
        if kind == "numeric":
            calls.append(f"sum({self.pick('', distinct)}{column})")
        return self.pick(*calls) + (
            f" filter (where {self.condition(scope, 0)})" if self.chance(0.2) else ""
        )

    def window(self, scope: list[str], kind: str) -> str:
        partition = self.pick("", f"partition by {self.column(scope, self.kind())} ")
        if kind == "int" and self.chance(0.4):
            return f"{self.pick('rank', 'dense_rank')}() over ({partition}order by {self.column(scope, self.kind())}{self.direction()})"
        units = self.pick("range", "groups")
        key = self.column(scope, "int" if units == "range" else self.kind())
        start, end = sorted(self.random.sample(range(len(BOUNDS)), 2))
        frame = self.pick("", f" {units} between {BOUNDS[start]} and {BOUNDS[end]}")
        return f"{self.aggregate(scope, kind, '')} over ({partition}order by {key}{self.direction()}{frame})"

    def relation(self, depth: int, outer: list[str]) -> tuple[str, str]:
        self.aliases += 1
        alias = f"r{self.aliases}"
        if depth <= 0 or self.chance(0.65):
            return f"{self.pick(*self.tables)} {alias}", alias
        return (
            f"{'lateral ' if outer else ''}({self.query(SCHEMA, depth - 1, outer)}) {alias}",
            alias,
        )

    def source(self, depth: int, count: int) -> tuple[str, list[str]]:
        text, first = self.relation(depth, [])
        scope = [first]
        for _ in range(count - 1):
            join = self.pick("inner", "inner", "left", "left", "right", "full")
            relation, alias = self.relation(
                depth, scope if join in ("inner", "left") and self.chance(0.3) else []
            )
            tests = (
                [self.equality(scope, [alias])]
                if join == "full" or count > 2 or self.chance(0.8)
                else []
            )
            scope.append(alias)
            if not tests or self.chance(0.3):
                tests.append(self.condition(scope, 0 if join == "full" else depth - 1))
            text += f" {join} join {relation} on {' and '.join(tests)}"
        return text, scope

    def select(
        self, columns: list[tuple[str, str]], depth: int, outer: list[str]
    ) -> str:
        source, scope = self.source(depth, self.random.randint(1, 2 + (depth > 0)))
        tests = [
            self.condition(scope, depth)
            for _ in range(self.random.choice([0, 0, 0, 0, 1, 1, 1, 2]))
        ]
        tests += [self.equality(outer, scope)] if outer else []
        tail = f" where {' and '.join(tests)}" if tests else ""
        if self.chance(0.3):
            keys = {
                position: self.value(scope, kind, 0)
                for position, (_, kind) in enumerate(columns)
                if self.chance(0.4)
            }
            values = [
                keys.get(position) or self.aggregate(scope, kind)
                for position, (_, kind) in enumerate(columns)
            ]
            tail += (
                " group by " + ", ".join(str(position + 1) for position in keys)
                if keys
                else ""
            )
            tail += self.pick("", "", f" having {self.aggregate(scope, 'int')} > 1")
        else:
            # Given a correlated condition on a bare window function, PostgreSQL 15 returns results that vary with its plan.
            values = [
                f"coalesce({self.window(scope, kind)})"
                if self.chance(0.1)
                else self.value(scope, kind, depth)
                for _, kind in columns
            ]
        items = ", ".join(
            f"{value} as {name}"
            for value, (name, _) in zip(values, columns, strict=True)
        )
        return f"select {self.pick('', '', '', 'distinct ')}{items} from {source}{tail}"

    def query(
        self, columns: list[tuple[str, str]], depth: int, outer: list[str]
    ) -> str:
        text = self.select(columns, depth, outer)
        if self.chance(0.2):
            text += f" {self.pick('union', 'intersect', 'except')}{self.pick('', ' all')} {self.select(columns, 0, outer)}"
        if self.chance(0.4):
            text += self.order(len(columns)) + self.pick(
                "", " limit 3", " limit 5 offset 1", " offset 2"
            )
        return text

    def statement(self) -> str:
        prefix = ""
        if self.chance(0.15):
            prefix = f"with x as ({self.query(SCHEMA, 0, [])}) "
            self.tables += ["x"] * 15
        columns = [
            (f"o{position}", self.kind())
            for position in range(self.random.randint(1, 3))
        ]
        return prefix + self.query(columns, 1 + self.chance(0.25), [])

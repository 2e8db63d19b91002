"""Compares written and generated analytical queries with PostgreSQL, directly and as stored views."""

import argparse
import random
from pathlib import Path

from judge.sql import Connection, Postgres, SqlServer, outcome
from sql.queries import compare, run

OFFSETS = {
    "s": ["0", "1", "3::int2"],
    "i": ["0", "2", "5", "100"],
    "j": ["1", "3000000000000"],
    "n": ["0", "0.3", "1"],
    "r": ["0.34", "1"],
    "f": ["0", "0.15", "1.5::real"],
    "d": ["'36 hours'", "'9 days'", "'1 month'"],
    "tm": ["'20 minutes'", "'3 hours'", "'1 day'"],
    "ts": ["'5 days'", "'1 month'", "'1 month -20 days'"],
    "tz": ["'1 day'", "'24 hours'", "'1 month'"],
    "iv": ["'11 days'", "'1 month'"],
}
# These do not depend on the order of peers.
EXACT_AGGREGATES = [
    *"count(*) count(i) sum(i) sum(j) sum(n) sum(iv) avg(s) avg(n) avg(iv) min(i) max(t) min(ts) max(f)".split(),
    *"bool_and(b) bool_or(b) bit_or(s) bit_xor(i) var_pop(i) stddev(n) regr_count(i,f)".split(),
]
ORDERED_AGGREGATES = "sum(f) sum(r) avg(f) variance(f) regr_slope(f,r) min(n) max(n) array_agg(id) string_agg(t,t) json_agg(i)".split()
SORTING_AGGREGATES = [
    "count(distinct t)",
    "array_agg(i order by id)",
    "digits(s order by id)",
    "corr(f, r order by id)",
    "regr_intercept(f, i order by id)",
    "mode() within group (order by i desc)",
    "percentile_cont(0.37) within group (order by f)",
    "percentile_cont(array[1, 0.5, 0.1]) within group (order by iv desc)",
    "percentile_disc(array[0, 0.25, 0.9]) within group (order by t)",
    "rank(1, 'a') within group (order by p desc, t)",
    "dense_rank(2.5) within group (order by i nulls first)",
    "percent_rank(null) within group (order by b)",
    "cume_dist(true, 4) within group (order by b, s desc nulls last)",
]
VALUE_FUNCTIONS = "first_value(t) last_value(i) nth_value(id,2) nth_value(n,s+1) lag(f) lead(t,p,'none') row_number()".split()
EXCLUSIONS = ["", "", " exclude current row", " exclude group", " exclude ties"]
# Each returns this many rows from an endless input, or from frames that would take too long to aggregate one by one.
STREAMED = {
    "select sum(g) over (rows between 5 preceding and 5 following), lead(g) over () from generate_series(1, 1000000000000) g limit 10": 10,
    "select distinct max(g) over (rows between 1 preceding and 99999 following exclude current row) from generate_series(1, 40000) g": 2,
}
PRINTED_ALIKE = [
    "select p, grouping(p, b), count(*) from m group by distinct rollup (p, (b, t)), cube (i), grouping sets (s, (s, j), ())",
    "select percentile_disc(0.5) within group (order by t desc) filter (where b), mode() within group (order by i) from m",
    "select sum(i) over (order by n range between 0.5 preceding and current row exclude ties) from m",
]


def statements(name: str) -> list[str]:
    lines = (Path(__file__).parent / "analytics" / f"{name}.sql").read_text().splitlines()
    return [line for line in lines if not line.startswith("--")]


def window_query(rng: random.Random) -> str:
    key, units = rng.choice(list(OFFSETS)), rng.choice(["rows", "range", "range", "groups"])
    offsets = OFFSETS[key] if units == "range" else ["0", "1", "2", "7", "100"]
    bounds = ["unbounded preceding", "{} preceding", "current row", "{} following", "unbounded following"]
    start = rng.randrange(4)
    frame = " and ".join(bounds[index].format(rng.choice(offsets)) for index in (start, rng.randrange(max(start, 1), 5)))
    direction = rng.choice(["", " desc"]) + rng.choice(["", " nulls first", " nulls last"])
    is_total = units == "rows" or rng.random() < 0.2
    # An offset allows one sort key only, so a subquery puts its peers in order.
    source = f"(select * from m order by p, {key}{direction}, id) m" if is_total and units != "rows" else "m"
    partition = "partition by p " if source != "m" or rng.random() < 0.5 else ""
    window = f"{partition}order by {key}{direction}{', id' if units == 'rows' else ''} {units} between {frame}{rng.choice(EXCLUSIONS)}"
    calls = rng.sample(EXACT_AGGREGATES + ORDERED_AGGREGATES * is_total, 4)
    calls = [call + rng.choice(["", "", " filter (where b)"]) for call in calls] + rng.sample(VALUE_FUNCTIONS, 2 * is_total)
    return f"select id, {', '.join(f'{call} over w' for call in calls)} from {source} window w as ({window})"


def grouping_query(rng: random.Random) -> str:
    keys = rng.sample(["p", "b", "t", "s % 3", "i > 0", "length(t)", "date_trunc('month', ts)", "round(n)"], 4)
    used = []

    def element() -> str:
        chosen = rng.sample(keys, rng.choice([1, 1, 2]))
        used.extend(chosen)
        return f"({', '.join(chosen)})"

    def item(depth: int) -> str:
        kind = rng.choice(["", "()", "rollup", "cube", *["grouping sets"] * depth])
        if kind in ("", "()"):
            return kind or element()
        return f"{kind} ({', '.join(item(depth - 1) if kind == 'grouping sets' else element() for _ in range(rng.randint(1, 3)))})"

    clause = rng.choice(["", "", "distinct "]) + ", ".join(item(depth) for depth in rng.choice([[2], [1], [1, 0]]))
    used = sorted(set(used))
    calls = [call + rng.choice(["", "", " filter (where j > 9e12)"]) for call in rng.sample(EXACT_AGGREGATES + SORTING_AGGREGATES, 3)]
    mask = f"grouping({', '.join(rng.sample(used, rng.randint(1, len(used))))})" if used else "0"
    having = rng.choice(["true", "true", "count(*) <> 2", f"{mask} <> 1", *(f"({key}) is not null" for key in used[:1])])
    where = rng.choice(["true", "true", "i < 0", "id < 0"])
    return f"select {', '.join([*used, mask, *calls])} from m where {where} group by {clause} having {having}"


def compare_views(ours: Connection, reference: Connection, queries: list[str]) -> int:
    """A view, and PostgreSQL's reading of its printed definition, give the rows of its query."""
    differences = 0
    for sql in queries:
        expected, rejection = run(reference, sql)
        if rejection or not isinstance(expected, tuple) or not expected[1]:
            continue
        columns = ", ".join(f"c{index}" for index in range(len(expected[1])))
        ours.execute(f"create view stored ({columns}) as {sql}".encode())
        [printed] = outcome(ours, "select pg_get_viewdef('stored'), pg_get_viewdef('stored', true)")
        for connection, text in [(ours, "table stored"), *((reference, text) for text in printed)]:
            actual, message = run(connection, text)
            if not isinstance(actual, tuple) or sorted(actual[2], key=repr) != sorted(expected[2], key=repr):
                differences += 1
                print(f"{sql}\n{text}\n  actual:   {actual!s:.400} {message}\n  expected: {expected!s:.400}", flush=True)
        ours.execute("drop view stored")
    return differences


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true", help="generate 200 queries of each kind instead of 3000")
    parser.add_argument("--seed", type=int, default=0, help="seed of the first generated query")
    options = parser.parse_args()
    seeds = range(options.seed, options.seed + (200 if options.quick else 3000))
    generated = [generate(random.Random(seed)) for seed in seeds for generate in (window_query, grouping_query)]
    written = statements("windows") + statements("grouping") + statements("aggregates")
    with SqlServer() as server, Postgres("jit=off") as postgres, server.wait_ready() as ours, postgres.connect() as reference:
        assert compare(ours, reference, statements("setup"), valid=True) == 0
        differences = compare(ours, reference, written, valid=False) + compare(ours, reference, generated, valid=True)
        differences += compare_views(ours, reference, [sql for sql in written if "from long" not in sql] + generated[::7])
        for sql in PRINTED_ALIKE:
            printing = f"create or replace view printed as {sql}; select pg_get_viewdef('printed')"
            differences += compare(ours, reference, [printing, "drop view printed"], valid=True)
        ours.execute("set statement_timeout = '2min'")
        for sql, count in STREAMED.items():
            assert len(ours.execute(sql.encode()).fetchall()) == count, sql
    assert differences == 0, f"{differences} queries differ from PostgreSQL"


if __name__ == "__main__":
    main()
    print("ok")

"""Random writes and queries, and a brute-force model that answers the queries from the hashes themselves."""

import math
import random
import struct
from collections.abc import Callable
from typing import Any

from judge import resp
from judge.commands import pairs

Fields = dict[bytes, bytes]
Hashes = dict[bytes, Fields]
Call = Callable[..., Any]

CREATE = "FT.CREATE docs PREFIX 1 doc: SCHEMA tag TAG n NUMERIC text TEXT v VECTOR HNSW 6 TYPE FLOAT32 DIM 3 DISTANCE_METRIC L2".split()
WORDS = ["red", "reed", "green", "grey", "blue"]


def vector(rng: random.Random) -> bytes:
    """Small integers, so that distances are exact."""
    return struct.pack("<3f", *(rng.randrange(20) for _ in range(3)))


def distance(a: bytes, b: bytes) -> float:
    return sum((x - y) ** 2 for x, y in zip(struct.unpack("<3f", a), struct.unpack("<3f", b), strict=True))


def random_fields(rng: random.Random) -> list[Any]:
    """Arguments of HSET. The long field makes a hash leave its packed encoding."""
    fields = [("tag", ",".join(rng.sample(WORDS, 2))), ("n", rng.randrange(-20, 20)), ("v", vector(rng))]
    fields += [("text", " ".join(rng.sample(WORDS, 3)).title()), ("long", "x" * rng.choice([1, 300]))]
    return [item for field in rng.sample(fields, rng.randint(2, 5)) for item in field]


def random_writes(rng: random.Random, count: int) -> list[list[Any]]:
    """Every way of changing a key. TTLs are at most 1 ms, and some commands fail."""
    commands: list[list[Any]] = []
    for _ in range(count):
        a, b = (f"{rng.choice(['doc', 'doc', 'doc', 'other'])}:{rng.randrange(80)}" for _ in range(2))
        field, hset = rng.choice(["tag", "n", "text", "v"]), ["HSET", a, *random_fields(rng)]
        lines = [f"DEL {a} {b}", f"HDEL {a} {field}", f"HINCRBY {a} n 3", f"HSET {a} n invalid", f"MSET {a} x {b} y", f"UNLINK {a}"]
        lines += [f"RENAME {a} {b}", f"COPY {a} {b} REPLACE", f"MOVE {a} 1", f"SELECT 1;MOVE {a} 0;SELECT 0", f"PEXPIRE {a} 1"]
        lines += [f"HPEXPIRE {a} 1 FIELDS 1 {field}", f"HGETDEL {a} FIELDS 1 {field}", f"MULTI;HSET {a} n 1;RENAME {a} {b};EXEC"]
        lines += [f"EVAL redis.call('RESTORE',KEYS[2],0,redis.call('DUMP',KEYS[1]),'REPLACE') 2 {a} {b}"]
        lines += [f"EVAL redis.call('HINCRBY','{a}','n',1)redis.call('DEL','{b}') 0"]
        commands += [hset] if rng.random() < 0.55 else [line.split() for line in rng.choice(lines).split(";")]
    return commands


def read_hashes(client: resp.Client) -> Hashes:
    keys = client.call("KEYS", "doc:*")
    replies = (resp.decode(raw)[0] for raw in client.pipeline_raw([["HGETALL", key] for key in keys]))
    hashes = {key: pairs(reply) for key, reply in zip(keys, replies, strict=True) if reply and isinstance(reply, list)}
    return {key: fields for key, fields in hashes.items() if fields.get(b"n") != b"invalid"}


def random_filter(rng: random.Random, depth: int = 2) -> tuple[str, Callable[[Fields], bool]]:
    word, low = rng.choice(WORDS), rng.randrange(-20, 10)
    choices: list[tuple[str, Callable[[Fields], bool]]] = [
        (f"@tag:{{{word}}}", lambda fields: word.encode() in fields.get(b"tag", b"").split(b",")),
        (f"@tag:{{{word[:2]}*}}", lambda fields: f",{word[:2]}".encode() in b"," + fields.get(b"tag", b"")),
        (f"@n:[({low} {low + 15}]", lambda fields: low < int(fields.get(b"n", low)) <= low + 15),
        (word, lambda fields: word.encode() in fields.get(b"text", b"").lower().split()),
        (f"@text:{word[:3]}*", lambda fields: word[:3].title().encode() in fields.get(b"text", b"")),
        ("ismissing(@v)", lambda fields: b"v" not in fields),
    ]
    if depth and rng.random() < 0.7:
        (a, is_a), (b, is_b) = random_filter(rng, depth - 1), random_filter(rng, depth - 1)
        choices = [
            (f"({a} {b})", lambda fields: is_a(fields) and is_b(fields)),
            (f"({a} | {b})", lambda fields: is_a(fields) or is_b(fields)),
            (f"-{a}", lambda fields: not is_a(fields)),
        ]
    return rng.choice(choices)


def check(call: Call, hashes: Hashes, rng: random.Random, filters: int = 4) -> None:
    """Compares the whole index, and then each kind of query under random filters."""
    reply = call("FT.SEARCH", "docs", "*", "LIMIT", 0, 10000)
    assert reply[0] == len(hashes) and {key: pairs(flat) for key, flat in pairs(reply[1:]).items()} == hashes, (len(hashes), reply[:9])
    for query, predicate in (random_filter(rng) for _ in range(filters)):
        matches = {key: fields for key, fields in hashes.items() if predicate(fields)}
        by_number = sorted((-float(fields.get(b"n", "-inf")), key) for key, fields in matches.items())
        page = call("FT.SEARCH", "docs", query, "NOCONTENT", "SORTBY", "n", "DESC", "LIMIT", 3, 20)
        assert page == [len(matches), *(key for _, key in by_number[3:23])], (query, page)
        check_vectors(call, query, matches, vector(rng))
        check_groups(call, query, matches)
    check_scores(call, hashes, rng.sample(WORDS, 2))
    check_tags(call, hashes)


def check_scores(call: Call, hashes: Hashes, words: list[str]) -> None:
    """BM25 over all of `hashes`, however they are spread over cores and groups. A word occurs at most once in a text."""
    texts = {key: fields.get(b"text", b"").decode().lower().split() for key, fields in hashes.items()}
    expected: dict[bytes, float] = {}
    for word in words:
        matches = [key for key, text in texts.items() if word in text]
        for key in matches:
            idf = math.log(1 + (len(texts) - len(matches) + 0.5) / (len(matches) + 0.5))
            relative_length = len(texts[key]) * len(texts) / sum(map(len, texts.values()))
            expected[key] = expected.get(key, 0) + idf * 2.2 / (1 + 1.2 * (0.25 + 0.75 * relative_length))
    reply = call("FT.SEARCH", "docs", "|".join(words), "NOCONTENT", "WITHSCORES", "LIMIT", 0, 10000)
    scores = {key: float(score) for key, score in pairs(reply[1:]).items()}
    assert scores.keys() == expected.keys() and all(math.isclose(scores[key], expected[key]) for key in scores), (words, reply)
    assert list(scores) == sorted(scores, key=lambda key: (-scores[key], key)), reply


def check_tags(call: Call, hashes: Hashes) -> None:
    numbers: dict[bytes, set[int]] = {}
    for fields in hashes.values():
        for tag in fields[b"tag"].split(b",") if b"tag" in fields else []:
            numbers.setdefault(tag, set()).update([abs(int(fields[b"n"]))] if b"n" in fields else [])
    assert call("FT.TAGVALS", "docs", "tag") == sorted(numbers)
    steps = "FILTER exists(@tag) APPLY split(@tag) AS each APPLY abs(@n) AS size GROUPBY 1 @each REDUCE COUNT_DISTINCT 1 @size"
    reply = call("FT.AGGREGATE", "docs", "*", *steps.split())
    assert {row[1]: int(row[3]) for row in reply[1:]} == {tag: len(sizes) for tag, sizes in numbers.items()}, reply


def check_vectors(call: Call, query: str, matches: Hashes, center: bytes) -> None:
    nearest = sorted((distance(fields[b"v"], center), key) for key, fields in matches.items() if b"v" in fields)
    for text, expected in [
        (f"{query}=>[KNN 5 @v $v AS d]", nearest[:5]),
        (f"@v:[VECTOR_RANGE 50 $v]=>{{$YIELD_DISTANCE_AS: d}} {query}", [each for each in nearest if each[0] <= 50]),
    ]:
        reply = call("FT.SEARCH", "docs", text, "PARAMS", 2, "v", center, "SORTBY", "d", "RETURN", 1, "d", "LIMIT", 0, 10000)
        assert [(float(flat[1]), key) for key, flat in pairs(reply[1:]).items()] == expected, (text, reply)


def check_groups(call: Call, query: str, matches: Hashes) -> None:
    expected = {}
    for tag in {fields.get(b"tag") for fields in matches.values()}:
        group = [fields for fields in matches.values() if fields.get(b"tag") == tag]
        numbers = [int(fields[b"n"]) for fields in group if b"n" in fields]
        mean = sum(numbers) / len(numbers) if numbers else None
        expected[tag] = [len(group), sum(numbers), min(numbers, default=None), max(numbers, default=None), mean]
    steps = "GROUPBY 1 @tag REDUCE COUNT 0 REDUCE SUM 1 @n REDUCE MIN 1 @n REDUCE MAX 1 @n REDUCE AVG 1 @n"
    reply = call("FT.AGGREGATE", "docs", query, *steps.split())
    assert {row[1]: [value and float(value) for value in row[3::2]] for row in reply[1:]} == expected, (query, reply)

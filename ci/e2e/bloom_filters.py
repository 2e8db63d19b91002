"""Bloom filters and the deduplication state of streams survive every way in which data is stored or moved."""

import random
from pathlib import Path
from typing import Any

from e2e.format_versions import unpack
from e2e.migration import run, settle, tool, url
from e2e.pairs import follow
from judge import resp
from judge.commands import refused, wait_loaded
from judge.program import durable_server, resp_server
from judge.server import Server
from judge.suite import run_functions, temporary_directory, with_fixture

ITEMS = [str(number) for number in range(4000)]


def fill(server: Server, key: str) -> None:
    run(server, f"BF.RESERVE {key} 0.001 100; BF.MADD {key} {' '.join(ITEMS)}")


def chunks(server: Server, key: str) -> list[Any]:
    found = [run(server, f"BF.SCANDUMP {key} 0")]
    while (chunk := run(server, f"BF.SCANDUMP {key} {found[-1][0]}"))[0]:
        found.append(chunk)
    return found


def check_filter(server: Server, key: str) -> None:
    assert run(server, f"BF.MEXISTS {key} {' '.join(ITEMS)}") == [1] * len(ITEMS)
    # Redis has these dimensions, and the same three false positives, for these items.
    size, *layers = run(server, f"BF.DEBUG {key}")
    assert size == b"size:3997"
    assert [layer.split()[0] for layer in layers] == [b"bytes:%d" % size for size in (200, 432, 936, 2016, 4320, 9216)]


def write_state(server: Server) -> None:
    """Puts one filter and one stream into the snapshot, and one of each into the WAL tail."""
    for place in ("snapshot", "tail"):
        fill(server, f"filter:{place}")
        stream = f"stream:{place}"
        # An entry in the far future is remembered for good.
        run(server, f"XADD {stream} 9000000000000-1 f v; XCFGSET {stream} IDMP-MAXSIZE 7; XADD {stream} IDMP shop order * f v")
        run(server, f"XGROUP CREATE {stream} g 0; XREADGROUP GROUP g c STREAMS {stream} >; XNACK {stream} g FAIL IDS 1 9000000000000-1")
        if place == "snapshot":
            run(server, "SAVE")


def check_state(server: Server) -> None:
    wait_loaded(server)
    for place in ("snapshot", "tail"):
        check_filter(server, f"filter:{place}")
        assert run(server, f"XADD stream:{place} IDMP shop order * f v") == b"9000000000000-2"
        assert run(server, f"XPENDING stream:{place} g - + 1") == [[b"9000000000000-1", b"", -1, 1]]


def a_crash_and_both_kinds_of_sync_keep_them(root: Path) -> None:
    with durable_server(root, 3) as server, resp_server() as early, resp_server() as late:
        wait_loaded(server)
        follow(early, server)
        write_state(server)
        follow(late, server)
        for replica in (early, late):
            settle(server, replica)
            run(replica, "REPLICAOF NO ONE")
            check_state(replica)
        server.kill()
        server.start()
        check_state(server)


def the_fixture_opens(root: Path) -> None:
    unpack("formats/v6-filters.tar.xz", root)
    with durable_server(root / "plain", 2) as server:
        check_state(server)


def filters_move_in_every_form(root: Path) -> None:
    with resp_server() as source, resp_server() as target, target.client() as client:
        fill(source, "f")
        expected = chunks(source, "f")
        for form in ("rdb", "jsonl", "csv", "live"):
            location = url(source) if form == "live" else root / f"keys.{form}"
            if form != "live":
                tool("export", form, location, "-p", source.port)
            tool("import", location, "-p", target.port)
            assert chunks(target, "f") == expected, form
            run(target, "DEL f")
        for chunk in expected:
            assert client.call("BF.LOADCHUNK", "loaded", *chunk) == b"OK"
        assert client.call("RESTORE", "restored", 0, client.call("DUMP", "loaded")) == b"OK"
        run(target, "RENAME restored renamed")
        check_filter(target, "renamed")


def damaged_headers_are_refused_or_usable(_root: Path) -> None:
    rng = random.Random(1)
    with resp_server("--maxmemory", "64mb") as server, server.client() as client:
        run(server, "BF.INSERT f CAPACITY 2 ITEMS a b c")
        [(cursor, header), *_] = chunks(server, "f")
        refusals = 0
        for _ in range(1000):
            damaged = bytearray(header)
            damaged[rng.randrange(len(header))] = rng.choice([0, 1, 255, rng.randrange(256)])
            refusals += isinstance(client.call("BF.LOADCHUNK", "d", cursor, bytes(damaged)), resp.Error)
            client.pipeline_raw([["BF.MADD", "d", *ITEMS[:10]], ["BF.INFO", "d"], ["DUMP", "d"], ["DEL", "d"]])
        assert 0 < refusals < 1000
        refused(client, "OOM", "BF.RESERVE large 0.001 100000000")
        assert client.call("KEYS", "*") == [b"f"]


if __name__ == "__main__":
    cases = [a_crash_and_both_kinds_of_sync_keep_them, the_fixture_opens, filters_move_in_every_form, damaged_headers_are_refused_or_usable]
    run_functions(with_fixture(temporary_directory, cases))

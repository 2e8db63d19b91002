"""The disk tier takes whole collections, and data that must stay in memory does not displace it."""

import itertools
import json
import random
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from e2e.warm_copies import run_all
from judge import resp
from judge.commands import call, connect
from judge.polling import wait_strictly
from judge.program import resp_server
from judge.server import Server
from judge.suite import run_functions, temporary_directory, with_fixture

TEXT = "x" * 4000
COLD_KEYS = 3000


@contextmanager
def tiered(root: Path) -> Iterator[Server]:
    flags = ["--durability", "none", "--maxmemory", "14mb", "--disk-limit", "1gb", "--maxmemory-policy", "allkeys-lru"]
    with resp_server("--dir", root, *flags, cores=2) as server:
        yield server


def count(client: resp.Client, name: str) -> int:
    return int(resp.info(client)[name])


def store_strings(client: resp.Client) -> None:
    run_all(client, [["SET", f"cold:{number}", TEXT * 2] for number in range(COLD_KEYS)])


class Streams(NamedTuple):
    """Twice the memory limit of data that cannot be spilled."""

    entry_bytes: int = 8000
    # With few keys, a shard may have none of them.
    keys: int = 10_000
    per_transaction: int = 0

    def add(self, client: resp.Client) -> set[bytes]:
        """Returns the errors."""
        entry = "x" * self.entry_bytes
        commands = [["XADD", f"stream:{number % self.keys}", "*", "data", entry] for number in range(28_000_000 // self.entry_bytes)]
        batch_size = self.per_transaction or (50 if self.entry_bytes < 1_000_000 else 1)
        replies = []
        for start in range(0, len(commands), batch_size):
            batch = commands[start : start + batch_size]
            replies += client.pipeline_raw([["MULTI"], *batch, ["EXEC"]] if self.per_transaction else batch)
        return {reply for reply in replies if reply.startswith(b"-")}


LOADS = [Streams(), Streams(keys=1), Streams(per_transaction=600), Streams(100_000), Streams(2_000_000), Streams(2_000_000, keys=1)]


def every_type_moves_to_the_disk_and_survives_a_restart(root: Path) -> None:
    keys = 1200
    megabyte = [f"member:{number:09}" for number in range(65_536)]
    writes = [["HSET", "data", TEXT], ["SADD", TEXT], ["ZADD", "1", TEXT], ["RPUSH", *[TEXT] * 3], ["JSON.SET", "$", json.dumps([TEXT])]]
    with tiered(root) as server, connect(server) as client:
        assert client.call("SADD", "large", *megabyte) == len(megabyte)
        for name, *arguments in writes:
            run_all(client, [[name, f"{name}:{number}", *arguments] for number in range(keys)])
        before = count(client, "spill_reads")
        assert call(client, "SISMEMBER large member:000000007") == 1 and count(client, "spill_reads") == before + 1
        assert (count(client, "evicted_keys"), count(client, "spill_blocking_reads")) == (0, 0)
        call(client, "SAVE")
    with tiered(root) as server, connect(server) as client:
        wait_strictly("the load", lambda: resp.info(client)["loading"] == "0")
        assert (call(client, "DBSIZE"), call(client, "SCARD large")) == (len(writes) * keys + 1, len(megabyte))
        reads = ["HGET HSET:7 data", "SRANDMEMBER SADD:7", "LINDEX RPUSH:7 2"]
        assert [call(client, read) for read in reads] == [TEXT.encode()] * len(reads)
        assert (call(client, "ZADD ZADD:7 2 b"), call(client, "OBJECT ENCODING ZADD:7")) == (1, b"skiplist")
        assert call(client, "JSON.STRLEN JSON.SET:7 $[0]") == [len(TEXT)]


def resident_data_evicts_itself_rather_than_cold_data(root: Path) -> None:
    for number, load in enumerate(LOADS):
        with tiered(root / str(number)) as server, connect(server) as client:
            store_strings(client)
            assert not load.add(client), load
            assert count(client, "evicted_keys") > 0, load
            cold_keys = client.call("EXISTS", *(f"cold:{number}" for number in range(COLD_KEYS)))
            assert cold_keys > COLD_KEYS * 0.95, (load, cold_keys)


def a_tenant_keeps_its_share(root: Path) -> None:
    for number, (policy, load) in enumerate(itertools.product(["allkeys-lru", "noeviction"], LOADS)):
        with tiered(root / str(number)) as server, connect(server) as pages, connect(server) as events:
            call(pages, "NAMESPACE CREATE pages max-memory 100mb")
            # A share does not depend on a quota.
            call(events, f"NAMESPACE CREATE events eviction {policy}" + (" max-memory 100mb" if number % 2 else ""))
            call(pages, "SELECT pages")
            call(events, "SELECT events")
            store_strings(pages)
            errors = load.add(events)
            assert any(b"its share" in error for error in errors) == (policy == "noeviction"), (policy, load, errors)
            assert call(pages, "SET more data") == b"OK"
            assert call(pages, "DBSIZE") > COLD_KEYS * 0.99, (policy, load, call(pages, "DBSIZE"))


def a_neighbor_cannot_add_to_a_tolerated_excess(root: Path) -> None:
    with tiered(root) as server, connect(server) as pages, connect(server) as events:
        call(events, "NAMESPACE CREATE events eviction noeviction")
        call(events, "SELECT events")
        store_strings(pages)
        assert Streams(100_000).add(events)
        entries = call(events, "DBSIZE")
        assert not Streams().add(pages)
        wait_strictly("the evictions", lambda: count(pages, "used_memory") < count(pages, "maxmemory") * 1.2)
        assert call(events, "DBSIZE") == entries


def an_index_that_cannot_fit_is_refused(root: Path) -> None:
    rng = random.Random(1)
    documents = 6000
    with tiered(root) as server, connect(server) as client:
        texts = (" ".join(f"w{rng.randrange(10**6)}" for _ in range(300)) for _ in range(documents))
        run_all(client, [["HSET", f"doc:{number}", "n", number, "body", text] for number, text in enumerate(texts)])
        [reply] = client.pipeline_raw([["FT.CREATE", "text", "PREFIX", 1, "doc:", "SCHEMA", "body", "TEXT"]])
        assert reply.startswith(b"-OOM the index needs about"), reply
        assert call(client, "FT.CREATE numbers PREFIX 1 doc: SCHEMA n NUMERIC") == b"OK"
        [reply] = client.pipeline_raw([["FT.ALTER", "numbers", "SCHEMA", "ADD", "body", "TEXT"]])
        assert reply.startswith(b"-OOM the index needs about"), reply
        wait_strictly("the index", lambda: client.call("FT.SEARCH", "numbers", "*", "LIMIT", 0, 0) == [documents])
        assert count(client, "evicted_keys") == 0


if __name__ == "__main__":
    cases = [
        every_type_moves_to_the_disk_and_survives_a_restart,
        resident_data_evicts_itself_rather_than_cold_data,
        a_tenant_keeps_its_share,
        a_neighbor_cannot_add_to_a_tolerated_excess,
        an_index_that_cannot_fit_is_refused,
    ]
    run_functions(with_fixture(temporary_directory, cases))

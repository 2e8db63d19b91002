"""With value compression, a server holds several times `maxmemory`, and keeps that through restarts and failovers."""

import json
import urllib.request
from pathlib import Path

from e2e.migration import run, settle
from e2e.pairs import follow
from e2e.warm_copies import restarted, run_all
from judge import resp
from judge.async_group import async_group, data_followers, wait_copied
from judge.commands import call, connect, pairs, refused
from judge.polling import wait_for, wait_strictly
from judge.ports import reserve_ports
from judge.program import COREWHEEL, resp_server, run_tool
from judge.server import Server
from judge.suite import run_functions, temporary_directory, with_fixture
from judge.values import session

LIMIT_BYTES = 12 << 20
LIMIT = ("--maxmemory", str(LIMIT_BYTES))
SESSIONS_PER_VALUE = 3
# Plain, they take one and a half times the limit.
KEYS = 14_000
VALUES = [b"[%s]" % b",".join(session(number * SESSIONS_PER_VALUE + part) for part in range(SESSIONS_PER_VALUE)) for number in range(KEYS)]


def count(client: resp.Client, name: str) -> int:
    return int(resp.info(client)[name])


def fill(client: resp.Client, keys: int = KEYS) -> None:
    run_all(client, [["SET", f"key:{number}", VALUES[number], "EX", 9999] for number in range(keys)])


def check(client: resp.Client) -> None:
    assert (count(client, "evicted_keys"), call(client, "DBSIZE")) == (0, KEYS)
    for start in range(0, KEYS, 500):
        assert client.call("MGET", *(f"key:{number}" for number in range(start, start + 500))) == VALUES[start : start + 500]
    wait_strictly("memory within its limit", lambda: count(client, "plain_bytes") + count(client, "compressed_bytes") < LIMIT_BYTES)
    assert count(client, "evicted_keys") == 0


def check_loaded(server: Server) -> None:
    with connect(server) as client:
        wait_strictly("the load", lambda: resp.info(client)["loading"] == "0")
        check(client)


def a_cache_holds_more_than_its_limit(_root: Path) -> None:
    http_port = reserve_ports()
    flags = ["--cache", *LIMIT, "--threads", "2", "--http-port", str(http_port)]
    with Server([COREWHEEL, "server"], extra=flags) as server, connect(server) as client:
        fill(client)
        check(client)
        wait_strictly("the dictionaries", lambda: count(client, "compression_dictionaries") >= 2)
        # Values that were compressed without one get it when memory is short again.
        client.call("CONFIG", "SET", "maxmemory", 8 << 20)
        wait_strictly("their effect", lambda: float(resp.info(client)["compression_ratio"]) > 3)
        for name in ("compressions_usec", "decompressions_usec", "dictionary_trainings_usec"):
            assert count(client, name) > 0, name
        metrics = wait_for("the gateway", lambda: urllib.request.urlopen(f"http://127.0.0.1:{http_port}/metrics").read())
        assert b'corewheel_data_bytes{residency="compressed"}' in metrics
        assert "of CPU so far" in doctor(server)["measured"]


def no_write_is_refused_while_values_can_be_compressed(_root: Path) -> None:
    with resp_server("--value-compression", "auto", *LIMIT, cores=2) as server, connect(server) as client:
        for start in range(0, KEYS, 1000):
            numbers = range(start, start + 1000)
            run_all(client, [["HSET", number, "data", VALUES[number]] for number in numbers if number % 2])
            run_all(client, [["JSON.SET", number, "$", VALUES[number]] for number in numbers if number % 2 == 0])
        assert call(client, "DBSIZE") == KEYS and count(client, "compressed_values") > KEYS // 3
        for number in range(0, KEYS, 250):
            assert json.loads(call(client, f"JSON.GET {number}")) == json.loads(VALUES[number])
            assert (call(client, f"HSET {number + 1} seen 1"), call(client, f"HGET {number + 1} data")) == (1, VALUES[number + 1])
            assert call(client, f"OBJECT ENCODING {number + 3}") == b"hashtable"


def a_much_lower_limit_is_met_by_compression(_root: Path) -> None:
    with resp_server("--cache", "--maxmemory", "1gb", cores=4) as server, connect(server) as client:
        fill(client)
        assert count(client, "compressed_values") == 0
        client.call("CONFIG", "SET", "maxmemory", 9 << 20)
        wait_strictly("the new limit", lambda: count(client, "used_memory") <= 9 << 20)
        check(client)
        # What does not fit compressed is still evicted.
        client.call("CONFIG", "SET", "maxmemory", 4 << 20)
        wait_strictly("the evictions", lambda: count(client, "evicted_keys") > KEYS // 4)


def a_replica_retires_its_dictionaries_after_an_erasure(_root: Path) -> None:
    with resp_server(cores=2) as server, resp_server("--cache", *LIMIT, cores=3) as replica:
        follow(replica, server)
        with connect(server) as client, connect(replica) as reader:
            call(client, "SELECT 3")
            fill(client)
            settle(server, replica)
            wait_strictly("the dictionary", lambda: count(reader, "compression_dictionaries") > 0)
            # A dictionary outlives its values, unless it is retired.
            call(client, "NAMESPACE ERASE 3 key:")
            wait_strictly("the erasure", lambda: count(reader, "compressed_values") + count(reader, "compression_dictionaries") == 0)
            assert count(client, "sync_full") == 1


def a_bulk_load_is_compressed_before_it_moves_to_the_disk(root: Path) -> None:
    with resp_server("--cache", "--dir", root, "--disk-limit", "256mb", *LIMIT, cores=2) as server, connect(server) as client:
        fill(client)
        assert count(client, "compressed_values") > max(KEYS // 4, count(client, "spill_entries"))
        check(client)


def a_restart_keeps_what_fitted(root: Path) -> None:
    common = ("--dir", root, "--durability", "periodic:10", "--maxmemory-policy", "allkeys-lru", *LIMIT)
    with resp_server(*common, cores=2) as server, connect(server) as client:
        run(server, "CONFIG SET value-compression auto")
        fill(client, KEYS // 2)
        call(client, "SAVE")
        fill(client)
    with resp_server(*common, "--value-compression", "auto", cores=3) as server:
        check_loaded(server)
    # The setting was never in a file.
    with resp_server(*common, cores=2) as server:
        check_loaded(server)
        assert "compressed while it is loaded" in server.log()


def a_hot_restart_and_a_replica_keep_it(_root: Path) -> None:
    with resp_server("--cache", *LIMIT, cores=2) as server, resp_server("--cache", *LIMIT) as replica:
        with connect(server) as client:
            fill(client)
        with restarted(server), server.client() as client:
            check(client)
            follow(replica, server)
            settle(server, replica)
        run(replica, "REPLICAOF NO ONE; DEL {a}marker {b}marker")
        check_loaded(replica)


def a_failover_keeps_it(_root: Path) -> None:
    with async_group(COREWHEEL, "--cache", "--maxmemory", str(LIMIT_BYTES + (4 << 20))) as group:
        leader = group.leader()
        with leader.client() as client:
            fill(client)
        wait_copied(group)
        [follower] = data_followers(group)
        leader.kill()
        with group.leader([follower]).client() as client:
            wait_strictly("the new leader to serve", lambda: client.call("DEL", "none") == 0)
            assert (call(client, "DBSIZE"), count(client, "evicted_keys"), call(client, "GET key:7")) == (KEYS, 0, VALUES[7])


def namespaces_choose_for_themselves_and_erasure_frees_their_dictionaries(root: Path) -> None:
    with resp_server("--dir", root, "--durability", "none", *LIMIT, cores=2) as server, connect(server) as client:
        refused(client, "ERR", "CONFIG SET value-compression zstd")
        assert client.call("CONFIG", "SET", "value-compression", "off pages=auto") == b"OK"
        assert "names pages" in doctor(server)["measured"]
        run_all(client, [["SET", number, VALUES[number]] for number in range(1000)])
        call(client, "NAMESPACE CREATE pages")
        call(client, "SELECT pages")
        fill(client, KEYS - 1000)
        wait_strictly("the dictionaries", lambda: count(client, "compression_dictionaries") == 2)
        # A small erasure leaves nearly all values of the old dictionaries.
        call(client, "NAMESPACE ERASE pages key:999")
        wait_strictly("the rewrite", lambda: count(client, "compression_retired_dictionaries") == 0)
        assert call(client, "GET key:7") == VALUES[7]
        call(client, "FLUSHDB")
        wait_strictly("the flush", lambda: count(client, "compressed_values") + count(client, "compression_dictionaries") == 0)
        assert call(client, "SELECT 0") == b"OK" and call(client, "DBSIZE") == 1000


def doctor(server: Server) -> dict[str, str]:
    report = json.loads(run_tool("doctor", "-p", server.port, "--output", "json"))
    [found] = [finding for finding in report["findings"] if finding["check"] == "compression"]
    return dict(found)


def the_gain_is_estimated_before_it_is_on(_root: Path) -> None:
    with resp_server(*LIMIT, cores=2) as server, connect(server) as client:
        assert "compression_ratio" not in resp.info(client)
        call(client, "SELECT 3")
        fill(client, 6000)
        estimate = pairs(call(client, "MEMORY COMPRESSIBILITY"))
        assert 3 < estimate[b"plain-bytes"] / estimate[b"compressed-bytes"] < 6, estimate
        found = doctor(server)
        assert found["verdict"] == "advice" and "database 3 would hold" in found["measured"], found


if __name__ == "__main__":
    cases = [
        a_cache_holds_more_than_its_limit,
        no_write_is_refused_while_values_can_be_compressed,
        a_much_lower_limit_is_met_by_compression,
        a_replica_retires_its_dictionaries_after_an_erasure,
        a_bulk_load_is_compressed_before_it_moves_to_the_disk,
        a_restart_keeps_what_fitted,
        a_hot_restart_and_a_replica_keep_it,
        a_failover_keeps_it,
        namespaces_choose_for_themselves_and_erasure_frees_their_dictionaries,
        the_gain_is_estimated_before_it_is_on,
    ]
    run_functions(with_fixture(temporary_directory, cases))

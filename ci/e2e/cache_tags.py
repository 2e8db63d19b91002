"""Stale values and tags: an invalidation finds every item wherever it was copied to, and the index holds nothing else."""

import functools
from pathlib import Path

from e2e.fill_leases import LONG_MS, MISS, take
from e2e.format_versions import unpack
from e2e.migration import peer, run, settle, tool, url
from e2e.pairs import follow
from e2e.spill_snapshots import ALL_COLD
from e2e.warm_copies import restarted, run_all
from judge import resp
from judge.async_group import async_group, data_followers, wait_copied
from judge.commands import call, connect, pairs, refused
from judge.polling import wait_strictly
from judge.process import process
from judge.program import COREWHEEL, durable_server, resp_server
from judge.server import Server
from judge.sharded import ShardedCluster, key_in
from judge.suite import run_functions, temporary_directory, with_fixture
from judge.threads import CheckedThread

ITEMS = 40
VALUE = b"v" * 300
# A fixture's items must not expire.
CENTURIES_S = 10_000_000_000


def entries(client: resp.Client) -> int:
    return int(pairs(call(client, "CACHE.INFO"))[b"tag-entries"])


def has_entries(client: resp.Client, count: int) -> bool:
    return entries(client) == count


def store(client: resp.Client, place: str, count: int = ITEMS) -> None:
    tagged = [["CACHE.SET", f"{place}:{n}", VALUE, "EX", CENTURIES_S, "TAGS", 2, place, f"{place}:half:{n % 2}"] for n in range(count)]
    run_all(client, [*tagged, ["CACHE.SET", f"{place}:stale", VALUE, "PX", 1, "STALE", CENTURIES_S * 1000]])


def check(client: resp.Client, place: str, count: int = ITEMS) -> None:
    keys = [f"{place}:{n}" for n in range(count)]
    wait_strictly("the stale value", lambda: call(client, f"CACHE.GET {place}:stale") == [b"stale", VALUE, None])
    assert call(client, f"CACHE.INVALIDATE TAGS 1 {place}:half:0") == count // 2
    assert client.call("MGET", *keys) == [None, VALUE] * (count // 2)
    assert call(client, f"CACHE.INVALIDATE TAGS 2 {place} {place}:half:1") == count // 2
    assert client.call("EXISTS", *keys) == 0


def write_state(server: Server) -> None:
    with connect(server) as client:
        store(client, "snapshot")
        call(client, "SAVE")
        store(client, "tail")


def check_state(server: Server) -> None:
    with connect(server) as client:
        assert entries(client) == 4 * ITEMS
        check(client, "snapshot")
        check(client, "tail")
        assert entries(client) == 0


def an_invalidation_takes_many_slices(_root: Path) -> None:
    with resp_server() as server, connect(server) as client:
        for place in ("spread", "{together}"):
            store(client, place, 4000)
            check(client, place, 4000)
        refused(client, "ERR", *(f"CACHE.INVALIDATE {options}" for options in ("TAGS 2 a", "TAGS 1 a b", "a b", "STALE TAGS 1 a")))
        refused(client, "ERR", "EVAL redis.call('CACHE.INVALIDATE','TAGS',1,'a') 0")
        call(client, "MULTI")
        refused(client, "ERR", "CACHE.INVALIDATE TAGS 1 a")


def no_item_escapes_by_being_renamed(_root: Path) -> None:
    early, late = key_in(0), key_in(255)
    movers = 200
    with resp_server(cores=2) as server, connect(server) as client, connect(server) as renamer:
        # The invalidation needs many slices before it reaches the last partition.
        tag = f"{{{key_in(254)}}}"
        store(client, tag, 20_000)
        run_all(client, [["CACHE.SET", f"{{{late}}}{n}", "v", "EX", 999, "TAGS", 1, tag] for n in range(movers)])
        client.send(resp.encode(["CACHE.INVALIDATE", "TAGS", 1, tag]))
        wait_strictly("the first slice", lambda: entries(renamer) < 40_000 + movers)
        for n in range(movers):
            renamer.call("COPY", f"{{{late}}}{n}", f"{{{early}}}{n}")
        assert client.value() >= 20_000 + movers
        assert entries(client) == 0


def tags_follow_their_item(_root: Path) -> None:
    key, far = key_in(0), key_in(255)
    keeping = [f"INCR {key}", f"INCRBYFLOAT {key} 1.5", f"INCREX {key}", f"APPEND {key} {'x' * 9000}", f"SETBIT {key} 99 1",
               f"PERSIST {key}", f"RENAME {key} {far}", f"COPY {key} {far}; DEL {key}", f"MOVE {key} 1; SWAPDB 0 1",
               f"SET {key} v KEEPTTL",
               # The undeclared key makes the script roll back and start again.
               f"EVAL redis.call('APPEND',KEYS[1],1)redis.call('GET',ARGV[1]) 1 {key} {far}"]
    removing = [f"SET {key} v", f"CACHE.SET {key} v EX 99", f"DEL {key}", f"MSET {key} v {far} v", "FLUSHDB ASYNC",
                f"SADD {far} m; SUNIONSTORE {key} {far}", f"SET {far} v; RENAME {far} {key}", f"PEXPIRE {key} 1"]
    with resp_server() as server, resp_server() as replica, connect(server) as client, connect(replica) as reader:
        follow(replica, server)
        for change in keeping + removing:
            expected = int(change in keeping)
            run(server, f"FLUSHALL; CACHE.SET {key} 1 EX 99 TAGS 1 tag; {change}")
            wait_strictly(change, functools.partial(has_entries, client, expected))
            settle(server, replica)
            assert entries(reader) == expected, change
            assert call(client, "CACHE.INVALIDATE TAGS 1 tag") == expected, change


def eviction_leaves_no_entries(_root: Path) -> None:
    with resp_server("--maxmemory", "8mb", "--set", "maxmemory-policy=allkeys-lru") as server, connect(server) as client:
        run_all(client, [["CACHE.SET", n, "v" * 2000, "EX", 999, "TAGS", 2, "all", n] for n in range(8000)])
        wait_strictly("one entry for each tag", lambda: entries(client) == 2 * call(client, "DBSIZE") < 8000)
        assert call(client, "CACHE.INVALIDATE TAGS 1 all") > 0
        assert (entries(client), call(client, "DBSIZE")) == (0, 0)


def an_invalidation_overtakes_fills(_root: Path) -> None:
    with resp_server() as server, connect(server) as client:
        leases = {key: take(client, key) for key in ("tagged", "other")}
        assert call(client, "CACHE.INVALIDATE TAGS 1 tag") == 0
        assert call(client, f"CACHE.SET tagged old EX 999 LEASE {leases['tagged']} TAGS 2 a tag") is None
        assert call(client, f"CACHE.SET other v EX 999 LEASE {leases['other']} TAGS 1 a") == b"OK"
        assert call(client, f"CACHE.SET tagged v EX 9999 LEASE {take(client, 'tagged')} TAGS 1 tag") == b"OK"

        assert call(client, f"CACHE.INVALIDATE STALE {LONG_MS} TAGS 1 tag") == 1
        assert 0 < call(client, "PTTL tagged") <= LONG_MS
        *stale, lease = call(client, f"CACHE.GET tagged LEASE {LONG_MS}")
        assert call(client, "CACHE.GET tagged LEASE 9 BLOCK 0") == [*stale, None] == [b"stale", b"v", None]
        assert call(client, f"CACHE.INVALIDATE STALE {LONG_MS} TAGS 1 tag") == 0
        assert call(client, f"CACHE.SET tagged old EX 999 LEASE {lease.decode()}") is None
        lease = call(client, f"CACHE.GET tagged LEASE {LONG_MS}")[2]
        assert call(client, f"CACHE.SET tagged new EX 999 LEASE {lease.decode()}") == b"OK"
        assert call(client, "CACHE.GET tagged") == [b"hit", b"new", None]


def tags_belong_to_a_namespace(_root: Path) -> None:
    with resp_server() as server, connect(server) as client:
        store(client, "own")
        call(client, "ACL SETUSER partial on nopass ~own:1* +@all")
        call(client, "ACL SETUSER tenant on nopass ~* db=1 +@all")
        call(client, "AUTH partial any")
        refused(client, "NOPERM", "CACHE.INVALIDATE TAGS 1 own")
        call(client, "AUTH tenant any")
        refused(client, "NOPERM", "CACHE.INVALIDATE TAGS 1 own", "CACHE.INFO")
        call(client, "SELECT 1")
        assert (call(client, "CACHE.INVALIDATE TAGS 1 own"), entries(client)) == (0, 0)
        with connect(server) as owner:
            check(owner, "own")


def a_crash_and_both_kinds_of_sync_keep_them(root: Path) -> None:
    with durable_server(root, 3) as server, resp_server() as early, resp_server() as late, peer("redis-7.0") as redis:
        connect(server).close()
        follow(early, server)
        write_state(server)
        for replica in (late, redis):
            follow(replica, server)
        run(server, "CACHE.SET last v EX 999 TAGS 1 last; CACHE.INVALIDATE STALE 999999 TAGS 1 last")
        settle(server, redis)
        assert run(redis, "MGET tail:1 last") == [VALUE, b"v"]
        for replica in (early, late):
            settle(server, replica)
            with connect(replica) as client:
                refused(client, "READONLY", "CACHE.INVALIDATE TAGS 1 tail")
                assert call(client, "CACHE.GET last LEASE 9") == [b"stale", b"v", None]
            run(replica, "REPLICAOF NO ONE; DEL last")
            check_state(replica)
        run(server, "CACHE.INVALIDATE TAGS 1 last")
        server.kill()
        server.start()
        check_state(server)


def the_fixture_opens(root: Path) -> None:
    unpack("formats/v6-items.tar.xz", root)
    for name, flags in [("plain", ()), ("cold", ALL_COLD)]:
        with durable_server(root / name, 2, *flags) as server:
            check_state(server)


def write_cold_state(server: Server) -> None:
    with connect(server) as client:
        store(client, "snapshot")
        wait_strictly("the values to spill", lambda: int(resp.info(client, "everything")["spill_entries"]) >= ITEMS)
        call(client, "SAVE")
        store(client, "tail")


def cold_items_keep_their_tags(root: Path) -> None:
    with durable_server(root, 3, *ALL_COLD) as server:
        write_cold_state(server)
        server.kill()
        server.start()
        check_state(server)
    tool("check", root)


def a_hot_restart_keeps_them(_root: Path) -> None:
    with resp_server("--cluster-ports", "off") as server:
        with connect(server) as client:
            store(client, "k")
        with restarted(server), server.client() as client:
            check(client, "k")


def a_live_import_follows_them(_root: Path) -> None:
    with resp_server() as source, resp_server() as target, connect(source) as writer, connect(target) as reader:
        store(writer, "copied")
        with process([COREWHEEL, "import", url(source), "--to", url(target), "--follow", "--quiet"]):
            wait_strictly("the snapshot", functools.partial(has_entries, reader, 2 * ITEMS))
            store(writer, "streamed")
            run(source, "SET last 1")
            wait_strictly("the stream", lambda: call(reader, "EXISTS last") == 1)
        check(reader, "copied")
        check(reader, "streamed")


def a_failover_keeps_them(_root: Path) -> None:
    with async_group(COREWHEEL) as group:
        leader, follower = group.leader(), data_followers(group)[0]
        follower.stop()
        with leader.client() as client:
            store(client, "copied")
            follower.start()
            wait_copied(group)
            store(client, "streamed")
        leader.call("FAILOVER", "TO", follower.host, follower.port)
        with group.leader([follower]).client() as client:
            check(client, "copied")
            check(client, "streamed")


def invalidations_cover_moving_partitions(_root: Path) -> None:
    keys = [key_in(partition) for partition in range(0, 256, 8)]
    with ShardedCluster(COREWHEEL, groups=2, nodes=1) as cluster:
        for key in keys:
            cluster.call("CACHE.SET", f"{{{key}}}kept", "v", "EX", 999, "TAGS", 1, "kept")
        mover = CheckedThread(target=lambda: cluster.drain("main"))
        mover.start()
        is_moving = True
        while is_moving:
            is_moving = mover.is_alive()
            for key in keys:
                cluster.call("CACHE.SET", key, "v", "EX", 999, "TAGS", 1, "tag")
            invalidated = cluster.groups["g1"].leader().call("CACHE.INVALIDATE", "TAGS", 1, "tag")
            assert invalidated == len(keys), invalidated
            assert [cluster.call("CACHE.GET", key) for key in keys] == [MISS] * len(keys)
        mover.join()
        assert cluster.groups["g1"].leader().call("DBSIZE") == len(keys)
        assert cluster.groups["main"].leader().call("CACHE.INVALIDATE", "TAGS", 1, "kept") == len(keys)


if __name__ == "__main__":
    cases = [
        an_invalidation_takes_many_slices,
        no_item_escapes_by_being_renamed,
        tags_follow_their_item,
        eviction_leaves_no_entries,
        an_invalidation_overtakes_fills,
        tags_belong_to_a_namespace,
        a_crash_and_both_kinds_of_sync_keep_them,
        the_fixture_opens,
        cold_items_keep_their_tags,
        a_hot_restart_keeps_them,
        a_live_import_follows_them,
        a_failover_keeps_them,
        invalidations_cover_moving_partitions,
    ]
    run_functions(with_fixture(temporary_directory, cases))

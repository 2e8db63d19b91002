# mypy: allow-untyped-defs
"""Active-active links between clusters of real processes."""

import contextlib
import itertools
import json
import random
import socket
import socketserver
import subprocess
import tempfile
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from judge import resp
from judge.errors import Refused
from judge.polling import wait_for
from judge.program import COREWHEEL
from judge.regions import Relay
from judge.server import Server
from judge.sharded import ShardedCluster, key_in
from judge.suite import run_classes
from judge.volumes import restore_snapshot, take_snapshot

# Both directions together. The delay each way is 40 ms.
ROUND_TRIP_MS = 80
LOSSY = ("--lossy-writes", "allow")


def status(cluster):
    return json.loads(cluster.call("REGION", "STATUS", "ALL"))


def links(cluster):
    return [link for namespace in status(cluster) for link in namespace["links"]]


def wait_idle(*clusters):
    def is_idle():
        if busy := [link for cluster in clusters for link in links(cluster) if (link["state"], link["pending"]) != ("up", 0)]:
            raise Refused(busy)
        return True

    wait_for("idle links", is_idle)


def contents(cluster):
    found = {}
    for group in cluster.groups.values():
        with group.leader().client() as client:
            keys = client.call("KEYS", "*")
            found.update({key: (value(client, key), client.call("PEXPIRETIME", key)) for key in keys})
    return found


def value(client, key):
    """The regions may store the same elements in different orders."""
    kind = client.call("TYPE", key)
    if kind == b"set":
        return frozenset(client.call("SMEMBERS", key))
    if kind == b"hash":
        items = client.call("HGETALL", key)
        fields = zip(items[::2], items[1::2], strict=True)
        return frozenset((name, text, str(client.call("HPEXPIRETIME", key, "FIELDS", 1, name))) for name, text in fields)
    return client.call("DUMP", key)


def run(cluster, lines):
    for line in lines.split("; "):
        cluster.call(*line.split())


def write_unsent_parts(eu, us):
    """Leaves both regions stopped, each with changes that the other lacks, in its snapshot and in its log."""
    run(eu, "SET session old EX 9000000000; SET logout old; HSET hash a 1 b 2 n 5; SADD set a b; ZADD board 1 a; ZINCRBY board 1 a")
    converge(eu, us)
    us.live()[0].kill()
    run(eu, "SET session new; DEL logout; HINCRBY hash n 1; SAVE; HDEL hash a; SREM set a; ZINCRBY board 10 a; SADD created eu")
    eu.live()[0].kill()
    us.first.nodes[0].start()
    run(us, "PEXPIREAT session 9000000000000; EXPIRE logout 999; HINCRBY hash n 10; SAVE; HSET hash c 3; SADD set c")
    run(us, "ZINCRBY board 100 a; SADD created us")
    us.live()[0].kill()


def write_unsent_increments(eu, us):
    """Like `write_unsent_parts`, for strings."""
    run(eu, "SET saved 1; INCR logged")
    converge(eu, us)
    us.live()[0].kill()
    run(eu, "INCRBY saved 10; SAVE; INCRBY logged 10")
    eu.live()[0].kill()
    us.first.nodes[0].start()
    run(us, "INCRBY saved 100; SAVE; INCRBY logged 100")
    us.live()[0].kill()


def converge(*clusters):
    def are_equal():
        first, *others = (set(contents(cluster).items()) for cluster in clusters)
        if different := {key for other in others for key, _ in first ^ other}:
            raise Refused(different)
        return True

    wait_for("equal keys", are_equal)
    wait_idle(*clusters)


class NotAPeer(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        with contextlib.suppress(OSError):
            self.wfile.write(b"-ERR unknown command\r\n" * 10)
            self.rfile.read()


class ActiveActive(unittest.TestCase):
    def region(self, name, *flags, groups=1, nodes=1, secret="a secret of enough bytes", data=None):
        path = Path(self.enterContext(tempfile.TemporaryDirectory())) / "secret"
        path.write_text(secret)
        flags = ["--region", name, "--replica-set-name", name, "--peer-secret-file", str(path), "--durability", "batch", *flags]
        cluster = ShardedCluster(COREWHEEL, groups, nodes, flags=flags)
        if data:
            data.rename(cluster.first.nodes[0].dir)
        return self.enterContext(cluster)

    def relays(self, cluster):
        return [self.enterContext(contextlib.closing(Relay(node, ROUND_TRIP_MS))) for node in cluster.live()]

    def tool(self, cluster, *arguments, code=0) -> subprocess.CompletedProcess[str]:
        result = cluster.cli("region", *arguments, node=cluster.live()[-1])
        self.assertEqual(result.returncode, code, result)
        return result

    def link(self, one, other, *options):
        for own, peer in ((one, other), (other, one)):
            self.tool(own, "link", peer.first.leader().peer_address, *options)

    def test_three_regions_converge_through_outages_failovers_and_moves(self):
        regions = eu, us, asia = self.region("eu", groups=2), self.region("us", nodes=3), self.region("asia")
        relays = {cluster: self.relays(cluster) for cluster in regions}
        for index, cluster in enumerate(regions):
            cluster.call("MSET", f"before:{index}", index, "before:all", index)
        for own, peer in itertools.permutations(regions, 2):
            self.tool(own, "link", ",".join(relay.address for relay in relays[peer]), "--counter", "hits:", *LOSSY, "--merge-keys")
        converge(*regions)
        self.assertEqual(asia.call("DBSIZE"), 4)

        stop, attempts, increments = threading.Event(), [], []
        keys = [key_in(partition) for partition in range(0, 256, 5)]

        def write(cluster):
            rng = random.Random(regions.index(cluster))
            while not stop.wait(0.01):
                key, number = rng.choice(keys), rng.randrange(1, 2000)
                command = rng.choice([("SET", key, number), ("SET", key, number, "PX", number), ("DEL", key), ("RPUSH", key, number)])
                node = rng.choice(cluster.live())
                with contextlib.suppress(OSError, resp.Closed, Refused):
                    node.call(*command)
                try:
                    increments.append(node.call("INCR", "hits:all"))
                except (OSError, resp.Closed):
                    attempts.append(None)
                except Refused:
                    pass

        def run_for_a_while():
            count = len(increments)
            wait_for("more writes", lambda: len(increments) > count + 100)

        with ThreadPoolExecutor() as threads:
            writers = [threads.submit(write, cluster) for cluster in regions]
            try:
                run_for_a_while()
                for relay in itertools.chain(*relays.values()):
                    relay.is_open.clear()
                for cluster, value in zip(regions, ["first", "second", "last"], strict=True):
                    cluster.call("SET", "contested", value)
                    run_for_a_while()
                us.call("DEL", "before:0")
                eu.move_until(lambda: len(eu.partitions_of("g1")) > 5, "REBALANCE")
                us.first.leader().kill()
                self.assertTrue(all(link["pending"] and link["lag_ms"] for link in links(asia)))
                for relay in itertools.chain(*relays.values()):
                    relay.is_open.set()
                eu.move_until(lambda: len(eu.partitions_of("g1")) > 15, "REBALANCE")
                run_for_a_while()
            finally:
                stop.set()
            for writer in writers:
                writer.result()
        converge(*regions)
        self.assertEqual([eu.call("GET", key) for key in ("contested", "before:0")], [b"last", None])
        self.assertIn(int(us.call("GET", "hits:all")) - len(increments), range(len(attempts) + 1))
        self.assertGreater(sum(link["conflicts"] for cluster in regions for link in links(cluster)), 0)
        metrics = asia.live()[0].http("GET", "/metrics")[1].decode()
        for name in ("link_up", "lag_seconds", "conflicts_total"):
            self.assertIn(f'corewheel_region_{name}{{namespace="0",region="eu"}}', metrics)
        next(node for node in us.first.nodes if not node.running).start()
        us.first.wait_healthy()
        us.first.verify()

    def test_increments_add_up_and_lossy_writes_are_refused_by_default(self):
        eu, us = self.region("eu"), self.region("us")
        self.link(eu, us)
        self.assertEqual([status(eu)[0][field] for field in ("strategy", "lossy_writes")], ["increments", "refuse"])
        self.assertEqual(links(eu)[0]["expel_after_seconds"], 365 * 24 * 3600)
        near, far = key_in(1), key_in(254)
        limiter = "local n = redis.call('incr', KEYS[1]) if n == 1 then redis.call('expire', KEYS[1], 999) end return n"
        client, other = (self.enterContext(cluster.live()[0].client()) for cluster in (eu, us))
        for each in (client, other) * 20:
            self.assertIsInstance(each.call("INCR", "plain"), int)
            self.assertIsInstance(each.call("EVAL", limiter, 1, "window"), int)
            self.assertEqual(each.pipeline_raw([["MULTI"], ["INCR", near], ["DECR", far], ["EXEC"]])[-1][:2], b"*2")
        wait_idle(eu, us)
        converge(eu, us)
        self.assertEqual(us.call("MGET", "plain", "window", near, far), [b"40", b"40", b"40", b"-40"])

        before = contents(eu)
        refused = f"SET lock 1 NX; GETDEL plain; RPUSH list a; RENAME {near} {far}; MSETNX x{near} 1 x{far} 1; MIGRATE ::1 1 plain 0 1"
        for command in map(str.split, refused.split("; ")):
            self.assertIn("--lossy-writes allow", client.call(*command))
            self.assertIn(b"EXECABORT", client.pipeline_raw([["MULTI"], ["DEL", "plain"], command, ["EXEC"]])[-1])
        update = "return redis.call('set', KEYS[2], redis.call('get', KEYS[1]) * 2)"
        for keys in (("plain", "plain"), (near, far)):
            self.assertIn("this script has read", client.call("EVAL", update, 2, *keys))
        for write in (["SET", "plain", 0], ["EVAL", limiter, 1, "window"]):
            replies = client.pipeline_raw([["WATCH", "plain"], ["MULTI"], write, ["EXEC"], ["GET", "plain"]])
            self.assertRegex(replies[-2], b"^-EXECABORT .*WATCH cannot see")
            self.assertEqual(replies[-1], b"$2\r\n40\r\n")
        self.assertEqual(client.pipeline_raw([["WATCH", "plain"], ["MULTI"], ["STRLEN", "plain"], ["EXEC"]])[-1], b"*1\r\n:2\r\n")
        client.call("SELECT", 1)
        self.assertEqual(client.pipeline_raw([["WATCH", "own"], ["MULTI"], ["SETNX", "own", 1], ["EXEC"]])[-1], b"*1\r\n:1\r\n")
        self.assertIn("--lossy-writes allow", client.call("MOVE", "own", 0))
        self.assertEqual(contents(eu), before)

        # Each region has its own rule, which a change of addresses and a restart keep.
        for options in (LOSSY, ()):
            self.tool(eu, "link", us.live()[0].peer_address, *options)
        for cluster in (eu, us):
            cluster.live()[0].kill()
            cluster.first.nodes[0].start()
        converge(eu, us)
        self.assertEqual(eu.call("EVAL", update, 2, "plain", "plain"), b"OK")
        with us.live()[0].client() as restarted:
            self.assertIn("--lossy-writes allow", restarted.call("SETNX", "lock", 1))

    def test_linking_again_revives_nothing(self):
        eu, us, asia = self.region("eu", groups=2), self.region("us"), self.region("asia")
        eu.move_until(lambda: eu.partitions_of("g1"), "REBALANCE")
        session = key_in(min(eu.partitions_of("g1")))

        def refusal(own, peer):
            return self.tool(own, "link", peer.first.leader().peer_address, "--counter", "hits:", code=1).stderr

        eu.call("SET", session, "eu")
        asia.call("SET", session, "asia")
        for own, peer in ((eu, asia), (asia, eu)):
            self.assertIn("both regions may have keys", refusal(own, peer))
        self.assertEqual(status(asia), [])
        asia.call("FLUSHDB")
        self.link(eu, us)
        self.link(us, asia)
        converge(eu, us, asia)
        # Regions that are already connected have the same keys.
        self.link(eu, asia)
        converge(eu, us, asia)

        for own, name in ((eu, "us"), (us, "eu"), (asia, "us"), (us, "asia")):
            self.tool(own, "unlink", name)
        eu.call("SET", "other", 1)
        eu.call("DEL", session)
        converge(eu, asia)
        self.assertIn("both regions may have keys", refusal(eu, us))
        self.assertIn("before it was unlinked", refusal(us, eu))
        with us.live()[0].client() as client:
            self.assertIn("add MERGEKEYS", client.call("REGION", "LINK", "eu", eu.first.leader().peer_address))
        us.call("FLUSHDB")
        self.link(eu, us)
        converge(eu, us, asia)
        self.assertEqual(list(contents(us)), [b"other"])

    def test_a_counter_prefix_cannot_cover_shared_keys(self):
        eu, us = self.region("eu", groups=2), self.region("us")
        eu.move_until(lambda: eu.partitions_of("g1"), "REBALANCE")
        key = key_in(max(eu.partitions_of("g1")), "hits:")
        self.link(eu, us)
        eu.call("INCRBY", key, 100)
        converge(eu, us)
        for own, peer in ((eu, us), (us, eu)):
            self.assertIn("count twice", self.tool(own, "link", peer.first.leader().peer_address, "--counter", "hits:", code=1).stderr)
            self.assertEqual(status(own)[0]["counters"], [])
        eu.call("SET", "hit", 1)
        eu.call("DEL", key)
        converge(eu, us)
        self.link(eu, us, "--counter", "hits:")
        for cluster in (eu, us):
            cluster.call("INCR", key)
        self.link(eu, us, "--counter", "hits:")
        wait_for("the sum", lambda: [cluster.call("GET", key) for cluster in (eu, us)] == [b"2"] * 2)

        # Unlinked regions still share their integers, until one is emptied.
        for own, name in ((eu, "us"), (us, "eu")):
            run(own, f"REGION UNLINK {name}; REGION NOCOUNTERS")
        options = ("--counter", "hits:", "--merge-keys")
        for own, peer in ((eu, us), (us, eu)):
            self.assertIn("count twice", self.tool(own, "link", peer.first.leader().peer_address, *options, code=1).stderr)
        us.call("FLUSHDB")
        self.link(eu, us, *options)
        converge(eu, us)
        self.assertEqual(us.call("GET", key), b"2")

    def test_a_link_is_down_while_a_key_cannot_be_copied(self):
        eu, us = self.region("eu"), self.region("us")
        long_key = "long".ljust(2**14 + 1, "x")
        eu.call("MSET", long_key, 1, "small", 1)
        eu.call("HSET", "large", "small", 1, "large", "x" * 2**26)
        self.link(eu, us)
        wait_for("the long key", lambda: "starts with 'longxx" in str(links(eu)[0]["error"]))
        self.tool(eu, "status", code=1)
        eu.call("DEL", long_key)
        wait_for("the other keys", lambda: us.call("EXISTS", "small"))
        wait_for("the end of the copy", lambda: "64 MiB" in str(links(eu)[0]["error"]) and not links(eu)[0]["copying_partitions"])
        eu.live()[0].kill()
        eu.first.nodes[0].start()
        wait_for("the large value", lambda: "64 MiB" in str(links(eu)[0]["error"]))
        self.tool(eu, "status", code=1)
        eu.call("HDEL", "large", "large")
        converge(eu, us)
        self.assertEqual(us.call("HGETALL", "large"), [b"small", b"1"])

    def test_a_document_does_not_keep_an_expiry_time_that_may_be_outdated(self):
        eu, us = self.region("eu"), self.region("us")
        self.link(eu, us)
        near, far = key_in(1), key_in(254)
        run(eu, f"JSON.SET {far} $ 0; JSON.SET {far} $ 1; EXPIRE {far} 999")
        with eu.live()[0].client() as client:
            for line in (f"JSON.SET {far} $ 2", f"JSON.MSET {{{far}}} $ 2 {far} $ 2", f"JSON.MSET {near} $ 2 {far} $ 2"):
                self.assertIn("--lossy-writes allow", client.call(*line.split()))
            self.assertEqual(client.call("JSON.MGET", near, far, "$"), [None, b"[1]"])
            client.pipeline_raw([["MULTI"], ["DEL", far], ["JSON.SET", far, "$", 3], ["EXPIRE", far, 999], ["EXEC"]])
        converge(eu, us)
        self.assertEqual(us.call("JSON.GET", far), b"3")

    def test_every_kind_of_write_arrives_or_is_refused(self):
        self.check_every_kind_of_write("increments")

    def test_every_kind_of_write_arrives_as_a_whole_value(self):
        self.check_every_kind_of_write("values")

    def check_every_kind_of_write(self, strategy):
        eu, us = self.region("eu"), self.region("us", "--notify-keyspace-events", "KA")
        self.link(eu, us, "--counter", "hits:", "--strategy", strategy, *LOSSY)
        client, listener = (self.enterContext(cluster.live()[0].client()) for cluster in (eu, us))
        listener.call("SUBSCRIBE", "__keyspace@0__:word")
        near, far = key_in(1), key_in(254)
        script = f"redis.call('incr','hits:{near}');redis.call('set',KEYS[1],1);redis.call('set','{far}',2)"
        lines = f"""SET word v EX 999; HSETEX hash EX 999 FIELDS 1 f v; JSON.SET json $ {{"a":[1]}}; JSON.ARRAPPEND json $.a 2
            PFADD hll a b; HSET hash g 1; HEXPIRE hash 999 FIELDS 1 g; HINCRBY hash g 2; HPERSIST hash FIELDS 1 f; GETEX word PERSIST
            GEOADD geo 13.4 52.5 a; ZADD z -inf low 0.1 tenth 1e300 high; HGETDEL hash FIELDS 1 f; EXPIRE hash 9999
            SETBIT bits 9 1; ZADD z 1 a 2 b; ZPOPMIN z; SADD s{near} 1 2 3; SMOVE s{near} s{far} 1; SUNIONSTORE u s{near} s{far}; SPOP u
            RPUSH l{near} {" ".join(map(str, range(3000)))}; RENAME l{near} l{far}; LMOVE l{far} l{near} LEFT LEFT; COPY word c{far}
            MSET a{near} 1 a{far} 2; MOVE a{far} 1; MULTI; SET m{near} 1; RENAME m{near} m{far}; INCRBY hits:m 5; EXEC
            EVAL {script} 1 {near}
            SET gone:1 v; NAMESPACE ERASE 0 gone:; SELECT 1; XADD stream * a b; SET in v; MOVE in 0; FLUSHDB; SELECT 0"""
        for line in lines.replace("\n", "; ").split("; "):
            self.assertNotIsInstance(client.call(*line.split()), resp.Error, line[:40])
            wait_for(f"the effect of {line[:40]}", lambda: contents(eu) == contents(us))
        self.assertEqual(us.call("MGET", f"hits:{near}", "hits:m", "in"), [b"1", b"5", b"v"])
        self.assertEqual(listener.value()[2], b"set")

        before = contents(eu)
        refused = f"XADD s * a b; BLPOP l{far} 0; KV.PUT k v; FLUSHALL; SWAPDB 0 1; DEL hits:m; MSET {far} 9 hits:{near} 9"
        for command in map(str.split, refused.split("; ")):
            self.assertIn(f"{command[0]} cannot merge", client.call(*command))
            self.assertIn(b"EXECABORT", client.pipeline_raw([["MULTI"], ["DEL", "word"], command, ["EXEC"]])[-1])
        self.assertIn("XADD cannot merge", client.call("EVAL", "return redis.call('xadd', 's', '*', 'a', 'b')", 0))
        self.assertIn("1 MiB", client.call("SET", "large", "x" * (2**20 + 1)))
        self.assertEqual(contents(eu), before)

        for cluster in (eu, us):
            cluster.call("SET", f"last:{cluster is eu}", 1)
            cluster.live()[0].kill()
            cluster.first.nodes[0].start()
        converge(eu, us)
        self.tool(eu, "unlink", "us")
        eu.call("REGION", "NOCOUNTERS")
        eu.call("FLUSHALL")
        wait_for("the cause", lambda: "it has no link to us" in str(links(us)[0]["error"]))
        for command in (["status"], ["doctor"], ["region", "status"]):
            result = us.cli(*command, node=us.live()[0])
            self.assertEqual((result.returncode, "down" in result.stdout), (1, True), result)
        wait_for("the index to be freed", lambda: eu.call("NAMESPACE", "LIST") == [])
        self.assertEqual(us.call("DBSIZE"), len(before) + 2)

    def test_a_full_cache_invalidates_unsent_keys_and_spares_another_tenant(self):
        eu, us = self.region("eu"), self.region("us")
        eu.call("NAMESPACE", "CREATE", "cache", "DB", 1, "max-memory", "2mb", "eviction", "allkeys-lru")
        us.call("NAMESPACE", "CREATE", "cache", "DB", 2, "max-memory", "1mb", "eviction", "noeviction")
        self.link(eu, us, "--namespace", "cache")
        wait_idle(eu, us)
        here, there = (self.enterContext(cluster.live()[0].client()) for cluster in (eu, us))
        here.call("SELECT", "cache")
        there.call("SELECT", "cache")
        here.call("SET", "outdated", "old")
        wait_idle(eu, us)
        numbers = itertools.count()

        def fill():
            keys = list(itertools.islice(numbers, 300))
            self.assertEqual(set(here.pipeline_raw([["SET", key, "x" * 2000] for key in keys])), {b"+OK\r\n"})
            return keys

        wait_for("the other region to be full", lambda: fill() and "cannot evict" in str(links(eu)[0]["error"]))
        here.call("SET", "outdated", "new")
        wait_for("the eviction of an unsent key", lambda: fill() and not here.call("EXISTS", "outdated"))
        self.assertEqual([cluster.call("SET", "other", "tenant") for cluster in (eu, us)], [b"OK"] * 2)
        us.call("NAMESPACE", "CONFIG", "cache", "max-memory", 0)
        wait_idle(eu, us)
        self.assertIn(there.call("GET", "outdated"), [None, b"new"])
        self.assertEqual([key for key in here.call("KEYS", "*") if not there.call("EXISTS", key)], [])
        evicted = next(key for key in there.call("KEYS", "*") if not here.call("EXISTS", key))
        self.assertEqual(here.call("DEL", evicted), 0)
        wait_for("the delete", lambda: not there.call("EXISTS", evicted))

    def test_regions_that_are_full_of_unsent_keys_recover(self):
        eu, us = self.region("eu"), self.region("us")
        relays = {cluster: self.relays(cluster)[0] for cluster in (eu, us)}
        for own, peer in ((eu, us), (us, eu)):
            own.call("NAMESPACE", "CONFIG", 0, "max-keys", 2000, "eviction", "allkeys-lru")
            self.tool(own, "link", relays[peer].address)
        wait_idle(eu, us)
        for relay in relays.values():
            relay.is_open.clear()
        for node in (*eu.live(), *us.live()):
            with node.client() as client:
                self.assertEqual(set(client.pipeline_raw([["SET", f"{node.port}:{key}", 1] for key in range(4000)])), {b"+OK\r\n"})
        wait_for("the backlogs", lambda: links(eu)[0]["pending"] and links(us)[0]["pending"])
        for relay in relays.values():
            relay.is_open.set()
        wait_idle(eu, us)
        self.assertEqual([cluster.call("SET", "after", 1) for cluster in (eu, us)], [b"OK"] * 2)

    def test_an_expulsion_covers_all_groups_and_partitions(self):
        eu, us, keys = self.region("eu", groups=2), self.region("us"), [key_in(partition) for partition in range(256)]
        eu.move_until(lambda: len(eu.partitions_of("g1")) > 3, "REBALANCE")
        [relay] = self.relays(us)
        self.tool(eu, "link", relay.address)
        self.tool(us, "link", eu.first.leader().peer_address)
        wait_idle(eu, us)
        relay.is_open.clear()
        eu.call("REGION", "LINK", "us", relay.address, "EXPEL", 1)
        eu.call("DEL", keys[max(eu.partitions_of("main"))])
        wait_for("both groups to expel", lambda: all("region us is expelled" in node.log() for node in eu.live()))
        us.call("MSET", *itertools.chain(*zip(keys, keys, strict=True)))
        wait_for("several attempts to send", lambda: links(us)[0]["sent"] > 4 * len(keys) and links(us)[0]["state"] == "expelled")
        self.assertEqual(contents(eu), {})

    def test_a_region_from_a_volume_snapshot_takes_nothing_back(self):
        self.check_volume_snapshot(self.region("eu"), "hits:a")

    def test_a_volume_snapshot_counts_if_only_a_later_group_lost_writes(self):
        eu = self.region("eu", groups=2)
        eu.move_until(lambda: eu.partitions_of("g1"), "REBALANCE")
        self.check_volume_snapshot(eu, key_in(min(eu.partitions_of("g1")), "hits:"))

    def check_volume_snapshot(self, eu, key):
        us = self.region("us")
        nodes, [peer] = eu.live(), us.live()
        snapshots = Path(self.enterContext(tempfile.TemporaryDirectory()))

        def restart(while_stopped=lambda node: None):
            for node in nodes:
                node.kill()
            for node in nodes:
                while_stopped(node)
            for node in nodes:
                node.start()

        self.link(eu, us, "--counter", "hits:", "--strategy", "values", *LOSSY)
        eu.call("INCR", key)
        converge(eu, us)
        restart(lambda node: take_snapshot(node.dir, snapshots / str(node.port)))
        eu.call("INCRBY", key, 10)
        converge(eu, us)

        # The restored region writes and restarts before the other can tell it anything.
        peer.kill()
        restart(lambda node: restore_snapshot(snapshots / str(node.port), node.dir))
        self.assertEqual(eu.call("INCR", key), 2)
        restart()
        peer.start()
        wait_for("the suspension", lambda: links(eu)[0]["state"] == "suspended" or us.call("GET", key) != b"11")
        self.assertEqual(us.call("GET", key), b"11")
        self.assertIn("volume snapshot", self.tool(eu, "status", code=1).stdout)

        self.assertIn("stays suspended", self.tool(eu, "resume", "--nothing-lost", code=1).stderr)
        self.assertIn("empty the namespace", self.tool(eu, "unlink", "us").stderr)
        for group in eu.groups.values():
            wait_for("the flush", lambda group=group: group.leader().call("FLUSHDB"))
        for policy, warns in (("allkeys-lru", True), ("noeviction", False)):
            eu.call("NAMESPACE", "CONFIG", 0, "eviction", policy)
            linked = self.tool(eu, "link", peer.peer_address, "--counter", "hits:")
            self.assertEqual(status(eu)[0]["strategy"], "values")
            self.assertEqual("this namespace evicts" in linked.stderr, warns)
        eu.call("INCR", key)
        converge(eu, us)
        self.assertEqual(us.call("GET", key), b"12")

    def test_the_stored_format_resumes(self):
        root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        subprocess.run(["tar", "-C", root, "-xf", Path(__file__).parents[1] / "fixtures/formats/v4-regions.tar.xz"], check=True)
        eu, us = (self.region(name, data=root / name) for name in ("eu", "us"))
        self.link(eu, us)
        converge(eu, us)
        self.assertEqual(status(eu)[0]["strategy"], "values")
        self.assertIn("unlink all regions first", self.tool(eu, "link", us.live()[0].peer_address, "--strategy", "elements", code=1).stderr)
        self.assertEqual(us.call("MGET", "key:1", "key:2", "key:3", "hits:a"), [None, b"wins", b"old", b"1111"])
        entries = eu.call("SINK", "READ", "archive", (root / "cursor").read_bytes())[-1]
        self.assertEqual(sorted(entries), [[b"key:1"], [b"key:2", b"string", 0, 0, b"wins"]])
        for prefix, sinks in (("key:2", 1), ("other:", 0)):
            report = eu.call("NAMESPACE", "ERASE", 0, prefix)
            self.assertEqual(report[report.index(b"skipped-stores") + 1], sinks)

    def test_stored_parts_merge(self):
        root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        subprocess.run(["tar", "-C", root, "-xf", Path(__file__).parents[1] / "fixtures/formats/v6-elements.tar.xz"], check=True)
        eu, us = (self.region(name, data=root / name) for name in ("eu", "us"))
        for cluster in (eu, us):
            self.tool(cluster, "resume", "--nothing-lost")
        self.link(eu, us)
        self.check_merged_parts(eu, us)
        self.assertEqual([status(eu)[0][field] for field in ("strategy", "lossy_writes")], ["elements", "allow"])
        self.assertIn("unlink all regions first", self.tool(eu, "link", us.live()[0].peer_address, "--strategy", "values", code=1).stderr)

        # These regions run at the previous release's feature level, and switch one after the other.
        options = ("--strategy", "increments", "--lossy-writes", "refuse")
        self.assertIn("finalize-upgrade", self.tool(eu, "link", us.live()[0].peer_address, *options, code=1).stderr)
        eu.call("REPLICASET", "FINALIZE-UPGRADE")
        self.tool(eu, "link", us.live()[0].peer_address, *options)
        eu.call("INCR", "number")
        wait_for("the cause", lambda: "finalize its upgrade" in str(links(eu)[0]["error"]))
        us.call("REPLICASET", "FINALIZE-UPGRADE")
        converge(eu, us)
        self.tool(us, "link", eu.live()[0].peer_address, *options)
        for cluster in (eu, us) * 10:
            cluster.call("INCR", "number")
        wait_for("the sum", lambda: [cluster.call("GET", "number") for cluster in (eu, us)] == [b"21"] * 2)

    def test_stored_increments_add_up(self):
        root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        subprocess.run(["tar", "-C", root, "-xf", Path(__file__).parents[1] / "fixtures/formats/v7-increments.tar.xz"], check=True)
        eu, us = (self.region(name, data=root / name) for name in ("eu", "us"))
        for cluster in (eu, us):
            self.tool(cluster, "resume", "--nothing-lost")
        self.link(eu, us)
        wait_idle(eu, us)
        converge(eu, us)
        self.assertEqual(us.call("MGET", "saved", "logged"), [b"111", b"111"])
        self.assertEqual([status(eu)[0][field] for field in ("strategy", "lossy_writes")], ["increments", "refuse"])

    def test_a_new_link_does_not_overtake_the_increments_of_an_interrupted_one(self):
        chain = eu, us, asia, africa = [self.region(name) for name in ("eu", "us", "asia", "africa")]
        self.link(eu, us)
        self.link(asia, africa)
        middle = self.relays(us) + self.relays(asia)
        self.tool(us, "link", middle[1].address)
        self.tool(asia, "link", middle[0].address)
        eu.call("HINCRBY", "hash", "n", 1)
        converge(*chain)
        for relay in middle:
            relay.is_open.clear()
        for cluster, amount in ((eu, 10), (africa, 100)):
            cluster.call("HINCRBY", "hash", "n", amount)
            wait_idle(cluster)

        # Neither end has the interrupted link, and the command does not contact the other region.
        for own, name, peer in ((eu, "africa", africa), (africa, "eu", eu)):
            own.call("REGION", "LINK", name, peer.live()[0].peer_address)
            own.call("HINCRBY", "hash", "n", 1000)
        wait_for("the hold", lambda: "link from us to asia" in str(links(eu)) and "link from asia to us" in str(links(africa)))
        for relay in middle:
            relay.is_open.set()
        converge(*chain)
        self.assertEqual(asia.call("HGET", "hash", "n"), b"2111")

    def test_the_neighbors_of_a_lost_region_link_without_losing_their_writes(self):
        eu, us, asia, africa = (self.region(name) for name in ("eu", "us", "asia", "africa"))
        self.link(eu, us)
        self.link(us, asia)
        eu.call("HINCRBY", "hash", "n", 1)
        converge(eu, us, asia)
        us.live()[0].kill()
        eu.call("HINCRBY", "hash", "n", 10)
        asia.call("HINCRBY", "hash", "n", 100)
        self.link(eu, asia, "--merge-keys")
        # A region without other links has nothing to overtake.
        self.link(eu, africa)
        wait_for("the new region", lambda: africa.call("HGET", "hash", "n") == b"11")
        wait_for("the hold", lambda: "link from eu to us" in str(links(eu)))
        for cluster in (eu, asia):
            self.tool(cluster, "unlink", "us")
        converge(eu, asia, africa)
        self.assertEqual(asia.call("HGET", "hash", "n"), b"111")

    def test_parts_merge_after_crashes_and_their_effects_replay(self):
        eu, us = self.region("eu"), self.region("us")
        self.link(eu, us)
        write_unsent_parts(eu, us)
        for _ in range(2):
            for cluster in (eu, us):
                cluster.first.nodes[0].start()
            self.check_merged_parts(eu, us)
            for cluster in (eu, us):
                cluster.live()[0].kill()

    def check_merged_parts(self, eu, us):
        wait_idle(eu, us)
        converge(eu, us)
        self.assertEqual((us.call("MGET", "session", "logout"), us.call("PEXPIRETIME", "session")), ([b"new", None], 9 * 10**12))
        self.assertEqual(us.call("HMGET", "hash", "a", "b", "c", "n"), [None, b"2", b"3", b"16"])
        self.assertEqual(us.call("ZSCORE", "board", "a"), b"112")
        self.assertEqual([sorted(us.call("SMEMBERS", key)) for key in ("set", "created")], [[b"b", b"c"], [b"eu", b"us"]])

    def test_a_large_sorted_set_sends_only_the_member(self):
        eu, us = self.region("eu"), self.region("us")
        self.link(eu, us)
        for first in range(0, 40_000, 5000):
            eu.call("ZADD", "board", *(word for number in range(first, first + 5000) for word in (number, f"player:{number}")))
        wait_for("all members", lambda: us.call("ZCARD", "board") == 40_000)
        wait_idle(eu, us)

        def increment_bytes():
            before, score = links(eu)[0], eu.call("ZINCRBY", "board", 1, "player:77")
            wait_for("the increment", lambda: us.call("ZSCORE", "board", "player:77") == score)
            return links(eu)[0]["sent_bytes"] - before["sent_bytes"]

        # The link also repeats its positions every two seconds.
        self.assertIn(min(increment_bytes() for _ in range(5)), range(1, 300))

    def test_a_stored_ceiling_still_reveals_the_rollback(self):
        root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        subprocess.run(["tar", "-C", root, "-xf", Path(__file__).parents[1] / "fixtures/formats/v6-ceilings.tar.xz"], check=True)
        with Server([COREWHEEL, "server"], extra=["--dir", str(root / "data")]) as server, server.client() as client:
            wait_for("recovery", lambda: client.call("GET", "key") == b"later")
            self.assertIn("lacks writes", client.call("SINK", "READ", "sink", (root / "cursor").read_bytes()))
            wait_for("the report", lambda: "lacks writes" in str(status(client)[0]["sinks"][0]["error"]))

    def test_mistakes_are_explained_and_an_absent_region_is_expelled(self):
        eu, us, stranger = self.region("eu"), self.region("us"), self.region("x", secret="another secret of enough bytes")
        own, peer = eu.live()[0], us.live()[0]
        eu.call("NAMESPACE", "CREATE", "only-here")
        eu.call("KV.PUT", "key", "value")
        eu.call("ACL", "SETUSER", "app", "on", ">word", "~app:*", "+@all")
        # A client port acts like either of these, depending on whether the random greeting includes a newline.
        silent = self.enterContext(socket.create_server(("127.0.0.1", 0)))
        answering = self.enterContext(socketserver.ThreadingTCPServer(("127.0.0.1", 0), NotAPeer))
        threading.Thread(target=answering.serve_forever, daemon=True).start()
        self.addCleanup(answering.shutdown)
        for line, cause in {
            f"link {stranger.live()[0].peer_address}": "peer secrets differ",
            f"link {own.peer_address} --force": "different --region names",
            f"link {peer.peer_address}": "pass --force",
            f"link {peer.peer_address} --namespace only-here": "it has no namespace 'only-here'",
            f"link {peer.peer_address} --force --expel-after 0": "after 1 to",
            f"link {peer.peer_address} --user app -a word": "NOPERM",
            f"link 127.0.0.1:{silent.getsockname()[1]}": "--peer-listen address?",
            f"link 127.0.0.1:{answering.server_address[1]}": "peer protocol; check the port",
            "link nowhere": "HOST:PORT",
            "unlink us": "no link to 'us'",
        }.items():
            self.assertIn(cause, self.tool(eu, *line.split(), code=1).stderr)
        self.assertEqual(status(eu), [])

        eu.call("MSET", "deleted", 1, "kept", 1)
        self.link(eu, us, "--force")
        converge(eu, us)
        peer.kill()
        eu.call("REGION", "LINK", "us", peer.peer_address, "EXPEL", 1)
        eu.call("DEL", "deleted")
        wait_for("the expulsion", lambda: links(eu)[0]["state"] == "expelled")
        self.assertIn("expelled", links(eu)[0]["error"])
        self.assertIn("link of namespace 0 to us: expelled", eu.cli("doctor", node=own).stdout)
        peer.start()
        wait_for("the cause", lambda: "expelled" in str(links(us)[0]["error"]))
        self.tool(eu, "status", code=1)
        self.tool(us, "unlink", own.peer_address)
        us.call("FLUSHDB")
        self.link(eu, us, "--force", "--expel-after", "600")
        converge(eu, us)
        self.assertEqual(list(contents(us)), [b"kept"])


if __name__ == "__main__":
    run_classes()

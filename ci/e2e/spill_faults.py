"""A forgotten `--disk-limit` costs a cache nothing, and a damaged cold value only its key. Other data is never dropped."""

import os
import subprocess
import tempfile
import unittest
from collections.abc import Sequence
from pathlib import Path

from judge import resp
from judge.errors import WaitTimeoutError
from judge.polling import wait_for
from judge.program import COREWHEEL
from judge.replica_set import ReplicaSet
from judge.server import Server
from judge.suite import run_classes

DISK = ("--disk-limit", "32mb")
ALL_COLD = (*DISK, "--disk-spill-all", "yes")
CACHE = ("--maxmemory-policy", "allkeys-lru")
KEYS = 100
VALUE = b"v" * 4000
READ_UNDECLARED = "local found = 0 for key = 0, ARGV[1] - 1 do found = found + (redis.call('GET', key) and 1 or 0) end return found"


def count(client: resp.Client, name: str) -> int:
    return int(resp.info(client)[name])


def fill(client: resp.Client, *template: object) -> None:
    command, *options = template or ("SET",)
    client.pipeline_raw([[command, key, VALUE, *options] for key in range(KEYS)])
    settle(client)


def settle(client: resp.Client) -> None:
    """Waits until the values are in spill files."""
    wait_for("all values to be cold", lambda: count(client, "spill_live_bytes") >= KEYS * len(VALUE))
    wait_for("a snapshot", lambda: client.call("SAVE") == b"OK")


def damage(directory: Path) -> None:
    """Flips a bit in the first entry of each spill file."""
    for path in directory.glob("spill/*.spill"):
        with path.open("r+b") as file:
            os.pwrite(file.fileno(), bytes([os.pread(file.fileno(), 1, 20)[0] ^ 1]), 20)
            os.fsync(file.fileno())


def read_all(client: resp.Client) -> list[object]:
    return [client.call("GET", key) for key in range(KEYS)]


class Standalone(unittest.TestCase):
    def setUp(self) -> None:
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.dir = self.root / "data"

    def flags(self, *flags: str) -> list[str]:
        return ["--dir", str(self.dir), "--log-segment-bytes", "256kb", "--http-port", "off", "--grpc-port", "off", *flags]

    def start(self, *flags: str) -> resp.Client:
        self.server = self.enterContext(Server([COREWHEEL, "server"], cores="0", extra=self.flags(*flags)))
        client = self.enterContext(self.server.client())
        wait_for("the data to load", lambda: count(client, "loading") == 0)
        return client

    def start_damaged(self, name: str, *flags: str, write: tuple[object, ...] = ()) -> resp.Client:
        self.dir = self.root / name
        client = self.start(*ALL_COLD, *flags)
        fill(client, *write)
        damage(self.dir)
        return client

    def refusal(self, *flags: str) -> str:
        command = [COREWHEEL, "server", "--port", "0", "--cores", "0", *self.flags(*flags)]
        done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
        self.assertIn(done.returncode, (1, 2), done)
        return done.stderr

    def test_the_directory_remembers_its_limit(self) -> None:
        for flags, megabytes in ((DISK, 32), ((), 32), (("--disk-limit", "64mb"), 64), ((), 64), (("--disk-limit", "0"), 0), ((), 0)):
            client = self.start(*flags)
            self.assertEqual(int(client.call("CONFIG", "GET", "disk-limit")[1]), megabytes << 20)
            self.assertEqual("disk-limit is not set" in self.server.log(), megabytes > 0 and not flags)
            # A start that fails changes nothing.
            self.assertIn("another process is using", self.refusal("--disk-limit", "16mb"))
            self.server.kill()

    def test_cold_data_without_a_remembered_limit(self) -> None:
        """This is the state of a restored directory, or one from an earlier release."""
        client = self.start(*ALL_COLD)
        fill(client)
        self.server.kill()
        (self.dir / "disk-limit").unlink()
        self.assertIn("set --disk-limit", self.refusal(*CACHE))
        for flags in (("--disk-limit", "0"), ()):
            self.assertEqual(read_all(self.start(*CACHE, *flags)), [VALUE] * KEYS)
            self.server.kill()

    def test_a_foreign_file_is_kept(self) -> None:
        self.dir.mkdir()
        (self.dir / "disk-limit").write_text("500\n")
        self.assertIn("is not Corewheel's", self.refusal(*DISK))
        self.assertEqual((self.dir / "disk-limit").read_text(), "500\n")

    def test_a_damaged_cache_value_is_a_miss(self) -> None:
        client = self.start_damaged("cache", *CACHE)
        with Server([COREWHEEL, "server"], cores="0") as replica, replica.client() as copy:
            # The full sync reads every value.
            copy.call("REPLICAOF", "127.0.0.1", self.server.port)
            wait_for("the full sync", lambda: resp.info(copy)["master_link_status"] == "up")
            values = read_all(client)
            wait_for("the replica", lambda: read_all(copy) == values)
        lost = values.count(None)
        self.assertEqual(set(values), {VALUE, None})
        wait_for("the count", lambda: count(client, "spill_damaged_keys") == lost)
        self.assertEqual([count(client, "evicted_keys"), count(client, "keyspace_misses")], [lost, lost])
        self.assertIn(".spill is damaged", self.server.log())
        wait_for("the damaged files to be replaced", lambda: count(client, "spill_unerased_segments") == 0)
        client.call("SET", "commits the evictions", 1)
        self.server.kill()
        self.assertEqual(read_all(self.start()), values)

    def test_blocking_reads_and_writes_miss_too(self) -> None:
        client = self.start_damaged("script", "--maxmemory-policy", "volatile-lru", write=("SET", "EX", 9000))
        self.assertIn(client.call("EVAL", READ_UNDECLARED, 0, KEYS), range(1, KEYS))
        client = self.start_damaged("append", *CACHE)
        self.assertEqual({client.call("APPEND", key, "!") for key in range(KEYS)}, {1, len(VALUE) + 1})

    def start_ruined(self, name: str, *flags: str, writes: Sequence[str], logged: Sequence[str] = ()) -> resp.Client:
        """Makes every value of `writes` unreadable. With `logged`, first kills the server with those commands in its WAL."""
        self.dir = self.root / name
        client = self.start(*ALL_COLD, "--durability", "batch", *flags)
        for line in writes:
            self.assertNotIsInstance(client.call(*line.split()), resp.Error)
        fill(client, "SET", "EX", 9000)
        for line in logged:
            self.assertNotIsInstance(client.call(*line.split()), resp.Error)
        if logged:
            self.server.kill()
        for path in self.dir.glob("**/*.spill"):
            with path.open("r+b") as file:
                file.write(bytes(path.stat().st_size))
                file.flush()
                os.fsync(file.fileno())
        return client

    def test_every_blocking_read_misses(self) -> None:
        writes = ["SET n 5", "HSET h f v", "JSON.SET j $ [1]", "FT.CREATE hashes SCHEMA f TAG"]
        script = "return {redis.call('INCR', 'n'), redis.call('HSET', 'h', 'f', 'w'), redis.call('JSON.DEL', 'j', '$[0]')}"
        requests: list[tuple[list[object], object]] = [
            (["EVAL", script, 0], [1, 1, 0]),
            # The index has matched the document before its fields are read.
            (["FT.SEARCH", "hashes", "@f:{v}"], [1, b"h", []]),
            (["DEBUG", "DIGEST"], b"0" * 40),
        ]
        for request, expected in requests:
            with self.subTest(request[0]):
                client = self.start_ruined(str(request[0]), *CACHE, "--enable-debug-command", "yes", writes=writes)
                self.assertEqual(client.call(*request), expected)
                self.assertEqual(set(read_all(client)), {None})
                self.assertIsNone(client.call("JSON.GET", "j"))
                self.assertNotEqual(client.call("HGET", "h", "f"), b"v")
                self.assertEqual(client.call("FT.SEARCH", "hashes", "@f:{v}"), [0])
                client.call("SET", "commits the evictions", 1)
                state = [client.call("GET", "n"), client.call("HGETALL", "h")]
                self.server.kill()
                client = self.start(*CACHE)
                self.assertEqual([client.call("GET", "n"), client.call("HGETALL", "h")], state)
                self.server.kill()

    def test_replay_evicts_what_depends_on_a_damaged_value(self) -> None:
        writes = ["SET counter 5", "SET replaced 5", "RPUSH {a}from x", "HSET hash a 1 b 2"]
        logged = [
            *("INCR counter", "INCR replaced", "SET replaced 1", "RPUSH {a}to y", "COPY {a}from {a}to REPLACE", "HDEL hash a"),
            *("SWAPDB 0 1", "SELECT 1", "INCR counter", "INCR replaced", "HDEL hash b", "HSET hash c 3", "RPUSH {a}to z", "SWAPDB 0 1"),
        ]
        self.start_ruined("replay", *CACHE, writes=writes, logged=logged)
        for policy in ("noeviction", "volatile-lru"):
            self.assertIn("cannot read cold data", self.refusal("--maxmemory-policy", policy))
        client = self.start(*CACHE, "--durability", "batch")
        self.assertEqual([client.call("EXISTS", "counter", "{a}from", "{a}to", "hash"), client.call("GET", "replaced")], [0, b"2"])
        self.assertEqual(set(read_all(client)), {None})
        wait_for("the count", lambda: count(client, "spill_damaged_keys") == KEYS + 4)
        self.assertEqual(client.call("INCR", "counter"), 1)
        self.server.kill()
        # The evictions are in the WAL, so the policy no longer matters.
        self.assertEqual(self.start().call("MGET", "counter", "replaced"), [b"1", b"2"])

    def test_other_data_stops_the_server(self) -> None:
        for name, policy, write, read in (
            ("noeviction", "noeviction", "SET", "GET"),
            ("no-ttl", "volatile-lru", "SET", "GET"),
            ("versioned", "allkeys-lru", "KV.PUT", "KV.GET"),
        ):
            client = self.start_damaged(name, "--maxmemory-policy", policy, write=(write,))
            with self.subTest(name), self.assertRaises((OSError, resp.Closed)):
                for key in range(KEYS):
                    self.assertIsNotNone(client.call(read, key))
            wait_for("the server to stop", lambda: not self.server.alive())
            self.assertIn("cannot read cold data", self.server.log())


class Members(unittest.TestCase):
    def test_only_the_leader_evicts(self) -> None:
        with ReplicaSet(COREWHEEL, flags=(*ALL_COLD, *CACHE), cores=["0"]) as cluster:
            leader, follower = cluster.leader(), cluster.followers()[0]
            with leader.client() as client:
                fill(client)
                damage(leader.dir)
                self.assertEqual(set(read_all(client)), {VALUE, None})
                wait_for("the damaged files to be replaced", lambda: count(client, "spill_unerased_segments") == 0)
                cluster.verify()
                fill(client)
            cluster.verify()
            with follower.client() as client, self.assertRaises((OSError, resp.Closed)) as raised:
                settle(client)
                for path in follower.dir.glob("spill/*.spill"):
                    path.write_bytes(bytes(path.stat().st_size))
                client.call("READONLY")
                for key in range(KEYS):
                    self.assertEqual(client.call("GET", key), VALUE)
            if isinstance(raised.exception, WaitTimeoutError):
                raise raised.exception
            wait_for("the follower to stop", lambda: not follower.running)
            self.assertIn("cannot read cold data", follower.log())


if __name__ == "__main__":
    run_classes()

"""With `--disk-limit`, snapshots, restarts, backups and catch-up share cold data instead of rewriting it."""

import os
import re
import shutil
import signal
import subprocess
import tempfile
import time
import unittest
from collections.abc import Callable
from pathlib import Path

from durable.stores import Folder
from judge import resp
from judge.polling import wait_for
from judge.program import COREWHEEL
from judge.replica_set import Node, ReplicaSet
from judge.server import Server, wait_unheard
from judge.sharded import ShardedCluster
from judge.suite import run_classes

CPUS = sorted(os.sched_getaffinity(0))
DISK = ("--disk-limit", "32mb")
ALL_COLD = (*DISK, "--disk-spill-all", "yes")
KEYS = 300
VALUE_BYTES = 4000


def value_of(index: int) -> bytes:
    return b"v%07d" % index * (VALUE_BYTES // 8)


def run_all(client: resp.Client, commands: list[list[object]]) -> list[bytes]:
    return [reply for start in range(0, len(commands), 50) for reply in client.pipeline_raw(commands[start : start + 50])]


def fill(client: resp.Client, keys: int = KEYS, commands: tuple[str, ...] = ("SET", "KV.PUT")) -> None:
    replies = run_all(client, [[command, f"key:{index}", value_of(index)] for index in range(keys) for command in commands])
    assert not [reply for reply in replies if reply.startswith(b"-")]


def wrong_keys(client: resp.Client, keys: int = KEYS, commands: tuple[str, ...] = ("GET", "KV.GET")) -> set[int]:
    replies = [run_all(client, [[command, f"key:{index}"] for index in range(keys)]) for command in commands]
    return {index for each in replies for index, reply in enumerate(each) if value_of(index) not in reply}


def newest(directory: Path) -> Path:
    return max(directory.glob("snap/*/manifest")).parent


def segments(directory: Path) -> set[str]:
    return {path.name for path in newest(directory).glob("*.spill")}


def version(path: Path) -> int:
    return path.read_bytes()[8]


def damage(path: Path, offset: int = 100) -> None:
    with path.open("r+b") as file:
        os.pwrite(file.fileno(), bytes([os.pread(file.fileno(), 1, offset)[0] ^ 1]), offset)
        os.fsync(file.fileno())


def tool(*arguments: object, statuses: tuple[int, ...] = (0,)) -> str:
    done = subprocess.run([COREWHEEL, *map(str, arguments)], capture_output=True, text=True, check=False, timeout=40)
    assert done.returncode in statuses, done
    return done.stdout + done.stderr


class Case(unittest.TestCase):
    def setUp(self) -> None:
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.dir = self.root / "data"

    def start(self, *flags: object, cores: int = 2, maxmemory: int | None = None) -> None:
        extra = ["--dir", str(self.dir), "--log-segment-bytes", "256kb", *map(str, flags)]
        cpus = ",".join(str(CPUS[core % len(CPUS)]) for core in range(cores))
        self.server = self.enterContext(Server([COREWHEEL, "server"], cores=cpus, extra=extra, maxmemory=maxmemory))
        self.client = self.enterContext(self.server.client(timeout=60))
        wait_for("the data to load", lambda: self.count("loading") == 0)

    def count(self, name: str) -> int:
        return int(resp.info(self.client)[name])

    def save(self) -> None:
        wait_for("a snapshot", lambda: self.client.call("SAVE") == b"OK")

    def check_backups(self, store: str, names: Callable[[], list[str]]) -> None:
        """The archiver and `backup create` upload each segment once, and pruning keeps those in use."""
        self.start(*ALL_COLD, "--archive", store, "--archive-every-s", 1)
        fill(self.client)
        for _ in range(2):
            self.save()
            wait_for("the archive", lambda: any(f"{newest(self.dir).name}/manifest" in name for name in names()))
        self.server.stop()
        self.start(*DISK)
        self.save()
        tool("backup", "create", "--dir", self.dir, "--to", store)
        uploaded = re.findall(r"[^/]*\.spill", " ".join(names()))
        self.assertTrue(len(uploaded) == len(set(uploaded)) > 4, uploaded)
        self.assertNotIn("checksums ok", tool("backup", "verify", "--from", store))
        tool("backup", "prune", "--from", store, "--keep", 1)
        self.check_restore(store)

    def check_restore(self, store: object) -> None:
        self.dir = self.root / "restored"
        tool("restore", "--from", store, "--dir", self.dir)
        self.assertEqual(version(self.dir / "node"), 7)
        self.start(*DISK)
        self.assertGreater(self.count("spill_entries"), KEYS // 2)
        self.assertEqual(wrong_keys(self.client), set())


class Standalone(Case):
    def test_restarts_with_full_memory_and_a_tenant(self) -> None:
        keys, spare, flags = 4000, 8 << 20, ("--disk-limit", "96mb", "--durability", "none")
        self.start()
        limit = self.count("used_memory") + spare
        self.server.stop()
        self.start(*flags, maxmemory=limit)
        self.client.call("NAMESPACE", "CREATE", "tenant", "max-memory", "2mb")
        self.client.call("SELECT", "tenant")
        accepted = run_all(self.client, [["SET", f"key:{index}", value_of(index), "EX", 9000] for index in range(900)]).count(b"+OK\r\n")
        usage = self.client.call("MEMORY", "USAGE", "key:1")
        self.client.call("SELECT", 0)
        fill(self.client, keys)
        self.save()
        self.assertLess(sum(path.stat().st_size for path in newest(self.dir).glob("*.snap")), 2 * spare)
        for cores, rewrites in ((2, False), (1, False), (3, True)):
            self.server.kill()
            self.start(*flags, cores=cores, maxmemory=limit + rewrites * spare)
            self.assertLess(self.count("used_memory_peak"), limit + (1 + rewrites) * spare)
            self.assertTrue(rewrites or self.count("spill_spilled_bytes") < self.count("spill_live_bytes") / 3)
            self.assertLess(self.count("spill_blocking_reads"), 20)
            self.assertEqual(wrong_keys(self.client, keys), set())
            self.assertNotIn("disk-limit is missing or too small", self.server.log())
            self.client.call("SELECT", "tenant")
            self.assertEqual((self.client.call("DBSIZE"), self.client.call("MEMORY", "USAGE", "key:1")), (accepted, usage))
            self.assertGreater(self.client.call("TTL", "key:1"), 0)
        self.server.kill()
        self.start("--disk-limit", "16mb")
        self.assertIn("disk-limit is missing or too small", self.server.log())
        self.assertEqual((self.count("spill_file_bytes"), wrong_keys(self.client, keys)), (0, set()))

    def test_hot_restart_and_export(self) -> None:
        self.start(*ALL_COLD, "--durability", "none")
        fill(self.client)
        os.kill(self.server.pid, signal.SIGUSR2)
        wait_for("the old process to exit", lambda: not self.server.alive())
        self.addCleanup(wait_unheard, self.server.port)
        self.addCleanup(os.kill, self.count("process_id"), signal.SIGKILL)
        wait_for("the data to load", lambda: self.count("loading") == 0)
        self.assertLess(self.count("spill_spilled_bytes"), self.count("spill_live_bytes") / 2)
        tool("export", "--from", f"127.0.0.1:{self.server.port}", "jsonl", self.root / "all.jsonl", "--match", "key:*")
        self.assertEqual(len(set(re.findall(r"v\d{7}", (self.root / "all.jsonl").read_text()))), KEYS)
        self.assertEqual(wrong_keys(self.client), set())

    def test_key_rotation_keeps_the_segments(self) -> None:
        keys, lines = self.root / "keys", [f"{number} {number:064x}\n" for number in (1, 2)]
        keys.touch(0o600)
        for text in (lines[0], "".join(lines)):
            keys.write_text(text)
            self.start(*ALL_COLD, "--encryption-key-file", keys, "--snapshot-keep", 1)
            if text == lines[0]:
                fill(self.client)
                self.save()
                before = segments(self.dir)
            self.save()
            self.server.stop()
        self.assertGreater(len(before & segments(self.dir)), 4)
        self.assertFalse(any(b"v0000" in path.read_bytes() or b"key:1" in path.read_bytes() for path in newest(self.dir).iterdir()))
        keys.write_text(lines[1])
        tool("check", self.dir, "--encryption-key-file", keys)
        self.start("--encryption-key-file", keys, "--disk-limit", 0)
        self.assertEqual(wrong_keys(self.client), set())
        self.server.stop()
        damage(next(newest(self.dir).glob("*.spill")))
        self.assertIn("damaged cold data", tool("check", self.dir, statuses=(3,)))

    def test_erased_data_leaves_with_the_last_snapshot_that_has_it(self) -> None:
        self.start(*ALL_COLD)
        fill(self.client)
        self.save()
        before = segments(self.dir)
        for digit in range(1, 10):
            self.client.call("NAMESPACE", "ERASE", 0, f"key:{digit}")
        wait_for("files that only the snapshot keeps", lambda: self.count("spill_snapshot_bytes") > 2 * KEYS * VALUE_BYTES * 0.8)
        self.save()
        self.save()
        self.assertEqual(before & {path.name for path in self.dir.rglob("*.spill")}, set())
        self.assertLess(self.count("spill_snapshot_bytes"), KEYS * VALUE_BYTES)
        self.assertEqual(wrong_keys(self.client, 2), {1})

    def test_backups_share_segments(self) -> None:
        store = Folder(self.root / "store")
        self.check_backups(store.address, store.names)

    def test_repair_falls_back_to_an_older_snapshot(self) -> None:
        self.start(*ALL_COLD)
        self.save()
        fill(self.client)
        self.save()
        self.server.stop()
        for path in newest(self.dir).glob("*.spill"):
            damage(path)
        self.assertIn(".spill is damaged", tool("backup", "create", "--dir", self.dir, "--to", self.root / "store", statuses=(1,)))
        self.assertRegex(tool("check", self.dir, statuses=(3,)), "cannot read (key|store) ")
        self.assertIn("no data is lost", tool("repair", "--truncate", self.dir))
        self.start(*DISK)
        self.assertIn("the file is missing", self.server.log())
        self.assertNotIn("did not start", self.server.log())
        self.assertEqual(wrong_keys(self.client), set())

    def test_damage_to_every_snapshot_costs_only_the_named_key(self) -> None:
        self.start(*ALL_COLD)
        fill(self.client, commands=("SET",))
        self.save()
        before = segments(self.dir)
        self.save()
        self.server.stop()
        damage(newest(self.dir) / max(before & segments(self.dir), key=lambda name: int(name.split("-")[1])))
        [index] = re.findall(r'key "key:(\d+)" in database 0', tool("check", self.dir, statuses=(3,)))
        self.assertIn("cannot be repaired", tool("repair", "--skip", self.dir, statuses=(2,)))
        self.start(*DISK)
        self.client.call("DEL", f"key:{index}")
        self.client.call("BGREWRITEAOF")
        self.save()
        self.assertEqual(wrong_keys(self.client, commands=("GET",)), {int(index)})
        self.server.stop()
        tool("check", self.dir)

    def test_missing_segments_prevent_a_start_without_a_wal(self) -> None:
        self.start(*ALL_COLD, "--durability", "none")
        fill(self.client)
        self.server.stop()
        next(newest(self.dir).glob("*.spill")).unlink()
        self.assertIn("cannot start", tool("check", self.dir, statuses=(3,)))
        flags = ["--port", 0, "--http-port", "off", "--grpc-port", "off", "--cores", CPUS[0], *DISK]
        self.assertIn("the file is missing", tool("server", "--dir", self.dir, *flags, statuses=(1, 3)))


def save_and_purge(node: Node) -> None:
    node.call("SET", "new entry", 1)
    wait_for("a snapshot", lambda: node.call("SAVE"))
    # The next tick purges the log, which no status shows.
    time.sleep(0.5)


class Members(Case):
    def add(self, cluster: ReplicaSet, *flags: str) -> Path:
        """Adds a member, and returns the snapshot that it received."""
        node = cluster.add(*flags)
        cluster.wait_healthy()
        cluster.verify()
        return next(node.dir.glob("raft/snap-*/manifest")).parent

    def test_catch_up_sends_segments(self) -> None:
        with ReplicaSet(COREWHEEL, 1) as cluster:
            leader = cluster.leader()
            with leader.client() as client:
                fill(client)
            leader.stop()
            leader.flags += ALL_COLD
            leader.start()
            save_and_purge(cluster.leader())
            for flags in (DISK, ()):
                self.assertEqual({path.name for path in self.add(cluster, *flags).glob("*.spill")}, segments(leader.dir))
            follower = cluster.nodes[1]
            tool("backup", "create", "--dir", follower.dir, "--to", self.root / "store")
            self.check_restore(self.root / "store")

            follower.call("SAVE")
            shared = segments(follower.dir) & segments(leader.dir)
            for digit in range(3, 10):
                cluster.call("NAMESPACE", "ERASE", 0, f"key:{digit}")
            cluster.verify()
            follower.call("SAVE")
            self.assertTrue(shared - segments(follower.dir))
            follower.stop()
            tool("check", follower.dir, statuses=(0, 1))

    def test_standalone_cold_data_becomes_an_incremental_first_snapshot(self) -> None:
        self.start(*ALL_COLD)
        fill(self.client)
        wait_for("cold values", lambda: self.count("spill_entries") >= KEYS)
        self.server.stop()
        cluster = ReplicaSet(COREWHEEL, 1, flags=ALL_COLD)
        shutil.move(self.dir, cluster.nodes[0].dir)
        with cluster:
            self.assertTrue(segments(cluster.leader().dir))
            self.assertTrue(list(self.add(cluster).glob("*.spill")))
            with cluster.leader().client() as client:
                self.assertEqual(wrong_keys(client), set())

    def test_a_damaged_segment_is_not_sent(self) -> None:
        with ReplicaSet(COREWHEEL, 1, flags=ALL_COLD) as cluster:
            leader = cluster.leader()
            with leader.client() as client:
                fill(client, commands=("SET",))
            save_and_purge(leader)
            # Damage to padding harms no value.
            lengths = {path: int(path.name.split("-")[1]) for path in newest(leader.dir).glob("*.spill")}
            path = max((path for path, length in lengths.items() if path.read_bytes()[:length].endswith(bytes(8))), key=lengths.__getitem__)
            damage(path, lengths[path] - 1)
            self.assertFalse((self.add(cluster) / path.name).exists())
            self.assertIn("replacing the damaged snapshot", leader.log())

    def test_adopted_partitions_move(self) -> None:
        with ShardedCluster(COREWHEEL, groups=2, nodes=1, flags=ALL_COLD) as cluster:

            def reload() -> None:
                for group in cluster.groups.values():
                    node = group.leader()
                    node.call("SAVE")
                    node.kill()
                    node.start()
                    group.wait_healthy()

            source, target = (group.leader() for group in cluster.groups.values())
            with source.client() as client:
                fill(client, commands=("SET",))
            reload()
            cluster.rebalance()
            reload()
            self.assertTrue(segments(target.dir))
            self.assertEqual([index for index in range(KEYS) if cluster.call("GET", f"key:{index}") != value_of(index)], [])


if __name__ == "__main__":
    run_classes()

"""A first start from a redis.conf loads the RDB or AOF that Redis would, completely or not at all, and never again."""

import os
import shutil
import signal
import subprocess
import tempfile
import unittest
from collections.abc import Iterator
from contextlib import chdir, contextmanager
from pathlib import Path

from e2e.warm_copies import restarted
from judge import resp
from judge.polling import wait_for
from judge.ports import reserve_ports
from judge.program import COREWHEEL
from judge.server import Server
from judge.suite import run_classes

FLAGS = ("--http-port", "off", "--grpc-port", "off", "--cluster-ports", "off", "--log-segment-bytes", "64kb")
LIBRARY = "#!lua name=library\nredis.register_function('seven', function() return 7 end)"
STAGING = "corewheel-import"


def rdb(value: bytes, keys: int = 1) -> bytes:
    """An RDB file without a checksum. Its keys are `k0`, `k1` and so on."""
    names = (b"k%d" % index for index in range(keys))
    items = (bytes([0, len(name)]) + name + b"\x80" + len(value).to_bytes(4) + value for name in names)
    return b"REDIS0009\xfe\x00" + b"".join(items) + b"\xff" + bytes(8)


def aof(*commands: str) -> bytes:
    return b"".join(resp.encode(command.split()) for command in commands)


class FirstStart(unittest.TestCase):
    def setUp(self) -> None:
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.dir = self.root / "data"
        self.conf = self.root / "redis.conf"
        self.prepare({})

    def prepare(self, files: dict[str, bytes], directives: str = "") -> None:
        shutil.rmtree(self.dir, ignore_errors=True)
        self.dir.mkdir()
        for name, contents in files.items():
            (self.dir / name).parent.mkdir(exist_ok=True)
            (self.dir / name).write_bytes(contents)
        self.conf.write_text(f"dir {self.dir}\n{directives}\n")

    def files(self) -> dict[Path, bytes]:
        return {path: path.read_bytes() for path in self.dir.rglob("*") if path.is_file() and path.name != "lock"}

    @contextmanager
    def serve(self, *flags: str) -> Iterator[resp.Client]:
        self.server = Server([COREWHEEL, "server", str(self.conf)], cores="0,0", extra=[*FLAGS, *flags])
        with self.server, self.server.client() as client:
            wait_for("the data to load", lambda: resp.info(client)["loading"] == "0")
            yield client

    def command(self, *flags: str, port: int | None = None) -> list[str]:
        return [COREWHEEL, "server", str(self.conf), "--cores", "0,0", "--port", str(port or reserve_ports()), *FLAGS, *flags]

    def refusal(self, *flags: str, port: int | None = None) -> str:
        before = self.files()
        done = subprocess.run(self.command(*flags, port=port), cwd=self.dir, capture_output=True, text=True, timeout=120, check=False)
        self.assertEqual((done.returncode, self.files()), (1, before), done.stderr)
        self.assertIn("--load-redis-data no", done.stderr)
        return done.stderr

    def test_replaces_redis_in_place(self) -> None:
        for peer, appendonly in (("REDIS7_SERVER", "no"), ("REDIS7_SERVER", "yes"), ("VALKEY_SERVER", "yes")):
            self.prepare({"log/own.log": b"the user's"}, f"appendonly {appendonly}\ndatabases 32\nrequirepass secret")
            with Server(os.environ[peer], extra=["--dir", str(self.dir), "--appendonly", appendonly, "--databases", "32"]) as redis:
                with redis.client() as client:
                    client.call("FUNCTION", "LOAD", LIBRARY)
                    for command in ("SET ttl v EX 9000", "RPUSH list a b", "SELECT 20", "INCR n", "SAVE", "INCR n"):
                        client.call(*command.split())
                self.assertEqual(redis.stop(), 0)
            before = self.files()
            count = 2 if appendonly == "yes" else 1
            for start in (1, 2):
                self.server = Server([COREWHEEL, "server", str(self.conf)], cores="0,0", extra=FLAGS)
                with self.server, self.server.client() as client:
                    self.assertEqual(client.call("AUTH", "secret"), b"OK")
                    wait_for("the data to load", lambda: resp.info(client)["loading"] == "0")
                    self.assertEqual(client.call("FCALL", "seven", 0), 7)
                    self.assertEqual(client.call("LRANGE", "list", 0, -1), [b"a", b"b"])
                    self.assertIn(client.call("TTL", "ttl"), range(1, 9001))
                    client.call("SELECT", 20)
                    self.assertEqual(client.call("INCR", "n"), count + start)
                    self.assertEqual("first start: loaded 3 keys" in self.server.log(), start == 1, self.server.log())
                    loaded = "appendonlydir" if appendonly == "yes" else "dump.rdb"
                    self.assertEqual(f"{loaded} contains Redis data that this start does not load" in self.server.log(), start == 2)
            self.assertFalse(before.items() - self.files().items())
            subprocess.run([COREWHEEL, "check", self.dir], check=True, capture_output=True)

    def test_chooses_the_file(self) -> None:
        single = {"appendonly.aof": aof("SET k0 single")}
        parts = {"d/a.manifest": b"file a.1.base.rdb seq 1 type b\nfile a.1.incr.aof seq 1 type i\n", "a": aof("SET k0 outdated")}
        parts |= {"d/a.1.base.rdb": rdb(b"base"), "d/a.1.incr.aof": aof("APPEND k0 +incr")}
        dump = {"dump.rdb": rdb(b"dump")}
        for files, directives, value in (
            (dump | single, "appendonly no", b"dump"),
            (dump | single, "appendonly yes", b"single"),
            (dump | parts, "appendonly yes\nappenddirname d\nappendfilename a", b"base+incr"),
            (dump, "appendonly yes", b"dump"),
            (dump | {"named": rdb(b"named")}, 'dbfilename named\nappendonly no\nsave ""', b"named"),
            (dump, "load-redis-data no", None),
        ):
            self.prepare(files, directives)
            with self.subTest(directives), self.serve() as client:
                self.assertEqual(client.call("GET", "k0"), value)

    def test_replays_an_aof_as_redis_does(self) -> None:
        """A later command may renew an overdue key, and a crash may have cut off the end."""
        commands = aof("SET renewed v PXAT 5", "PERSIST renewed", "SET overdue v PXAT 5", "MULTI", "SET unfinished v", "SET cut v")
        self.prepare({"appendonly.aof": commands[:-4]}, "appendonly yes")
        with self.serve() as client:
            self.assertEqual(client.call("KEYS", "*"), [b"renewed"])
            self.assertIn("truncated command", self.server.log())

    def test_refuses_what_it_cannot_load_whole(self) -> None:
        whole = rdb(b"v", 100)
        for files, directives, cause in (
            ({"dump.rdb": whole[:-20]}, "", "dump.rdb"),
            ({"dump.rdb": whole[:-1] + b"\1"}, "", "checksum"),
            ({"dump.rdb": b""}, "", "is empty"),
            ({"appendonly.aof": aof("SET a b") + b"noise\r\n" + aof("SET c d")}, "appendonly yes", "damaged at byte"),
            ({"appendonly.aof": aof("SELECT 20", "SET a b")}, "appendonly yes", "no database 20"),
            ({"appendonlydir/appendonly.aof.manifest": b"file lost.aof seq 1 type i\n"}, "appendonly yes", "lost.aof"),
            ({"appendonly.aof": aof("SET a b")}, "", "--appendonly yes"),
            ({"appendonly.aof": aof("SET a b"), "dump.rdb": whole}, "", "so does an RDB file"),
            ({"dump.rdb": whole}, "peer-listen 127.0.0.1:1\npeers 127.0.0.1:1", "without its peers"),
        ):
            self.prepare(files, directives)
            with self.subTest(cause):
                self.assertIn(cause, self.refusal())

    def test_needs_a_directory(self) -> None:
        self.prepare({"dump.rdb": rdb(b"v")})
        self.conf.write_text('save ""\n')
        self.assertIn("--dir .", self.refusal())

    def test_stores_in_the_working_directory(self) -> None:
        self.enterContext(chdir(self.dir))
        self.conf.write_text('save ""\nappendonly no\n')
        with self.serve() as client:
            for command in ("SET k v", "KV.PUT /k v", "ACL SETUSER app on >pw"):
                client.call(*command.split())
            self.assertEqual(self.files(), {})
            self.conf.write_text("timeout 0\n")
            with restarted(self.server):
                client.call("SET", "later", "v")
                second = subprocess.run(self.command(), capture_output=True, text=True, timeout=120, check=False)
                self.assertRegex(second.stderr, r'(?s)another process is using.*--save ""')
        with self.serve() as client:
            self.assertEqual(client.call("MGET", "k", "later"), [b"v", b"v"])
            self.assertEqual((client.call("KV.GET", "/k")[1], client.call("ACL", "USERS")), (b"v", [b"app", b"default"]))
            self.conf.write_text('save ""\n')
            os.kill(self.server.pid, signal.SIGUSR2)
            wait_for("the refusal", lambda: "no longer has the data directory" in self.server.log())

    def test_refuses_files_that_changed_since(self) -> None:
        self.prepare({"dump.rdb": rdb(b"first")})
        dump, record = self.dir / "dump.rdb", self.dir / "corewheel.redis-files"
        os.utime(dump, (1_700_000_000, 1_700_000_000))
        with self.serve():
            self.assertEqual(record.read_text(), "corewheel redis-files 1\n34 1700000000000 dump.rdb\n")
        # An earlier release has left no record.
        record.unlink()
        with self.serve():
            record.unlink()
        os.utime(dump, (1_600_000_000, 1_600_000_000))
        self.assertIn("dump.rdb has changed", self.refusal())
        with self.serve("--load-redis-data", "no") as client:
            self.assertEqual(client.call("GET", "k0"), b"first")
        (self.dir / "appendonlydir").mkdir()
        for path in (dump, self.dir / "appendonlydir/appendonly.aof.1.base.rdb"):
            path.write_bytes(rdb(b"later"))
            self.assertRegex(self.refusal(), rf"(?s){path.name} has changed.*empty directory")
            path.unlink()

    def test_waits_until_redis_has_stopped(self) -> None:
        self.prepare({"dump.rdb": rdb(b"v")})
        with Server(os.environ["REDIS7_SERVER"]) as redis:
            self.assertIn("stop Redis first", self.refusal(port=redis.port))

    def test_skips_unsupported_data_only_on_request(self) -> None:
        self.prepare({"appendonly.aof": aof("SET k v", "NOSUCH.ADD private-key a")}, "appendonly yes")
        refusal = self.refusal()
        self.assertRegex(refusal, r"(?s)NOSUCH\.ADD.*--load-redis-data partial")
        self.assertNotIn("private-key", refusal)
        with self.serve("--load-redis-data", "partial") as client:
            self.assertEqual(client.call("KEYS", "*"), [b"k"])

    def test_a_crash_leaves_no_half(self) -> None:
        """The AOF ends in a script that never returns, so the load is certain to be in progress."""
        writes = aof("INCR n", "INCR n")
        self.prepare({"appendonly.aof": writes + resp.encode(["EVAL", "while true do end", 0])}, "appendonly yes")
        port = reserve_ports()
        with subprocess.Popen(self.command(port=port), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
            try:
                wait_for("the load to begin", lambda: list(self.dir.glob(f"{STAGING}.tmp/log/*.log")))
                self.assertRaises(ConnectionRefusedError, resp.Client, port)
                second = subprocess.run(self.command(), capture_output=True, text=True, timeout=120, check=False)
                self.assertIn("another process is using", second.stderr)
            finally:
                process.kill()
        (self.dir / "appendonly.aof").write_bytes(writes)
        with self.serve() as client:
            self.assertEqual(client.call("GET", "n"), b"2")
        self.assertEqual(list(self.dir.glob(f"{STAGING}*")), [])

    def test_finishes_an_interrupted_installation(self) -> None:
        self.prepare({"dump.rdb": rdb(b"first")})
        with self.serve():
            pass
        (self.dir / STAGING / "log").mkdir(parents=True)
        for name in ("node", "snap"):
            (self.dir / name).rename(self.dir / STAGING / name)
        # Only a second load would notice this change.
        dump = self.dir / "dump.rdb"
        before = dump.stat()
        dump.write_bytes(rdb(b"other"))
        os.utime(dump, ns=(before.st_atime_ns, before.st_mtime_ns))
        with self.serve() as client:
            self.assertEqual(client.call("GET", "k0"), b"first")
        self.assertFalse((self.dir / STAGING).exists())

    def test_memory_and_encryption_settings(self) -> None:
        keys = 3000
        key_file = self.root / "keys"
        key_file.touch(0o600)
        key_file.write_text(f"1 {'ab' * 32}\n")
        for flags in (("--disk-limit", "128mb"), ("--encryption-key-file", str(key_file))):
            self.prepare({"dump.rdb": rdb(b"plaintext." * 1000, keys)}, "maxmemory 20mb")
            with self.subTest(flags), self.serve(*flags) as client:
                self.assertEqual(client.call("DBSIZE"), keys)
                self.assertEqual("exceeds maxmemory" in self.server.log(), "--disk-limit" not in flags, self.server.log())
        self.assertEqual([path.name for path, contents in self.files().items() if b"plaintext." in contents], ["dump.rdb"])


if __name__ == "__main__":
    run_classes()

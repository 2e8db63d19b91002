"""The modes and output formats that `corewheel cli` shares with redis-cli, against Corewheel, Redis and Valkey."""

import json
import os
import re
import shlex
import subprocess
import tempfile
import unittest
from pathlib import Path
from typing import ClassVar

from judge.commands import wait_loaded
from judge.program import COREWHEEL, resp_server
from judge.server import Server
from judge.suite import run_classes

OURS = (COREWHEEL, "cli")
REDIS_CLI = (str(Path(os.environ["REDIS8_SERVER"]).with_name("redis-cli")),)


class Corewheel(unittest.TestCase):
    server: ClassVar[Server]

    @classmethod
    def start(cls) -> Server:
        return resp_server("--set", "hotkeys-sample=1", cores=1)

    @classmethod
    def setUpClass(cls) -> None:
        cls.server = cls.enterClassContext(cls.start())
        wait_loaded(cls.server)

    def setUp(self) -> None:
        self.client = self.enterContext(self.server.client())
        self.client.call("FLUSHALL")
        self.client.call("CONFIG", "SET", "maxmemory-policy", "noeviction")
        self.script = Path(self.enterContext(tempfile.TemporaryDirectory()), "script.lua")

    def cli(self, arguments: str, stdin: bytes = b"", status: int = 0, program: tuple[str, ...] = OURS) -> str:
        command = [*program, "-p", str(self.server.port), *shlex.split(arguments)]
        done = subprocess.run(command, input=stdin, capture_output=True, timeout=60, check=False)
        self.assertEqual(done.returncode, status, done)
        return (done.stdout + done.stderr).decode("latin-1")

    def test_output_equals_redis_cli(self) -> None:
        self.client.call("MSET", "a", "1", "bytes", bytes(range(256)))
        self.client.call("ZADD", "z", "1.5", "m")
        self.script.write_text("return {#KEYS, KEYS, ARGV}")
        for arguments in (
            "--csv MGET a missing bytes",
            "--csv ZRANGE z 0 -1 WITHSCORES",
            "--csv -3 ZSCORE z m",
            "--csv LRANGE missing 0 -1",
            "--csv -r 2 STRLEN a",
            "--csv --scan --pattern a",
            "-d , -D ; -r 2 MGET a missing a",
            "-D '' GET bytes",
            "-X tag ECHO tag",
            """--quoted-input ECHO '"a\\x00 b"'""",
            f"--csv --eval {self.script} k1 k2 , -1 , x",
            f"--csv --eval {self.script} k1",
            f"--csv --eval {self.script}",
        ):
            with self.subTest(arguments):
                self.assertEqual(self.cli(arguments, b"in\n"), self.cli(arguments, b"in\n", program=REDIS_CLI))
        self.assertEqual(self.cli("--csv INCR bytes", status=1), self.cli("--csv INCR bytes", program=REDIS_CLI))
        # redis-cli ignores -x with --eval.
        self.assertEqual(self.cli(f"--csv -x --eval {self.script} , first", b","), '0,,"first",","\n')

    def test_errors_run_nothing_more(self) -> None:
        self.script.write_text("return redis.call('INCR', KEYS[1])", encoding="utf-8-sig")
        for flag in ("--ldb", "--ldb-sync-mode"):
            self.assertIn("no Lua debugger", self.cli(f"{flag} --eval {self.script} n", status=2))
        self.assertIn("no argument is tag", self.cli("-X tag INCR n", status=2))
        self.assertIn("line 1: lines must end", self.cli("-e", b"RPUSH cr x\rRPUSH cr y\r", status=2))
        self.assertIn("error on line 1", self.cli("-e", b"NONSENSE\nINCR n\n", status=1))
        self.assertEqual(self.cli(f"--eval {self.script} n"), "1\n")

    def test_misplaced_arguments_get_a_warning(self) -> None:
        self.script.write_text("return #KEYS")
        self.assertIn("flags must come before the command", self.cli("EXISTS key -p 7000"))
        self.assertIn("put it before the command", self.cli("FLUSHALL --yes", status=2))
        self.assertIn("a space on each side", self.cli(f"--eval {self.script} key, 5"))
        self.assertEqual(self.cli(f"--eval {self.script} key , 5,") + self.cli("ECHO -p"), "1\n-p\n")

    def test_stat(self) -> None:
        self.client.call("MSET", "a", "1", "b", "2")
        _, names, *lines = self.cli("--stat -r 2 -i 0.01").splitlines()
        self.assertEqual(names.split(), ["keys", "mem", "clients", "blocked", "requests", "connections"])
        self.assertEqual(len(lines), 2)
        self.assertRegex(lines[1], r"^2 +[\d.]+[BKMG] +\d+ +0 +\d+ \(\+\d+\) +\d+ +$")
        self.assertEqual(json.loads(self.cli("--stat -r 1 --json"))["keys"], 2)

    def test_latency(self) -> None:
        line = r"\d+ \d+ \d+\.\d\d \d+\n"
        for program in (OURS, REDIS_CLI):
            self.assertRegex(self.cli("--latency -i 0.02", program=program), f"^{line}$")
            self.assertEqual(list(json.loads(self.cli("--latency -i 0.02 --json", program=program))), ["min", "max", "avg", "count"])
        self.assertRegex(self.cli("--latency-history -i 0.02 -r 2"), rf"^(({line})+ -- [\d.]+ seconds range\n){{2}}$")
        self.assertRegex(self.cli("--intrinsic-latency 0.01"), r"\d+ total runs \(avg latency: ")

    def hot_keys(self, arguments: str = "", program: tuple[str, ...] = OURS) -> list[str]:
        return re.findall(r'hot key found with counter: \d+\tkeyname: "(.*)"', self.cli(f"--hotkeys {arguments}", program=program))

    def test_hotkeys_under_lfu(self) -> None:
        self.client.call("CONFIG", "SET", "maxmemory-policy", "allkeys-lfu")
        self.client.call("MSET", "cold", "1", "hot", "1")
        self.client.pipeline_raw([["GET", "hot"]] * 1000)
        self.assertEqual(self.hot_keys(), ["hot", "cold"])
        self.assertEqual(self.hot_keys(program=REDIS_CLI), ["hot", "cold"])
        self.assertEqual(self.hot_keys("--hotkeys-count 1"), ["hot"])

    def test_hotkeys_under_another_policy(self) -> None:
        self.client.call("SELECT", 2)
        self.client.pipeline_raw([["INCR", "first"]] * 1000 + [["INCR", "second"]] * 200)
        self.assertEqual(self.hot_keys("-n 2"), ["first", "second"])
        self.assertEqual(self.hot_keys("-n 2 --pattern s*"), ["second"])
        self.assertEqual(self.hot_keys("-n 3"), [])


class Redis(Corewheel):
    @classmethod
    def start(cls) -> Server:
        return Server([os.environ["REDIS8_SERVER"]])

    def test_hotkeys_under_another_policy(self) -> None:
        self.assertIn("its policy is noeviction", self.cli("--hotkeys", status=1))


class Valkey(Redis):
    @classmethod
    def start(cls) -> Server:
        return Server([os.environ["VALKEY_SERVER"]])


if __name__ == "__main__":
    run_classes()

"""The tools as scripts use them: redis-cli's batch flags, closed pipes, and the commands that `demo` suggests."""

import json
import os
import re
import shlex
import subprocess
import tempfile
import unittest
import urllib.request
from pathlib import Path

from judge.commands import wait_loaded
from judge.program import COREWHEEL
from judge.resp import encode
from judge.server import Server
from judge.suite import run_classes


def run(arguments: str, stdin: bytes = b"", status: int = 0) -> str:
    done = subprocess.run([COREWHEEL, *shlex.split(arguments)], input=stdin, capture_output=True, timeout=60, check=False)
    assert done.returncode == status, done
    return (done.stdout + done.stderr).decode()


class Scripting(unittest.TestCase):
    def setUp(self) -> None:
        self.directory = self.enterContext(tempfile.TemporaryDirectory())
        self.server = self.enterContext(Server([COREWHEEL, "server"], extra=["--dir", f"{self.directory}/data"]))
        wait_loaded(self.server)
        self.client = self.enterContext(self.server.client())
        self.cli = f"cli -p {self.server.port}"

    def test_pipe_and_scan(self) -> None:
        keys = [f"k:{index}" for index in range(3000)]
        commands = b"".join(encode(["SET", key, "v"]) for key in keys) + encode(["SET", "big", b"x" * 300_000])
        self.assertEqual(run(f"{self.cli} --pipe", commands + b"RPUSH list a 'b c'"), "errors: 0, replies: 3002\n")
        self.assertIn("errors: 1, replies: 2\ncommand 1: WRONGTYPE", run(f"{self.cli} --pipe", b"INCR list\nGET big\n", 1))
        self.assertEqual(set(run(f"{self.cli} --scan --pattern k:* --count 100").split()), set(keys))
        self.assertIn('Biggest list found "list" has 2 items', run(f"{self.cli} --bigkeys"))
        strings = json.loads(run(f"{self.cli} --memkeys --json"))["string"]
        self.assertEqual((strings["keys"], strings["biggest_key"]), (3001, "big"))
        self.client.call("CONFIG", "SET", "requirepass", "secret")
        self.assertIn("NOAUTH", run(f"{self.cli} --scan", status=1))
        Path(self.directory, "password").write_bytes(b"\xef\xbb\xbfsecret\r\n")
        self.assertEqual(run(f"{self.cli} --password-file {self.directory}/password --no-auth-warning PING"), "PONG\n")

    def test_stdin_argument_and_repeat(self) -> None:
        run(f"{self.cli} -x SET binary", b"\xff\x00\r\n")
        self.assertEqual(self.client.call("GET", "binary"), b"\xff\x00\r\n")
        self.assertEqual(run(f"{self.cli} -r 3 -i 0.01 INCRBY n -1"), "-1\n-2\n-3\n")

    def test_bench_reports_its_keys(self) -> None:
        bench = f"bench -p {self.server.port} --closed -n 100 --warmup 0 --db 3"
        self.assertIn("(key:<number>) remain on the target in database 3", run(bench))
        self.assertNotIn("remain", run(f"{bench} --ratio 1:0"))

    def test_doctor_without_admin_permissions(self) -> None:
        self.client.call("ACL", "SETUSER", "viewer", "on", ">secret", "+info")
        command = [COREWHEEL, *f"doctor -p {self.server.port} --user viewer -a secret".split()]
        self.assertIn(b"io backend", subprocess.run(command, capture_output=True, timeout=60, check=False).stdout)

    def test_closed_pipe(self) -> None:
        port = self.server.port
        self.client.call("SET", "k", "v")
        reader, writer = os.pipe()
        os.close(reader)
        self.addCleanup(os.close, writer)
        for arguments, status in (
            (f"bench -p {port} --rate 100 --duration 100ms --warmup 0 --json a.json --markdown -", 0),
            ("bench compare a.json a.json", 0),
            (f"{self.cli} -r -1 PING", 0),
            (f"{self.cli} --scan", 0),
            (f"{self.cli} INCR k", 1),
            (f"status -p {port}", 0),
            (f"export rdb out.rdb --from 127.0.0.1:{port}", 0),
            (f"import out.rdb --to 127.0.0.1:{port} --existing replace", 0),
            ("backup create --dir data --to store", 0),
            ("restore --from store --dir restored", 0),
            ("check restored", 0),
            ("config show", 0),
            ("tune list", 0),
            ("server --port 0 --config missing.toml", 2),
        ):
            with self.subTest(arguments):
                command = [COREWHEEL, *arguments.split()]
                self.assertEqual(subprocess.call(command, stdout=writer, stderr=writer, cwd=self.directory, timeout=60), status)


class Demo(unittest.TestCase):
    def test_hints_work(self) -> None:
        demo = self.enterContext(subprocess.Popen([COREWHEEL, "demo", "--keys", "30"], stdout=subprocess.PIPE, text=True))
        self.addCleanup(demo.terminate)
        assert demo.stdout is not None
        output = ""
        for line in demo.stdout:
            output += line
            if "No data is saved" in line:
                break
        self.assertEqual(run(re.findall(r"corewheel (cli .* GET .*)", output)[0]), "Ada\n")
        with urllib.request.urlopen(re.findall(r"curl (\S+/v1/keys/\S+)", output)[0], timeout=30) as response:
            self.assertEqual(response.read(), b"Ada")


if __name__ == "__main__":
    run_classes()

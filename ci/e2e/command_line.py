"""All tools take the same connection flags, and the server's help, banner and `--cache` suit a first start."""

import os
import re
import subprocess
import tempfile
import unittest
import urllib.parse
import urllib.request
from pathlib import Path

from judge import resp
from judge.polling import wait_for
from judge.program import COREWHEEL, resp_server, run_tool
from judge.server import Server
from judge.suite import run_classes

PASSWORD = "open sesame"
SCREEN_LINES = 24
SCREEN_COLUMNS = 80


def run_with(variables: dict[str, str], *arguments: object) -> subprocess.CompletedProcess[str]:
    command = [COREWHEEL, *map(str, arguments)]
    return subprocess.run(command, capture_output=True, text=True, env={**os.environ, **variables}, check=False)


class Tools(unittest.TestCase):
    def setUp(self) -> None:
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.source = self.root / "keys.jsonl"
        self.source.write_text('{"key": "imported", "type": "string", "value": "1"}\n')

    def tools(self) -> list[list[object]]:
        return [
            ["cli", "DBSIZE"],
            ["status"],
            ["job", "queues"],
            ["import", self.source, "--restart"],
            ["export", "jsonl", self.root / "out.jsonl", "--force"],
            ["bench", "--requests", "10", "--closed", "--connections", "1", "--keys", "10", "--quiet"],
        ]

    def run_tool(self, tool: list[object], flags: list[object], variables: dict[str, str]) -> subprocess.CompletedProcess[str]:
        # The arguments after `cli`'s flags are a command.
        arguments = [tool[0], *flags, *tool[1:]] if tool[0] == "cli" else [*tool, *flags]
        return run_with(variables, *arguments)

    def test_every_tool_takes_every_form_of_address_and_password(self) -> None:
        password_file = self.root / "password"
        password_file.write_text(f"{PASSWORD}\n")
        socket = self.root / "socket"
        server = self.enterContext(resp_server("--password", PASSWORD, "--unixsocket", socket, cores=1))
        forms: list[tuple[list[object], dict[str, str]]] = [
            (["-h", "127.0.0.1", "-p", server.port, "-a", PASSWORD], {}),
            (["--url", f"redis://:open%20sesame@127.0.0.1:{server.port}"], {}),
            (["--socket", socket, "--user", "default", "--password-file", password_file], {}),
            (["--port", server.port], {"COREWHEEL_PASSWORD": PASSWORD}),
        ]
        for tool in self.tools():
            for flags, variables in forms:
                done = self.run_tool(tool, flags, variables)
                self.assertEqual(done.returncode, 0, done)
            refused = self.run_tool(tool, ["-p", server.port, "-a", "wrong"], {})
            self.assertIn("WRONGPASS", refused.stderr, refused)

    def test_errors_name_the_fix(self) -> None:
        locked = self.enterContext(resp_server("--password", PASSWORD, cores=1))
        for tool in (["status"], ["doctor"], ["export", "jsonl", self.root / "out.jsonl"], ["import", self.source]):
            self.assertIn("use --password-file", run_tool(*tool, "-p", locked.port, status=1))
        address = f"127.0.0.1:{locked.port}"
        target = ["-p", locked.port, "-a", PASSWORD]
        self.assertIn("--from-password-file", run_tool("import", f"redis://{address}", *target, status=1))
        self.assertIn("write redis://HOST:PORT", run_tool("import", address, *target, status=2))
        self.assertIn("did you mean 512mb?", run_with({}, "config", "check", "--maxmemory", "512").stderr)

    def test_a_password_for_another_server_in_the_environment_is_harmless(self) -> None:
        server = self.enterContext(resp_server(cores=1))
        for tool in self.tools():
            done = self.run_tool(tool, ["-p", server.port], {"REDISCLI_AUTH": "unrelated"})
            self.assertEqual(done.returncode, 0, done)

    def test_a_bare_h_prints_help(self) -> None:
        for tool in ("cli", "status", "doctor", "top", "lock", "job add", "cluster status", "import", "export", "bench", "sql"):
            self.assertIn(f"Usage: corewheel {tool}", run_tool(*tool.split(), "-h"))

    def test_a_server_is_not_imported_into_itself(self) -> None:
        server = self.enterContext(resp_server(cores=1))
        with server.client() as client:
            client.call("RPUSH", "queue", "job")
            source = f"redis://localhost:{server.port}"
            self.assertIn("the same server", run_tool("import", source, "-p", server.port, "--existing", "replace", status=2))
            self.assertEqual(client.call("LLEN", "queue"), 1)


class FirstStart(unittest.TestCase):
    def test_short_help_fits_a_screen(self) -> None:
        short = run_tool("server", "-h")
        self.assertLessEqual(len(short.splitlines()), SCREEN_LINES, short)
        self.assertLessEqual(max(map(len, short.splitlines())), SCREEN_COLUMNS, short)
        self.assertIn("--cache", short)
        self.assertIn("--tls-cert-file", run_tool("server", "--help"))

    def test_a_cache_evicts_and_shows_its_console(self) -> None:
        flags = ["--cache", "--maxmemory", "7.5Mi", "--threads", "2"]
        server = self.enterContext(Server([COREWHEEL, "server"], extra=flags, env={"COREWHEEL_VERSION": "1"}))
        with server.client() as client:
            for number in range(200):
                client.call("SET", f"page:{number}", os.urandom(100_000))
            info = resp.info(client)
        self.assertEqual(int(info["maxmemory"]), 15 << 19)
        self.assertGreater(int(info["evicted_keys"]), 0)
        console = re.compile(r"^  console +(\S+)$", re.MULTILINE)
        (address,) = wait_for("the banner", lambda: console.findall(server.log()))
        with urllib.request.urlopen(address) as page:
            self.assertIn("text/html", page.headers["Content-Type"])
        self.assertIn("this is an HTTP port", run_tool("cli", "-p", urllib.parse.urlsplit(address).port, "PING", status=6))


if __name__ == "__main__":
    run_classes()

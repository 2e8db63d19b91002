#!/usr/bin/env python3
"""What an operator does to the settings of a server that runs: writes them back into their file, and has them read again.

    python3 ci/conformance/configured.py [--program target/release/corewheel]
"""

import argparse
import json
import os
import signal
import subprocess
import sys
import tempfile
import time

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), ".."))

from judge import resp
from judge.cases import run_cases
from judge.server import Server

SECONDS_MAX = 60


class Configured:
    """A server with a file of settings."""

    def __init__(self, program, text, password=None):
        self.program = program
        self.folder = tempfile.TemporaryDirectory(prefix="corewheel-judge-")
        self.file = self.path("corewheel.toml")
        self.write("corewheel.toml", text.replace("FOLDER", self.folder.name))
        if password:
            self.write("password", password + "\n")
        self.server = Server(f"{program} server", extra=["--config", self.file])

    def __enter__(self):
        self.server.start()
        return self

    def __exit__(self, *_):
        self.server.__exit__()
        self.folder.cleanup()

    def path(self, name):
        return os.path.join(self.folder.name, name)

    def write(self, name, text):
        with open(self.path(name), "w", encoding="utf-8") as file:
            file.write(text)

    def read(self, name):
        with open(self.path(name), encoding="utf-8") as file:
            return file.read()

    def client(self, password=None):
        client = resp.Client(self.server.port)
        if password:
            client.call("AUTH", password)
        return client

    def restart(self):
        self.server.stop()
        self.server.start()

    def reload(self, lines=1):
        """Has everything read again. What the server says of it."""
        said = os.path.getsize(self.server.log_path)

        def news():
            with open(self.server.log_path, "rb") as file:
                file.seek(said)
                return file.read().decode()

        os.kill(self.server.pid, signal.SIGHUP)
        until("SIGHUP is answered", lambda: news().count("SIGHUP: ") >= lines)
        # What there is to say comes in several lines.
        time.sleep(0.2)
        return news()


def until(what, holds):
    end = time.monotonic() + SECONDS_MAX
    while not holds():
        assert time.monotonic() < end, f"timed out waiting for {what}"
        time.sleep(0.02)


def case_rewritten(program):
    """A password that was set while the server ran is there after a restart, and stands nowhere as it is."""
    for hashed in ("sha256", "argon2id"):
        with Configured(program, f'timeout = 7\nacl-password-hash = "{hashed}"\n') as at:
            with at.client() as client:
                client.call("CONFIG", "SET", "requirepass", "sesame")
                assert client.call("CONFIG", "REWRITE") == b"OK"
            assert "sesame" not in at.read("corewheel.toml")
            at.restart()
            assert at.client().call("PING").startswith("NOAUTH"), at.read("corewheel.toml")
            with at.client("sesame") as client:
                before = at.read("corewheel.toml")
                client.call("CONFIG", "REWRITE")
                assert at.read("corewheel.toml") == before
                client.call("CONFIG", "SET", "masterauth", "other")
                assert "masterauth-file" in client.call("CONFIG", "REWRITE")
                client.call("CONFIG", "SET", "masterauth", "", "requirepass", "")
                client.call("CONFIG", "REWRITE")
            at.restart()
            assert at.client().call("PING") == b"PONG"


def case_reloaded(program):
    """A file of a password that has changed counts from the signal on; what needs a restart is said."""
    with Configured(program, 'requirepass-file = "FOLDER/password"\n', password="first") as at:
        with at.client("first") as client:
            client.call("CONFIG", "REWRITE")
            assert "user" not in at.read("corewheel.toml"), "a restart finds it in its file"
        assert "no changes" in at.reload()
        at.write("password", "second\n")
        assert "requirepass: changed" in at.reload()
        assert at.client().call("AUTH", "first").startswith("WRONGPASS")
        with at.client("second") as client:
            client.call("CONFIG", "REWRITE")
            assert "user" not in at.read("corewheel.toml"), "it is in its file still"
            assert client.call("CONFIG", "GET", "requirepass-file")[1].decode() == at.path("password")
        at.write("corewheel.toml", at.read("corewheel.toml") + f'timeout = 9\naudit-log = "{at.path("audit")}"\n')
        at.write("corewheel.toml", at.read("corewheel.toml") + "lua-time-limit = 2000\n")
        said = at.reload(lines=3)
        assert "timeout: changed from '0' to '9'" in said and "busy-reply-threshold: changed from '5000' to '2000'" in said and f"audit-log: changing '' to '{at.path('audit')}' needs a restart" in said, said
        environment = dict(os.environ, COREWHEEL_PASSWORD="second")
        words = [program, "config", "diff", "--running", f"127.0.0.1:{at.server.port}", *at.server.words[2:]]
        told = subprocess.run(words, capture_output=True, text=True, env=environment, timeout=60, check=False)
        assert told.returncode == 1 and "audit-log" in told.stdout and "timeout" not in told.stdout, told
        by_url = [*words[:3], "-u", f"redis://:second@{words[4]}", *words[5:]]
        again = subprocess.run(by_url, capture_output=True, text=True, timeout=60, check=False)
        assert (again.returncode, again.stdout) == (1, told.stdout), again


def case_moved(program):
    """Logs of what was done go on in new files when the old ones were moved away."""
    with Configured(program, 'audit-log = "FOLDER/audit"\naccess-log = "FOLDER/access"\naccess-log-prefixes = "key"\n') as at, at.client() as client:
        entries = lambda name: [json.loads(line) for line in at.read(name).splitlines()] if os.path.exists(at.path(name)) else []
        client.call("SET", "key", "1")
        client.call("FLUSHALL")
        until("both are written", lambda: len(entries("audit")) == len(entries("access")) == 2)
        os.rename(at.path("audit"), at.path("audit.old"))
        os.remove(at.path("access"))
        at.reload()
        client.call("SET", "key", "1")
        client.call("FLUSHALL")
        until("both are written", lambda: entries("audit") and entries("access"))
        found = [entry["what"] for entry in entries("audit") + entries("access")]
        assert found == [["FLUSHALL"], ["SET", "key"]], found
        at.write("corewheel.toml", at.read("corewheel.toml") + "timeout = 9\n")
        at.reload()
        until("who changed it is told", lambda: len(entries("audit")) == 2)
        entry = entries("audit")[1]
        assert (entry["user"], entry["from"], entry["what"]) == ("", "a signal", ["GATEWAY", "CONFIG", "SET", "timeout", "9"]), entry


def case_described(program):
    """Every setting says what it is for and what it may be, and it is no matter if somebody reads only the beginning."""
    run = lambda *words: subprocess.run([program, "config", "describe", *words], capture_output=True, text=True, timeout=60, check=False)
    with Configured(program, "") as at, at.client() as client:
        told, names = run().stdout, client.call("CONFIG", "GET", "*")[::2]
    known = {line for line in told.splitlines() if not line.startswith(" ")}
    assert {"timeout", "audit-log", "maxmemory"} <= known <= {name.decode() for name in names}, known
    told = run("login-lockout").stdout
    assert "login lockout" in told and "Takes 1 to 86400 seconds. Default: 60. Can change" in told and run("no-such").returncode == 2, told
    started = subprocess.Popen([program, "config", "describe"], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
    started.stdout.close()
    assert (started.stderr.read(), started.wait(60)) == ("", 0)


CASES = [case_rewritten, case_reloaded, case_moved, case_described]


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--program", default="target/release/corewheel")
    parser.add_argument("cases", nargs="*", help="only these")
    options = parser.parse_args()
    return run_cases("configured", CASES, options.cases, options.program)


if __name__ == "__main__":
    sys.exit(main())

#!/usr/bin/env python3
"""What people type: `corewheel cli`, `status`, `top` and `doctor`, through pipes and through a pseudo-terminal.

    python3 ci/conformance/terminal.py --program target/release/corewheel [--server redis-server] [--only top]

Each case starts its own server: ours, or another one that the commands have to get along with.
"""

import argparse
import fcntl
import json
import os
import pty
import re
import select
import signal
import struct
import subprocess
import sys
import tarfile
import tempfile
import termios
import time
import traceback

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), ".."))

from judge.gateway import until
from judge.server import Server

DONE, WRONG, USAGE, UNREACHABLE, INTERRUPTED = 0, 1, 2, 6, 130
PASSWORD = "correct horse battery staple"
SECONDS_MAX = 30
CTRL_C, CTRL_D, TAB = "\x03", "\x04", "\t"


class Place:
    """What the cases need to know."""

    def __init__(self, options):
        self.program, self.command, self.cores = options.program, options.server or f"{options.program} server", options.cores
        self.is_ours = options.server is None
        self.home = tempfile.TemporaryDirectory(prefix="corewheel-typed-")
        self.environment = {name: value for name, value in os.environ.items() if name not in ("COREWHEEL_PASSWORD", "REDISCLI_AUTH", "NO_COLOR")}
        self.environment.update(HOME=self.home.name, XDG_STATE_HOME=self.home.name, TERM="xterm")

    def server(self, *, ours=(), **flags):
        if not self.is_ours:
            return Server(self.command, **flags)
        return Server(self.command, cores=self.cores, extra=("--http-port", "off", *ours), **flags)

    def run(self, *words, given="", code=DONE, env=None):
        """A command through pipes: its output, and its complaints."""
        done = subprocess.run([self.program, *map(str, words)], input=given, capture_output=True, text=True, timeout=SECONDS_MAX,
                              env=dict(self.environment, **(env or {})), check=False)
        assert done.returncode == code, f"{words} ended with {done.returncode}, not {code}:\n{done.stdout}{done.stderr}"
        return done.stdout, done.stderr

    def terminal(self, *words, **size):
        return Terminal([self.program, *map(str, words)], self.environment, **size)


class Terminal:
    """A program on a pseudo-terminal of its own."""

    def __init__(self, words, environment, columns=80, lines=24):
        self.main, self.side = pty.openpty()
        fcntl.ioctl(self.side, termios.TIOCSWINSZ, struct.pack("HHHH", lines, columns, 0, 0))
        self.before = termios.tcgetattr(self.side)

        def take_terminal():
            fcntl.ioctl(0, termios.TIOCSCTTY, 0)
            # As a terminal starts it: whoever runs this under `nohup` has it ignored, and passes that on.
            signal.signal(signal.SIGHUP, signal.SIG_DFL)

        self.process = subprocess.Popen(words, stdin=self.side, stdout=self.side, stderr=self.side, env=environment, start_new_session=True,
                                        preexec_fn=take_terminal)
        self.seen = ""

    def __enter__(self):
        return self

    def __exit__(self, *_):
        if self.process.poll() is None:
            self.process.kill()
            self.process.wait()
        os.close(self.main)
        os.close(self.side)

    def type(self, text):
        os.write(self.main, text.encode())

    def until(self, pattern):
        """What was shown up to and with `pattern`; what follows is looked at next time."""
        end = time.monotonic() + SECONDS_MAX
        while not (found := re.search(pattern, self.seen)):
            assert time.monotonic() < end, f"timed out waiting for {pattern!r}; there is {self.seen[-3000:]!r}"
            if select.select([self.main], [], [], 0.1)[0]:
                self.seen += os.read(self.main, 65536).decode("utf-8", "replace")
        shown, self.seen = self.seen[: found.end()], self.seen[found.end() :]
        return shown

    def ended(self):
        """The exit code, after everything that was shown."""
        end = time.monotonic() + SECONDS_MAX
        while self.process.poll() is None:
            assert time.monotonic() < end, f"timed out waiting for the exit; there is {self.seen[-3000:]!r}"
            self.drain(0.05)
        self.drain(0)
        return self.process.returncode

    def hung_up(self):
        """The exit code of a program whose terminal has gone."""
        os.close(self.main)
        self.main = os.open(os.devnull, os.O_RDONLY)
        return self.process.wait(SECONDS_MAX)

    def drain(self, seconds):
        while select.select([self.main], [], [], seconds)[0]:
            self.seen += os.read(self.main, 65536).decode("utf-8", "replace")

    def is_restored(self):
        return termios.tcgetattr(self.side) == self.before


def case_one_command(place):
    """Bytes to pipes, JSON to programs, errors in the exit code."""
    with place.server() as server:
        cli = lambda *words, **options: place.run("cli", "-p", server.port, *words, **options)
        assert cli("SET", "k", "a b\n")[0] == "OK\n"
        assert cli("GET", "k")[0] == "a b\n\n"
        assert cli("GET", "nothing")[0] == "\n"
        assert cli("SET", "n", "-1")[0] == "OK\n" and cli("--json", "INCRBY", "n", "-4")[0] == "-5\n"
        cli("HSET", "h", "name", "Ada", "id", "7")
        assert json.loads(cli("--json", "HGETALL", "h")[0]) == {"name": "Ada", "id": "7"}
        assert json.loads(cli("-o", "json", "INFO", "server")[0])["server"]["tcp_port"] == server.port
        assert cli("-o", "text", "HGETALL", "h")[0] in ('name  "Ada"\nid    "7"\n', 'id    "7"\nname  "Ada"\n')
        shown, complaint = cli("INCR", "k", code=WRONG)
        assert shown == "" and "ERR value is not an integer" in complaint, (shown, complaint)
        assert "cannot be undone" in cli("FLUSHALL", code=USAGE)[1] and cli("DBSIZE")[0] == "3\n"
        assert cli("--yes", "FLUSHALL")[0] == "OK\n" and cli("DBSIZE")[0] == "0\n"
        cli("-n", 3, "SET", "there", "1")
        assert place.run("cli", "-u", f"redis://127.0.0.1:{server.port}/3", "GET", "there")[0] == "1\n"
        port = server.port
    assert "cannot connect" in place.run("cli", "-p", port, "PING", code=UNREACHABLE)[1]
    place.run("cli", "--nonsense", code=USAGE)


def case_commands_from_input(place):
    """A line each; the rest goes on after an error."""
    with place.server() as server:
        given = "SET a 1\n\nSET b 'x y'\nINCR b\nGET b\nGET a | wc\n"
        shown, complaint = place.run("cli", "-p", server.port, given=given, code=WRONG)
        assert shown == "OK\nOK\nx y\n", shown
        assert "error on line 4" in complaint and "error on line 6" in complaint, complaint
        shown, _ = place.run("cli", "-p", server.port, given="SET k 1\n" * 2000)
        assert shown == "OK\n" * 2000


def case_logins(place):
    """Every way to say a password, and a Unix socket."""
    socket = os.path.join(place.home.name, "s")
    with place.server(password=PASSWORD, unixsocket=socket) as server:
        ping = lambda *words, **options: place.run("cli", "-p", server.port, *words, "PING", **options)
        assert "NOAUTH" in ping(code=WRONG)[1]
        assert "WRONGPASS" in ping("-a", "wrong", code=WRONG)[1]
        file = os.path.join(place.home.name, "password")
        with open(file, "w", encoding="utf-8") as out:
            out.write(PASSWORD + "\n")
        ping("-a", PASSWORD)
        ping("--user", "default", "--password-file", file)
        ping(env={"COREWHEEL_PASSWORD": PASSWORD})
        ping(env={"REDISCLI_AUTH": PASSWORD})
        place.run("cli", "-s", socket, "--password-file", file, "PING")
        with place.terminal("cli", "-p", server.port, "--askpass", "PING") as terminal:
            terminal.until("Password: ")
            terminal.type(PASSWORD + "\r")
            assert PASSWORD not in terminal.until("PONG") and terminal.ended() == DONE


def case_older_server(place):
    """One that does not know HELLO, as before Redis 6."""
    with place.server(password=PASSWORD, extra=("--rename-command", "HELLO", "")) as server:
        environment = {"COREWHEEL_PASSWORD": PASSWORD}
        place.run("cli", "-p", server.port, "HSET", "h", "name", "Ada", env=environment)
        assert place.run("cli", "-p", server.port, "HGETALL", "h", env=environment)[0] == "name\nAda\n"
        assert "WRONGPASS" in place.run("cli", "-p", server.port, "-a", "wrong", "PING", code=WRONG)[1]
        place.run("status", "-p", server.port, env=environment)


def case_conversation(place):
    """Completion, hints, pipes, time, repetition, questions, and a history without secrets."""
    path = os.path.join(place.home.name, "corewheel", "history")
    os.mkdir(os.path.dirname(path))
    with open(path, "w", encoding="utf-8") as file:
        file.writelines(f"GET old:{number}\n" for number in range(2500))
    with place.server() as server, place.terminal("cli", "-p", server.port) as terminal:
        prompt = rf"127.0.0.1:{server.port}> "
        with server.client() as client:
            client.call("SET", "user:1:name", '{"name":"Ada"}')
        terminal.until(prompt)
        terminal.type("GE")
        terminal.type("T")
        terminal.until("key")
        terminal.type(" user:1" + TAB)
        terminal.until("user:1:name")
        terminal.type("\r")
        terminal.until(r'\{\r\n  "name": "Ada"\r\n\}')
        terminal.until(prompt)
        terminal.type("STRLE" + TAB)
        terminal.until("STRLEN")
        terminal.type(" user:1:name\r")
        terminal.until(r"\r\n14\r\n")
        terminal.type("GET user:1:name | tr a-z A-Z\r")
        terminal.until(r'\{"NAME":"ADA"\}')
        terminal.type("\\timing\r")
        terminal.until("timing is on")
        terminal.type("PING\r")
        terminal.until(r"PONG\r\n[\d.]+ (us|ms|s)\r\n")
        terminal.type("\\watch 50ms INCR watched\r")
        terminal.until(r"\r\n3\r\n")
        terminal.type(CTRL_C)
        terminal.until(prompt)
        terminal.type("help GET\r")
        terminal.until("GET key")
        terminal.type("FLUSHALL\r")
        terminal.until(r"deletes all 2 keys .*\r\n.*Continue\? \[y/N\] ")
        terminal.type("n\r")
        terminal.until("cancelled")
        terminal.type("DBSIZE\r")
        terminal.until(r"\r\n2\r\n")
        with server.client() as client:
            client.call("SET", "big", b"x" * (65 << 20))
        terminal.type("DEL big\r")
        terminal.until(r"deletes [678].\.\d MiB .*\r\n.*Continue\? \[y/N\] ")
        terminal.type("y\r")
        terminal.until(r"\r\n1\r\n")
        terminal.type(f"AUTH '{PASSWORD}'\r")
        terminal.until("ERR|WRONGPASS|OK")
        # Before the editor listens, the terminal itself echoes what is typed, and that would pass for a line that was sent.
        terminal.until(prompt)
        terminal.type("BLPOP nothing 0\r")
        terminal.until(r"BLPOP nothing 0\r[^>]*\r\n")  # the editor is done with the line
        with server.client() as client:
            until("BLPOP to block", lambda: b"blocked_clients:1" in client.call("INFO", "clients"))
        terminal.type(CTRL_C)
        terminal.until(prompt)
        terminal.type(CTRL_D)
        assert terminal.ended() == DONE and terminal.is_restored()
    with open(path, encoding="utf-8") as file:
        history = file.read()
    assert "GET user:1:name\n" in history and PASSWORD not in history, history
    assert "old:1499\n" not in history and "old:1500\n" in history, "only the newest thousand are kept"
    assert os.stat(path).st_mode & 0o777 == 0o600


def case_server_away(place):
    """A server that comes back is talked to again; a transaction does not go on as if nothing had happened."""
    with place.server() as server, place.terminal("cli", "-p", server.port, "-n", 1) as terminal:
        prompt = rf"127.0.0.1:{server.port}\[1\]> "
        terminal.until(prompt)
        server.stop()
        terminal.type("SET k 1\r")
        terminal.until("cannot connect")
        server.start()
        terminal.type("SET k 1\r")
        terminal.until(r"\r\nOK\r\n")
        terminal.type("MULTI\r")
        terminal.until(r"\(tx\)> ")
        terminal.type("SET k 2\r")
        terminal.until("QUEUED")
        server.stop()
        server.start()
        terminal.type("SET k 3\r")
        terminal.until("the transaction was discarded and this command was not sent")
        terminal.type("EXISTS k\r")
        terminal.until(r"\r\n0\r\n")


def case_news(place):
    """Messages until Ctrl-C, over a restart of the server."""
    with place.server() as server, place.terminal("cli", "-p", server.port) as terminal:
        terminal.until("> ")
        terminal.type("SUBSCRIBE news\r")
        terminal.until("subscribed to news")
        with server.client() as client:
            client.call("PUBLISH", "news", "hello")
        terminal.until(r'news  "hello"\r\n')
        server.stop()
        server.start()
        terminal.until("subscribed to news")
        with server.client() as client:
            client.call("PUBLISH", "news", "again")
        terminal.until(r'news  "again"\r\n')
        terminal.type(CTRL_C)
        terminal.until("> ")
        terminal.type("MONITOR\r")
        terminal.until("OK")
        with server.client() as client:
            client.call("SET", "seen", "1")
        terminal.until('"SET" "seen" "1"')
        terminal.type(CTRL_C)
        terminal.until("> ")
        terminal.type("PING\r")
        terminal.until("PONG")


def case_cluster(place):
    """From the port of one core to the core that has the key."""
    with place.server() as server:
        with server.client() as client:
            client.call("INFO")  # which every core has a part in: now all of them listen
        port = server.port + 100
        moved = 0
        for number in range(10):
            code = DONE
            try:
                place.run("cli", "-p", port, "SET", f"k{number}", number)
            except AssertionError:
                code, moved = WRONG, moved + 1
            if code == WRONG:
                assert "cli -c" in place.run("cli", "-p", port, "SET", f"k{number}", number, code=WRONG)[1]
            place.run("cli", "-c", "-p", port, "SET", f"k{number}", number)
            assert place.run("cli", "-c", "-p", port, "GET", f"k{number}")[0] == f"{number}\n"
        assert 0 < moved < 10, moved


def case_status(place):
    """Figures for people and programs; the exit code says how it is."""
    with place.server(maxmemory=256 << 20) as server:
        with server.client() as client:
            for _ in range(10):
                client.call("GET", "nothing")
        shown, _ = place.run("status", "-p", server.port)
        assert ": healthy\n" in shown and len(shown.splitlines()) <= 24 and max(map(len, shown.splitlines())) <= 120, shown
        told = json.loads(place.run("status", "-p", server.port, "-o", "json")[0])
        assert told["healthy"] and told["memory"]["max_bytes"] == 256 << 20 and told["hit_ratio"] == 0 and told["latency_us"]["p50"] > 0, told
        with server.client() as client:
            used = told["memory"]["used_bytes"]
            client.call("CONFIG", "SET", "maxmemory", used + used // 100)
        shown, _ = place.run("status", "-p", server.port, code=WRONG)
        assert "eviction is disabled" in shown, shown
        port = server.port
    place.run("status", "-p", port, code=UNREACHABLE)


def case_top(place):
    """Fits a small terminal, sorts, and leaves the terminal as it was whatever ends it."""
    with place.server() as server:
        place.run("top", "-p", server.port, code=USAGE)
        with place.terminal("top", "-p", server.port, "--interval", "200ms") as terminal:
            terminal.until("COMMAND")
            terminal.until("info")
            terminal.type("r")
            terminal.until(r"\[r")
            server.stop()
            terminal.until("closed the connection|lost|cannot connect")
            terminal.type("q")
            assert terminal.ended() == DONE and terminal.is_restored() and "\x1b[?1049l" in terminal.seen
        server.start()
        for ending in (signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT):
            with place.terminal("top", "-p", server.port) as terminal:
                terminal.until("COMMAND")
                terminal.process.send_signal(ending)
                assert terminal.ended() == INTERRUPTED and terminal.is_restored() and "\x1b[?1049l" in terminal.seen, (ending, terminal.seen[-500:])
        with place.terminal("top", "-p", server.port) as terminal:
            terminal.until("COMMAND")
            code = terminal.hung_up()
            assert code in (WRONG, INTERRUPTED), code
        with place.terminal("cli", "-p", server.port) as terminal:
            terminal.until("> ")
            code = terminal.hung_up()
            assert code == -signal.SIGHUP, code


def case_doctor(place):
    """Findings with what to type, and a bundle without secrets and data."""
    with place.server(password=PASSWORD) as server:
        environment = {"COREWHEEL_PASSWORD": PASSWORD}
        with server.client() as client:
            client.call("CONFIG", "SET", "slowlog-log-slower-than", "0")
            client.call("SET", "private-key", "private-value")
        bundle = os.path.join(place.home.name, "support.tar.gz")
        done = subprocess.run([place.program, "doctor", "-p", str(server.port), "-o", "json", "--bundle", bundle], capture_output=True, text=True,
                              env=dict(place.environment, **environment), timeout=SECONDS_MAX, check=False)
        assert done.returncode in (DONE, WRONG), done.stderr
        findings = {finding["check"]: finding for finding in json.loads(done.stdout)["findings"]}
        assert findings["access"]["verdict"] == "good" and "file descriptors" in findings and "overcommit" in findings, findings
        assert all(finding["fix"] and finding["reason"] for finding in findings.values() if finding["verdict"] != "good")
        with tarfile.open(bundle) as files:
            texts = {os.path.basename(file.name): files.extractfile(file).read().decode() for file in files}
        names = ["config.txt", "findings.json", "findings.txt", "info.txt", "keys.txt", "latency.txt", "machine.json", "slowlog.txt"]
        assert sorted(texts) == names, sorted(texts)
        assert "requirepass (hidden)\n" in texts["config.txt"] and "SET, 2 arguments" in texts["slowlog.txt"] and "used_memory:" in texts["info.txt"]
        for name, text in texts.items():
            for secret in (PASSWORD, "private-key", "private-value"):
                assert secret not in text, f"{secret!r} is in {name}"
        assert "File exists" in place.run("doctor", "-p", server.port, "--bundle", bundle, code=WRONG, env=environment)[1]


# Cases that only our server can be put through, and those that only others can.
OF_OURS, OF_OTHERS = {"cluster"}, {"older_server"}


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--program", default="target/release/corewheel")
    parser.add_argument("--server", help="another server to get along with, as `redis-server`")
    parser.add_argument("--cores")
    parser.add_argument("--only", help="names of cases, with commas")
    options = parser.parse_args()
    cases = {name.removeprefix("case_"): case for name, case in globals().items() if name.startswith("case_")}
    chosen = options.only.split(",") if options.only else sorted(set(cases) - (OF_OTHERS if options.server is None else OF_OURS))
    failed = 0
    for name in chosen:
        place = Place(options)
        try:
            cases[name](place)
            print(f"pass  {name}")
        except Exception as error:  # pylint: disable=broad-exception-caught
            failed += 1
            print(f"FAIL  {name}: {type(error).__name__} {error}\n{traceback.format_exc(limit=-3)}", file=sys.stderr)
    print(f"terminal: {len(chosen) - failed} of {len(chosen)} hold")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())

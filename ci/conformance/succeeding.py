#!/usr/bin/env python3
"""A server replaced while it is used: `SIGUSR2` starts the program anew, which takes its place, again and again.

    python3 ci/conformance/succeeding.py --server "target/release/corewheel server" [--rounds 3]

Clients of several kinds go on all the time. None may be refused or cut off in the middle of a request, and every number that was acknowledged is
counted in the end, no more and no less. What the service manager is told is heard as well: it has to know the new process.
"""

import argparse
import os
import re
import signal
import socket
import sys
import tempfile
import threading
import time

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), ".."))

from conformance.forbidding import ready
from judge import resp
from judge.server import Server

SECONDS_MAX = 30.0


class Manager:
    """Hears what a service tells its manager."""

    def __init__(self):
        self.folder = tempfile.TemporaryDirectory(prefix="corewheel-manager-")
        self.path = os.path.join(self.folder.name, "notify")
        self.socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self.socket.bind(self.path)
        self.socket.settimeout(SECONDS_MAX)

    def hear(self, name):
        """The value of the next word of this name."""
        while True:
            words = dict(line.partition("=")[::2] for line in self.socket.recv(4096).decode().splitlines())
            if name in words:
                return words[name]


class Clients:
    """Threads that go on until they are told to end, and what they were acknowledged."""

    def __init__(self, server, unixsocket):
        self.server, self.unixsocket = server, unixsocket
        self.is_over, self.counts, self.troubles, self.threads = threading.Event(), {}, [], []
        for name, work in (("kept", self.kept), ("named", self.named), ("unix", self.unix), ("new", self.new), ("newer", self.new), ("script", self.script)):
            self.counts[name] = 0
            self.threads.append(threading.Thread(target=self.watch, args=(work, name), daemon=True))
            self.threads[-1].start()

    def watch(self, work, name):
        try:
            work(name)
        except Exception as trouble:  # pylint: disable=broad-except
            self.troubles.append(f"{name} after {self.counts[name]} at {time.strftime('%T')}.{time.time() % 1 * 1000:03.0f}: {trouble!r}")

    def count(self, client, name, *words):
        value = client.call(*(words or ("INCR", name)))
        self.counts[name] += 1
        assert value == self.counts[name], f"{value!r} where {self.counts[name]} is due"

    def kept(self, name):
        """One connection for ever, with many requests at once now and then."""
        with self.server.client(timeout=SECONDS_MAX) as client:
            while not self.is_over.is_set():
                self.count(client, name)
                client.send(resp.encode(["INCR", name]) * 20)
                for _ in range(20):
                    self.counts[name] += 1
                    assert client.raw() == b":%d\r\n" % self.counts[name]

    def named(self, name):
        """One that is somebody, in a dialect and a database of its own."""
        with self.server.client(timeout=SECONDS_MAX) as client:
            client.call("HELLO", "3", "AUTH", "counter", "secret", "SETNAME", "teller")
            client.call("SELECT", "3")
            while not self.is_over.is_set():
                self.count(client, name)
                assert client.call("ACL", "WHOAMI") == b"counter" and client.call("CLIENT", "GETNAME") == b"teller"
                time.sleep(0.003)

    def unix(self, name):
        with resp.Client(0, path=self.unixsocket, timeout=SECONDS_MAX) as client:
            while not self.is_over.is_set():
                self.count(client, name)

    def new(self, name):
        """A connection for each request."""
        while not self.is_over.is_set():
            with self.server.client(timeout=SECONDS_MAX) as client:
                self.count(client, name)

    def script(self, name):
        """Relies on a script that was loaded once."""
        with self.server.client(timeout=SECONDS_MAX) as client:
            digest = client.call("SCRIPT", "LOAD", "return redis.call('INCR', KEYS[1])")
            while not self.is_over.is_set():
                self.count(client, name, "EVALSHA", digest, "1", name)

    def end(self):
        self.is_over.set()
        for thread in self.threads:
            thread.join(SECONDS_MAX)
            assert not thread.is_alive(), "a client hangs"
        assert not self.troubles, self.troubles


def replaced(command, rounds, cores, extra):
    """A server replaced some times over."""
    manager = Manager()
    with tempfile.TemporaryDirectory(prefix="corewheel-succeeding-") as folder:
        unixsocket, config = os.path.join(folder, "socket"), os.path.join(folder, "settings.toml")
        write_cores(config, cores[0])
        extra = ["--config", config, "--unixsocket", unixsocket, "--user", "counter on >secret ~* +@all"] + [
            word.replace("FOLDER", folder) for word in extra]
        server = Server(command, extra=extra, env={"NOTIFY_SOCKET": manager.path})
        pids = []
        with server:
            try:
                assert manager.hear("READY") == "1"
                clients = Clients(server, unixsocket)
                listener = server.client(timeout=SECONDS_MAX)
                listener.call("SUBSCRIBE", "news")
                for index in range(rounds):
                    before = dict(clients.counts)
                    # The new one reads the settings as they are by then.
                    write_cores(config, cores[(index + 1) % len(cores)])
                    old = pids[-1] if pids else server.pid
                    os.kill(old, signal.SIGUSR2)
                    wait_for(lambda: len(heirs(server)) > index, "a new process is started", server)  # pylint: disable=cell-var-from-loop
                    # systemd kills a main process that is another's child as soon as it is to stop.
                    assert parent(heirs(server)[index]) != old, "the new process is a child of the old one"
                    pids.append(int(manager.hear("MAINPID")))
                    if index == 0:
                        assert listener.file.readline() == b"", "who cannot be passed on is closed, and told nothing else"
                        server.process.wait(SECONDS_MAX)
                        assert server.process.returncode == 0, server.log()
                    wait_for(lambda: all(clients.counts[name] > before[name] + 50 for name in before) or clients.troubles, "clients go on", server)
                clients.end()
                with server.client() as client:
                    found = {name: int(client.call("GET", name)) for name in clients.counts if name != "named"}
                    client.call("SELECT", "3")
                    found["named"] = int(client.call("GET", "named"))
                    assert found == clients.counts, f"{found} is there, {clients.counts} were acknowledged"
                    info = dict(line.split(":", 1) for line in client.call("INFO").decode().splitlines() if ":" in line)
                    assert (info["process_id"], info["role"]) == (str(pids[-1]), "master"), info["process_id"]
                ready(server)
            except BaseException:
                print(server.log(), file=sys.stderr)
                raise
            finally:
                for pid in pids[-1:]:
                    end(pid)
        assert not os.path.exists(unixsocket), "the last one removes it"
    return sum(clients.counts.values())


def heirs(server):
    """The processes that were started to take over."""
    with open(server.log_path, encoding="utf-8", errors="replace") as log:
        return [int(pid) for pid in re.findall(r"hot restart: started process (\d+)", log.read())]


def parent(pid):
    with open(f"/proc/{pid}/stat", encoding="ascii") as file:
        return int(file.read().rpartition(")")[2].split()[1])


def write_cores(path, cores):
    with open(path, "w", encoding="ascii") as file:
        file.write(f'cores = "{cores}"\n')


def end(pid):
    """Stops a server that is not our child."""
    try:
        os.kill(pid, signal.SIGTERM)
        wait_for(lambda: not os.path.exists(f"/proc/{pid}") or is_dead(pid), "it stops")
    except ProcessLookupError:
        pass


def is_dead(pid):
    try:
        with open(f"/proc/{pid}/stat", encoding="ascii") as file:
            return file.read().rpartition(")")[2].split()[0] == "Z"
    except FileNotFoundError:
        return True


def wait_for(holds, what, server=None):
    until = time.monotonic() + SECONDS_MAX
    while not holds():
        assert time.monotonic() < until, f"timed out waiting for {what}\n{server.log() if server else ''}"
        time.sleep(0.01)


def refused(command):
    """A program that does not start changes nothing."""
    with tempfile.TemporaryDirectory(prefix="corewheel-succeeding-") as folder:
        config = os.path.join(folder, "settings.toml")
        write_cores(config, "0")
        with Server(command, extra=["--config", config]) as server, server.client() as client:
            client.call("SET", "k", "v")
            with open(config, "a", encoding="ascii") as file:
                file.write("maxmemry = 5\n")
            os.kill(server.pid, signal.SIGUSR2)
            wait_for(lambda: "hot restart failed" in server.log(), "it says that it goes on", server)
            assert "did you mean maxmemory?" in server.log(), server.log()
            assert client.call("GET", "k") == b"v"


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--server", default="target/release/corewheel server")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    last = os.cpu_count() - 1
    alone, together, crowd = "0", f"0,{min(last, 1)}", "0,0,0"
    refused(options.server)
    for name, cores, extra in (
        ("in memory", (alone, crowd, together), []),
        ("in memory, epoll", (together, alone), ["--io", "epoll"]),
        ("in a directory", (together, alone), ["--dir", "FOLDER/data"]),
    ):
        began = time.monotonic()
        count = replaced(options.server, options.rounds, cores, extra)
        print(f"succeeding: {name}, replaced {options.rounds} times: {count} requests, none refused, none lost, in {time.monotonic() - began:.1f} s")


if __name__ == "__main__":
    main()

"""Compatibility with every release in ci/fixtures/released: its names still exist, and its data opens whole."""

import json
import os
import re
import subprocess
import sys
import tempfile
import urllib.request
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

CI = Path(__file__).resolve().parents[1]
sys.path.insert(0, str(CI))

from conformance.forbidding import ready
from durable.witness import wait_loaded
from judge import resp
from judge.replica_set import Refused, wait_for
from judge.server import Server, wait_unheard

COREWHEEL = os.environ["COREWHEEL"]
MEMBER_ADDRESS = "127.0.0.1:17599"


def run(*arguments: str | Path) -> str:
    done = subprocess.run([COREWHEEL, *arguments], capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{arguments}: exit status {done.returncode}\n{done.stdout}{done.stderr}"
    return done.stdout


def serve(directory: Path, cores: int, *flags: str) -> Server:
    cpus = ",".join(str(core % (os.cpu_count() or 1)) for core in range(cores))
    return Server([COREWHEEL, "server"], cores=cpus, extra=["--dir", str(directory), *flags])


def text(reply: Any) -> Any:
    assert not isinstance(reply, resp.Error), reply
    if isinstance(reply, list):
        return [text(item) for item in reply]
    return reply.decode("latin-1") if isinstance(reply, bytes) else reply


def http_get(server: Server, path: str) -> str:
    with urllib.request.urlopen(f"http://127.0.0.1:{server.port + 2000}{path}", timeout=30) as response:
        return response.read().decode()


def server_names(server: Server) -> Iterator[str]:
    with server.client() as client:
        # Some fields and metrics appear only after a write or an error.
        client.call("SET", "key", "value")
        client.call("INCR", "key")
        yield from (f"command {name}" for name in text(client.call("COMMAND", "LIST")))
        yield from (f"setting {name}" for name in text(client.call("CONFIG", "GET", "*"))[::2])
        yield from (f"info {name}" for name in resp.info(client, "everything"))
    yield from (f"metric {name}" for name in re.findall(r"^# TYPE (\S+)", http_get(server, "/metrics"), re.MULTILINE))
    for path, methods in json.loads(http_get(server, "/openapi.json"))["paths"].items():
        yield from (f"route {method} {path}" for method in methods)


def flag_names(subcommand: str) -> Iterator[str]:
    for flag in re.findall(r"^ {2,6}(?:-\S, )?(--[\w-]+)", run(*subcommand.split(), "--help"), re.MULTILINE):
        yield f"flag {subcommand} {flag}"


def check_names(release: Path, scratch: Path) -> None:
    released = set((release / "surface.txt").read_text().splitlines())
    with serve(scratch / "empty", 2) as server:
        ready(server)
        current = set(server_names(server))
    for subcommand in {" ".join(name.split()[1:-1]) for name in released if name.startswith("flag ")}:
        current.update(flag_names(subcommand))
    assert released and released <= current, f"released names are missing: {sorted(released - current)}"
    print(f"pass  {release.name}: {len(released)} names")


def read_key(client: resp.Client, key: bytes) -> list[Any]:
    """Type, expiry time and value, in the format of expected.json."""
    def call(command: str, *arguments: str | int) -> Any:
        return text(client.call(*command.split(), key, *arguments))

    def hash_fields() -> list[Any]:
        pairs = call("HGETALL")
        expiries = call("HPEXPIRETIME", "FIELDS", len(pairs) // 2, *pairs[::2])
        return sorted([field, value, [expiry]] for field, value, expiry in zip(pairs[::2], pairs[1::2], expiries, strict=True))

    readers = {
        "string": lambda: call("GET"),
        "list": lambda: call("LRANGE", 0, -1),
        "set": lambda: sorted(call("SMEMBERS")),
        "zset": lambda: call("ZRANGE", 0, -1, "WITHSCORES"),
        "hash": hash_fields,
        "ReJSON-RL": lambda: call("JSON.GET"),
        "stream": lambda: [call("XRANGE", "-", "+"), *(call("XPENDING", group[1]) for group in call("XINFO GROUPS"))],
    }
    kind = call("TYPE")
    return [kind, call("PEXPIRETIME"), readers[kind]()]


def check_contents(server: Server, expected: dict[str, Any]) -> None:
    wait_loaded(server.port, server)
    with server.client() as client:
        actual = {command: text(client.call(*command.split())) for command in expected if "/" not in command}
        for name in resp.info(client, "keyspace"):
            database = name.removeprefix("db")
            assert client.call("SELECT", database) == b"OK"
            actual |= {f"{database}/{text(key)}": read_key(client, key) for key in client.call("KEYS", "*")}
    different = sorted(key for key in expected.keys() | actual.keys() if expected.get(key) != actual.get(key))
    assert not different, f"missing, extra or changed: {different}\n{server.log()}"


def check_directory(directory: Path, expected: dict[str, Any], *flags: str, has_namespace: bool = True) -> None:
    """Opens the released files, then those files with a new WAL after them, then a new snapshot. Each run ends with SIGKILL."""
    run("check", directory)
    for cores, save in ((2, False), (3, True), (1, False)):
        with serve(directory, cores, *flags) as server, server.client(timeout=60) as client:
            check_contents(server, expected)
            if has_namespace:
                ready(server)
                namespace = json.loads(http_get(server, "/v1/namespaces/shop"))
                assert namespace["settings"]["max-keys"] == "100000", namespace
            assert client.call("SET", f"new:{cores}", "value") == b"OK"
            expected = expected | {f"0/new:{cores}": ["string", -1, "value"]}
            if save:
                assert client.call("SAVE") == b"OK"
            server.kill()
    print(f"pass  {directory.name}: opens whole on 2, 3 and 1 cores")


def check_data(release: Path, scratch: Path) -> None:
    subprocess.run(["tar", "-C", scratch, "-xf", release / "data.tar.xz"], check=True)
    expected = json.loads((scratch / "expected.json").read_text())
    check_directory(scratch / "plain", expected)
    check_directory(scratch / "encrypted", expected, "--encryption-key-file", str(scratch / "test-key"))
    run("backup", "verify", "--from", scratch / "backup")
    run("restore", "--from", scratch / "backup", "--dir", scratch / "restored")
    # Backups made by 0.1.0 hold no namespace definitions.
    check_directory(scratch / "restored", expected, has_namespace=release.name != "0.1.0")


def check_services(archive: Path, scratch: Path, level: int) -> None:
    """Compares the replies to commands. ci/sql/tables.py opens the SQL format."""
    subprocess.run(["tar", "-C", scratch, "-xf", archive], check=True)
    for name, replies in json.loads((scratch / "expected.json").read_text()).items():
        expected = {command: reply for command, reply in replies.items() if not command.startswith("select ")}
        flags = ["--peer-listen", MEMBER_ADDRESS, "--peers", MEMBER_ADDRESS] if name == "member" else []
        for cores in (2, 3):
            wait_unheard(int(MEMBER_ADDRESS.split(":")[1]))
            with serve(scratch / name, cores, *flags) as server:
                wait_for(f"{name}'s data", partial(has_replies, server, expected))
                with server.client(timeout=60) as client:
                    assert client.call("SAVE") == b"OK"
                    assert not flags or resp.info(client, "replication")["replica_set_feature_level"] == str(level)
                server.kill()
        print(f"pass  {name}: the services' data opens whole on 2 and 3 cores")


def has_replies(server: Server, expected: dict[str, Any]) -> bool:
    with server.client() as client:
        for command, wanted in expected.items():
            reply = client.call(*command.split())
            if isinstance(reply, resp.Error):
                raise Refused(reply)
            assert text(reply) == wanted, (command, reply)
    return True


def main() -> None:
    releases = sorted(path for path in (CI / "fixtures/released").iterdir() if path.is_dir())
    assert releases, "no fixtures found"
    for release in releases:
        with tempfile.TemporaryDirectory() as scratch:
            check_data(release, Path(scratch))
            check_names(release, Path(scratch))
            if release.name != "0.1.0":
                check_services(release / "services.tar.xz", Path(scratch), level=3)


if __name__ == "__main__":
    main()

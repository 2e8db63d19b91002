"""Smoke test of an Arm build, run by ci/package/arm. It covers system calls, C libraries, vector code and stored formats.

qemu-user has no io_uring, and keeps the host's stronger memory ordering, so neither is tested. Nor is the gateway: the server
starts it by executing its own file, which an x86-64 kernel cannot do.
"""

import os
import random
from pathlib import Path

from e2e.released import RELEASES, check_contents, unpack
from judge import resp
from judge.commands import wait_loaded
from judge.program import resp_server, run_tool
from judge.server import Server
from judge.suite import run_functions, temporary_directory, with_fixture

CORES = 2
KEYS = 200


def serves_strings_on_epoll() -> None:
    with resp_server("--io", "epoll", cores=CORES) as server, server.client(timeout=60) as client:
        info = resp.info(client, "server")
        assert "aarch64" in info["os"] and info["multiplexing_api"] == "epoll", info
        # C's `char` is unsigned on Arm, so the values have every byte.
        values = {f"key:{size}": bytes(range(256)) * size for size in range(KEYS)}
        for key, value in values.items():
            assert client.call("SET", key, value) == b"OK"
        assert {key: client.call("GET", key) for key in values} == values


def runs_lua() -> None:
    script = """
        local count = redis.call('INCRBY', KEYS[1], ARGV[1])
        local is_ok = pcall(error, 'caught')
        return {count, tostring(is_ok), cjson.encode({count / 4}), string.byte(ARGV[2]), bit.tobit(-count)}
    """
    with resp_server(cores=CORES) as server, server.client(timeout=60) as client:
        assert client.call("EVAL", script, 1, "counter", 42, b"\xff") == [42, b"false", b"[10.5]", 255, -42]


def counts_bits() -> None:
    generator = random.Random(1)
    with resp_server(cores=CORES) as server, server.client(timeout=60) as client:
        # Below, at and above the width of a vector.
        for size in (1, 15, 16, 17, 63, 64, 1000, 100_003):
            value = generator.randbytes(size)
            assert client.call("SET", "bits", value) == b"OK"
            assert client.call("BITCOUNT", "bits") == int.from_bytes(value).bit_count(), size
            assert client.call("BITCOUNT", "bits", size // 3, -1) == int.from_bytes(value[size // 3 :]).bit_count(), size


def estimates_cardinality_like_valkey() -> None:
    def estimates(server: Server) -> list[object]:
        with server.client(timeout=60) as client:
            client.call("PFADD", "sparse", *(f"few:{number}" for number in range(100)))
            client.call("PFADD", "dense", *(f"many:{number}" for number in range(20_000)))
            assert client.call("PFMERGE", "union", "sparse", "dense") == b"OK"
            counts = [client.call("PFCOUNT", key) for key in ("sparse", "dense", "union")]
            assert all(isinstance(count, int) for count in counts), counts
            return [*counts, client.call("GET", "union")]

    with resp_server(cores=CORES) as server, Server([os.environ["VALKEY_SERVER"]]) as valkey:
        assert estimates(server) == estimates(valkey)


def answers_the_cli() -> None:
    with resp_server(cores=CORES) as server:
        assert run_tool("cli", "-p", server.port, "SET", "greeting", "hello") == "OK\n"
        assert run_tool("cli", "-p", server.port, "GET", "greeting") == "hello\n"


def recovers_after_a_crash(scratch: Path) -> None:
    with resp_server("--dir", scratch, cores=CORES) as server, server.client(timeout=60) as client:
        wait_loaded(server)
        for number in range(KEYS):
            # Half of the keys are in the snapshot, and half in the WAL.
            if number == KEYS // 2:
                assert client.call("SAVE") == b"OK"
            assert client.call("SET", f"key:{number}", number) == b"OK"
        server.kill()
    with resp_server("--dir", scratch, cores=CORES) as server, server.client(timeout=60) as client:
        wait_loaded(server)
        assert [client.call("GET", f"key:{number}") for number in range(KEYS)] == [b"%d" % number for number in range(KEYS)]


def opens_data_from_x86(scratch: Path) -> None:
    expected = unpack(RELEASES / "9c5a79c/data.tar.xz", scratch)
    for name, flags in {"plain": [], "encrypted": ["--encryption-key-file", str(scratch / "test-key")]}.items():
        with resp_server("--dir", scratch / name, *flags, cores=CORES) as server:
            check_contents(server, expected)


if __name__ == "__main__":
    in_memory = [serves_strings_on_epoll, runs_lua, counts_bits, estimates_cardinality_like_valkey, answers_the_cli]
    run_functions([*in_memory, *with_fixture(temporary_directory, [recovers_after_a_crash, opens_data_from_x86])])

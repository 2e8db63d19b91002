"""Measures a cache with five times its memory in 1 KiB values, against memcached with extstore and Kvrocks.

    PYTHONPATH=ci python3 ci/perf/spill.py --server target/release/corewheel [--memcached PATH] [--kvrocks PATH]
        [--memory-mb 512] [--seconds 5]

Each server runs on the first CPU, in a cgroup that limits its memory and page cache together. Creating that needs root.
The peers are Debian's memcached and conda-forge's kvrocks.
"""

import argparse
import contextlib
import json
import os
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from judge import resp
from judge.cgroup import MemoryGroup
from judge.polling import NO_TIMEOUT, wait_for
from judge.process import process
from judge.server import free_port, status_bytes

MIB = 1 << 20
DATA_PER_MEMORY = 5
CPUS = sorted(os.sched_getaffinity(0))
# Requests per second while a peer is loaded. memcached drops values that arrive faster than it can write them.
PEER_LOAD_RATE = 20_000


def is_open(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@contextlib.contextmanager
def limited(command: list[str], port: int, memory_bytes: int) -> Iterator[int]:
    """Runs a server in a new cgroup, and yields its process ID."""
    pinned = ["taskset", "-c", CPUS[0], *command]
    with MemoryGroup() as group, contextlib.ExitStack() as stack:
        group.limit(memory_bytes)
        with group.starting():
            server = stack.enter_context(process(pinned, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))
        wait_for("the server", lambda: is_open(port))
        yield server.pid
    # The kernel closes the sockets of an io_uring after its process has ended.
    wait_for("a closed port", lambda: not is_open(port))


class Bench:
    """The load generator, for one server."""

    def __init__(self, options: argparse.Namespace, port: int, folder: str, protocol: str = "resp") -> None:
        self.keys, self.folder = options.memory_mb * DATA_PER_MEMORY * 1024, folder
        self.command = [options.server, "bench", "-q", "--port", str(port), "--protocol", protocol, "--cpus", str(CPUS[-1]), "-s", "1024"]
        # Two generators share a CPU, so neither may busy-wait.
        self.command += ["--spin", "0"]
        self.duration = f"{options.seconds}s"

    def start(self, flags: str, name: str = "run") -> subprocess.Popen[bytes]:
        return subprocess.Popen([*self.command, *flags.split(), "--json", f"{self.folder}/{name}.json"], stdout=subprocess.DEVNULL)

    def run(self, flags: str) -> Any:
        if self.start(flags).wait() != 0:
            raise SystemExit(f"the load generator failed with {flags}")
        return json.loads(Path(self.folder, "run.json").read_text())

    def load(self, pace: str) -> float:
        flags = f"-k {self.keys} -n {self.keys} --ratio 0:1 --key-distribution sequential --warmup 0s -c 4 {pace}"
        return float(self.run(flags)["total"]["throughput_ops_s"])

    def read(self) -> tuple[float, float]:
        """Uniform reads: the hits per second, and the hit ratio."""
        result = self.run(f"-k {self.keys} --closed --ratio 1:0 -c 64 -P 4 -d {self.duration} --warmup 1s")
        ratio = result["reads"]["hits"] / (result["reads"]["hits"] + result["reads"]["misses"])
        return result["total"]["throughput_ops_s"] * ratio, ratio

    def hot_p99_us(self) -> float:
        result = self.run(f"-k 1000 --key-prefix hot: --load --ratio 1:0 --rate 5000 -c 4 -d {self.duration}")
        return float(result["total"]["response"]["latency_us"]["p99"])


def info(port: int) -> dict[str, str]:
    with resp.Client(port) as client:
        return dict(resp.info(client))


def save(port: int) -> float:
    started = time.monotonic()
    with resp.Client(port, timeout=600) as client:
        client.call("SAVE")
    return time.monotonic() - started


def wait_for_data(port: int) -> None:
    wait_for("the data to load", lambda: info(port)["loading"] == "0", NO_TIMEOUT, interval_s=0.005, ignoring=())


def restart(command: list[str], port: int, memory_bytes: int, folder: str) -> tuple[float, int]:
    """The seconds until a server has loaded files that are not in the page cache, and its peak resident bytes."""
    os.sync()
    for path in filter(Path.is_file, Path(folder).rglob("*")):
        with path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    started = time.monotonic()
    with limited(command, port, memory_bytes) as pid:
        wait_for_data(port)
        return time.monotonic() - started, status_bytes(pid, "VmHWM")


def measure_corewheel(options: argparse.Namespace, folder: str) -> float:
    port, memory = free_port(), options.memory_mb * MIB
    flags = f"--port {port} --cores {CPUS[0]} --http-port off --grpc-port off --dir {folder}/data --durability none"
    unlimited = [options.server, "server", *flags.split()]
    # The data takes about 60% of the disk limit, so that overwrites soon need compaction.
    command = [*unlimited, "--maxmemory", str(memory), "--disk-limit", str(memory * 7)]
    bench = Bench(options, port, folder)
    with limited(command, port, memory) as pid:
        empty = status_bytes(pid, "VmRSS")
        print(f"load: {bench.load('--closed -P 16'):,.0f} SET/s")
        before = info(port)
        rate, ratio = bench.read()
        after = info(port)
        reads, hits = (int(after[name]) - int(before[name]) for name in ("spill_reads", "keyspace_hits"))
        cold = int(after["spill_entries"]) / bench.keys
        print(f"corewheel: {rate:,.0f} GET/s, hit ratio {ratio:.3f}; {cold:.0%} of the keys are cold, {reads / hits / cold:.2f} reads each")
        print(f"resident memory beyond the empty server's: {(status_bytes(pid, 'VmRSS') - empty) / memory:.2f} times maxmemory")

        quiet = bench.hot_p99_us()
        bench.run(f"-k {bench.keys} -n {bench.keys // 2} --closed -P 16 -c 4 --ratio 0:1 --warmup 0s")
        before = info(port)
        with bench.start(f"-k {bench.keys} --ratio 1:1 --rate 10000 -c 8 -d {options.seconds + 2}s", "background"):
            busy = bench.hot_p99_us()
        after = info(port)
        compactions = int(after["spill_compactions"]) - int(before["spill_compactions"])
        print(f"p99 of hot GETs: {quiet:.0f} µs quiet, {busy:.0f} µs during 5,000 GET/s, 5,000 SET/s and {compactions} compactions")
        print(f"write amplification {after['spill_write_amplification']}; {after['spill_blocking_reads']} blocking reads")
        print(f"peak resident memory: {(status_bytes(pid, 'VmHWM') - empty) / memory:.2f} times maxmemory")
        print(f"snapshot: {save(port):.2f} s")
    incremental, peak = restart(command, port, memory, folder)
    print(f"restart: {incremental:.2f} s, peak resident memory {(peak - empty) / memory:.2f} times maxmemory")
    # A server without a disk limit writes a snapshot with every value.
    with limited([*unlimited, "--maxmemory", str(memory * 7), "--disk-limit", "0"], port, memory * 8):
        wait_for_data(port)
        save(port)
    full, peak = restart(command, port, memory, folder)
    print(f"full reload: {full:.2f} s, peak resident memory {(peak - empty) / memory:.2f} times maxmemory")
    print(f"restart / full reload: {incremental / full:.2f}")
    return rate


def measure_peer(options: argparse.Namespace, name: str, folder: str) -> float:
    port, memory_mb = free_port(), options.memory_mb
    if name == "memcached":
        extstore = f"ext_path={folder}/extstore:{memory_mb * 12}m,ext_threads=8,ext_item_size=256,ext_item_age=1,ext_max_sleep=10000"
        command = [options.memcached, *f"-u root -l 127.0.0.1 -p {port} -t 1 -m {memory_mb} -o {extstore}".split()]
    else:
        settings = {"port": port, "bind": "127.0.0.1", "dir": folder, "workers": 1, "rocksdb.block_cache_size": memory_mb // 2}
        settings |= {"rocksdb.write_buffer_size": memory_mb // 8, "rocksdb.compression": "no"}
        Path(folder, "kvrocks.conf").write_text("".join(f"{key} {value}\n" for key, value in settings.items()))
        command = [options.kvrocks, "-c", f"{folder}/kvrocks.conf"]
    bench = Bench(options, port, folder, "memcached" if name == "memcached" else "resp")
    with limited(command, port, memory_mb * MIB):
        bench.load(f"--rate {PEER_LOAD_RATE} --drain 120s")
        time.sleep(options.seconds)
        rate, ratio = bench.read()
    print(f"{name}: {rate:,.0f} GET/s, hit ratio {ratio:.3f}")
    return rate


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", required=True)
    parser.add_argument("--memcached", default="memcached")
    parser.add_argument("--kvrocks", default="kvrocks")
    parser.add_argument("--peers", nargs="*", default=["memcached", "kvrocks"], choices=["memcached", "kvrocks"])
    parser.add_argument("--memory-mb", type=int, default=512)
    parser.add_argument("--seconds", type=int, default=5)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        own = measure_corewheel(options, folder)
    for name in options.peers:
        with tempfile.TemporaryDirectory() as folder:
            print(f"corewheel / {name}: {own / measure_peer(options, name, folder):.2f}")


if __name__ == "__main__":
    main()

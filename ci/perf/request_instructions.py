#!/usr/bin/env python3
"""User-space instructions that a server executes per GET and per SET, counted by callgrind.

    python3 ci/perf/request_instructions.py OLD_BINARY NEW_BINARY

Each server runs on one core with epoll, because valgrind does not support io_uring. One connection sends one pipeline at a time, so
every event-loop iteration sees the same batch. Ratios are relative to the first binary. Needs valgrind.
"""

import argparse
import os
import re
import socket
import subprocess
import tempfile
import time
from pathlib import Path

KEYS = 10_000
VALUE = b"v" * 16
WORKLOADS = [("SET", 16), ("GET", 16), ("SET", 1), ("GET", 1)]


def connect(port: int, server: subprocess.Popen[bytes]) -> socket.socket:
    while server.poll() is None:
        try:
            return socket.create_connection(("127.0.0.1", port), timeout=60)
        except ConnectionRefusedError:
            time.sleep(0.2)
    raise SystemExit(f"the server exited with status {server.returncode}")


def send(connection: socket.socket, command: str, depth: int, requests: int) -> None:
    bulk = b"$16\r\n" + VALUE + b"\r\n"
    key = b"$16\r\nkey:%012d\r\n"
    template, reply = (b"*3\r\n$3\r\nSET\r\n" + key + bulk, b"+OK\r\n") if command == "SET" else (b"*2\r\n$3\r\nGET\r\n" + key, bulk)
    with connection.makefile("rb") as replies:
        for first in range(0, requests, depth):
            connection.sendall(b"".join(template % (number % KEYS) for number in range(first, first + depth)))
            if replies.read(len(reply) * depth) != reply * depth:
                raise SystemExit(f"unexpected reply to {command}")


def measure(binary: str, batches: int) -> list[float]:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port = probe.getsockname()[1]
    flags = f"--port {port} --cores {min(os.sched_getaffinity(0))} --io epoll --http-port off --grpc-port off --maxmemory 256mb".split()
    with tempfile.TemporaryDirectory() as folder:
        valgrind = ["valgrind", "--quiet", "--tool=callgrind", f"--callgrind-out-file={folder}/counts"]
        server = subprocess.Popen([*valgrind, binary, "server", *flags], stdout=subprocess.DEVNULL)
        try:
            connection = connect(port, server)
            send(connection, "SET", 16, KEYS)
            counts = []
            for dump, (command, depth) in enumerate(WORKLOADS, 1):
                subprocess.run(["callgrind_control", "--zero", str(server.pid)], check=True, capture_output=True)
                send(connection, command, depth, batches * depth)
                subprocess.run(["callgrind_control", "--dump", str(server.pid)], check=True, capture_output=True)
                total = re.findall(r"^totals: (\d+)", Path(folder, f"counts.{dump}").read_text(), re.MULTILINE)[0]
                counts.append(int(total) / (batches * depth))
            return counts
        finally:
            server.kill()
            server.wait()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binaries", nargs="+")
    parser.add_argument("--batches", type=int, default=10_000, help="pipelines sent per workload")
    args = parser.parse_args()
    results = [measure(binary, args.batches) for binary in args.binaries]
    for (command, depth), *counts in zip(WORKLOADS, *results, strict=True):
        print(f"{command} pipeline {depth:2}", *(f"{count:8.1f} ({count / counts[0]:.3f})" for count in counts))


if __name__ == "__main__":
    main()

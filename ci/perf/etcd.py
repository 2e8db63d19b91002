"""Compares Corewheel with the `etcd` on PATH through one gRPC client: requests per server CPU-second, watch latency and memory.

CPU and memory are summed over all nodes and their gateways. Requests go to the leader; values have 100 bytes. The client speaks
HTTP/2 itself, because a Python gRPC library would be slower than either server.
"""

import argparse
import contextlib
import itertools
import os
import select
import socket
import struct
import time
from collections.abc import Iterator
from pathlib import Path

from judge.etcd import Etcd, reference, replicated, standalone
from judge.ports import LOOPBACK
from judge.replica_set import use_default_elections
from judge.server import status_bytes

DATA, HEADERS, RESET, SETTINGS, PING, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
END_STREAM, ACK, END_HEADERS = 1, 1, 4
WINDOW_BYTES = 1 << 30
VALUE = b"v" * 100
CONNECTIONS, IN_FLIGHT, WATCH_CONNECTIONS, WATCHERS = 16, 16, 100, 1000


def frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return struct.pack(">IBI", len(payload) << 8 | kind, flags, stream) + payload


def field(number: int, content: bytes) -> bytes:
    """A length-delimited protobuf field of under 128 bytes."""
    assert len(content) < 128
    return bytes([number << 3 | 2, len(content)]) + content


def put(key: bytes) -> bytes:
    return field(1, key) + field(2, VALUE)


class Channel:
    """A gRPC connection for one method. A call that ends without a response message has failed."""

    def __init__(self, port: int, method: str) -> None:
        self.socket = socket.create_connection((LOOPBACK, port))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        headers = {":method": "POST", ":scheme": "http", ":path": f"/etcdserverpb.{method}", ":authority": LOOPBACK}
        headers |= {"content-type": "application/grpc", "te": "trailers"}
        # The first call adds the headers to the HPACK table, and later calls refer to them.
        literal = "".join(f"\x40{len(name):c}{name}{len(value):c}{value}" for name, value in headers.items()).encode()
        self.headers = itertools.chain([literal], itertools.repeat(bytes(range(0x80 + 61 + len(headers), 0x80 + 61, -1))))
        self.output = bytearray(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(SETTINGS, 0, 0, struct.pack(">HI", 4, WINDOW_BYTES)))
        self.output += frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", WINDOW_BYTES))
        self.input, self.ids, self.window = bytearray(), itertools.count(1, 2), 65_535
        self.responses: dict[int, bytearray] = {}

    def fileno(self) -> int:
        return self.socket.fileno()

    def call(self, *messages: bytes, flags: int = END_STREAM) -> None:
        stream, body = next(self.ids), b"".join(struct.pack(">BI", 0, len(message)) + message for message in messages)
        self.output += frame(HEADERS, END_HEADERS, stream, next(self.headers)) + frame(DATA, flags, stream, body)
        self.window -= len(body)
        assert self.window >= 0, "the flow-control window is exhausted"

    def flush(self) -> None:
        if self.output:
            self.socket.sendall(self.output)
            self.output.clear()

    def receive(self) -> Iterator[bytearray]:
        data = self.socket.recv(1 << 16)
        assert data, "the server closed the connection"
        self.input += data
        while len(self.input) >= (end := 9 + int.from_bytes(self.input[:3])):
            (kind, flags, stream), payload = struct.unpack_from(">BBI", self.input, 3), bytes(self.input[9:end])
            del self.input[:end]
            if kind == DATA:
                body = self.responses.setdefault(stream, bytearray())
                body += payload
                while len(body) >= (length := 5 + int.from_bytes(body[1:5])):
                    yield body[5:length]
                    del body[:length]
            elif kind == HEADERS and flags & END_STREAM:
                assert self.responses.pop(stream, None) is not None, f"the call failed: {payload!r}"
            elif kind in (SETTINGS, PING) and not flags & ACK:
                self.output += frame(kind, ACK, 0, payload if kind == PING else b"")
            elif kind == WINDOW_UPDATE and stream == 0:
                self.window += int.from_bytes(payload)
            elif kind in (RESET, GOAWAY):
                assert kind == RESET and not any(payload), f"the server aborted: {payload!r}"


def responses(channels: list[Channel], count: int) -> Iterator[tuple[Channel, bytearray]]:
    ready = channels
    while count > 0:
        for channel in ready:
            channel.flush()
        ready = select.select(channels, [], [], 60)[0]
        assert ready, "timed out"
        for channel in ready:
            for message in channel.receive():
                count -= 1
                yield channel, message


def load(port: int, method: str, requests: list[bytes], in_flight: int, expected: bytes = b"") -> None:
    channels, unsent = [Channel(port, method) for _ in range(CONNECTIONS)], iter(requests)
    for channel, request in zip(channels * in_flight, unsent, strict=False):
        channel.call(request)
    for channel, message in responses(channels, len(requests)):
        assert expected in message
        if request := next(unsent, b""):
            channel.call(request)


def watch_p99_ms(port: int, writes: int) -> float:
    """The time from sending a put to each watcher's receipt of it."""
    writer, channels = Channel(port, "KV/Put"), [Channel(port, "Watch/Watch") for _ in range(WATCH_CONNECTIONS)]
    for channel in channels:
        channel.call(*[field(1, field(1, b"watched"))] * (WATCHERS // WATCH_CONNECTIONS), flags=0)
    list(responses(channels, WATCHERS))
    latencies = []
    for _ in range(writes):
        time.sleep(0.01)
        writer.call(put(b"watched"))
        sent = time.perf_counter()
        latencies += [time.perf_counter() - sent for _, message in responses([writer, *channels], WATCHERS + 1) if VALUE in message]
    assert len(latencies) == writes * WATCHERS
    return sorted(latencies)[len(latencies) * 99 // 100] * 1000


def processes(pids: list[int]) -> dict[int, float]:
    """The CPU seconds of these processes and their children."""
    found = {}
    for path in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError):
            pid, stat = int(path.parent.name), path.read_text().rpartition(")")[2].split()
            if pid in pids or int(stat[1]) in pids:
                found[pid] = (int(stat[11]) + int(stat[12])) / os.sysconf("SC_CLK_TCK")
    return found


def measure(etcd: Etcd, pids: list[int], quick: bool) -> dict[str, float]:
    requests, writes, total = (5000, 20, 20_000) if quick else (200_000, 500, 1_000_000)
    keys = [b"key/%012d" % (index * 7919 % total) for index in range(total)]
    results = {}
    for name, method, messages, expected in [
        ("puts", "KV/Put", [put(key) for key in keys[:requests]], b""),
        ("gets", "KV/Range", [field(1, key) for key in keys[:requests]], VALUE),
    ]:
        before = sum(processes(pids).values())
        load(etcd.port, method, messages, IN_FLIGHT, expected)
        results[f"{name} per CPU-second"] = requests / (sum(processes(pids).values()) - before)
    results[f"p99 ms to {WATCHERS} watchers"] = watch_p99_ms(etcd.port, writes)
    if len(pids) == 1:
        batches = [keys[first : first + 100] for first in range(requests, total, 100)]
        load(etcd.port, "KV/Txn", [b"".join(field(2, field(2, put(key))) for key in batch) for batch in batches], 1)
        assert etcd.count(b"key/") == total
        results[f"resident MiB with {total} keys"] = sum(status_bytes(pid, "VmRSS") for pid in processes(pids)) / 2**20
    return results


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--server", default="target/release/corewheel", metavar="BINARY")
    parser.add_argument("--nodes", type=int, nargs="+", choices=[1, 3], default=[1, 3])
    parser.add_argument("--quick", action="store_true")
    options = parser.parse_args()
    print("| Nodes | Measure | Corewheel | etcd | Ratio |\n| --- | --- | --- | --- | --- |")
    for size in options.nodes:
        if size == 1:
            with standalone(options.server) as (server, etcd):
                ours = measure(etcd, [server.pid], options.quick)
        else:
            with replicated(options.server) as cluster:
                ours = measure(Etcd(cluster.leader().spare_port), [node.pid for node in cluster.nodes], options.quick)
        with reference(size) as members:
            statuses = {etcd: etcd.call("maintenance/status") for etcd in members.values()}
            leader = next(etcd for etcd, status in statuses.items() if status["leader"] == status["header"]["member_id"])
            theirs = measure(leader, list(members), options.quick)
        for name, value in ours.items():
            print(f"| {size} | {name} | {value:,.1f} | {theirs[name]:,.1f} | {value / theirs[name]:.2f} |", flush=True)


if __name__ == "__main__":
    use_default_elections()
    main()

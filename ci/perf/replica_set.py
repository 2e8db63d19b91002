"""Measures a three-node replica set on one machine against a standalone server, etcd and Valkey.

    PYTHONPATH=ci python3 ci/perf/replica_set.py --server target/release/corewheel --etcd PATH --valkey PATH [--quick] [--only NAME ...]

Every node has one core. etcd is driven over gRPC by h2load (Debian: nghttp2-client), which repeats one Put, so Corewheel also
writes a single key in that comparison. For the standalone instruction counts, run `request_instructions.py`.
"""

import argparse
import contextlib
import http.client
import json
import os
import statistics
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from judge.load import fill
from judge.polling import UNAVAILABLE, wait_for
from judge.ports import reserve_ports
from judge.process import process
from judge.replica_set import Node, ReplicaSet, use_default_elections
from judge.server import Server, status_bytes

CPUS = sorted(os.sched_getaffinity(0))
# The first node leads and does not share its CPU with a follower.
CORES = [str(CPUS[min(index, len(CPUS) - 1)]) for index in range(3)]


def report(what: str, result: str, target: str) -> None:
    print(f"| {what} | {result} | {target} |", flush=True)


def bench(options: argparse.Namespace, port: int, flags: str) -> Any:
    command = f"bench --port {port} --closed --duration {options.seconds}s --quiet --json - {flags}"
    done = subprocess.run([options.server, *command.split()], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    result = json.loads(done.stdout)
    assert result["total"]["errors"] == 0, result["errors"]
    return result


def first_write_s(nodes: list[Node], started: float) -> float:
    def accepts_write(node: Node) -> bool:
        with contextlib.suppress(*UNAVAILABLE):
            node.call("INCR", "probe")
            return True
        return False

    wait_for("a node to accept a write", lambda: any(map(accepts_write, nodes)), interval_s=0.002)
    return time.monotonic() - started


def failover(options: argparse.Namespace) -> None:
    kills, transfers = [], []
    with ReplicaSet(options.server, cores=CORES) as cluster, ThreadPoolExecutor(1) as pool:
        for _ in range(options.rounds):
            leader, followers, started = cluster.leader(), cluster.followers(), time.monotonic()
            transfer = pool.submit(leader.call, "REPLICASET", "TRANSFER-LEADER")
            transfers.append(first_write_s(followers, started))
            transfer.result()
            cluster.wait_healthy()
            leader, followers, started = cluster.leader(), cluster.followers(), time.monotonic()
            leader.kill()
            kills.append(first_write_s(followers, started))
            leader.start()
            cluster.wait_healthy()
    for what, times, target in (("Leader killed", kills, "2000 ms"), ("Planned transfer", transfers, "200 ms")):
        report(f"{what}, to the first write", f"median {statistics.median(times) * 1000:.0f} ms, max {max(times) * 1000:.0f} ms", target)


def etcd_status(port: int) -> Any:
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=10)) as connection:
        connection.request("POST", "/v3/maintenance/status", "{}")
        return json.load(connection.getresponse())


def etcd_writes_per_s(options: argparse.Namespace) -> float:
    ports = [reserve_ports() for _ in range(3)]
    peers = ",".join(f"n{port}=http://127.0.0.1:{port + 1}" for port in ports)
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        for port in ports:
            client, peer = f"http://127.0.0.1:{port}", f"http://127.0.0.1:{port + 1}"
            flags = f"--name n{port} --initial-cluster {peers} --listen-client-urls {client}"
            flags += f" --advertise-client-urls {client} --listen-peer-urls {peer} --initial-advertise-peer-urls {peer}"
            stack.enter_context(process([options.etcd, "--data-dir", f"{folder}/{port}", *flags.split()]))

        def leads(port: int) -> bool:
            return "leader" in (status := etcd_status(port)) and status["leader"] == status["header"]["member_id"]

        leader = wait_for("an etcd leader", lambda: next(filter(leads, ports), None))
        put = b"\x0a\x10" + b"k" * 16 + b"\x12\x40" + b"v" * 64
        Path(folder, "put").write_bytes(len(put).to_bytes(5) + put)
        load = f"h2load -c 256 -m 1 -D {options.seconds} -d put -H content-type:application/grpc -H te:trailers"
        subprocess.run([*load.split(), f"http://127.0.0.1:{leader}/etcdserverpb.KV/Put"], cwd=folder, check=True, stdout=subprocess.DEVNULL)
        return float((int(etcd_status(leader)["header"]["revision"]) - 1) / options.seconds)


def lead_on_first_cpu(cluster: ReplicaSet) -> Node:
    if cluster.leader() is not cluster.nodes[0]:
        cluster.nodes[0].call("CLUSTER", "FAILOVER")
    return cluster.leader(cluster.nodes[:1])


def writes(options: argparse.Namespace) -> None:
    with ReplicaSet(options.server, cores=CORES) as cluster:
        ours = bench(options, lead_on_first_cpu(cluster).port, "--mix set=1 --keys 1 --connections 256")["total"]["throughput_ops_s"]
    theirs = etcd_writes_per_s(options)
    report("Quorum writes per second / etcd", f"{ours:.0f} / {theirs:.0f} = {ours / theirs:.2f}", "at least 5")


def cpu(options: argparse.Namespace) -> None:
    def measure(port: int) -> list[float]:
        workloads = ("--mix get=1 --load", "--mix set=1 --pipeline 16")
        return [bench(options, port, flags)["environment"]["target"]["cpu_us_per_op"] for flags in workloads]

    with ReplicaSet(options.server, cores=CORES) as cluster:
        leader = measure(lead_on_first_cpu(cluster).port)
    with tempfile.TemporaryDirectory() as folder, Server([options.server, "server"], cores=CORES[0], extra=["--dir", folder]) as server:
        standalone = measure(server.port)
    for what, ours, base, target in zip(("GET", "SET at pipeline 16"), leader, standalone, (1.1, 1.5), strict=True):
        report(f"Leader CPU per {what} / standalone", f"{ours:.2f} / {base:.2f} us = {ours / base:.2f}", f"at most {target}")


def catch_up(options: argparse.Namespace) -> None:
    with ReplicaSet(options.server, cores=CORES) as cluster:
        leader = lead_on_first_cpu(cluster)
        fill(leader.port, 0, options.keys)
        cluster.verify()
        Path(f"/proc/{leader.pid}/clear_refs").write_text("5")
        resident, started = status_bytes(leader.pid, "VmRSS"), time.monotonic()
        cluster.cores = CORES[-1:]
        node = cluster.add("--follower-reads")
        wait_for("the new node", lambda: node.call("DBSIZE") == options.keys, 600)
        ours, growth = time.monotonic() - started, status_bytes(leader.pid, "VmHWM") / resident - 1
    with Server([options.valkey], extra=["--repl-diskless-sync-delay", "0"]) as primary:
        fill(primary.port, 0, options.keys)
        started = time.monotonic()
        with Server([options.valkey], extra=["--replicaof", "127.0.0.1", str(primary.port)]) as replica, replica.client() as client:
            wait_for("the Valkey replica", lambda: client.call("DBSIZE") == options.keys, 600)
            theirs = time.monotonic() - started
    report(f"Catch-up on {options.keys} keys / Valkey full sync", f"{ours:.2f} / {theirs:.2f} s = {ours / theirs:.2f}", "at most 1")
    report("Leader's peak memory during catch-up", f"{growth:+.1%}", "at most +10%")


def main() -> None:
    measurements = {measure.__name__: measure for measure in (failover, writes, cpu, catch_up)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", required=True, help="the corewheel binary")
    parser.add_argument("--etcd", default="etcd")
    parser.add_argument("--valkey", default=os.environ.get("VALKEY_SERVER", "valkey-server"))
    parser.add_argument("--quick", action="store_true")
    parser.add_argument("--only", nargs="+", choices=measurements, default=list(measurements))
    options = parser.parse_args()
    options.rounds, options.seconds, options.keys = (2, 2, 200_000) if options.quick else (10, 10, 5_000_000)
    report("What", "Result", "Target")
    report("---", "---", "---")
    for name in options.only:
        measurements[name](options)


if __name__ == "__main__":
    use_default_elections()
    main()

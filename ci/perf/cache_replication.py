"""Measures what replication costs a cache: an asynchronous group against a Valkey pair, and a replica set against one server.

    PYTHONPATH=ci python3 ci/perf/cache_replication.py --server target/dist/corewheel [--valkey PATH] [--quick] [--only NAME ...]

The load is 512-byte SETs at pipeline 16. Unless a row names more, every node has one core, and the first has a CPU to itself.
"""

import argparse
import contextlib
import os
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from judge import resp
from judge.async_group import async_group, data_followers, data_nodes, wait_copied
from judge.load import fill
from judge.polling import wait_for
from judge.replica_set import ReplicaSet, use_default_elections
from judge.server import Server, status_bytes
from perf.replica_set import CORES, CPUS, bench, first_write_s, lead_on_first_cpu, report

Measure = Callable[[], float]

VALUE_BYTES = 512
LOAD = f"--mix set=1 --pipeline 16 --value-size {VALUE_BYTES} --keys 200000 --warmup 0s"
MANY_SHARDS = ",".join(str(CPUS[index % len(CPUS)]) for index in range(16))


def thread_ns(pid: int) -> dict[str, int]:
    """The CPU time of each thread, by its ID and name."""
    times = {}
    for task in Path(f"/proc/{pid}/task").iterdir():
        with contextlib.suppress(OSError):
            times[f"{task.name} {(task / 'comm').read_text().strip()}"] = int((task / "schedstat").read_text().split()[0])
    return times


def thread_us_per_set(options: argparse.Namespace, port: int, pids: Sequence[int], load: str = LOAD) -> list[dict[str, float]]:
    """Runs the load, and returns the cost of one SET on each thread of each process."""
    before = [thread_ns(pid) for pid in pids]
    count = bench(options, port, load)["total"]["ops"]
    after = [thread_ns(pid) for pid in pids]
    return [
        {name: (ns - first.get(name, 0)) / count / 1000 for name, ns in last.items()} for first, last in zip(before, after, strict=True)
    ]


def compare(what: str, unit: str, options: argparse.Namespace, ours: Measure, theirs: Measure, target: float) -> None:
    """The two take turns, and each round has its own ratio."""
    rounds = [(ours(), theirs()) for _ in range(options.rounds)]
    ratios = [first / second for first, second in rounds]
    medians = " / ".join(f"{statistics.median(column):.2f}" for column in zip(*rounds, strict=True))
    report(what, f"{statistics.median(ratios):.2f} ({min(ratios):.2f}-{max(ratios):.2f}); {medians} {unit}", f"at most {target}")


def cost_of(options: argparse.Namespace, port: int, pids: Sequence[int]) -> Measure:
    bench(options, port, LOAD)
    return lambda: sum(sum(threads.values()) for threads in thread_us_per_set(options, port, pids))


def valkey(options: argparse.Namespace, cpu: str, *flags: str) -> Server:
    return Server([options.valkey], pin=int(cpu), extra=["--repl-diskless-sync-delay", "0", *flags])


def wait_linked(replica: Server) -> None:
    with replica.client() as client:
        wait_for("the Valkey replica", lambda: resp.info(client, "replication")["master_link_status"] == "up", 600, interval_s=0.01)


@contextlib.contextmanager
def pair(options: argparse.Namespace, cores: Sequence[str] = CORES) -> Iterator[ReplicaSet]:
    """Two copies and a witness."""
    group = async_group(options.server, has_default_elections=True)
    for node, each in zip(group.nodes, cores, strict=True):
        node.cores = each
    with group:
        wait_copied(group)
        lead_on_first_cpu(group)
        wait_copied(group)
        yield group


def async_cpu(options: argparse.Namespace) -> None:
    with pair(options) as group, valkey(options, CORES[0]) as primary:
        with valkey(options, CORES[1], "--replicaof", "127.0.0.1", str(primary.port)) as replica:
            wait_linked(replica)
            ours = cost_of(options, group.nodes[0].port, [node.pid for node in group.nodes])
            theirs = cost_of(options, primary.port, [primary.pid, replica.pid])
            compare("CPU of all nodes per SET, asynchronous group / Valkey pair", "us", options, ours, theirs, 0.6)
        resident_mb = status_bytes(group.nodes[2].pid, "VmRSS") / 1e6
        report("A witness's resident memory", f"{resident_mb:.0f} MB", "at most 32 MB")


def leader_cpu(options: argparse.Namespace) -> None:
    with ReplicaSet(options.server, cores=CORES) as cluster, tempfile.TemporaryDirectory() as folder:
        leader = lead_on_first_cpu(cluster)
        with Server([options.server, "server"], cores=CORES[0], extra=["--dir", folder]) as standalone:
            ours, theirs = (cost_of(options, server.port, [server.pid]) for server in (leader, standalone))
            compare("CPU per SET, synchronous leader / standalone with --dir", "us", options, ours, theirs, 1.4)


def report_shares(options: argparse.Namespace, mode: str, group: ReplicaSet) -> None:
    members = [group.leader(), data_followers(group)[0]]
    # A serial thread matters when the shards are busy, which takes more clients than one shard does.
    load = f"{LOAD} --connections 256"
    bench(options, members[0].port, load)
    costs = thread_us_per_set(options, members[0].port, [member.pid for member in members], load)
    for role, threads in zip(("leader", "follower"), costs, strict=True):
        total = sum(threads.values())
        busiest = sorted(threads, key=threads.__getitem__, reverse=True)[:3]
        shares = ", ".join(f"{name.partition(' ')[2]} {threads[name] / total:.1%}" for name in busiest)
        report(f"Busiest threads of {mode} {role} with 16 shards", f"{shares} of {total:.2f} us", "at most 12%")


def thread_shares(options: argparse.Namespace) -> None:
    with ReplicaSet(options.server, cores=[MANY_SHARDS]) as cluster:
        report_shares(options, "a synchronous", cluster)
    with pair(options, [MANY_SHARDS, MANY_SHARDS, CORES[2]]) as group:
        report_shares(options, "an asynchronous", group)


def full_sync(options: argparse.Namespace) -> None:
    """From the start of an empty process until it has a whole copy."""
    keys = options.sync_bytes // VALUE_BYTES
    noise = os.urandom(1 << 20).hex().encode()

    def value_of(number: int) -> bytes:
        # Valkey compresses its snapshots, so the values must not be all zeros.
        start = number * 7919 % (len(noise) - VALUE_BYTES)
        return noise[start : start + VALUE_BYTES]

    with pair(options) as group, valkey(options, CORES[0]) as primary:
        leader, follower = data_nodes(group)
        for port in (leader.port, primary.port):
            fill(port, 0, keys, value_of=value_of)

        def ours() -> float:
            follower.stop()
            started = time.monotonic()
            follower.start()
            wait_for("the follower", lambda: follower.status()["not_ready"] is None, 600, interval_s=0.01)
            return time.monotonic() - started

        def theirs() -> float:
            started = time.monotonic()
            with valkey(options, CORES[1], "--replicaof", "127.0.0.1", str(primary.port), "--repl-diskless-load", "on-empty-db") as replica:
                wait_linked(replica)
                return time.monotonic() - started

        compare(f"Full sync of {options.sync_bytes / 1e9:g} GB, time / Valkey's", "s", options, ours, theirs, 0.7)


def failover(options: argparse.Namespace) -> None:
    times = []
    with pair(options) as group:
        fill(group.nodes[0].port, 0, 10_000)
        for _ in range(options.kills):
            wait_copied(group)
            leader, followers, started = group.leader(), data_followers(group), time.monotonic()
            leader.kill()
            times.append(first_write_s(followers, started))
            leader.start()
            group.wait_healthy()
    report("Asynchronous leader killed, to the first write", f"median {statistics.median(times):.2f} s, max {max(times):.2f} s", "1.2 s")


def main() -> None:
    measurements = {measure.__name__: measure for measure in (async_cpu, leader_cpu, thread_shares, full_sync, failover)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", required=True, help="the corewheel binary")
    parser.add_argument("--valkey", default=os.environ.get("VALKEY_SERVER", "valkey-server"))
    parser.add_argument("--quick", action="store_true")
    parser.add_argument("--only", nargs="+", choices=measurements, default=list(measurements))
    options = parser.parse_args()
    options.rounds, options.seconds, options.kills = (3, 2, 4) if options.quick else (5, 4, 10)
    options.sync_bytes = 200_000_000 if options.quick else 2_000_000_000
    report("What", "Result", "Target")
    report("---", "---", "---")
    for name in options.only:
        measurements[name](options)


if __name__ == "__main__":
    use_default_elections()
    main()

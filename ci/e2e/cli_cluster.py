"""`corewheel cli -c` covers every primary in each mode, in Redis Cluster and in a sharded Corewheel."""

import json
import os
import subprocess

from judge.program import COREWHEEL
from judge.redis_cluster import RedisCluster, ask
from judge.sharded import ShardedCluster, slot_of
from judge.suite import run_functions

KEYS = [f"key:{number}" for number in range(300)]


def cli(port: int, *arguments: str, stdin: str = "", status: int = 0) -> str:
    command = [COREWHEEL, "cli", "-p", str(port), *arguments]
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == status, done
    return done.stdout + done.stderr


def check_modes(port: int, primaries: list[int], *flags: str) -> None:
    def run(*arguments: str, stdin: str = "", status: int = 0) -> str:
        return cli(port, "-c", *flags, *arguments, stdin=stdin, status=status)

    def sizes() -> list[int]:
        return [int(cli(primary, *flags, "DBSIZE")) for primary in primaries]

    # The value shows whether each command ran once, and in order.
    load = "".join(f"SET {key} a\nMULTI\nAPPEND {key} b\nAPPEND {key} c\nEXEC\nAPPEND {key} d\n" for key in KEYS)
    assert run("--pipe", stdin=load) == f"errors: 0, replies: {6 * len(KEYS)}\n"
    assert all(sizes()) and sum(sizes()) == len(KEYS)
    assert run(stdin="".join(f"GET {key}\n" for key in KEYS[:20])) == "abcd\n" * 20

    assert sorted(run("--scan").split()) == sorted(run("KEYS", "*").split()) == sorted(KEYS)
    assert "add -c" in cli(primaries[0], *flags, "--scan")
    for mode in ("--bigkeys", "--memkeys"):
        assert json.loads(run(mode, "--json"))["string"]["keys"] == len(KEYS)
    assert len(json.loads(run("--hotkeys", "--hotkeys-count", "1000", "--json"))["keys"]) == len(KEYS)
    assert json.loads(run("--stat", "-r", "1", "--json"))["keys"] == int(run("DBSIZE")) == len(KEYS)
    assert json.loads(run("--latency", "-i", "0.001", "--json"))["count"] % len(primaries) == 0

    assert run("DEL", "absent", *KEYS[:50]) == "50\n"
    assert "errors: 0, replies: 1" in run("--pipe", stdin=f"UNLINK {' '.join(KEYS[50:100])}")
    assert run("EXISTS", *KEYS[90:110]) == "10\n" and sum(sizes()) == len(KEYS) - 100
    assert "errors: 1, replies: 2" in run("--pipe", stdin=f"INCR {KEYS[-1]}\nPING", status=1)
    assert "no EXEC" in run("--pipe", stdin="MULTI\nSET a 1", status=2)
    run("--yes", "FLUSHALL")
    assert not any(sizes())


def case_redis_cluster() -> None:
    with RedisCluster(os.environ["REDIS8_SERVER"], flags=["--maxmemory-policy", "allkeys-lfu"]) as cluster:
        first, second, _ = cluster.nodes
        check_modes(second.port, [node.port for node in cluster.nodes])

        # New keys of a slot that is being moved get ASK.
        slot = slot_of("b")
        ask(second, "CLUSTER", "SETSLOT", slot, "IMPORTING", ask(first, "CLUSTER", "MYID"))
        ask(first, "CLUSTER", "SETSLOT", slot, "MIGRATING", ask(second, "CLUSTER", "MYID"))
        assert "errors: 0" in cli(second.port, "-c", "--pipe", stdin="SET b 1\nMULTI\nINCR b\nEXEC\n")
        assert cli(first.port, "-c", "GET", "b") == "2\n"

        ask(first, "CLUSTER", "DELSLOTS", 0)
        assert "1 slots have none" in cli(first.port, "-c", "--scan", status=1)


def case_sharded_corewheel() -> None:
    flags = ["--set", "maxmemory-policy=allkeys-lfu"]
    with ShardedCluster(COREWHEEL, groups=2, nodes=1, cores=["0,1"], flags=flags) as cluster:
        cluster.move_until(lambda: len(cluster.partitions_of("g1")) > 20, "REBALANCE")
        leaders = [group.leader().port for group in cluster.groups.values()]
        check_modes(leaders[1], leaders, "-n", "3")
        core_port = cluster.first.leader().call("CLUSTER", "SLOTS")[0][2][1]
        check_modes(core_port, leaders)
        assert "errors: 0" in cli(leaders[0], "-c", "--pipe", stdin="SELECT 5\n" + "".join(f"SET {key} 1\n" for key in KEYS))
        assert cli(leaders[0], "-c", "-n", "5", "DBSIZE") == f"{len(KEYS)}\n"


if __name__ == "__main__":
    run_functions([case_redis_cluster, case_sharded_corewheel])

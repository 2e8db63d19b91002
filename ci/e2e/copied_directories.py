"""Copied, restored, rolled-back and wiped directories do not pass as the original. The simulator covers elections."""

import shutil
import subprocess
import tempfile
from pathlib import Path

from judge.polling import wait_for
from judge.program import COREWHEEL
from judge.replica_data import error_of
from judge.replica_set import QUICK_ELECTIONS, Node, ReplicaSet
from judge.sharded import ShardedCluster, key_in
from judge.suite import run_functions

FIXTURE = Path(__file__).resolve().parents[1] / "fixtures/formats/v6-watermarks.tar.xz"
PARTITION = 7
KEYS = {"main": key_in(0), "g1": key_in(PARTITION)}


def run(*arguments: object) -> None:
    subprocess.run([COREWHEEL, *map(str, arguments)], stdout=subprocess.DEVNULL, check=True)


def expect_refusal(node: Node, problem: str) -> None:
    wait_for(f"the problem {problem!r}", lambda: problem in (node.status()["problem"] or ""))
    wait_for("no leader", lambda: node.call("ROLE")[0] != b"master")
    assert all(error_of(node, "SET", key, "copy") for key in KEYS.values())
    assert node.status()["not_ready"]


def force_recover(node: Node) -> None:
    wait_for("forced recovery", lambda: node.call("REPLICASET", "FORCE-RECOVER", node.status()["id"]))


def copied_disk(cluster: ShardedCluster, spare: ReplicaSet) -> None:
    original = cluster.groups["g1"].nodes[0]
    copy = spare.create()
    copy.discovery = original.discovery
    original.stop()
    shutil.copytree(original.dir, copy.dir)
    original.start()
    cluster.groups["g1"].leader()
    copy.start()
    expect_refusal(copy, f"which runs at {original.peer_address}")
    assert cluster.cli("cluster", "status", node=copy).returncode == 1
    # Forced recovery changes the replica set's ID, but not its claim to be the group.
    before = copy.status()["cluster_id"]
    force_recover(copy)
    wait_for("the restart", lambda: copy.status()["cluster_id"] not in ("", before))
    expect_refusal(copy, f"which runs at {original.peer_address}")
    copy.kill()


def restored_backups(cluster: ShardedCluster, spare: ReplicaSet, store: str) -> None:
    seed = cluster.first.nodes[0].peer_address
    wait_for("a backup", lambda: cluster.live()[0].call("REPLICASET", "BACKUP"))
    run("restore", "--from", store, "--cluster", "--dir", spare.root / "restored")
    nodes = {name: spare.create() for name in KEYS}
    for name, node in nodes.items():
        node.dir = spare.root / "restored" / name
        node.discovery = ["--join", seed, "--group", name]
        node.start()
        expect_refusal(node, "would discard this node's data")
        node.kill()

    member = spare.create()
    run("restore", "--from", f"{store}/groups/main", "--dir", member.dir)
    flags = f"--dir {member.dir} --cores {member.cores} --port {member.port} --http-port off --grpc-port off"
    flags += f" --cluster-port-first {member.cluster_port} --peer-listen {member.peer_address} --peers {seed}"
    refused = subprocess.run([COREWHEEL, "server", *flags.split()], capture_output=True, text=True, timeout=60, check=False)
    assert refused.returncode != 0 and "has standalone data" in refused.stdout + refused.stderr, refused

    # As a cluster of its own, the restored data serves without reaching the original.
    first, other = nodes.values()
    first.discovery = []
    other.discovery = ["--join", first.peer_address, "--group", "g1"]
    first.start()
    other.start()
    assert wait_for("the first group", lambda: first.call("SET", KEYS["main"], "drill", "GET")) == b"original"
    assert wait_for("the other group", lambda: other.call("SET", KEYS["g1"], "drill", "GET")) == b"original"
    wait_for("a new user", lambda: other.call("ACL", "SETUSER", "drill"))
    # A group that has lost its first group does not take the original's for it.
    first.kill()
    other.kill()
    other.discovery = ["--join", seed, "--group", "g1"]
    other.start()
    wait_for("the other group", lambda: other.call("GET", KEYS["g1"]))
    assert error_of(other, "ACL", "SETUSER", "drill")
    other.kill()


def wiped_first_group(cluster: ShardedCluster) -> None:
    first, other = cluster.live()
    first.wipe()
    # The node listens for ten heartbeats, which must be enough on a busy machine.
    first.flags += ["--peer-heartbeat-ms", "500"]
    first.start()
    expect_refusal(first, f"--join {other.peer_address} --group")
    first.kill()
    first.discovery = ["--join", other.peer_address, "--group", "main"]
    first.start()
    force_recover(first)
    wait_for("the replacement", lambda: first.call("SET", KEYS["main"], "new"))
    assert other.call("GET", KEYS["g1"]) == b"original"


def rolled_back_group(spare: ReplicaSet) -> None:
    """In the fixture, `g1` is older than the watermark that `main` has stored. Both start at new addresses."""
    subprocess.run(["tar", "-xf", FIXTURE, "-C", spare.root], check=True)
    first = spare.create()
    first.dir = spare.root / "main"
    first.start()
    spare.leader([first])
    other = spare.create()
    other.dir = spare.root / "g1"
    other.discovery = ["--join", first.peer_address, "--group", "g1"]
    other.start()
    expect_refusal(other, "lacks committed writes")
    force_recover(other)
    assert wait_for("the older data", lambda: other.call("GET", KEYS["g1"])) == b"old"
    wait_for("the new address", lambda: other.address in error_of(first, "GET", KEYS["g1"]))


def copies_are_not_the_original() -> None:
    with tempfile.TemporaryDirectory() as store, ReplicaSet(COREWHEEL, 0, flags=QUICK_ELECTIONS) as spare:
        with ShardedCluster(COREWHEEL, groups=2, nodes=1, flags=["--backup-to", store, *QUICK_ELECTIONS]) as cluster:
            cluster.call("REPLICASET", "PIN", PARTITION, "g1")
            cluster.wait_moved()
            for key in KEYS.values():
                cluster.call("SET", key, "original")
            epoch = cluster.map()["epoch"]
            copied_disk(cluster, spare)
            restored_backups(cluster, spare, store)
            assert cluster.map()["epoch"] == epoch
            assert [cluster.call("GET", key) for key in KEYS.values()] == [b"original"] * 2
            assert all(node.call("ACL", "GETUSER", "drill") is None and len(node.status()["members"]) == 1 for node in cluster.live())
            wiped_first_group(cluster)
        rolled_back_group(spare)


if __name__ == "__main__":
    run_functions([copies_are_not_the_original])

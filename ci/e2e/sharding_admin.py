"""Operating a sharded cluster: joining, plans, backup and restore, and draining."""

import json
import shutil
import subprocess
import tempfile
from pathlib import Path

from judge import resp
from judge.polling import wait_for
from judge.program import COREWHEEL, run_tool
from judge.sharded import ShardedCluster
from judge.suite import run_functions

KEYS = [f"key:{number}" for number in range(1000)]
VALUE = b"x" * 8000


def run(cluster: ShardedCluster, arguments: str, status: int = 0) -> str:
    done = cluster.cli("cluster", *arguments.split())
    assert done.returncode == status, done
    return done.stdout + done.stderr


def partitions(cluster: ShardedCluster) -> dict[str, int]:
    return {group["name"]: group["partitions"] for group in cluster.map()["groups"]}


def check_data(cluster: ShardedCluster) -> None:
    assert sum(group.call("DBSIZE") for group in cluster.groups.values()) == len(KEYS)
    assert all(cluster.call("GET", key) == VALUE for key in KEYS[::25]) and cluster.call("KV.GET", "k")[1] == b"v"


def join(cluster: ShardedCluster) -> None:
    assert "the only group" in run(cluster, "rebalance --yes", 1)
    for reason, flag in (("wrong cluster name", "--replica-set-name=other"), ("there is no group", "--learner")):
        expect_refusal(cluster, reason, flag)
    cluster.add_group("g1")
    assert partitions(cluster) == {"main": 256, "g1": 0}


def expect_refusal(cluster: ShardedCluster, reason: str, flag: str) -> None:
    stranger = cluster.first.add("--group=g1", flag)
    wait_for(reason, lambda: reason in (stranger.status()["problem"] or ""))
    cluster.first.nodes.remove(stranger)
    stranger.wipe()


def plans(cluster: ShardedCluster) -> None:
    target = cluster.groups["g1"].leader()
    assert "move 128 partitions" in run(cluster, "rebalance --dry-run") and "--yes" in run(cluster, "rebalance", 2)
    assert "no group 'g9'" in run(cluster, "drain g9 --yes", 1) and "size such as" in run(cluster, "rebalance --rate fast", 2)
    target.call("CONFIG", "SET", "maxmemory", resp.charged_memory(target) + 1_000_000)
    assert "would not fit in the memory of group 'g1'" in run(cluster, "rebalance --yes", 1)
    assert partitions(cluster) == {"main": 256, "g1": 0} and cluster.map()["remaining"] == 0
    target.call("CONFIG", "SET", "maxmemory", 0)

    run(cluster, "rebalance --yes --no-wait --rate 50kb")
    assert json.loads(run(cluster, "cancel -o json"))["cancelled"] > 0
    wait_for("the last move", lambda: cluster.map()["remaining"] == 0)
    assert partitions(cluster)["g1"] < 128 and "cancelled" in run(cluster, "groups")

    run(cluster, "rebalance --yes --no-wait --rate 4mb")
    nodes = cluster.live()
    for node in nodes:
        node.kill()
    for node in nodes:
        node.start()
    cluster.wait_moved()
    assert partitions(cluster) == {"main": 128, "g1": 128} and "No partition needs to move" in run(cluster, "rebalance")
    check_data(cluster)


def backup_and_restore(cluster: ShardedCluster, folder: Path) -> None:
    """The copy runs beside the original, and neither changes the other."""
    backup = json.loads(run(cluster, "backup -o json"))["id"]
    before = cluster.map()["epoch"]
    assert backup in subprocess.check_output([COREWHEEL, "backup", "list", "--from", folder / "store"], text=True)
    restore = [COREWHEEL, "restore", "--from", str(folder / "store"), "--dir", str(folder / "restored")]
    assert "add --cluster" in subprocess.run(restore, capture_output=True, text=True, check=False).stderr
    assert "with 2 groups" in subprocess.run([*restore, "--backup", backup], capture_output=True, text=True, check=False).stderr
    group = folder / "store/groups/main"
    [part] = subprocess.check_output([COREWHEEL, "backup", "list", "--json", "--from", group], text=True).splitlines()
    single = [COREWHEEL, "restore", "--from", str(group), *restore[-2:], "--cluster", "--backup", json.loads(part)["id"]]
    assert "leave out --cluster" in subprocess.run(single, capture_output=True, text=True, check=False).stderr
    subprocess.run([*restore, "--cluster"], capture_output=True, check=True)
    copy = ShardedCluster(COREWHEEL, nodes=1, password=cluster.first.password)
    other = copy.create_group("g1", 2)
    # The empty node starts first, and must wait for the one with the data.
    copy.first.nodes[0].dir, other.nodes[1].dir = folder / "restored/main", folder / "restored/g1"
    with copy:
        copy.start_group("g1", other)
        check_data(copy)
        other.verify()
        assert "Group g1 was removed" in run(copy, "drain g1 --yes")
        assert partitions(copy) == {"main": 256} and "no other group" in run(copy, "drain main --yes", 1)
        check_data(copy)
    assert cluster.map()["epoch"] == before
    check_data(cluster)


def backup_over_http(cluster: ShardedCluster, folder: Path) -> None:
    node = cluster.groups["g1"].leader()
    status, backup = node.http("POST", "/v1/backups")
    assert status == 201 and backup["groups"] == ["main", "g1"], backup
    assert backup["bytes"] > len(KEYS) * len(VALUE) and node.http("GET", "/v1/backups")[1]["backups"][-1] == backup
    run_tool("restore", "--from", folder / "store", "--cluster", "--backup", backup["id"], "--dir", folder / "from-http")
    assert node.http("POST", f"/v1/backups/{backup['id']}/verify")[1]["files_damaged"] == 0
    for part in (folder / "store/groups/main").rglob("node.zst"):
        part.write_bytes(b"damaged")
    assert node.http("POST", f"/v1/backups/{backup['id']}/verify")[1]["files_damaged"] == 1
    report = run_tool("backup", "verify", "--checksums-only", "--from", folder / "store", status=1)
    assert "files (group main)" in report and "checksums ok (group g1)" in report, report
    shutil.rmtree(folder / "store/groups/main")
    assert "of group 'main' is missing" in run_tool("backup", "list", "--from", folder / "store", status=1).splitlines()[-1]
    shutil.rmtree(folder / "store/cluster")
    assert "no complete cluster backup" in run_tool("backup", "verify", "--checksums-only", "--from", folder / "store", status=1)


def export_and_import(cluster: ShardedCluster, folder: Path) -> None:
    main, other = (f"127.0.0.1:{group.leader().port}" for group in cluster.groups.values())
    password = folder / "password"
    password.write_text("secret")
    export = ["export", "rdb", folder / "main.rdb", "--force", "--match", "*", "--from", main, "--from-password-file", password]
    assert f"verified: {cluster.first.leader().call('DBSIZE')} keys" in run_tool(*export, "--partial")
    assert f"verified: {len(KEYS)} keys" in run_tool(*export)
    target = ["--to", other, "--to-password-file", password, "--existing", "replace"]
    assert f"verified: {len(KEYS)} keys" in run_tool("import", folder / "main.rdb", *target)


def administration() -> None:
    with (
        tempfile.TemporaryDirectory() as folder,
        ShardedCluster(COREWHEEL, nodes=1, flags=["--backup-to", f"{folder}/store"], password="secret") as cluster,
    ):
        cluster.call("MSET", *(argument for key in KEYS for argument in (key, VALUE)))
        cluster.call("KV.PUT", "k", "v")
        join(cluster)
        plans(cluster)
        backup_and_restore(cluster, Path(folder))
        backup_over_http(cluster, Path(folder))
        export_and_import(cluster, Path(folder))


if __name__ == "__main__":
    run_functions([administration])

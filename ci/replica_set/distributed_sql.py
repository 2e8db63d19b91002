"""Runs a bank and TPC-C on three groups while the network drops the packets of each leader, and of each whole group.

    COREWHEEL=PATH COREWHEEL_SQL=PATH PYTHONPATH=ci python3 ci/replica_set/distributed_sql.py

Needs root, iproute2 and util-linux. The script and each node run in private network namespaces, so the host's network is untouched.
"""

import os
import secrets
import sys
import time

from judge.program import COREWHEEL
from judge.replica_set import use_default_elections
from judge.sharded import ShardedCluster
from judge.sql import Endpoint
from replica_set.faults import between, dropping, network
from sql.distributed import Slow

# Long enough for leases to expire, and for undecided commits to be aborted.
ISOLATION_S = 12


def main() -> None:
    if "--in-namespace" not in sys.argv:
        os.execvp("unshare", ["unshare", "--net", sys.executable, *sys.argv, "--in-namespace"])
    # The bank's sums then run on the groups' workers.
    os.environ["PGOPTIONS"] = "-c min_distributed_rows=1 -c min_columnar_table_rows=1"
    cluster = ShardedCluster(COREWHEEL)
    others, secret = {name: cluster.create_group(name) for name in ("g1", "g2")}, cluster.first.root / "secret"
    nodes = [node for group in (cluster.first, *others.values()) for node in group.nodes]
    secret.write_text(secrets.token_hex())
    with network(nodes):
        endpoints = [Endpoint.enable(node) for node in nodes][::3]
        for node in nodes:
            node.flags += ["--peer-secret-file", str(secret)]
        for node in nodes[3:]:
            node.discovery[1] = ",".join(seed.peer_address for seed in nodes[:3])
        with cluster:
            for name, group in others.items():
                cluster.start_group(name, group)
            with Slow().workloads(cluster, endpoints) as progress:
                for name, group in cluster.groups.items():
                    for cut in ([group.leader()], group.nodes):
                        print(f"isolating {len(cut)} of the nodes of {name}", flush=True)
                        with dropping(between(cut, [node for node in nodes if node not in cut])):
                            time.sleep(ISOLATION_S)
                        group.wait_healthy()
                        progress()


if __name__ == "__main__":
    use_default_elections()
    main()

"""Unmodified clients survive a leadership transfer and a killed leader: redis-py and ioredis (Sentinel and Cluster), and HAProxy.

Run it with `bash ci/conformance/run failover`, which installs the clients.
"""

import argparse
import contextlib
import importlib
import re
import subprocess
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from judge.polling import wait_for
from judge.process import process
from judge.replica_set import ReplicaSet

ROOT = Path(__file__).resolve().parents[2]
# Only installed in the clients' virtual environment, which the type checker does not use.
redis: Any = importlib.import_module("redis")
PASSWORD = "failover-password"
# Sets a key, and returns whether the write was acknowledged.
Writer = Callable[[str, str], bool]


def python_writer(client: Any) -> Writer:
    def write(key: str, value: str) -> bool:
        try:
            return bool(client.set(key, value))
        except (redis.RedisError, redis.exceptions.RedisClusterException):
            return False

    return write


def node_writer(stack: contextlib.ExitStack, script: str, mode: str, cluster: ReplicaSet) -> Writer:
    command = ["node", script, mode, PASSWORD, *(str(node.port) for node in cluster.nodes)]
    child = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
    stack.callback(child.kill)

    def write(key: str, value: str) -> bool:
        assert child.stdout and child.poll() is None, f"ioredis {mode} exited"
        print(key, value, file=child.stdin, flush=True)
        return child.stdout.readline() == "OK\n"

    return write


def start_haproxy(stack: contextlib.ExitStack, cluster: ReplicaSet) -> int:
    """Runs the shipped configuration with local addresses, and returns its port."""
    port = cluster.nodes[0].spare_port
    config = (ROOT / "packaging/docker/haproxy.cfg").read_text().replace("bind :6379", f"bind 127.0.0.1:{port}")
    # The section for the other protocols binds fixed ports.
    config = re.sub(r"^ +server .*\n", "", config.split("\nlisten any\n")[0] + "\n", flags=re.MULTILINE)
    config += "".join(f"    server n{node.port} {node.address} port {node.http_port}\n" for node in cluster.nodes)
    path = cluster.root / "haproxy.cfg"
    path.write_text(config)
    stack.enter_context(process(["haproxy", "-db", "-q", "-f", path]))
    return port


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--server", required=True, help="the corewheel binary")
    parser.add_argument("--ioredis", required=True, help="a copy of failover.mjs that can import ioredis")
    options = parser.parse_args()
    with ReplicaSet(options.server, password=PASSWORD) as cluster, contextlib.ExitStack() as stack:
        login = {"password": PASSWORD, "socket_timeout": 5}
        sentinel = redis.Sentinel([(node.host, node.port) for node in cluster.nodes], min_other_sentinels=2, sentinel_kwargs=login, **login)
        seed = cluster.followers()[0]
        writers = {
            "redis-py-sentinel": python_writer(sentinel.master_for("mymaster")),
            "redis-py-cluster": python_writer(redis.RedisCluster(seed.host, seed.port, **login)),
            "haproxy": python_writer(redis.Redis("127.0.0.1", start_haproxy(stack, cluster), **login)),
            **{f"ioredis-{mode}": node_writer(stack, options.ioredis, mode, cluster) for mode in ("sentinel", "detector", "cluster")},
        }
        written: dict[str, bytes] = {}

        def write_all(phase: str) -> None:
            for name, write in writers.items():
                for tag in "abcd":
                    key = f"{{{tag}}}{name}:{phase}"
                    wait_for(f"{name} to write after the {phase}", partial(write, key, phase))
                    written[key] = phase.encode()
            assert cluster.call("MGET", *written) == list(written.values())
            print(f"after the {phase}: {', '.join(writers)} write to the leader")

        write_all("start")
        wait_for("two healthy replicas", lambda: len(sentinel.discover_slaves("mymaster")) == 2)
        cluster.verify()
        strategy = redis.cluster.LoadBalancingStrategy.ROUND_ROBIN_REPLICAS
        readers = redis.RedisCluster(seed.host, seed.port, load_balancing_strategy=strategy, **login)
        assert {key: readers.get(key) for key in written} == written
        cluster.call("REPLICASET", "TRANSFER-LEADER")
        write_all("transfer")
        cluster.leader().kill()
        write_all("kill")


if __name__ == "__main__":
    main()

"""Runs the SDKs' tests and examples against a replica set. Start it in the directory that ci/sdk/install fills."""

import contextlib
import http.server
import os
import re
import select
import signal
import socket
import socketserver
import subprocess
import threading
import unittest
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from judge.polling import wait_for
from judge.ports import LOOPBACK
from judge.process import process, suspend
from judge.program import COREWHEEL
from judge.replica_set import Node, ReplicaSet
from judge.resp import encode
from judge.sharded import ShardedCluster
from judge.suite import run_classes

PYTHON = "venv/bin/python"
RUST_TESTS = "cargo test --locked --manifest-path rust/Cargo.toml --test client -- --test-threads=1"
CACHE_TESTS = {
    "python": f"{PYTHON} python/tests/test_cache.py -v",
    "django": f"{PYTHON} python/tests/test_django.py -v",
    "typescript": "node --test-reporter=spec typescript/tests/cache.test.js",
    "go": "go/client.test -test.v -test.run ^TestCache",
    "java": "java -XX:TieredStopAtLevel=1 -cp packages/*:java io.corewheel.CacheTest",
    "rust": f"{RUST_TESTS} cache::",
}
EXAMPLES = {
    f"{PYTHON} python/examples/product_cache.py": (
        "without the cache: price 30, queries 50\nwith the cache: price 30, queries 1\nafter an update: price 25, queries 1\n"
    ),
    f"{PYTHON} python/examples/rate_limiter.py": "allowed 5 of 20\n",
    f"{PYTHON} python/examples/order_saga.py": "order of 40: confirmed, stock reserved\norder of 900: cancelled, stock released\n",
    f"{PYTHON} python/examples/federated_averaging.py": "y = 3.0x with 2 of 3 workers left\n",
    f"{PYTHON} python/examples/swarm_controller.py": (
        "summarize(research(queues)) summarize(research(locks)) summarize(research(watches))\n"
    ),
    "node typescript/examples/feature-flags.js": "checkout old, banner off\ncheckout new, banner on\n",
    "node typescript/examples/model-router.js": "small: HELLO\nlarge: AGAIN\n",
}
PRIORITIES = {"a": "?priority=-1", "b": "?priority=5", "c": ""}


def lossy_proxy(port: Callable[[], int]) -> type[socketserver.BaseRequestHandler]:
    """Closes the connection instead of replying to the first request that contains each `lose_NAME`."""
    seen: set[bytes] = set()

    class Proxy(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with contextlib.suppress(ConnectionError), socket.create_connection((LOOPBACK, port())) as server:
                markers: set[bytes] = set()
                while data := (source := select.select([self.request, server], [], [])[0][0]).recv(65536):
                    if source is not server:
                        markers |= set(re.findall(rb"lose_\w+", data)) - seen
                        server.sendall(data)
                    elif markers:
                        return seen.update(markers)
                    else:
                        self.request.sendall(data)

    return Proxy


def named_proxy(name: str, port: Callable[[], int]) -> type[socketserver.BaseRequestHandler]:
    """Stands for a node. A request for the key `via_XY` fails if X or Y is its name, and otherwise reads a key that holds the name."""

    class Proxy(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with contextlib.suppress(ConnectionError), socket.create_connection((LOOPBACK, port())) as server:
                while data := (source := select.select([self.request, server], [], [])[0][0]).recv(65536):
                    if source is server:
                        self.request.sendall(data)
                    elif re.search(f"via_.?{name}".encode(), data):
                        return
                    else:
                        server.sendall(re.sub(rb"via_..", f"via_{name}_".encode(), data))

    return Proxy


class Sharded(unittest.TestCase):
    def test_clients_follow_redirects(self) -> None:
        """The clients know only a group that owns nothing."""
        with ShardedCluster(COREWHEEL, groups=2, nodes=1, password="secret") as cluster:
            url = f"redis://default:secret@{cluster.groups['g1'].leader().address}/1"
            for command, expected in EXAMPLES.items():
                with self.subTest(command):
                    self.assertEqual(subprocess.check_output([*command.split(), url], text=True, timeout=120), expected)
            rust = subprocess.check_output([*RUST_TESTS.split(), "basic_"], env=os.environ | {"SDK_URLS": url}, text=True, timeout=240)
            self.assertIn(" 4 passed", rust)

    def test_cache_spans_groups(self) -> None:
        """Each group owns half of the partitions."""
        with ShardedCluster(COREWHEEL, groups=2, nodes=1, password="secret") as cluster:
            cluster.rebalance()
            cluster.call("ACL", "SETUSER", "app", "on", ">secret", "role=read-write")
            token = cluster.call("ACL", "ADDTOKEN", "app", "test").decode()
            node = cluster.first.leader()
            environment = os.environ | {
                "SDK_URLS": f"redis://app:secret@{node.address}/1",
                "SDK_HTTP_URLS": f"http://{LOOPBACK}:{node.http_port}",
                "SDK_TOKEN": token,
            }
            for name, command in CACHE_TESTS.items():
                with self.subTest(name):
                    subprocess.run(command.split(), env=environment, check=True, timeout=240)


class Sdks(unittest.TestCase):
    def setUp(self) -> None:
        # Follower reads would expose a client that settles for a follower.
        flags = "--follower-reads --peer-election-ms 2000 --tls-cert-file tls.crt --tls-key-file tls.key".split()
        self.cluster = ReplicaSet(COREWHEEL, flags=flags, password="admin-password")
        for node in self.cluster.nodes:
            node.flags += ["--tls-port", str(node.spare_port)]
        self.enterContext(self.cluster)
        self.cluster.call("ACL", "SETUSER", "app", "on", ">secret", "role=read-write")
        self.namespace = 0

    def test_python(self) -> None:
        self.namespace = 1
        self.call_all([("SM.CONFIG", "STORES", 4)])
        self.run_client(CACHE_TESTS["python"])
        self.run_client(CACHE_TESTS["django"])
        self.run_client(f"{PYTHON} python/tests/test_client.py -v")

    def test_asyncio(self) -> None:
        self.namespace = 5
        self.run_client(f"{PYTHON} python/tests/test_asyncio.py -v")

    def test_typescript(self) -> None:
        self.namespace = 2
        self.call_all([("SM.CONFIG", "STORES", 4)])
        self.run_client(CACHE_TESTS["typescript"])
        self.run_client("node --test-reporter=spec typescript/tests/client.test.js")

    def test_go(self) -> None:
        self.namespace = 3
        self.call_all([("SM.CONFIG", "STORES", 4)])
        self.add_two_pages_of_keys()
        self.run_client("go/client.test -test.v")

    def test_java(self) -> None:
        self.namespace = 4
        self.add_two_pages_of_keys()
        self.run_client("java -XX:TieredStopAtLevel=1 -cp packages/*:java io.corewheel.ClientTest")

    def test_rust(self) -> None:
        self.namespace = 6
        self.call_all([("SM.CONFIG", "STORES", 4)])
        self.run_client(RUST_TESTS)

    def test_examples(self) -> None:
        urls = self.environment()["SDK_URLS"]
        for command, expected in EXAMPLES.items():
            with self.subTest(command):
                self.assertEqual(subprocess.check_output([*command.split(), urls], text=True, timeout=120), expected)

    def test_100_workers(self) -> None:
        """Four processes of 25 workers. Each round kills two of them and the leader, and pauses a third until its jobs are redone."""
        environment, log = self.environment(), Path("workers.log")
        log.write_bytes(b"")
        output = self.enterContext(log.open("ab"))
        commands = [[PYTHON, "python/tests/worker.py"], ["node", "typescript/tests/worker.js"]]

        def start(index: int) -> "subprocess.Popen[bytes]":
            return self.enterContext(process(commands[index % 2], env=environment, stdout=output))

        def logged(kind: str) -> list[tuple[int, int]]:
            return [(int(id), int(token)) for id, token in re.findall(rf"{kind} (\d+) (\d+)\n", log.read_text())]

        def count(state: str) -> int:
            return fields(self.cluster.call("JOB.STATS", "load"))[state]

        @contextlib.contextmanager
        def busy() -> Iterator[None]:
            expected = count("completed") + 500
            self.call_all([("JOB.ADD", "load", 1000 + index, "ATTEMPTS", 100, "BACKOFF", 10) for index in range(500)])
            wait_for("100 busy workers", lambda: count("active") >= 100)
            yield
            wait_for("all jobs to complete", lambda: count("completed") == expected, 180)

        workers, total = [start(index) for index in range(4)], 1500
        for killed, paused in (((0, 1), 2), ((1, 2), 3)):
            with busy():
                suspend(workers[paused].pid)
                self.control("kill")
                for index in killed:
                    workers[index].kill()
                    workers[index] = start(index)
            workers[paused].send_signal(signal.SIGCONT)
            self.control("heal")
        # Once all are busy again, the resumed workers have reported their stale attempts.
        with busy():
            self.assertEqual([worker.poll() for worker in workers], [None] * 4)

        jobs = {id: fields(job) for id, job in enumerate(self.call_all([("JOB.GET", "load", id + 1) for id in range(total)]), 1)}
        self.assertEqual(Counter(job["state"] for job in jobs.values()), {b"completed": total})
        winners, acks = {(id, int(job["result"])) for id, job in jobs.items()}, logged("ack")
        self.assertEqual((len(acks), set(acks) - winners), (len(set(acks)), set()))
        # Each of the 100 killed workers may have died between an acknowledgement and its log line.
        self.assertGreaterEqual(len(acks), total - 100)
        abandoned = set(logged("start")) - winners
        late_acks = self.call_all([("JOB.ACK", "load", id, token) for id, token in abandoned])
        self.assertTrue(abandoned and all("STALE" in str(reply) for reply in late_acks), late_acks)
        self.cluster.verify()
        print(f"{total} jobs completed, {len(acks)} acknowledgements logged, {len(abandoned)} abandoned attempts refused")

    def run_client(self, command: str) -> None:
        subprocess.run(command.split(), env=self.environment(), check=True, timeout=240)

    def environment(self) -> dict[str, str]:
        cluster, control = self.cluster, self.control

        class Control(http.server.BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                control(self.path[1:])
                self.send_response_only(204)
                self.end_headers()

            def do_GET(self) -> None:
                self.send_response_only(200)
                self.end_headers()
                self.wfile.write(http_url(cluster.leader().http_port).encode())

        def url(port: int, scheme: str = "redis") -> str:
            return f"{scheme}://app:secret@{LOOPBACK}:{port}/{self.namespace}"

        def http_url(port: int) -> str:
            return f"http://{LOOPBACK}:{port}"

        def ranked(to_url: Callable[[int], str], port: Callable[[], int]) -> str:
            return ",".join(to_url(self.serve(named_proxy(name, port))) + query for name, query in PRIORITIES.items())

        self.call_all([("KV.PUT", f"via_{name}_", name) for name in PRIORITIES])
        # RESP clients start at a follower. HTTP clients start at the leader, so that killing it makes them change node.
        nodes: list[Node] = [*cluster.followers(), cluster.leader()]
        return os.environ | {
            "SDK_URLS": ",".join(url(node.port) for node in nodes),
            "SDK_TLS_URLS": ",".join(url(node.spare_port, "rediss") for node in nodes),
            "SDK_CA_FILE": os.path.abspath("tls.crt"),
            "SDK_HTTP_URLS": ",".join(http_url(node.http_port) for node in reversed(nodes)),
            "SDK_TOKEN": cluster.call("ACL", "ADDTOKEN", "app", "test").decode(),
            "SDK_LOSSY_URL": url(self.serve(lossy_proxy(lambda: cluster.leader().port))),
            "SDK_LOSSY_HTTP_URL": http_url(self.serve(lossy_proxy(lambda: cluster.leader().http_port))),
            "SDK_RANKED_URLS": ranked(url, lambda: cluster.leader().port),
            "SDK_RANKED_HTTP_URLS": ranked(http_url, lambda: cluster.leader().http_port),
            "SDK_CONTROL_URL": http_url(self.serve(Control)),
        }

    def serve(self, handler: type[socketserver.BaseRequestHandler]) -> int:
        server = self.enterContext(http.server.ThreadingHTTPServer((LOOPBACK, 0), handler))
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        self.addCleanup(server.shutdown)
        return server.server_port

    def control(self, action: str) -> None:
        if action == "compact":
            [(revision, _)] = self.call_all([("KV.PUT", "compacted", "")])
            self.call_all([("KV.COMPACT", revision)])
        elif action == "heal":
            self.cluster.leader()
            for node in self.cluster.nodes:
                (node.resume if node.running else node.start)()
            self.cluster.wait_healthy()
        else:
            {"kill": Node.kill, "freeze": Node.pause}[action](self.cluster.leader())

    def add_two_pages_of_keys(self) -> None:
        self.call_all([("KV.PUT", f"many/{index}", "") for index in range(1100)])

    def call_all(self, commands: list[tuple[object, ...]]) -> list[Any]:
        with self.cluster.leader().client() as client:
            client.call("SELECT", self.namespace)
            client.send(b"".join(map(encode, commands)))
            return [client.value() for _ in commands]


def fields(reply: list[Any]) -> dict[str, Any]:
    return {name.decode(): value for name, value in zip(reply[::2], reply[1::2], strict=True)}


if __name__ == "__main__":
    run_classes()

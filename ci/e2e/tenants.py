"""Two tenants on one gateway: neither can exhaust what the other needs, or fail the other's requests."""

import base64
import contextlib
import http.client
import json
import os
import re
import resource
import select
import socket
import struct
import unittest
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from judge import resp
from judge.etcd import Etcd
from judge.polling import TIMEOUT_S, wait_for
from judge.ports import LOOPBACK, reserve_ports
from judge.program import COREWHEEL
from judge.rcp import Rcp, RcpError, frame, request
from judge.server import Server
from judge.suite import run_classes

MIB = 1 << 20


def basic(user: str) -> str:
    return "Basic " + base64.b64encode(f"{user}:pw".encode()).decode()


def command(*args: bytes) -> bytes:
    return bytes(resp.encode(args))


def was_refused(sock: socket.socket) -> bool:
    """Whether the unread reply is an OOM error. Reads nothing."""
    is_readable = bool(select.select([sock], [], [], 0)[0])
    try:
        return is_readable and sock.recv(4, socket.MSG_PEEK) == b"-OOM"
    except ConnectionError:
        return False


def h2_frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return len(payload).to_bytes(3) + struct.pack(">BBI", kind, flags, stream) + payload


def grpc_get(user: str, stream: int) -> bytes:
    """The headers of a call, which then waits for its message."""
    headers = {":method": "POST", ":scheme": "http", ":path": "/kvstore.v1.KVStore/Get", "content-type": "application/grpc"}
    headers["authorization"] = basic(user)
    return h2_frame(1, 4, stream, b"".join(b"\0%c%b%c%b" % (len(k), k.encode(), len(v), v.encode()) for k, v in headers.items()))


class Tenants(unittest.TestCase):
    def setUp(self) -> None:
        port, other, cpus = reserve_ports(), reserve_ports(), sorted(os.sched_getaffinity(0))
        self.http_port, self.etcd, self.grpc_port, self.rcp_port = port + 1, Etcd(port + 2), other, other + 1
        flags = f"""--requirepass pw --cluster-ports off --http-port {self.http_port} --etcd-port {self.etcd.port}
            --grpc-port {self.grpc_port} --rcp-port {self.rcp_port} --rcp-max-connections 24 --durability none""".split()
        server = self.enterContext(Server([COREWHEEL, "server"], port=port, cores=f"{cpus[0]},{cpus[-1]}", extra=flags))
        self.etcd.wait_healthy()
        self.server, self.admin = server, self.enterContext(server.client())
        self.admin.call("AUTH", "pw")
        self.tokens = {}
        for user in "ab":
            self.configure("ACL", "SETUSER", user, "on", ">pw", f"~/{user}/*", "~/shared/*", "+@all")
            self.tokens[user] = self.admin.call("ACL", "ADDTOKEN", user, "test").decode()
            self.assertEqual(self.call(user, f"GET /v1/keys//{user}/k")[0], 404)

    def configure(self, *args: object) -> None:
        self.assertEqual(self.admin.call(*args), b"OK")

    def connect(self, port: int, source: str = LOOPBACK) -> socket.socket:
        return self.enterContext(socket.create_connection((LOOPBACK, port), TIMEOUT_S, (source, 0)))

    def start(self, user: str | None, line: str, body: Any = None, **headers: str) -> http.client.HTTPConnection:
        connection = self.enterContext(contextlib.closing(http.client.HTTPConnection(LOOPBACK, self.http_port, timeout=TIMEOUT_S)))
        if user:
            headers["Authorization"] = basic(user)
        if isinstance(body, dict):
            body, headers["Content-Type"] = json.dumps(body), "application/json"
        method, path = line.split()
        connection.request(method, path, body, headers)
        return connection

    def call(self, user: str | None, line: str, body: Any = None) -> tuple[int, str]:
        with contextlib.closing(self.start(user, line, body)) as connection:
            response = connection.getresponse()
            return response.status, response.read().decode()

    def share(self, name: str) -> tuple[int, int]:
        """The units in use, and the requests that were refused or delayed."""
        lines = [line for line in self.call(None, "GET /metrics")[1].splitlines() if f'resource="{name}"' in line]
        used, limited = (int(line.split()[-1]) for line in lines)
        return used, limited

    def wait_share(self, name: str, used: int, limited: int) -> None:
        wait_for(f"{name} to be at {used}, {limited}", lambda: self.share(name) == (used, limited))

    def rcp(self, user: str) -> Rcp:
        client = self.enterContext(Rcp(self.rcp_port))
        client.call("AUTH", method="bearer", token=self.tokens[user])
        return client

    def test_refused_requests_spend_no_quota_and_reveal_no_name(self) -> None:
        number = self.admin.call("NAMESPACE", "CREATE", "shop", "max-ops", 1)
        self.configure("ACL", "SETUSER", "b", "db=0")
        for user, status in ((None, 401), ("nobody", 401), ("b", 403)):
            known, unknown = (self.call(user, f"GET /v1/keys//b/k?namespace={name}") for name in ("shop", "unused"))
            self.assertEqual((known[0], known), (status, unknown))
            self.assertEqual({self.call(user, f"GET /v1/keys//b/k?namespace={number}")[0] for _ in range(5)}, {status})
        self.assertEqual(self.call("a", "GET /v1/keys//a/k?namespace=")[0], 400)
        self.assertIn('corewheel_namespace_refusals_total{namespace="shop"} 0', self.call(None, "GET /metrics")[1])

    def test_stalled_calls_delay_no_other_user(self) -> None:
        self.configure("CLIENT", "PAUSE", 600_000, "WRITE")
        stalled = [self.start("a", "PUT /v1/keys//a/k", b"v") for _ in range(32)]
        self.assertEqual({self.call("b", "GET /v1/keys//b/k")[0] for _ in range(32)}, {404})
        self.configure("CLIENT", "UNPAUSE")
        self.assertEqual({connection.getresponse().status for connection in stalled}, {204})

    def test_deep_and_oversized_requests_fail_no_other_call(self) -> None:
        self.configure("CONFIG", "SET", "proto-max-bulk-len", MIB)
        etcd = self.etcd.login("a", "pw")
        txn: dict[str, Any] = {"success": [{"request_put": {"key": b"/a/deep"}}, {"request_range": {"key": b"/a/deep"}}]}
        for _ in range(15):
            txn = {"success": [{"request_txn": txn}]}
        with ThreadPoolExecutor(4) as threads:
            others = threads.map(lambda _: (etcd.put(b"/a/k"), self.call("a", "PUT /v1/keys//a/k", b"v")[0])[1], range(100))
            for _ in range(10):
                self.assertTrue(etcd.call("kv/txn", **txn)["succeeded"])
                status, text = self.call("a", "PUT /v1/keys//a/large", bytes(2 * MIB))
                self.assertEqual((status, "invalid bulk length" in text), (400, True), text)
            self.assertEqual(set(others), {204})

    def test_blocking_calls_count_toward_their_users_connections(self) -> None:
        self.configure("CONFIG", "SET", "maxclients", 64)
        # The gateway's own connections take some of the 60.
        calls = [self.start("a", "POST /v1/commands", {"command": ["BLPOP", "/a/list", "0"]}) for _ in range(61)]
        answered = select.select([call.sock for call in calls], [], [], TIMEOUT_S)[0]
        response = next(call for call in calls if call.sock in answered).getresponse()
        self.assertEqual((response.status, b"share of client-connections" in response.read()), (429, True))
        self.assertEqual(self.call("b", "POST /v1/commands", {"command": ["BLPOP", "/b/list", "0.01"]})[0], 200)

    def test_a_restricted_users_watchers_share_a_feed(self) -> None:
        etcd = self.etcd.login("a", "pw")
        keys = [b"/%b/%d" % (prefix, number) for number in range(100) for prefix in (b"a", b"shared")]
        stream = self.enterContext(contextlib.closing(etcd.watch(key=keys[0])))
        for key in keys[1:]:
            stream.send({"create_request": {"key": key}})
            self.assertFalse(stream.next().get("canceled"))
        self.assertEqual((self.share("watchers"), self.share("dedicated-connections")), ((200, 0), (10, 0)))
        for key in (b"/a/unwatched", keys[-2], keys[-1]):
            etcd.put(key)
        self.assertEqual({base64.b64decode(event["kv"]["key"]) for event in stream.events(2)}, set(keys[-2:]))

    def test_an_idle_address_leaves_connections_for_others(self) -> None:
        for _ in range(1030):
            self.connect(self.http_port, "127.0.0.2")
        wait_for("the last connections to wait", lambda: self.share("waiting-connections")[0] >= 6)
        self.assertEqual(self.call("b", "GET /v1/keys//b/k")[0], 404)

    def test_a_user_leaves_connections_for_others_at_its_address(self) -> None:
        greedy = [self.rcp("a") for _ in range(24)]
        waiting = self.rcp("a")
        waiting.socket.sendall(frame(request("PING")))
        self.wait_share("rcp-connections", 24, 1)
        other = self.rcp("b")
        self.assertTrue(other.call("PING")["pong"])
        for client in (other, greedy[0]):
            client.close()
        self.assertTrue(waiting.receive()["result"]["pong"])

    def test_etcd_streams_are_charged_until_they_end(self) -> None:
        with contextlib.closing(self.etcd.login("a", "pw").watch(key=b"/a/k")):
            self.wait_share("etcd-calls", 1, 0)
        self.wait_share("etcd-calls", 0, 0)

    def test_loaded_scripts(self) -> None:
        a, b = (self.enterContext(self.server.client(timeout=TIMEOUT_S)) for _ in range(2))
        self.assertEqual((a.call("AUTH", "a", "pw"), b.call("AUTH", "b", "pw")), (b"OK", b"OK"))
        self.assertEqual(len(a.call("SCRIPT", "LOAD", "--" + "x" * 63 * MIB)), 40)
        self.assertRegex(a.call("SCRIPT", "LOAD", "--" + "x" * MIB), "^LIMIT share of script-bytes")
        self.assertEqual(len(b.call("SCRIPT", "LOAD", "--" + "x" * MIB)), 40)

    def hold_memory(self, user: str, requests: bytes) -> list[socket.socket]:
        """Sends the requests on 20 connections, which read nothing."""
        socks = []
        for number in range(20):
            sock = self.enterContext(socket.socket())
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
            sock.settimeout(TIMEOUT_S)
            sock.connect((LOOPBACK, self.server.port))
            for line in (f"AUTH {user} pw\r\n", "SELECT 1\r\n"):
                sock.sendall(line.encode())
                self.assertEqual(sock.recv(5), b"+OK\r\n")
            with contextlib.suppress(ConnectionError):
                sock.sendall(requests.replace(b"##", b"%02d" % number))
            socks.append(sock)
        return socks

    def evicted(self) -> int:
        return int(self.admin.call("INFO", "stats").split(b"evicted_clients:")[1].split()[0])

    def wait_evicted(self, count: int) -> None:
        wait_for(f"{count} clients to be closed", lambda: self.evicted() >= count)

    def confine(self, user: str) -> None:
        self.configure("NAMESPACE", "CONFIG", 1, "max-memory", "8mb")
        self.configure("ACL", "SETUSER", user, "db=1", "allchannels")

    def test_connection_memory_is_bounded_by_the_users_quota(self) -> None:
        self.confine("a")
        self.configure("ACL", "SETUSER", "b", "allchannels", "allkeys")
        self.configure("ACL", "SETUSER", "a", "allkeys")
        self.configure("SELECT", 1)
        self.configure("SET", "large", bytes(7 * MIB))
        kinds = {
            "unfinished request": command(b"ECHO", bytes(7 * MIB))[:-MIB],
            "MULTI queue": command(b"MULTI") + command(b"GET", bytes(MIB)) * 6,
            "watched keys": command(b"WATCH", b"##" + bytes(6 * MIB)),
            "unread reply": command(b"MGET", b"large", b"large"),
            "subscriptions": command(b"CLIENT", b"REPLY", b"OFF") + command(b"SUBSCRIBE", b"##" + bytes(6 * MIB)),
        }
        for kind, requests in kinds.items():
            with self.subTest(kind):
                before = self.evicted()
                socks = self.hold_memory("b", requests) + self.hold_memory("a", requests)
                # Each of the two cores keeps at most 40 MiB.
                self.wait_evicted(before + 8)
                self.assertEqual(self.admin.call("CLIENT", "KILL", "USER", "b"), 20)
                self.assertIn(self.admin.call("CLIENT", "KILL", "USER", "a"), range(1, 13))
                for sock in socks:
                    sock.close()

    def test_unread_replies_evict_no_key_of_another_tenant(self) -> None:
        self.confine("a")
        self.configure("ACL", "SETUSER", "a", "allkeys")
        self.configure("CONFIG", "SET", "maxmemory", "192mb", "maxmemory-policy", "allkeys-lru")
        for number in range(400):
            self.configure("SET", number, bytes(MIB // 8))
        self.configure("SELECT", 1)
        self.configure("SET", "large", bytes(4 * MIB))
        # The pause lets all requests run in the same iteration.
        socks = self.hold_memory("a", b"")
        self.configure("CLIENT", "PAUSE", 600_000, "ALL")
        for sock in socks:
            sock.sendall(command(b"MGET", *[b"large"] * 6))
        self.configure("CLIENT", "UNPAUSE")
        # A core refuses the later reads that another core forwards to it. Each core keeps one of the other replies.
        wait_for("18 clients to be closed or refused", lambda: self.evicted() + sum(map(was_refused, socks)) >= 18)
        self.configure("SELECT", 0)
        self.assertEqual(self.admin.call("DBSIZE"), 400)

    def test_tracking_prefixes_count_once_per_core(self) -> None:
        # Broadcast tracking needs access to every namespace.
        for number in range(16):
            self.configure("NAMESPACE", "CONFIG", number, "max-memory", "512kb")
        self.configure("ACL", "SETUSER", "a", "allkeys")
        self.hold_memory("a", command(b"CLIENT", b"TRACKING", b"ON", b"BCAST", b"PREFIX", b"##" + bytes(2 * MIB)))
        self.wait_evicted(8)

    def test_unsent_messages_are_divided_among_their_recipients(self) -> None:
        self.confine("a")
        self.configure("CONFIG", "SET", "client-output-buffer-limit", "pubsub 0 0 0")
        self.hold_memory("a", command(b"SUBSCRIBE", b"all", b"own##"))
        wait_for("the subscriptions", lambda: self.admin.call("PUBSUB", "NUMSUB", "all") == [b"all", 20])
        for _ in range(256):
            self.assertEqual(self.admin.call("PUBLISH", "all", bytes(MIB // 16)), 20)
        # Several checks pass while each client waits for 16 MiB.
        self.admin.call("BLPOP", "nothing", 0.3)
        self.assertEqual(self.evicted(), 0)
        for number in range(20 * 96):
            self.admin.call("PUBLISH", f"own{number % 20:02}", bytes(MIB // 16))
        self.wait_evicted(4)

    def test_no_evict_exempts_a_client_from_the_users_quota(self) -> None:
        self.confine("a")
        queue = command(b"MULTI") + command(b"GET", b"/a/" + bytes(MIB)) * 6
        self.hold_memory("a", command(b"CLIENT", b"NO-EVICT", b"ON") + queue)
        self.hold_memory("a", queue)
        self.wait_evicted(8)
        exempt = [line for line in self.admin.call("CLIENT", "LIST").splitlines() if re.search(rb" flags=\w*e\w* .* user=a ", line)]
        self.assertEqual(len(exempt), 20)

    def test_http_bodies(self) -> None:
        for _ in range(6):
            self.start("a", "PUT /v1/keys//a/k", **{"Content-Length": str(64 * MIB)})
        self.wait_share("http-body-bytes", 256 * MIB, 2)
        # A body of unknown length counts as one of the largest size.
        self.assertEqual(self.call("b", "PUT /v1/keys//b/k", iter([b"v"]))[0], 204)

    def test_grpc_requests(self) -> None:
        preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + h2_frame(4, 0, 0)
        for _ in range(3):
            self.connect(self.grpc_port).sendall(preface + b"".join(grpc_get("a", 2 * number + 1) for number in range(50)))
        self.wait_share("grpc-requests", 128, 22)
        other = self.connect(self.grpc_port)
        other.sendall(preface + grpc_get("b", 1) + h2_frame(0, 1, 1, b"\0\0\0\0\x06\x0a\x04/b/k"))
        with other.makefile("rb") as frames:
            while (header := frames.read(9))[3] != 0:
                frames.read(int.from_bytes(header[:3]))
        self.assertEqual(self.share("grpc-requests"), (128, 22))

    def test_rcp_subscriptions(self) -> None:
        for user in "ab":
            self.configure("ACL", "SETUSER", user, "allkeys")
        for _ in range(8):
            client = self.rcp("a")
            client.socket.sendall(frame(request("WATCH_ALL")) * 256)
            self.assertEqual({client.receive()["status"] for _ in range(256)}, {"ok"})
        self.assertRaisesRegex(RcpError, "RATE_LIMITED .*share of rcp-subscriptions", self.rcp("a").call, "WATCH_ALL")
        self.assertIn("subscription_id", self.rcp("b").call("WATCH_ALL"))

    def test_rcp_large_requests(self) -> None:
        large = frame(request("PING", padding="x" * 100_000))
        for _ in range(16):
            self.rcp("a").socket.sendall(large[:-1])
        self.wait_share("rcp-large-requests", 16, 0)
        self.assertTrue(self.rcp("b").exchange(large)["pong"])


if __name__ == "__main__":
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    run_classes()

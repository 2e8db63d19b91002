"""No port serves an outsider, a web page or a revoked user, and no setting is undone by another source.

The ports come from the server's table of settings, so a new one fails this test until it has an entry in `PORTS`.
It runs in a network namespace of its own, where the server has its default ports and a second address stands for another host.
"""

import base64
import contextlib
import json
import os
import re
import socket
import ssl
import subprocess
import sys
import tomllib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

from judge import rcp, resp
from judge.polling import TIMEOUT_S, wait_for
from judge.ports import LOOPBACK
from judge.program import COREWHEEL, run_tool
from judge.suite import run_functions, temporary_directory, with_fixture

OUTSIDE = "192.0.2.1"
NOBODY = 65534
RESP, TLS, CLUSTER, HTTP, GRPC, ETCD, MEMCACHED, RCP, SQL, PEER = 6379, 6380, 6479, 8379, 9379, 2379, 11211, 7401, 5433, 7379
OPTIONAL_PORTS = ("--etcd-port", str(ETCD), "--memcached-port", str(MEMCACHED), "--durability", "none")
SECRET = b"secret-value"
GRPC_GET = b"\0\0\0\0\3\x0a\x01k"
PEER_GREETING = b"CWPEER\1\0" + bytes(32)

# A user and a token.
Login = tuple[str, str] | None


@contextlib.contextmanager
def serve(root: Path, *flags: str, variables: dict[str, str] | None = None) -> Iterator[resp.Client]:
    command = [COREWHEEL, "server", *flags, "--cores", "0"]
    environment = os.environ | (variables or {})
    with (root / "output").open("a") as log, subprocess.Popen(command, cwd=root, env=environment, stdout=log, stderr=log) as process:
        try:
            wait_for("readiness", lambda: b" 200 " in exchange(LOOPBACK, HTTP, http("GET /readyz")))
            with resp.Client(RESP) as client:
                yield client
        finally:
            process.terminate()


def exchange(address: str, port: int, request: bytes) -> bytes:
    """Returns what arrives until the server closes the connection."""
    received = b""
    link = socket.create_connection((address, port), timeout=TIMEOUT_S)
    with contextlib.suppress(ConnectionError, ssl.SSLError), with_tls(link) if port == TLS else link as link:
        link.sendall(request)
        if port == MEMCACHED:
            # It refuses even `quit` before a login. In protected mode, it may have closed already.
            with contextlib.suppress(OSError):
                link.shutdown(socket.SHUT_WR)
        while chunk := link.recv(65536):
            received += chunk
    return received


def with_tls(link: socket.socket) -> ssl.SSLSocket:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context.wrap_socket(link)


def http(line: str, *headers: str, host: str = LOOPBACK, body: bytes = b"") -> bytes:
    lines = [f"{line} HTTP/1.1", f"Host: {host}", "Connection: close", f"Content-Length: {len(body)}", *headers]
    return "\r\n".join([*lines, "", ""]).encode() + body


def basic(login: str) -> str:
    return "Authorization: Basic " + base64.b64encode(login.encode()).decode()


def authorization(login: Login) -> list[str]:
    return [basic(":".join(login))] if login else []


def resp_request(login: Login) -> bytes:
    return (f"AUTH {' '.join(login)}\r\n" if login else "").encode() + b"GET k\r\nQUIT\r\n"


def memcached_request(login: Login) -> bytes:
    credentials = " ".join(login or ())
    return (f"set auth 0 0 {len(credentials)}\r\n{credentials}\r\n" if login else "").encode() + b"get k\r\nquit\r\n"


def rcp_request(login: Login) -> bytes:
    requests = [rcp.request("AUTH", method="bearer", token=login[1])] if login else []
    return b"".join(map(rcp.frame, [*requests, rcp.request("GET_INSTANCE", instance_id="k"), rcp.request("BYE")]))


def sql_request(login: Login) -> bytes:
    def message(kind: bytes, text: str) -> bytes:
        return kind + (len(text) + 5).to_bytes(4) + text.encode() + b"\0"

    startup = message(b"", f"\0\3\0\0user\0{login[0] if login else 'default'}\0database\0postgres\0")
    return startup + (message(b"p", login[1]) if login else b"") + message(b"Q", "TABLE secrets") + b"X\0\0\0\4"


def http_request(login: Login, *headers: str) -> bytes:
    return http("GET /v1/keys/k", *authorization(login), *headers)


def etcd_request(login: Login, *headers: str) -> bytes:
    return http("POST /v3/kv/range", *authorization(login), *headers, body=b'{"key": "aw=="}')


def read_grpc(address: str, login: Login) -> bytes:
    headers = [f"-H{header}" for header in ("content-type: application/grpc", *authorization(login))]
    command = ["curl", "-s", "--noproxy", "*", "--http2-prior-knowledge", *headers, "--data-binary", "@-"]
    url = f"http://{address}:{GRPC}/kvstore.v1.KVStore/Get"
    return subprocess.run([*command, url], input=GRPC_GET, capture_output=True, timeout=TIMEOUT_S, check=False).stdout


def from_page(body: bytes, path: str = "/") -> bytes:
    """A browser sends a form to any port, and its body can hold anything."""
    return http(f"POST {path}", "Origin: http://page.test", "Content-Type: text/plain", body=body)


class Port(NamedTuple):
    number: int
    # Asks an address for the secret. Only peers have none.
    read: Callable[[str, Login], bytes] | None
    # The same request, from a web page.
    page_request: bytes


def raw_port(number: int, request: Callable[[Login], bytes], page_request: bytes = b"") -> Port:
    page_request = page_request or from_page(b"\r\n" + request(None))
    return Port(number, lambda address, login: exchange(address, number, request(login)), page_request)


PORTS = {
    "port": raw_port(RESP, resp_request),
    "tls-port": raw_port(TLS, resp_request),
    "cluster-port-first": raw_port(CLUSTER, resp_request),
    "memcached-port": raw_port(MEMCACHED, memcached_request),
    "rcp-port": raw_port(RCP, rcp_request),
    "sql-port": raw_port(SQL, sql_request),
    "http-port": raw_port(HTTP, http_request, http_request(None, "Origin: http://page.test")),
    "etcd-port": raw_port(ETCD, etcd_request, etcd_request(None, "Origin: http://page.test")),
    "grpc-port": Port(GRPC, read_grpc, from_page(GRPC_GET, "/kvstore.v1.KVStore/Get")),
    "peer-listen": Port(PEER, None, from_page(PEER_GREETING)),
}
CLIENT_PORTS = {port.number for port in PORTS.values() if port.read}
NOT_LISTENERS = {"cluster-ports", "replica-announce-port", "slave-announce-port"}


def store_secret(client: resp.Client) -> None:
    assert client.call("SET", "k", SECRET) == b"OK"
    assert not isinstance(client.call("KV.PUT", "k", SECRET), resp.Error)


def has_secret(reply: bytes) -> bool:
    return SECRET in reply or base64.b64encode(SECRET) in reply


def http_readers(address: str, host: str, *headers: str) -> set[int]:
    requests = {
        HTTP: http("GET /v1/keys/k", *headers, host=host),
        ETCD: http("POST /v3/kv/range", *headers, host=host, body=b'{"key": "aw=="}'),
        GRPC: http("POST /kvstore.v1.KVStore/Get", "Content-Type: application/grpc", *headers, host=host, body=GRPC_GET),
    }
    return {port for port, request in requests.items() if has_secret(exchange(address, port, request))}


def readers(address: str, login: Login = None) -> set[int]:
    """The ports that give the secret to a client."""
    return {port.number for port in PORTS.values() if port.read and has_secret(port.read(address, login))}


def listeners() -> list[tuple[str, int]]:
    listening = re.findall(r"^ *\d+: (\w+):(\w+) \S+ 0A ", Path("/proc/net/tcp").read_text(), re.MULTILINE)
    return [(address, int(port, 16)) for address, port in listening]


def exposed_ports() -> set[int]:
    return {port for address, port in listeners() if not address.endswith("7F")}


def issue_certificate(root: Path) -> list[str]:
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=a -keyout key -out cert"
    subprocess.run(request.split(), cwd=root, check=True, capture_output=True)
    return ["--tls-cert-file", "cert", "--tls-key-file", "key"]


@contextlib.contextmanager
def serve_every_port(root: Path, is_member: bool) -> Iterator[resp.Client]:
    flags = ["--bind", "0.0.0.0", "--dir", f"data-{is_member}", "--cluster-ports", "on", "--login-failures-max=0", *issue_certificate(root)]
    flags += [f"--{name}={port.number}" for name, port in PORTS.items() if port.read]
    flags += [f"--peer-listen={LOOPBACK}:{PEER}"] if is_member else []
    with serve(root, *flags) as client:
        wait_for("every port", lambda: {port for _, port in listeners()} == CLIENT_PORTS | ({PEER} if is_member else set()))
        store_secret(client)
        client.call("SM.DEFINE", "lamp", 1, '{"states": ["on"], "initial": "on", "transitions": []}')
        client.call("SM.CREATE", "lamp", "ID", "k", "CTX", json.dumps({"value": SECRET.decode()}))
        statement = f"CREATE TABLE secrets AS SELECT '{SECRET.decode()}' AS value"
        run_tool("sql", f"postgres://default@{LOOPBACK}:{SQL}/postgres", "-c", statement)
        yield client


def every_port_is_covered(_: Path) -> None:
    names = tomllib.loads(run_tool("config", "show"))
    assert {name for name in names if {"port", "ports", "listen"} & set(name.split("-"))} - NOT_LISTENERS == set(PORTS)


def every_port_applies_the_same_rules(root: Path) -> None:
    for is_member in (False, True):
        with serve_every_port(root, is_member) as client:
            assert readers(LOOPBACK) == CLIENT_PORTS == exposed_ports()
            for port in (port for port in PORTS.values() if port.read or is_member):
                assert not has_secret(exchange(LOOPBACK, port.number, port.page_request)), port
            assert readers(OUTSIDE) == readers(OUTSIDE, ("default", "made-up")) == set()
            client.call("CONFIG", "SET", "protected-mode", "no")
            assert readers(OUTSIDE) == CLIENT_PORTS

            client.call("ACL", "SETUSER", "default", "resetpass", ">admin")
            assert readers(LOOPBACK) == readers(OUTSIDE) == readers(LOOPBACK, ("default", "wrong")) == set()
            for revocation in ("DELTOKEN app ci", "SETUSER app off", "SETUSER app -@all", "DELUSER app"):
                client.call("ACL", "SETUSER", "app", "reset", "on", "~*", "&*", "+@all")
                login = ("app", client.call("ACL", "ADDTOKEN", "app", "ci").decode())
                assert (found := readers(OUTSIDE, login)) == CLIENT_PORTS, found
                client.call("ACL", *revocation.split())
                assert (found := readers(OUTSIDE, login)) == set(), (revocation, found)


def socket_of(uid: int) -> socket.socket:
    os.seteuid(uid)
    try:
        link = socket.socket()
    finally:
        os.seteuid(0)
    link.settimeout(TIMEOUT_S)
    return link


def first_bytes(link: socket.socket) -> bytes:
    with link, contextlib.suppress(ConnectionError):
        return link.recv(6)
    return b""


def peers_without_a_secret_share_an_account(root: Path) -> None:
    if Path("/proc/self/uid_map").read_text().split()[2] == "1":
        print("SKIP other-account: this needs root")
        return
    for io, uid, expected in (("auto", NOBODY, b""), ("epoll", NOBODY, b""), ("auto", 0, b"CWPEER")):
        flags = ["--io", io, "--peer-listen", f"{LOOPBACK}:{PEER}"]
        with serve(root, "--dir", "member", *flags):
            link = socket_of(uid)
            link.connect((LOOPBACK, PEER))
            link.sendall(PEER_GREETING)
            assert first_bytes(link) == expected

        with socket_of(uid) as listener:
            listener.bind((LOOPBACK, 0))
            listener.listen()
            command = [COREWHEEL, "server", "--cores", "0", "--dir", "joiner", *flags, "--join", f"{LOOPBACK}:{listener.getsockname()[1]}"]
            with subprocess.Popen(command, cwd=root, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as joiner:
                # An accepted socket belongs to the account that accepts it.
                os.seteuid(uid)
                try:
                    assert first_bytes(listener.accept()[0]) == expected
                finally:
                    os.seteuid(0)
                    joiner.terminate()
    assert "another account" in (root / "output").read_text()


def a_certificate_does_not_protect_plaintext_memcached(root: Path) -> None:
    tls = [*issue_certificate(root), "--tls-ca-cert-file", "cert", "--port", "0", "--tls-port", str(TLS), "--bind", "0.0.0.0"]
    command = [COREWHEEL, "server", "--cores", "0", *tls, "--memcached-port", str(MEMCACHED)]
    request = b"set k 0 0 1\r\nx\r\nquit\r\n"
    with subprocess.Popen(command, cwd=root, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as server:
        try:
            wait_for("memcached", lambda: b"STORED" in exchange(LOOPBACK, MEMCACHED, request))
            assert b"STORED" not in exchange(OUTSIDE, MEMCACHED, request)
        finally:
            server.terminate()


def a_page_reads_nothing(root: Path) -> None:
    users = ("--user", "guest on nopass ~* +@all", "--user", "app on >real ~* +@all")
    with serve(root, "--bind", "0.0.0.0", "--protected-mode", "no", "--http-hosts", "cache.test", *users, *OPTIONAL_PORTS) as client:
        store_secret(client)
        for address in (LOOPBACK, OUTSIDE):
            assert http_readers(address, address, "Origin: http://page.test") == set()
            for login in ([], [basic("default:x")], [basic(":x")], [basic("guest:x")], ["Authorization: Bearer x"]):
                assert http_readers(address, "page.test", *login) == set(), (address, login)
            assert HTTP in http_readers(address, "page.test", basic("app:real"))
            assert http_readers(address, "cache.test") == {HTTP, ETCD}
        assert http_readers(OUTSIDE, "cache") == {HTTP, ETCD}


def http_hosts_are_plain_names(_: Path) -> None:
    for entry in ("cache.test:8379", "http://cache.test", "*.test"):
        done = subprocess.run([COREWHEEL, "config", "check", "--http-hosts", entry], capture_output=True, text=True, check=False)
        assert done.returncode != 0 and "without a scheme, port or wildcard" in done.stdout + done.stderr, done


def a_page_writes_nothing(root: Path) -> None:
    bodies = {RESP: b"\r\nDEL k\r\nQUIT\r\n", CLUSTER: b"\r\nDEL k\r\nQUIT\r\n", MEMCACHED: b"\r\ndelete k\r\nquit\r\n"}
    with serve(root, "--cluster-ports", "on", *OPTIONAL_PORTS) as client:
        store_secret(client)
        for port, body in bodies.items():
            exchange(LOOPBACK, port, http("POST /", body=body))
        exchange(LOOPBACK, GRPC, http("POST /kvstore.v1.KVStore/Delete", body=GRPC_GET))
        assert client.call("GET", "k") == SECRET


def a_redis_conf_exposes_what_it_names(root: Path) -> None:
    for lines, ports in (("", {RESP}), (f"http-port {HTTP}\ncluster-ports on", {RESP, HTTP, CLUSTER})):
        (root / "redis.conf").write_text(f"bind 0.0.0.0\nprotected-mode no\n{lines}\n")
        with serve(root, "redis.conf"):
            assert exposed_ports() == ports


def a_narrower_bind_leaves_no_port_open(root: Path) -> None:
    (root / "redis.conf").write_text(f"bind {LOOPBACK} {OUTSIDE}")
    for flags in (["--http-port", str(HTTP)], OPTIONAL_PORTS):
        with serve(root, "redis.conf", *flags) as client:
            before = exposed_ports()
            assert f"stay open at {OUTSIDE}" in client.call("CONFIG", "SET", "bind", LOOPBACK)
            assert exposed_ports() == before
    with serve(root, "redis.conf") as client:
        assert client.call("CONFIG", "SET", "bind", LOOPBACK) == b"OK"
        wait_for("closed ports", lambda: not exposed_ports())


def no_source_drops_the_users_of_another(root: Path) -> None:
    (root / "server.toml").write_text('user = ["default off", "app on >old"]')
    app = "app on >new ~* +@all"
    for flags, variables in ((["--user", app], {}), (["--set", f"user={app}"], {}), ([], {"COREWHEEL_USER": app})):
        with serve(root, "--config", "server.toml", *flags, variables=variables) as client:
            assert "NOAUTH" in client.call("GET", "k")
            assert "WRONGPASS" in client.call("AUTH", "app", "old")
            assert client.call("AUTH", "app", "new") == b"OK"


def no_source_drops_the_password_of_another(root: Path) -> None:
    (root / "password").write_text("from-file")
    for lines, flags, variables, password in (
        ("requirepass line", [], {"COREWHEEL_REQUIREPASS": ""}, "line"),
        ("requirepass-file password", ["--requirepass", "flag"], {}, "flag"),
        ("requirepass-file password", [], {"COREWHEEL_REQUIREPASS": "variable"}, "variable"),
        ("requirepass line", ["--requirepass-file", "password"], {}, "from-file"),
        ("user default on nopass ~* +@all", ["--requirepass", "flag"], {}, "flag"),
    ):
        (root / "redis.conf").write_text(f'{lines}\nsave ""')
        with serve(root, "redis.conf", *flags, variables=variables) as client:
            assert "NOAUTH" in client.call("GET", "k"), lines
            assert client.call("AUTH", password) == b"OK", lines


def an_empty_variable_keeps_the_issuer(root: Path) -> None:
    (root / "server.toml").write_text('jwt-issuer = "https://login.test"')
    with serve(root, "--config", "server.toml", variables={"COREWHEEL_JWT_ISSUER": "", "COREWHEEL_ARCHIVE": ""}) as client:
        assert client.call("CONFIG", "GET", "jwt-issuer")[1] == b"https://login.test"


def no_source_drops_the_lists_of_another(root: Path) -> None:
    (root / "server.toml").write_text('namespaces = "1 name=a max-keys=1; 2 name=b"\naccess-log-prefixes = ["a:", "b:"]')
    flags = ["--namespaces", "2 name=c", "--set", "namespaces=3 name=d", "--access-log-prefixes", "c:", "--set", "access-log-prefixes=d:"]
    with serve(root, "--config", "server.toml", *flags, variables={"COREWHEEL_NAMESPACES": "4 name=e"}) as client:
        assert re.findall(rb"name=(\w)|max-keys", client.call("CONFIG", "GET", "namespaces")[1]) == [b"a", b"", b"c", b"d", b"e"]
        assert client.call("CONFIG", "GET", "access-log-prefixes")[1] == b"a: b: c: d:"


def main() -> None:
    if "--in-namespace" not in sys.argv:
        as_root = [] if os.geteuid() == 0 else ["--map-root-user"]
        os.execvp("unshare", ["unshare", "--net", *as_root, sys.executable, *sys.argv, "--in-namespace"])
    sys.argv.remove("--in-namespace")
    subprocess.run(["ip", "-batch", "-"], input=f"link set lo up\naddress add {OUTSIDE}/32 dev lo", text=True, check=True)
    cases = [
        every_port_is_covered,
        every_port_applies_the_same_rules,
        peers_without_a_secret_share_an_account,
        a_certificate_does_not_protect_plaintext_memcached,
        a_page_reads_nothing,
        http_hosts_are_plain_names,
        a_page_writes_nothing,
        a_redis_conf_exposes_what_it_names,
        a_narrower_bind_leaves_no_port_open,
        no_source_drops_the_users_of_another,
        no_source_drops_the_password_of_another,
        an_empty_variable_keeps_the_issuer,
        no_source_drops_the_lists_of_another,
    ]
    run_functions(with_fixture(temporary_directory, cases), threads=1)


if __name__ == "__main__":
    main()

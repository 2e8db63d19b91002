"""TLS on the data path: clients that speak it, certificates that change while they are connected, and what is refused.

    python3 ci/conformance/tls.py --server "target/release/corewheel server"

Certificates are made by `openssl`. What is sent must come back as without TLS, whatever its size; a client's certificate can say which user it is.
"""

import argparse
import os
import shlex
import socket
import ssl
import subprocess
import sys
import tempfile
import time

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), ".."))

from judge.gateway import until  # noqa: E402
from judge.server import free_port  # noqa: E402


def certificates(folder, *names):
    """An authority, and a certificate of it for each name."""

    def openssl(*words):
        subprocess.run(["openssl", *words], cwd=folder, check=True, capture_output=True)

    openssl("req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2", "-subj", "/CN=an authority", "-keyout", "ca.key", "-out", "ca.crt")
    with open(os.path.join(folder, "names"), "w", encoding="utf-8") as file:
        file.write("subjectAltName=DNS:localhost,IP:127.0.0.1")
    for name in names:
        openssl("req", "-newkey", "rsa:2048", "-nodes", "-subj", f"/CN={name}", "-keyout", f"{name}.key", "-out", f"{name}.csr")
        openssl("x509", "-req", "-in", f"{name}.csr", "-CA", "ca.crt", "-CAkey", "ca.key", "-CAcreateserial", "-days", "2", "-extfile", "names", "-out", f"{name}.crt")


class Client:
    """Requests in, whole replies out."""

    def __init__(self, folder, port, user=None, version=None):
        context = ssl.create_default_context(cafile=os.path.join(folder, "ca.crt"))
        if user:
            context.load_cert_chain(os.path.join(folder, f"{user}.crt"), os.path.join(folder, f"{user}.key"))
        if version:
            context.minimum_version = context.maximum_version = version
        self.socket = context.wrap_socket(socket.create_connection(("127.0.0.1", port), timeout=20), server_hostname="localhost")
        self.file = self.socket.makefile("rb")

    def send(self, *words):
        words = [word if isinstance(word, bytes) else str(word).encode() for word in words]
        self.socket.sendall(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words))

    def reply(self):
        line = self.file.readline()
        if line[:1] == b"$" and line != b"$-1\r\n":
            return self.file.read(int(line[1:]) + 2)[:-2]
        if line[:1] == b"*":
            return [self.reply() for _ in range(int(line[1:]))]
        return line.rstrip(b"\r\n")

    def ask(self, *words):
        self.send(*words)
        return self.reply()

    def served_by(self):
        return dict(pair[0] for pair in self.socket.getpeercert()["subject"])["commonName"]


def serve(command, folder, *flags, has_plain=True):
    """A server, its port without TLS and the one with it."""
    plain = free_port(2)
    port = plain + 1
    pem = [f"--tls-{kind}-file={os.path.join(folder, name)}" for kind, name in (("cert", "first.crt"), ("key", "first.key"))]
    words = [*shlex.split(command), "--port", str(plain if has_plain else 0), "--tls-port", str(port), "--http-port", "off", *pem, *flags]
    process = subprocess.Popen(words, stdout=subprocess.DEVNULL)
    until("the TLS port", lambda: listens(port))
    return process, plain, port


def listens(port):
    with socket.create_connection(("127.0.0.1", port)):
        return True


def check(what, found, expected):
    if found != expected:
        sys.exit(f"tls: {what}: {found!r}, expected {expected!r}")
    print(f"tls: {what}")


def judge_data(folder, command, io):
    process, plain, port = serve(command, folder, f"--io={io}")
    try:
        client = Client(folder, port)
        large = os.urandom(1 << 20) * 24
        check(f"{io}: a value of 24 MiB comes back", (client.ask("SET", "large", large), client.ask("GET", "large") == large), (b"+OK", True))
        for number in range(5000):
            client.send("SET", f"k{number}", number)
        answers = [client.reply() for _ in range(5000)]
        check(f"{io}: 5000 requests in one go are answered in order", set(answers), {b"+OK"})
        check(f"{io}: what was written by TLS is there without", subprocess.run(["redis-cli", "-p", str(plain), "GET", "k77"], capture_output=True, check=True).stdout, b"77\n")
        check(f"{io}: TLS 1.2 is spoken", Client(folder, port, version=ssl.TLSVersion.TLSv1_2).ask("PING"), b"+PONG")
        listener = Client(folder, port)
        listener.ask("SUBSCRIBE", "news")
        check(f"{io}: a message arrives", (client.ask("PUBLISH", "news", "hello"), listener.reply()), (b":1", [b"message", b"news", b"hello"]))
        check(f"{io}: an end is told", (client.ask("QUIT"), client.file.read()), (b"+OK", b""))
        with socket.create_connection(("127.0.0.1", port), timeout=20) as stranger:
            stranger.sendall(b"PING\r\n" * 20)
            check(f"{io}: who does not speak TLS is closed", stranger.recv(1 << 16)[:1] in (b"\x15", b""), True)
        # Anything may come instead of a handshake, or in the middle of one.
        for length in (1, 5, 100, 70000):
            with socket.create_connection(("127.0.0.1", port), timeout=20) as stranger:
                stranger.sendall(b"\x16\x03\x01\x40\x00" + os.urandom(length))
        check(f"{io}: and the server goes on", Client(folder, port).ask("PING"), b"+PONG")
        judge_breaking(folder, port)
        check(f"{io}: also when somebody reads nothing and then breaks the seal", Client(folder, port).ask("PING"), b"+PONG")
        check(f"{io}: what comes in pieces is done", [judge_end(folder, port, True)] + [judge_end(folder, plain, False) for _ in range(5)], [b"+OK"] * 6)
        check(f"{io}: the gateway's door is shut", judge_door(process), {b"-"})
    finally:
        process.terminate()
        process.wait()


def judge_end(folder, port, is_sealed):
    """A request whose last piece comes with the end of the connection is done, and answered."""
    client = Client(folder, port) if is_sealed else socket.create_connection(("127.0.0.1", port), timeout=20)
    sends = client.socket if is_sealed else client
    sends.sendall(b"*3\r\n$3\r\nSET\r\n$4\r\nlast\r\n$5\r\nwo")
    time.sleep(0.05)
    sends.sendall(b"rds\r\n")
    if is_sealed:
        # What it has said stands, though it takes nothing back.
        return client.reply()
    sends.shutdown(socket.SHUT_WR)
    return sends.recv(100).rstrip()


def judge_breaking(folder, port):
    """Replies that nobody takes, and then bytes that are no TLS: the connection ends, and nobody else notices."""
    client = Client(folder, port)
    for _ in range(8):
        client.send("GET", "large")
    time.sleep(0.5)
    with socket.socket(fileno=os.dup(client.socket.fileno())) as bare:
        bare.sendall(b"\x17\x03\x03\x00\x20" + os.urandom(32))
        time.sleep(0.2)


def judge_door(process):
    """Anybody on the machine can knock where the gateway comes in; nobody else is let in."""
    own = {os.path.basename(os.path.realpath(f"/proc/{process.pid}/fd/{name}")) for name in os.listdir(f"/proc/{process.pid}/fd")}
    with open("/proc/net/unix", encoding="utf-8") as file:
        lines = [line.split() for line in file]
    name = next(line[7] for line in lines if len(line) > 7 and line[7].startswith("@corewheel-") and f"socket:[{line[6]}]" in own)
    answers = []
    for words in (b"PING", b"AUTH x", b"GATEWAY AS 0 1.2.3.4:5", b"GATEWAY STATE", b"GATEWAY OPEN " + b"0" * 64, b"RESET", b"GET large"):
        with socket.socket(socket.AF_UNIX) as stranger:
            stranger.settimeout(20)
            stranger.connect("\0" + name[1:])
            stranger.sendall(words + b"\r\n")
            answers.append(stranger.recv(100)[:1])
    return set(answers)


def judge_certificates(folder, command):
    process, plain, port = serve(command, folder)
    try:
        client = Client(folder, port)
        check("the first certificate is shown", client.served_by(), "first")
        half = client.ask("CONFIG", "SET", "tls-cert-file", os.path.join(folder, "second.crt"))
        check("a certificate without its key is refused", (half[:22], Client(folder, port).served_by()), (b"-ERR CONFIG SET failed", "first"))
        files = [word for kind in ("cert", "key") for word in (f"tls-{kind}-file", os.path.join(folder, "second.crt" if kind == "cert" else "second.key"))]
        check("both together are taken", client.ask("CONFIG", "SET", *files), b"+OK")
        check("new connections are shown the second, and nobody was disconnected", (Client(folder, port).served_by(), client.ask("PING")), ("second", b"+PONG"))
        client.ask("ACL", "SETUSER", "alice", "on", ">secret", "~a:*", "+@all")
        client.ask("ACL", "SETUSER", "default", ">other")
        check("clients must show a certificate now", client.ask("CONFIG", "SET", "tls-ca-cert-file", os.path.join(folder, "ca.crt"), "tls-auth-clients-user", "CN"), b"+OK")
        alice = Client(folder, port, user="alice")
        check("a certificate says who it is", alice.ask("ACL", "WHOAMI"), b"alice")
        check("and what it may do", alice.ask("SET", "b", "1")[:7], b"-NOPERM")
        check("one that nobody is called by proves nothing", Client(folder, port, user="first").ask("GET", "a:1")[:7], b"-NOAUTH")
        try:
            refused = Client(folder, port).ask("PING")
        except (OSError, ssl.SSLError):
            refused = b""
        check("without one nobody is served", refused, b"")
    finally:
        process.terminate()
        process.wait()


def judge_cluster_ports(folder, command):
    """The cores' own ports take whoever speaks TLS, and whoever does not for as long as the main port does."""

    def plain_ping(port):
        with socket.create_connection(("127.0.0.1", port), timeout=20) as client:
            client.sendall(b"PING\r\n")
            try:
                return client.recv(100)
            except ConnectionResetError:
                return b""

    for has_plain in (True, False):
        process, plain, port = serve(command, folder, "--cluster-ports=on", has_plain=has_plain)
        try:
            own = (plain if has_plain else port) + 100
            what = "with a plain port" if has_plain else "without one"
            until("the cluster port", lambda: listens(own))
            client = Client(folder, own)
            check(f"{what} a core's own port speaks TLS", (client.served_by(), client.ask("PING")), ("first", b"+PONG"))
            check(f"{what} it does so to cluster clients", client.ask("CLUSTER", "SLOTS")[0][2][1], b":%d" % own)
            answer = plain_ping(own)
            check(f"{what} who speaks none is {'served' if has_plain else 'closed'}", answer == b"+PONG\r\n" if has_plain else answer[:1] in (b"\x15", b""), True)
            if has_plain:
                # It says nothing: what it spoke is never known.
                socket.create_connection(("127.0.0.1", own)).close()
        finally:
            process.terminate()
            process.wait()


def main():
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("--server", default="target/release/corewheel server")
    chosen = options.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        certificates(folder, "first", "second", "alice")
        for io in ("auto", "epoll"):
            judge_data(folder, chosen.server, io)
        judge_certificates(folder, chosen.server)
        judge_cluster_ports(folder, chosen.server)
    print("tls: holds")


if __name__ == "__main__":
    main()

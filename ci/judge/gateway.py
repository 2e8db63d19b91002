"""A server with its gateway, asked by HTTP: what the cases of `ci/conformance/gateway.py` are made of."""

import base64
import http.client
import json
import os
import ssl
import time

from .server import Server

AWAY_SECONDS_MAX = 60.0


class Reply:
    """What came back: `status`, `headers`, `body`, and `json` of it."""

    def __init__(self, response):
        self.status, self.headers, self.body = response.status, response.headers, response.read()

    @property
    def json(self):
        return json.loads(self.body)

    def __repr__(self):
        return f"{self.status} {self.body[:300]!r}"


class Gateway:
    """A server with its gateway, and how to ask it."""

    def __init__(self, options, password=None, extra=()):
        self.server = Server(options.server, cores=options.cores, password=password, extra=extra)
        self.http_port, self.grpc_port = self.server.port + 2000, self.server.port + 3000

    def __enter__(self):
        self.server.start()
        until("the gateway serves", lambda: self.ask("GET", "/readyz").status == 200)
        return self

    def __exit__(self, *_):
        self.server.__exit__()

    def ask(self, method, path, body=None, headers=None, user=None, timeout=20):
        """One request. A body that is neither bytes nor None is sent as JSON."""
        headers = dict(headers or {})
        if body is not None and not isinstance(body, bytes):
            body = json.dumps(body).encode()
            headers.setdefault("Content-Type", "application/json")
        if user:
            headers["Authorization"] = "Basic " + base64.b64encode(user.encode()).decode()
        connection = http.client.HTTPConnection("127.0.0.1", self.http_port, timeout=timeout)
        try:
            connection.request(method, path, body, headers)
            return Reply(connection.getresponse())
        finally:
            connection.close()

    def ask_sealed(self, folder, path, user=None):
        """The same by TLS: what came, and whose certificate was shown."""
        context = ssl.create_default_context(cafile=os.path.join(folder, "ca.crt"))
        if user:
            context.load_cert_chain(os.path.join(folder, f"{user}.crt"), os.path.join(folder, f"{user}.key"))
        connection = http.client.HTTPSConnection("localhost", self.http_port, timeout=20, context=context)
        try:
            connection.connect()
            shown = dict(pair[0] for pair in connection.sock.getpeercert()["subject"])["commonName"]
            connection.request("GET", path)
            return Reply(connection.getresponse()), shown
        finally:
            connection.close()

    def pid(self):
        """The gateway's process: the server's child."""
        with open(f"/proc/{self.server.pid}/task/{self.server.pid}/children", encoding="ascii") as file:
            found = [int(word) for word in file.read().split()]
        for task in os.listdir(f"/proc/{self.server.pid}/task"):
            with open(f"/proc/{self.server.pid}/task/{task}/children", encoding="ascii") as file:
                found += [int(word) for word in file.read().split()]
        return found[0] if found else None


def until(what, done, seconds_max=AWAY_SECONDS_MAX):
    end = time.monotonic() + seconds_max
    while True:
        try:
            if done():
                return
        except (OSError, http.client.HTTPException):
            pass
        assert time.monotonic() < end, f"timed out waiting for {what}"
        time.sleep(0.02)


def check(reply, status, code=None):
    assert reply.status == status, f"{reply} instead of {status}"
    if code is not None:
        problem = reply.json
        assert reply.headers["Content-Type"] == "application/problem+json" and problem["status"] == status, reply
        assert problem["code"] == code and problem["title"] and problem["detail"], reply
    return reply

#!/usr/bin/env python3
"""The gateway as its clients meet it: HTTP and gRPC, and what becomes of the cores when it is killed or flooded.

    target/conformance/venv/bin/python ci/conformance/gateway.py --server "target/release/corewheel server" [--cores 0,1] [case ...]

gRPC is tried where `grpcio-tools` is installed, which makes its client from `gateway/proto/kvstore.proto`.
"""

import argparse
import base64
import concurrent.futures
import hashlib
import hmac
import http.client
import http.server
import importlib
import itertools
import json
import os
import select
import signal
import socket
import sys
import tempfile
import threading
import time
import urllib.parse

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), ".."))

from judge import resp
from judge.cases import run_cases
from judge.gateway import Gateway, check, until
from judge.process import suspend
from judge.server import Server
from roles import EVERYBODY, METHODS, OUTSIDE, QUERIES, ROLES, ROUTES
from tls import certificates

ROOT = os.path.abspath(os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", ".."))


def case_keys(place):
    """Values of any bytes under names of any bytes, with a deadline."""
    with Gateway(place) as at, at.server.client() as client:
        for key in [b"plain", b"with/slash", b"sp ace", b"\xff\x00\xfe", "für".encode(), b"100%", b"a//b", b"..", b"?&=#"]:
            path = "/v1/keys/" + urllib.parse.quote(key, safe="/" if b"//" not in key and b".." not in key else "").replace("..", "%2E%2E")
            value = os.urandom(2000)
            check(at.ask("GET", path), 404, "not_found")
            put = check(at.ask("PUT", path, value), 204)
            assert client.call("GET", key) == value, key
            got = check(at.ask("GET", path), 200)
            assert got.body == value and got.headers["ETag"] == put.headers["ETag"] == f'"{client.call("DIGEST", key).decode()}"', got
            head = check(at.ask("HEAD", path), 200)
            assert head.body == b"" and head.headers["Content-Length"] == "2000", head.headers
            check(at.ask("DELETE", path), 204)
            check(at.ask("DELETE", path), 404, "not_found")
        check(at.ask("PUT", "/v1/keys/t?ttl=100&namespace=3", b""), 204)
        assert client.call("SELECT", 3) == b"OK" and client.call("GET", "t") == b"" and 90 < client.call("TTL", "t") <= 100
        check(at.ask("GET", "/v1/keys/t"), 404, "not_found")
        large = os.urandom(20_000_000)
        check(at.ask("PUT", "/v1/keys/large", large), 204)
        assert check(at.ask("GET", "/v1/keys/large"), 200).body == large
        assert check(at.ask("POST", "/v1/counters/n?by=41"), 200).json == {"value": 41}
        assert check(at.ask("POST", "/v1/counters/n"), 200).json == {"value": 42}


def case_conditions(place):
    """Only if it is as it was."""
    with Gateway(place) as at:
        key = "/v1/keys/c"
        check(at.ask("PUT", key, b"x", {"If-Match": "*"}), 412, "unmet")
        tag = check(at.ask("PUT", key, b"1", {"If-None-Match": "*"}), 204).headers["ETag"]
        check(at.ask("PUT", key, b"2", {"If-None-Match": "*"}), 412, "unmet")
        check(at.ask("GET", key, headers={"If-None-Match": tag}), 304)
        check(at.ask("GET", key, headers={"If-None-Match": '"0123456789abcdef"'}), 200)
        newer = check(at.ask("PUT", key + "?ttl=60", b"2", {"If-Match": tag}), 204).headers["ETag"]
        check(at.ask("PUT", key, b"3", {"If-Match": tag}), 412, "unmet")
        check(at.ask("PUT", key, b"3", {"If-None-Match": newer}), 412, "unmet")
        check(at.ask("DELETE", key, headers={"If-Match": tag}), 412, "unmet")
        check(at.ask("PUT", key, b"3", {"If-Match": "nonsense"}), 400, "malformed")
        assert at.ask("GET", key).body == b"2"
        check(at.ask("DELETE", key, headers={"If-Match": newer}), 204)


def pages(at, query):
    """All names, page by page, as bytes; and how many were on each."""
    found, sizes, cursor = [], [], None
    while True:
        more = {"cursor": cursor} if cursor else {}
        page = check(at.ask("GET", "/v1/keys?" + urllib.parse.urlencode({**query, **more})), 200).json
        found += [key.encode() if isinstance(key, str) else base64.b64decode(key["base64"]) for key in page["keys"]]
        sizes.append(len(page["keys"]))
        cursor = page.get("cursor")
        if cursor is None:
            return found, sizes


def case_pages(place):
    """Names by prefix, a page at a time: each once, never more than asked for."""
    with Gateway(place) as at, at.server.client() as client:
        assert pages(at, {}) == ([], [0])
        names = {b"few:%d" % index for index in range(30)} | {b"few:\xff*", b"few:"}
        client.pipeline_raw([["SET", b"many:%d" % index, 1] for index in range(30000)] + [["SET", name, 1] for name in names])
        for limit in (1, 7, 100, 10000):
            found, sizes = pages(at, {"prefix": "few:", "limit": limit})
            assert set(found) == names and len(found) == len(names) and max(sizes) <= limit, (limit, sizes)
        found, sizes = pages(at, {"limit": 3000})
        assert len(found) == len(set(found)) == 30000 + len(names) and max(sizes) <= 3000, sizes
        found, _ = pages(at, {"prefix": b"few:\xff*"})
        assert found == [b"few:\xff*"], found
        assert pages(at, {"prefix": "many:*"})[0] == [], "a star is a star"
        for wrong in ("limit=0", "limit=x", "limit=10001", "cursor=x"):
            check(at.ask("GET", f"/v1/keys?{wrong}"), 400, "malformed")
        check(at.ask("GET", "/v1/keys?namespace=x"), 400, "err")


def case_batch(place):
    """Several things in order; on request all or nothing."""
    with Gateway(place) as at, at.server.client() as client:
        def batch(operations, **more):
            return at.ask("POST", "/v1/batch", {"operations": operations, **more})

        binary = {"base64": base64.b64encode(b"\xff\x00").decode()}
        steps = [{"op": "set", "key": "a", "value": "1", "ttl": 50}, {"op": "set", "key": "a", "value": "2", "if": "absent"},
                 {"op": "increment", "key": "a", "by": 4}, {"op": "get", "key": "a"}, {"op": "delete", "key": "a"},
                 {"op": "get", "key": "a"}, {"op": "set", "key": binary, "value": binary}, {"op": "get", "key": binary}]
        done = [{"done": True}, {"done": False}, {"done": True, "sum": 5}, {"done": True, "value": "5"}, {"done": True},
                {"done": False}, {"done": True}, {"done": True, "value": binary}]
        for atomic in (False, True):
            assert check(batch(steps, atomic=atomic), 200).json == {"results": done}, atomic
        client.call("RPUSH", "list", "x")
        results = check(batch([{"op": "get", "key": "list"}, {"op": "set", "key": "b", "value": "1"}]), 200).json["results"]
        assert results[0]["error"]["code"] == "wrongtype" and results[0]["error"]["status"] == 409 and results[1] == {"done": True}, results
        check(batch([]), 400, "malformed")
        check(batch([{"op": "get", "key": "a"}] * 1001), 400, "malformed")
        check(batch([{"op": "nonsense", "key": "a"}]), 400, "malformed")
        check(batch([{"op": "set", "key": "never", "value": "1"}, {"op": "set", "key": "a", "value": "1", "ttl": 0}]), 400, "malformed")
        assert at.ask("GET", "/v1/keys/never").status == 404, "a batch that is malformed is not begun"
        check(at.ask("POST", "/v1/batch", b"{}", {"Content-Type": "text/plain"}), 415, "not_json")
        # Whoever may not use transactions is refused all of it: none of it runs by itself.
        client.call("ACL", "SETUSER", "single", "on", ">pw", "~*", "+@all", "-multi")
        client.call("ACL", "SETUSER", "reader", "on", ">pw", "~*", "+@all", "-set")
        client.call("ACL", "SETUSER", "endless", "on", ">pw", "~*", "+@all", "-exec")
        operations = [{"op": "increment", "key": "never"}, {"op": "set", "key": "never", "value": "x"}]
        for user in ("single:pw", "reader:pw", "endless:pw"):
            refused = at.ask("POST", "/v1/batch", {"operations": operations, "atomic": True}, user=user)
            assert refused.status in (400, 403), refused
            assert client.call("GET", "never") is None, user
        for _ in range(20):
            assert at.ask("GET", "/v1/keys/b").body == b"1", "what follows is not part of it"


def case_access(place):
    """Whoever may run a command may use its route, and nobody else."""
    with Gateway(place, password="secret") as at, at.server.client() as client:
        check(at.ask("GET", "/v1/keys/a"), 401, "noauth")
        wrong = check(at.ask("GET", "/v1/keys/a", user="default:no"), 401, "wrongpass")
        assert wrong.headers["WWW-Authenticate"].startswith("Basic")
        check(at.ask("GET", "/v1/keys/a", headers={"Authorization": "Bearer x"}), 401, "wrongpass")
        check(at.ask("GET", "/v1/keys/a", headers={"Authorization": "Digest x"}), 401, "malformed")
        check(at.ask("GET", "/v1/keys/a", user=":secret"), 404)
        client.call("ACL", "SETUSER", "app", "on", ">pw", "~app:*", "+get", "+set")
        check(at.ask("PUT", "/v1/keys/app:1", b"x", user="app:pw"), 204)
        check(at.ask("PUT", "/v1/keys/other", b"x", user="app:pw"), 403, "noperm")
        for path in ("keys", "status", "config", "users", "clients", "slowlog", "snapshots", "namespaces"):
            check(at.ask("GET", f"/v1/{path}", user="app:pw"), 403, "noperm")
            check(at.ask("GET", f"/v1/{path}"), 401, "noauth")
        # A large body of somebody who is not let in stands between those of others, and harms none of them.
        with concurrent.futures.ThreadPoolExecutor(16) as pool:
            def one(index):
                if index % 2:
                    return at.ask("PUT", "/v1/keys/no", b"x" * 100_000, user="default:no").status == 401
                return at.ask("PUT", "/v1/keys/yes", b"x", user="default:secret").status == 204
            assert all(pool.map(one, range(400)))
        assert client.call("EXISTS", "no") == 0
        check(at.ask("GET", "/metrics"), 200)
        assert "secret" not in at.server.log()
    with Gateway(place) as at:
        check(at.ask("PUT", "/v1/keys/a", b"x", {"Origin": "http://evil.example"}), 403, "foreign_origin")
        check(at.ask("PUT", "/v1/keys/a", b"x", {"Origin": f"http://127.0.0.1:{at.http_port}"}), 204)


def make_users(client):
    """One for each role, one of another namespace, and one without rights. All of those who ask, strangers too."""
    for role in ROLES:
        assert client.call("ACL", "SETUSER", role, "on", ">pw", f"role={role}") == b"OK"
    assert client.call("ACL", "SETUSER", OUTSIDE, "on", ">pw", "+@all", "~*", "&*", "db=1") == b"OK"
    assert client.call("ACL", "SETUSER", "nobody", "on", ">pw") == b"OK"
    return (*EVERYBODY, OUTSIDE, "nobody")


def case_roles(place):
    """Every route by every role, by one of another namespace, one without rights, and a stranger: what nobody has decided about fails here."""
    with Gateway(place, password="secret") as at, at.server.client() as client:
        users = make_users(client)
        paths = check(at.ask("GET", "/openapi.json"), 200).json["paths"]
        described = {f"{method.upper()} {path}" for path, methods in paths.items() for method in methods if method != "parameters"}
        assert described - {"HEAD /v1/keys/{key}"} == set(ROUTES), described ^ set(ROUTES)
        client.call("KV.COMPACT", client.call("KV.PUT", "a", "1")[0])
        for route, (allowed, body) in ROUTES.items():
            method, path = route.split(" ")
            path += QUERIES.get(route, QUERIES.get(path, ""))
            path = path.format(id=999999999, namespace=7, name="somebody", key="a", machine="m", version=1, queue="q")
            for who in users:
                reply = at.ask(method, path, body, user=None if who == "a stranger" else f"{who}:pw")
                # Of several things each has an answer of its own.
                is_refused = reply.status in (401, 403) or b'"noperm"' in reply.body or b'"noauth"' in reply.body
                assert is_refused == (who not in allowed and allowed != EVERYBODY), f"{route} by {who}: {reply}"
                assert reply.status < 500, reply


def case_methods(place):
    """The same for every method of gRPC."""
    import grpc

    denied, unknown = grpc.StatusCode.PERMISSION_DENIED, grpc.StatusCode.UNAUTHENTICATED
    with tempfile.TemporaryDirectory() as folder, Gateway(place, password="secret") as at, at.server.client() as client:
        pb, services = stubs(place, folder)
        users, methods = make_users(client), pb.DESCRIPTOR.services_by_name["KVStore"].methods
        assert {method.name for method in methods} == set(METHODS), "each is decided about"
        with grpc.insecure_channel(f"127.0.0.1:{at.grpc_port}") as channel:
            store = services.KVStoreStub(channel)
            for method in methods:
                allowed, asked = METHODS[method.name]
                request = getattr(pb, method.input_type.name)(**asked)
                for who in users:
                    metadata = None if who == "a stranger" else credentials(f"{who}:pw")
                    try:
                        code = getattr(store, method.name).with_call(request, timeout=10, metadata=metadata)[1].code()
                    except grpc.RpcError as error:
                        code = error.code()
                    expected = grpc.StatusCode.OK if who in allowed else unknown if who == "a stranger" else denied
                    assert code == expected, f"{method.name} by {who}: {code} instead of {expected}"


def signed(secret, **claims):
    """A token as an identity provider makes it."""
    def text(data):
        return base64.urlsafe_b64encode(data).rstrip(b"=").decode()

    message = ".".join(text(json.dumps(part).encode()) for part in ({"alg": "HS256", "kid": "one"}, claims))
    return f"{message}.{text(hmac.digest(secret, message.encode(), hashlib.sha256))}"


def case_tokens(place):
    """Tokens of the server's own, and those that a provider has signed: the same by HTTP and by AUTH, and with the same rights."""
    first, second = os.urandom(32), os.urandom(32)
    with tempfile.NamedTemporaryFile("w", suffix=".json") as keys:
        def publish(secret):
            keys.seek(0)
            keys.truncate()
            json.dump({"keys": [{"kty": "oct", "kid": "one", "k": base64.urlsafe_b64encode(secret).rstrip(b"=").decode()}]}, keys)
            keys.flush()

        publish(first)
        extra = ["--set", "jwt-audience=corewheel", "--set", f"jwt-keys-file={keys.name}"]
        with Gateway(place, password="secret", extra=extra) as at, at.server.client() as client:
            def ask(token, key="app:1"):
                return at.ask("PUT", f"/v1/keys/{key}", b"x", headers={"Authorization": f"Bearer {token}"})

            def auth(*words):
                with resp.Client(at.server.port) as stranger:
                    answer = stranger.call("AUTH", *words)
                    return answer if isinstance(answer, resp.Error) else stranger.call("ACL", "WHOAMI")

            client.call("ACL", "SETUSER", "app", "on", "~app:*", "+set", "+acl|whoami")
            own = client.call("ACL", "ADDTOKEN", "app", "ci").decode()
            claims = {"sub": "app", "aud": "corewheel", "exp": int(time.time()) + 3600}
            foreign = signed(first, **claims)
            for token in (own, foreign):
                check(ask(token), 204)
                check(ask(token, "other"), 403, "noperm")
                assert auth(token) == auth("app", token) == b"app", token
                assert auth("default", token).startswith("WRONGPASS"), "it is not theirs"
            wrong = [signed(second, **claims), signed(first, **{**claims, "aud": "another"}), signed(first, **{**claims, "exp": 1}),
                     signed(first, **{**claims, "sub": "nobody"}), own[:-1] + ("A" if own[-1] != "A" else "B"), "x", "secret"]
            for token in wrong:
                check(ask(token), 401, "wrongpass")
                assert auth("app", token).startswith("WRONGPASS"), token
            # The provider has a new key: what the old one has signed counts for nothing as soon as the file is read again.
            publish(second)
            check(ask(foreign), 204)
            assert client.call("CONFIG", "SET", "jwt-keys-file", keys.name) == b"OK"
            check(ask(foreign), 401, "wrongpass")
            check(ask(signed(second, **claims)), 204)
            assert client.call("ACL", "DELTOKEN", "app", "ci") == 1
            check(ask(own), 401, "wrongpass")
            # Whoever guesses is not even listened to any more, and nobody else has to wait for that.
            client.call("CONFIG", "SET", "login-failures-max", "5")
            statuses = [at.ask("GET", "/v1/keys/a", user=f"app:{guess}").status for guess in range(8)]
            assert statuses == [401] * 5 + [429] * 3, statuses
            check(at.ask("GET", "/v1/keys/a", user="default:secret"), 404)
            log = at.server.log()
            assert not any(word in log for word in (own, foreign, "secret")), log


def case_tls(place):
    """TLS on the same ports, with the certificates that the cores have now; a client's says who it is."""
    with tempfile.TemporaryDirectory() as folder:
        certificates(folder, "first", "second", "alice")

        def files(name):
            return [("tls-cert-file", os.path.join(folder, f"{name}.crt")), ("tls-key-file", os.path.join(folder, f"{name}.key"))]

        flags = [f"--{name}={value}" for name, value in files("first")]
        with Gateway(place, extra=flags) as at, at.server.client() as client:
            check(at.ask("PUT", "/v1/keys/a", b"1"), 204)
            reply, shown = at.ask_sealed(folder, "/v1/keys/a")
            assert check(reply, 200).body == b"1" and shown == "first", shown
            client.call("CONFIG", "SET", *[word for pair in files("second") for word in pair])
            assert at.ask_sealed(folder, "/livez")[1] == "second"
            client.call("ACL", "SETUSER", "alice", "on", "~a:*", "+get")
            client.call("ACL", "SETUSER", "default", ">secret")
            client.call("CONFIG", "SET", "tls-ca-cert-file", os.path.join(folder, "ca.crt"), "tls-auth-clients-user", "CN")
            check(at.ask_sealed(folder, "/v1/keys/a:1", user="alice")[0], 404)
            check(at.ask_sealed(folder, "/v1/keys/b", user="alice")[0], 403, "noperm")
            check(at.ask_sealed(folder, "/v1/keys/a:1", user="first")[0], 401, "wrongpass")
            try:
                refused = at.ask_sealed(folder, "/livez")[0]
            except (OSError, http.client.HTTPException):
                refused = None
            assert refused is None, f"without a certificate nobody is served: {refused}"
            # Anything may come instead of a handshake.
            for length in (1, 100, 70000):
                with socket.create_connection(("127.0.0.1", at.http_port), timeout=20) as stranger:
                    stranger.sendall(b"\x16\x03\x01\x40\x00" + os.urandom(length))
            check(at.ask("GET", "/livez"), 200)
        server = Server(place.server, cores=place.cores, extra=[*flags, "--http-plain=off"])
        with server:
            at = Gateway.__new__(Gateway)
            at.server, at.http_port = server, server.port + 2000
            until("TLS is spoken", lambda: at.ask_sealed(folder, "/livez")[0].status == 200)
            try:
                refused = at.ask("GET", "/livez")
            except (OSError, http.client.HTTPException):
                refused = None
            assert refused is None, f"what is not sealed is not answered: {refused}"


def case_operators(place):
    """The server itself, in JSON."""
    with Gateway(place) as at, at.server.client() as client:
        client.call("SET", "a", 1)
        status = check(at.ask("GET", "/v1/status"), 200).json
        assert status["pid"] == at.server.pid and status["keys"] == 1 and status["cores"] and not status["is_loading"], status
        assert status["clients"]["connected"] > 0 and status["memory"]["max"] > 0 and status["version"], status
        [only] = check(at.ask("GET", "/v1/namespaces"), 200).json
        assert (only["namespace"], only["name"], only["keys"], only["expiring"]) == (0, "", 1, 0) and only["memory_bytes"] > 0, only
        made = check(at.ask("POST", "/v1/namespaces", {"name": "shop", "settings": {"max-keys": "1"}}), 201).json
        assert made["namespace"] == 1 and made["settings"]["max-keys"] == "1", made
        # Each core may have the last one.
        stored = [at.ask("PUT", f"/v1/keys/user:{number}?namespace={'shop' if number % 2 else 1}", b"x").status for number in range(20)]
        count = stored.count(204)
        assert 1 <= count <= os.cpu_count() and stored.count(507) == 20 - count, stored
        check(at.ask("PATCH", "/v1/namespaces/shop", {"max-keys": "9", "max-ops": "1"}), 204)
        assert check(at.ask("GET", "/v1/namespaces/shop"), 200).json["keys"] == count
        many = [at.ask("GET", "/v1/keys/user:1?namespace=shop").status for _ in range(10)]
        assert 429 in many, many
        check(at.ask("PATCH", "/v1/namespaces/shop", {"max-ops": "0"}), 204)
        erased = check(at.ask("POST", "/v1/erasures?namespace=shop", {"prefix": "user:"}), 200).json
        assert erased["keys"] == count and erased["is_complete"] and erased["kinds"]["string"] == count, erased
        check(at.ask("DELETE", "/v1/namespaces/shop"), 204)
        check(at.ask("GET", "/v1/namespaces/shop"), 404, "err")
        check(at.ask("PATCH", "/v1/config", {"maxmemory-policy": "allkeys-lfu", "timeout": "77"}), 204)
        assert check(at.ask("GET", "/v1/config?name=timeout"), 200).json == {"timeout": "77"}
        check(at.ask("PATCH", "/v1/config", {"timeout": "5", "nonsense": "1"}), 400, "err")
        assert client.call("CONFIG", "GET", "timeout") == [b"timeout", b"77"]
        check(at.ask("PUT", "/v1/users/app", {"rules": ["on", ">pw", "~app:*", "+get"]}), 204)
        check(at.ask("PATCH", "/v1/users/app", {"rules": ["+set"]}), 204)
        user = check(at.ask("GET", "/v1/users/app"), 200)
        assert user.json["is_on"] and user.json["passwords"] == 1 and "+set" in user.json["commands"] and user.json["keys"] == "~app:*", user
        check(at.ask("PUT", "/v1/users/app", {"rules": ["nonsense"]}), 400, "err")
        assert check(at.ask("GET", "/v1/users"), 200).json == ["app", "default"]
        check(at.ask("DELETE", "/v1/users/app"), 204)
        check(at.ask("GET", "/v1/users/app"), 404, "not_found")
        check(at.ask("DELETE", "/v1/users/app"), 404, "not_found")
        client.call("CLIENT", "SETNAME", "victim")
        [victim] = [each for each in check(at.ask("GET", "/v1/clients"), 200).json if each["name"] == "victim"]
        check(at.ask("DELETE", f"/v1/clients/{victim['id']}"), 204)
        check(at.ask("DELETE", f"/v1/clients/{victim['id']}"), 404, "not_found")
        check(at.ask("PATCH", "/v1/config", {"slowlog-log-slower-than": "0"}), 204)
        check(at.ask("PUT", "/v1/keys/slow", b"\xff"), 204)
        slow = check(at.ask("GET", "/v1/slowlog"), 200).json
        [slow] = [each for each in slow if each["words"][:2] == ["SET", "slow"]]
        assert slow["times"]["total_us"] >= slow["times"]["apply_us"] == slow["took_us"] and slow["address"].startswith("127.0.0.1:"), slow
        check(at.ask("PATCH", "/v1/config", {"hotkeys-sample": "1"}), 204)
        for _ in range(10):
            check(at.ask("GET", "/v1/keys/hot"), 404)
        check(at.ask("PUT", "/v1/keys/big", b"x" * 100_000), 204)
        assert check(at.ask("GET", "/v1/hotkeys?limit=1"), 200).json[0]["key"] == "hot"
        big = check(at.ask("GET", "/v1/bigkeys"), 200).json[0]
        assert big["key"] == "big" and big["type"] == "string" and big["bytes"] > 100_000, big
        check(at.ask("DELETE", "/v1/slowlog"), 204)
        check(at.ask("POST", "/v1/snapshots"), 409, "err")
    with tempfile.TemporaryDirectory(prefix="corewheel-judge-") as folder, Gateway(place, extra=["--dir", folder]) as at:
        check(at.ask("PUT", "/v1/keys/a", b"x"), 204)
        check(at.ask("POST", "/v1/snapshots"), 202)
        until("a snapshot is made", lambda: at.ask("GET", "/v1/snapshots").json["made"] == 1)


def case_manners(place):
    """What HTTP asks of every server."""
    with Gateway(place) as at:
        check(at.ask("GET", "/nothing"), 404, "no_such_route")
        wrong = check(at.ask("POST", "/v1/keys/a", b""), 405, "no_such_method")
        assert {"GET", "HEAD", "PUT", "DELETE"} <= set(wrong.headers["Allow"].replace(" ", "").split(",")), wrong.headers["Allow"]
        assert "PATCH" in check(at.ask("OPTIONS", "/v1/config"), 204).headers["Allow"]
        check(at.ask("PUT", "/v1/keys/a", headers={"Content-Length": str(65 << 20)}), 413, "too_large")
        api = check(at.ask("GET", "/openapi.json"), 200).json
        assert api["openapi"].startswith("3.1") and "/v1/keys/{key}" in api["paths"], api["openapi"]
        page = check(at.ask("GET", "/"), 200)
        assert b"/openapi.json" in page.body and b"https://" not in page.body, "the page needs nobody else"


class Collector(http.server.BaseHTTPRequestHandler):
    """Takes what a collector of OpenTelemetry takes, and keeps the spans."""

    spans = []

    def do_POST(self):
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        assert self.path == "/v1/traces" and self.headers["Content-Type"] == "application/json", self.path
        for resource in body["resourceSpans"]:
            for scope in resource["scopeSpans"]:
                Collector.spans += scope["spans"]
        self.send_response(200)
        self.end_headers()

    def log_message(self, *_):
        pass


def case_traces(place):
    """Traces reach a collector: those that somebody begins elsewhere, and a sample of all others."""
    collector = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Collector)
    threading.Thread(target=collector.serve_forever, daemon=True).start()
    extra = ["--otlp-endpoint", f"http://127.0.0.1:{collector.server_port}", "--set", "trace-sample=0", "--set", "hotkeys-sample=1"]
    with Gateway(place, extra=extra) as at, at.server.client() as client:
        trace, above = "0af7651916cd43dd8448eb211c80319c", "b7ad6b7169203331"
        for key in range(20):
            flags = "01" if key % 2 else "00"
            check(at.ask("PUT", f"/v1/keys/k{key}", b"x", {"traceparent": f"00-{trace}-{above}-{flags}"}), 204)
        check(at.ask("POST", "/v1/counters/k1", headers={"traceparent": f"00-{trace}-{above}-01"}), 400)
        until("every request that is traced has a span", lambda: len([span for span in Collector.spans if span.get("parentSpanId") == above]) == 11)
        requests = [span for span in Collector.spans if span["parentSpanId"] == above]
        assert {span["traceId"] for span in Collector.spans} == {trace}
        assert sorted(span["name"] for span in requests) == ["INCRBY"] + ["SET"] * 10
        for span in requests:
            parts = [each for each in Collector.spans if each["parentSpanId"] == span["spanId"]]
            assert "apply" in [each["name"] for each in parts], parts
            assert max(int(each["endTimeUnixNano"]) for each in parts) <= int(span["endTimeUnixNano"])
        [failed] = [span for span in requests if span["name"] == "INCRBY"]
        assert failed["status"]["code"] == 2 and {"key": "error.type", "value": {"stringValue": "ERR"}} in failed["attributes"], failed
        assert "x" not in json.dumps([span["attributes"] for span in requests]).replace("namespace", "").split('"')
        Collector.spans.clear()
        client.call("CONFIG", "SET", "trace-sample", "10")
        for _ in range(100):
            client.call("GET", "k1")
        until("one in ten is traced", lambda: len([span for span in Collector.spans if span["name"] == "GET"]) == 10)
    collector.shutdown()


def case_metrics(place):
    """What is counted, in either of the two formats."""
    with Gateway(place) as at:
        text = check(at.ask("GET", "/metrics"), 200)
        assert text.headers["Content-Type"].startswith("text/plain") and b"# TYPE corewheel_commands_total counter" in text.body
        open_metrics = check(at.ask("GET", "/metrics", headers={"Accept": "application/openmetrics-text;version=1.0.0,text/plain;q=0.5"}), 200)
        assert open_metrics.headers["Content-Type"].startswith("application/openmetrics-text")
        assert b"# TYPE corewheel_commands counter" in open_metrics.body and open_metrics.body.endswith(b"# EOF\n")


def case_accesses(place):
    """Who read and wrote keys under review is written down, whichever way they came, and nobody else."""
    with tempfile.TemporaryDirectory(prefix="corewheel-judge-") as folder:
        path = os.path.join(folder, "access.log")

        def entries():
            with open(path, encoding="utf-8") as file:
                return [entry for entry in map(json.loads, file) if entry["user"]]  # The server's own say when it started.

        with Gateway(place, extra=["--access-log", path, "--set", "access-log-prefixes=patient: staff:"]) as at, at.server.client() as client:
            client.call("SET", "patient:1", "ill")
            client.call("SET", "other", "x")
            client.call("MGET", "other", "patient:1", "staff:2")
            client.call("SELECT", 2)
            client.call("LPUSH", "staff:1", "x")
            client.call("INCR", "staff:1")
            client.call("EVAL", "return redis.call('GET', KEYS[1])", 1, "patient:3")
            check(at.ask("GET", "/v1/keys/patient:1"), 200)
            expected = [(0, ["SET", "patient:1"]), (0, ["MGET", "patient:1", "staff:2"]), (2, ["LPUSH", "staff:1"]), (2, ["INCR", "staff:1"]),
                        (2, ["EVAL", "patient:3"]), (0, ["GET", "patient:1"])]
            until("all of it is written", lambda: len(entries()) >= len(expected))
            assert [(each["db"], each["what"]) for each in entries()] == expected, entries()
            assert entries()[3]["result"].startswith("WRONGTYPE") and all(each["user"] == "default" for each in entries())
            client.call("CONFIG", "SET", "access-log-prefixes", "")
            client.call("GET", "patient:1")
            client.call("CONFIG", "SET", "access-log-prefixes", "last")
            client.call("GET", "last")
            until("the last is written", lambda: entries()[-1]["what"] == ["GET", "last"])
            assert len(entries()) == len(expected) + 1


def case_backups(place):
    """Backups into the store that the operator has named, one at a time, and nobody else's business."""
    with Gateway(place) as at:
        for method, path in (("GET", "/v1/backups"), ("POST", "/v1/backups"), ("POST", "/v1/backups/x/verify")):
            check(at.ask(method, path), 409, "no_store")
    with tempfile.TemporaryDirectory() as folder:
        store, audit = os.path.join(folder, "store"), os.path.join(folder, "audit.log")
        extra = ["--dir", os.path.join(folder, "data"), "--backup-to", store, "--audit-log", audit]
        with Gateway(place, extra=extra) as at, at.server.client() as client:
            client.call("ACL", "SETUSER", "reader", "on", ">pw", "role=read-write")
            client.call("SET", "a", os.urandom(30_000_000))
            check(at.ask("POST", "/v1/backups", user="reader:pw"), 403, "noperm")
            with concurrent.futures.ThreadPoolExecutor(4) as pool:
                replies = list(pool.map(lambda _: at.ask("POST", "/v1/backups", timeout=60), range(4)))
            made = [reply.json for reply in replies if reply.status == 201]
            refused = [check(reply, 409, "under_way") for reply in replies if reply.status != 201]
            assert made and refused and made[0]["is_full"] and made[0]["stored_bytes"] > 30_000_000, replies
            listed = check(at.ask("GET", "/v1/backups"), 200).json
            assert listed == {"is_under_way": False, "backups": made}, listed
            path = f"/v1/backups/{made[0]['id']}/verify"
            assert check(at.ask("POST", path, timeout=60), 200).json == {**made[0], "files_damaged": 0}
            check(at.ask("POST", "/v1/backups/--help/verify"), 404, "not_found")
            largest = max((os.path.join(root, name) for root, _, names in os.walk(store) for name in names), key=os.path.getsize)
            with open(largest, "r+b") as file:
                file.seek(1000)
                file.write(b"damage")
            assert check(at.ask("POST", path, timeout=60), 200).json["files_damaged"] == 1
            assert "verification of" in at.ask("GET", "/v1/backups").json["failure"]
            at.server.stop()
        with open(audit, encoding="utf-8") as file:
            told = [(line["user"], line["result"]) for line in map(json.loads, file) if line["what"] == ["backup", "create"]]
        assert told.count(("default", "ok")) == 4 and [result.split(" ")[0] for user, result in told if user == "reader"] == ["NOPERM"], told


def case_killed(place):
    """The gateway is killed: it comes back where it was, and the cores have served all along."""
    with Gateway(place) as at, at.server.client() as client:
        check(at.ask("PUT", "/v1/keys/a", b"1"), 204)
        counts = itertools.count(1)
        for _ in range(3):
            pid = at.pid()
            # A stopped gateway is neither replaced nor resumed, so these replies cannot have waited for one.
            suspend(pid)
            try:
                for number in range(100):
                    assert client.call("SET", f"k{number}", "v") == b"OK"
                assert at.pid() == pid
            finally:
                os.kill(pid, signal.SIGKILL)
            while at.pid() in (pid, None):
                assert client.call("INCR", "n") == next(counts)
            until("it is back", lambda: at.ask("GET", "/v1/keys/a").body == b"1")


def case_logging(place):
    """How much is logged, and how, holds for the gateway too as soon as it is set."""
    with Gateway(place) as at, at.server.client() as client:

        def told():
            with open(at.server.log_path, encoding="utf-8") as file:
                return [line for line in file if "gateway log settings updated" in line]

        assert client.call("CONFIG", "SET", "log-levels", "debug", "log-format", "json") == b"OK"
        until("the gateway logs in JSON", told)
        assert json.loads(told()[0])["level"] == "DEBUG", told()
        assert client.call("CONFIG", "SET", "log-format", "text") == b"OK"
        until("it logs in text", lambda: len(told()) == 2)
        assert told()[1].split()[1] == "DEBUG", told()


def case_drain(place):
    """Told to stop, a server says so for as long as it was asked to, and serves whoever comes meanwhile. A second signal ends that."""
    for patience, is_hurried in (("6", False), ("600", True)):
        with Gateway(place, extra=["--set", f"drain-delay-s={patience}"]) as at, at.server.client() as old:
            began = time.monotonic()
            at.server.process.send_signal(signal.SIGTERM)
            until("load balancers are told", lambda: at.ask("GET", "/readyz").status == 503)
            check(at.ask("GET", "/livez"), 200)
            check(at.ask("PUT", "/v1/keys/a", b"1"), 204)
            with at.server.client() as new:
                assert new.call("GET", "a") == old.call("GET", "a") == b"1"
            if is_hurried:
                at.server.process.send_signal(signal.SIGTERM)
            assert at.server.process.wait(20) == 0
            assert is_hurried or time.monotonic() - began >= int(patience)


def case_flood(place):
    """A flood of HTTP, and clients that stay silent or read nothing: whoever speaks RESP is served."""
    with Gateway(place) as at, at.server.client(timeout=10) as client:
        check(at.ask("PUT", "/v1/keys/large", b"x" * 200_000), 204)
        silent = []
        for index in range(300):
            each = socket.create_connection(("127.0.0.1", at.http_port), timeout=5)
            each.sendall(b"GET /v1/keys/large HTTP/1.1\r\nHost: x\r\n\r\n" if index % 10 == 0 else b"GET / HT")
            silent.append(each)
        stop, served = threading.Event(), [0]

        def flood():
            connection = http.client.HTTPConnection("127.0.0.1", at.http_port, timeout=20)
            while not stop.is_set():
                connection.request("GET", "/v1/keys/none")
                connection.getresponse().read()
                served[0] += 1

        threads = [threading.Thread(target=flood, daemon=True) for _ in range(32)]
        for thread in threads:
            thread.start()
        # The flood ends only after the last INCR, and makes progress between any two.
        for count in range(1, 101):
            before = served[0]
            until("the flood is served", lambda: served[0] > before)
            assert client.call("INCR", "n") == count
        assert all(thread.is_alive() for thread in threads), "a flooding client lost its connection"
        stop.set()
        for thread in threads:
            thread.join(20)
        for each in silent:
            each.close()
        print(f"  {served[0]} requests by HTTP")


def case_slow(place):
    """Strangers who say that much will come, and then send a byte now and then: nobody waits for them."""
    with Gateway(place, password="secret") as at:
        head = b"PUT /v1/keys/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\nx" % (60 << 20)
        slow = [socket.create_connection(("127.0.0.1", at.http_port), timeout=60) for _ in range(40)]
        for each in slow:
            each.sendall(head)
        check(at.ask("PUT", "/v1/keys/b", b"x" * (8 << 20), user="default:secret"), 204)
        assert len(select.select(slow, [], [], 0)[0]) < len(slow), "the request waited until all slow ones had timed out"
        answer = slow[0].recv(1000)
        assert b" 408 " in answer.split(b"\r\n")[0], f"they are told to go: {answer}"
        for each in slow:
            each.close()


def case_audit(place):
    """Who did what, from where, and what came of it: also of what other cores have a part in, of transactions, scripts and the gateway."""
    with tempfile.TemporaryDirectory() as folder:
        path = os.path.join(folder, "audit.log")
        with Gateway(place, password="secret", extra=["--audit-log", path]) as at:
            with at.server.client() as client, resp.Client(at.server.port) as stranger:
                client.call("ACL", "SETUSER", "app", "on", ">hidden", "~*", "+get", "+eval")
                client.call("ACL", "SETUSER", "app", "nonsense")
                client.call("CONFIG", "SET", "timeout", "7")
                for words in (["MULTI"], ["FLUSHALL"], ["EXEC"], ["EVAL", "redis.call('flushdb')", "0"]):
                    client.call(*words)
                stranger.call("AUTH", "app", "wrong")
                stranger.call("AUTH", "app", "hidden")
                stranger.call("FLUSHALL")
                stranger.call("EVAL", "return redis.pcall('flushall')", "0")
                check(at.ask("PATCH", "/v1/config", {"timeout": "8"}, user="default:secret"), 204)
                client.call("NAMESPACE", "ERASE", "0", "none:")
            at.server.stop()
        with open(path, encoding="utf-8") as file:
            lines = [json.loads(line) for line in file]
        assert not any("hidden" in json.dumps(line) or "secret" in json.dumps(line) for line in lines), lines
        told = [(line["user"], " ".join(line["what"]), line["result"].split(" ")[0]) for line in lines]
        for expected in [
            ("", "server start", "ok"), ("default", "login default", "ok"), ("default", "ACL SETUSER app on (redacted) ~* +get +eval", "ok"),
            ("default", "ACL SETUSER app (redacted)", "ERR"), ("default", "CONFIG SET timeout 7", "ok"), ("default", "FLUSHALL", "queued"),
            ("default", "EXEC flushall", "ok"), ("default", "script flushdb", "ok"), ("default", "login app", "wrong"), ("app", "login app", "ok"),
            ("app", "FLUSHALL", "NOPERM"), ("app", "script flushall", "ERR"), ("default", "CONFIG SET timeout 8", "ok"),
            ("default", "NAMESPACE ERASE 0 none:", "ok"), ("", "server end", "ok"),
        ]:
            found = [line for line in told if line[0] == expected[0] and line[1].startswith(expected[1]) and line[2] == expected[2]]
            assert found, f"{expected} is not among\n" + "\n".join(map(str, told))
        assert all(line["from"].startswith("127.0.0.1:") for line in lines if line["user"]), lines


def credentials(word):
    """What a call says of who makes it."""
    return [("authorization", "Basic " + base64.b64encode(word.encode()).decode())]


def stubs(place, folder):
    """The client that `grpcio-tools` makes from the same file as the server's."""
    from grpc_tools import protoc

    proto = os.path.join(ROOT, "gateway", "proto")
    assert protoc.main(["", f"-I{proto}", f"--python_out={folder}", f"--grpc_python_out={folder}", "kvstore.proto"]) == 0
    sys.path.insert(0, folder)
    return importlib.import_module("kvstore_pb2"), importlib.import_module("kvstore_pb2_grpc")


def case_grpc(place):
    """`kvstore.v1.KVStore`: names, numbers, rules and codes."""
    import grpc

    with tempfile.TemporaryDirectory() as folder, Gateway(place) as at, at.server.client() as client:
        pb, services = stubs(place, folder)
        with grpc.insecure_channel(f"127.0.0.1:{at.grpc_port}") as channel:
            store = services.KVStoreStub(channel)

            def fails(code, call, *arguments, **more):
                try:
                    answer = call(*arguments, timeout=more.pop("timeout", 10), **more)
                except grpc.RpcError as error:
                    assert error.code() == code, f"{error.code()} {error.details()} instead of {code}"
                    return error.details()
                raise AssertionError(f"{answer} instead of {code}")

            def pairs(**asked):
                answer = store.List(pb.ListRequest(**asked), timeout=10)
                return {pair.key: pair.value for pair in answer.pairs}, answer.next_page_token

            assert store.Set(pb.SetRequest(key="a", value="für", ttl_seconds=50), timeout=10).success
            assert store.Get(pb.GetRequest(key="a"), timeout=10) == pb.GetResponse(value="für", found=True)
            assert 40 < client.call("TTL", "a") <= 50
            for ttl in ({}, {"ttl_seconds": 0}, {"ttl_seconds": -5}):
                client.call("EXPIRE", "a", 50)
                assert store.Set(pb.SetRequest(key="a", value="1", **ttl), timeout=10).success and client.call("TTL", "a") == -1, ttl
            assert store.Get(pb.GetRequest(key="none"), timeout=10) == pb.GetResponse(found=False)
            assert store.Delete(pb.DeleteRequest(key="a"), timeout=10) == pb.DeleteResponse(success=True, existed=True)
            assert store.Delete(pb.DeleteRequest(key="a"), timeout=10) == pb.DeleteResponse(success=True, existed=False)
            invalid = grpc.StatusCode.INVALID_ARGUMENT
            for call, request in ((store.Get, pb.GetRequest()), (store.Set, pb.SetRequest(value="x")), (store.Delete, pb.DeleteRequest())):
                assert fails(invalid, call, request) == "key cannot be empty"
            fails(invalid, store.List, pb.ListRequest(limit=-1))
            fails(invalid, store.List, pb.ListRequest(page_token="x"))

            items = {f"k:{index}": str(index) for index in range(2500)}
            assert store.SetMany(pb.SetManyRequest(items=[pb.SetRequest(key=key, value=value) for key, value in items.items()]), timeout=20).success
            client.call("RPUSH", "list", "x")
            client.call("SET", "other", b"\xff")
            assert pairs() == (items, "") and pairs(limit=0, prefix="k:") == (items, "")
            assert len(pairs(limit=10)[0]) == 10
            found, token, count = {}, "", 0
            while True:
                some, token = pairs(limit=400, prefix="k:", page_token=token)
                found, count = found | some, count + len(some)
                if not token:
                    break
            assert found == items and count == len(items)
            many = store.GetMany(pb.GetManyRequest(keys=["k:1", "none", "k:2"]), timeout=10).values
            assert [(each.found, each.value) for each in many] == [(True, "1"), (False, ""), (True, "2")], many

            def swap(**asked):
                answer = store.CompareAndSwap(pb.CompareAndSwapRequest(key="s", **asked), timeout=10)
                return answer.success, answer.current if answer.HasField("current") else None

            assert swap(expected="x", value="1") == (False, None)
            assert swap(value="1") == (True, None) and swap(value="2") == (False, "1")
            assert swap(expected="1", value="2") == (True, None) and swap(expected="1", value="3") == (False, "2")
            assert client.call("GET", "s") == b"2"
            fails(grpc.StatusCode.FAILED_PRECONDITION, store.Get, pb.GetRequest(key="list"))
            fails(grpc.StatusCode.FAILED_PRECONDITION, store.Get, pb.GetRequest(key="other"))

            store.Set(pb.SetRequest(key="n", value="3"), timeout=10, metadata=[("namespace", "3")])
            client.call("SELECT", 3)
            assert client.call("GET", "n") == b"3"
            # The pause lasts until UNPAUSE, so only its deadline can end the call.
            assert client.call("CLIENT", "PAUSE", 3_600_000, "ALL") == b"OK"
            fails(grpc.StatusCode.DEADLINE_EXCEEDED, store.Get, pb.GetRequest(key="s"), timeout=0.3)
            assert client.call("CLIENT", "UNPAUSE") == b"OK"
            assert store.Get(pb.GetRequest(key="s"), timeout=10).value == "2"

            client.call("ACL", "SETUSER", "app", "on", ">pw", "~app:*", "+get")

            assert not store.Get(pb.GetRequest(key="app:1"), timeout=10, metadata=credentials("app:pw")).found
            fails(grpc.StatusCode.PERMISSION_DENIED, store.Get, pb.GetRequest(key="other"), metadata=credentials("app:pw"))
            fails(grpc.StatusCode.UNAUTHENTICATED, store.Get, pb.GetRequest(key="a"), metadata=credentials("app:no"))

            # Health and reflection, by the bytes that they are on the wire.
            health = channel.unary_unary("/grpc.health.v1.Health/Check")
            assert health(b"", timeout=10) == b"\x08\x01" and health(b"\x0a\x12kvstore.v1.KVStore", timeout=10) == b"\x08\x01"
            fails(grpc.StatusCode.NOT_FOUND, health, b"\x0a\x01x")
            for version in ("v1", "v1alpha"):
                services_of = channel.stream_stream(f"/grpc.reflection.{version}.ServerReflection/ServerReflectionInfo")
                told = b"".join(services_of(iter([b"\x3a\x00"]), timeout=10))
                assert b"kvstore.v1.KVStore" in told and b"grpc.health.v1.Health" in told, told


CASES = [case_keys, case_conditions, case_pages, case_batch, case_access, case_roles, case_methods, case_tokens, case_tls, case_operators,
         case_manners, case_traces, case_metrics, case_accesses, case_backups, case_killed, case_logging, case_drain, case_flood, case_slow, case_audit, case_grpc]


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--server", default="target/release/corewheel server")
    parser.add_argument("--cores")
    parser.add_argument("cases", nargs="*", help="only these")
    options = parser.parse_args()
    return run_cases("gateway", CASES, options.cases, options)


if __name__ == "__main__":
    sys.exit(main())

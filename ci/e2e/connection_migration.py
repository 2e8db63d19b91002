"""A connection moves to the core whose keys it uses, and nothing else about it changes."""

import contextlib
import functools
import itertools
import ssl
import subprocess
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from judge import resp
from judge.commands import call, connect
from judge.polling import wait_strictly
from judge.program import resp_server
from judge.server import Server, free_port
from judge.suite import run_functions, temporary_directory, with_fixture

# More than the samples that a move needs, and than the pause between two series of them.
REQUESTS = 400


def counter(admin: resp.Client, name: str) -> int:
    return int(resp.info(admin, "everything")[name])


def is_forwarded(admin: resp.Client, client: resp.Client, key: str) -> bool:
    before = counter(admin, "hops")
    client.call("EXISTS", key)
    return counter(admin, "hops") > before


def remote_key(admin: resp.Client, client: resp.Client) -> str:
    return next(key for key in map("key:{}".format, itertools.count()) if is_forwarded(admin, client, key))


def repeat_until_local(admin: resp.Client, client: resp.Client, key: str, request: Callable[[], object]) -> None:
    def has_moved() -> bool:
        for _ in range(REQUESTS):
            request()
        return not is_forwarded(admin, client, key)

    wait_strictly("the connection to move", has_moved)


def move(admin: resp.Client, client: resp.Client) -> str:
    """Moves the client to another core, and returns a key of that core."""
    key = remote_key(admin, client)
    repeat_until_local(admin, client, key, lambda: client.call("EXISTS", key))
    return key


def is_closed(client: resp.Client) -> bool:
    try:
        client.call("PING")
    except (resp.Closed, OSError):
        return True
    return False


@contextlib.contextmanager
def served(*flags: str | Path) -> Iterator[tuple[Server, resp.Client]]:
    with resp_server(*flags, cores=4) as server, connect(server) as admin:
        yield server, admin


def session_survives_on_both_backends(_: Path) -> None:
    def session(client: resp.Client) -> dict[str, str]:
        fields = dict(pair.split("=", 1) for pair in call(client, "CLIENT INFO").decode().split())
        return {name: fields[name] for name in ("id", "addr", "name", "flags", "db", "user", "lib-name")}

    for backend in ("auto", "epoll"):
        with served("--io", backend) as (server, admin), connect(server) as client:
            call(admin, "ACL SETUSER app on >secret ~key:* +@all")
            for line in ("AUTH app secret", "SELECT 3", "CLIENT SETNAME worker", "CLIENT SETINFO LIB-NAME test", "CLIENT NO-TOUCH ON"):
                call(client, line)
            before = session(client)
            for moves in (1, 2):
                move(admin, client)
                assert counter(admin, "migrated_connections") == moves
                assert session(client) == before
                assert counter(admin, "connected_clients") == 2
            assert client.call("GET", "other").startswith("NOPERM")
            call(admin, "ACL DELUSER app")
            assert is_closed(client)


def tls_session_survives(root: Path) -> None:
    key, cert, port = root / "key", root / "cert", free_port()
    request = "req -x509 -days 400 -subj /CN=test -addext subjectAltName=IP:127.0.0.1 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    subprocess.run(["openssl", *request.split(), "-keyout", key, "-out", cert], check=True, capture_output=True)
    with served("--tls-port", str(port), "--tls-cert-file", cert, "--tls-key-file", key) as (_, admin), resp.Client(port) as client:
        client.file.close()
        client.socket = ssl.create_default_context(cafile=cert).wrap_socket(client.socket, server_hostname="127.0.0.1")
        client.file = client.socket.makefile("rb")
        local_key = move(admin, client)
        value = b"x" * 100_000
        client.call("SET", local_key, value)
        assert client.call("GET", local_key) == value


def queue_workers_scripts_and_transactions_move(_: Path) -> None:
    def push_and_pop(client: resp.Client, key: str) -> None:
        assert client.call("RPUSH", key, "job") == 1
        assert client.call("BLPOP", key, 0) == [key.encode(), b"job"]

    def run_script(client: resp.Client, key: str) -> None:
        assert client.call("EVAL", "return redis.call('EXISTS', KEYS[1])", 1, key) == 0

    def run_transaction(client: resp.Client, key: str) -> None:
        replies = client.pipeline_raw([["PING"], ["MULTI"], ["EXISTS", key], ["EXEC"]])
        assert replies[-1] == b"*1\r\n:0\r\n"

    with served() as (server, admin):
        for request in (push_and_pop, run_script, run_transaction):
            with connect(server) as client:
                key = remote_key(admin, client)
                repeat_until_local(admin, client, key, functools.partial(request, client, key))


def a_moved_client_is_found_by_its_id(_: Path) -> None:
    with served() as (server, admin), connect(server) as client, connect(server) as reader:
        client_id = call(client, "CLIENT ID")
        key = move(admin, client)
        client.send(resp.encode(["BLPOP", key, 0]))
        wait_strictly("the client to block", lambda: counter(admin, "blocked_clients") == 1)
        assert admin.call("CLIENT", "UNBLOCK", client_id) == 1
        assert client.value() is None

        call(reader, f"CLIENT TRACKING ON REDIRECT {client_id}")
        call(client, "SUBSCRIBE __redis__:invalidate")
        call(reader, "GET cached")
        call(admin, "SET cached 1")
        assert client.value() == [b"message", b"__redis__:invalidate", [b"cached"]]

        assert admin.call("CLIENT", "KILL", "ID", client_id) == 1
        assert admin.call("CLIENT", "UNBLOCK", client_id) == 0


def connections_with_state_on_their_core_stay(_: Path) -> None:
    with served() as (server, admin), contextlib.ExitStack() as stack:
        watcher, tracker, target, tenant, plain = (stack.enter_context(connect(server)) for _ in range(5))
        call(admin, "NAMESPACE CREATE limited MAX-CLIENTS 5")
        call(watcher, "WATCH watched")
        call(tracker, f"CLIENT TRACKING ON REDIRECT {call(target, 'CLIENT ID')}")
        call(tenant, "SELECT limited")
        keys = {client: remote_key(admin, client) for client in (watcher, tracker, target, tenant, plain)}
        # The others connected first and send as many requests, so they have had every chance to move.
        repeat_until_local(admin, plain, keys[plain], lambda: [client.call("EXISTS", key) for client, key in keys.items()])
        assert counter(admin, "migrated_connections") == 1

        call(admin, "SET watched 1")
        call(watcher, "MULTI")
        assert call(watcher, "EXEC") is None
        repeat_until_local(admin, watcher, keys[watcher], lambda: watcher.call("EXISTS", keys[watcher]))


def no_request_or_client_is_lost_while_many_move(_: Path) -> None:
    workers, moves_min = 6, 30
    stop = threading.Event()

    def count(client: resp.Client, name: int) -> None:
        """Uses one key after another, alone and in pipelines."""
        for round_number in itertools.count():
            key, depth = f"counter:{name}:{round_number}", 1 + round_number % 3
            for done in range(0, REQUESTS * depth, depth):
                client.send(resp.encode(["INCR", key]) * depth)
                assert [client.value() for _ in range(depth)] == list(range(done + 1, done + depth + 1))
                if stop.is_set():
                    return

    with served() as (server, admin), contextlib.ExitStack() as stack, ThreadPoolExecutor(workers) as pool:
        clients = [stack.enter_context(connect(server)) for _ in range(workers)]
        expected = sorted(f"id={call(client, 'CLIENT ID')}" for client in (admin, *clients))
        results = [pool.submit(count, client, name) for name, client in enumerate(clients)]

        def have_moved() -> bool:
            assert sorted(line.split()[0] for line in call(admin, "CLIENT LIST").decode().splitlines()) == expected
            return counter(admin, "migrated_connections") >= moves_min or any(result.done() for result in results)

        try:
            wait_strictly("many moves", have_moved, timeout_s=180)
        finally:
            stop.set()
        for result in results:
            result.result()


if __name__ == "__main__":
    cases = [
        session_survives_on_both_backends,
        tls_session_survives,
        queue_workers_scripts_and_transactions_move,
        a_moved_client_is_found_by_its_id,
        connections_with_state_on_their_core_stay,
        no_request_or_client_is_lost_while_many_move,
    ]
    run_functions(with_fixture(temporary_directory, cases))

"""Real Sentinels of Valkey and Redis fail over a Corewheel primary. They need a quiet machine, or they depose it by themselves."""

import contextlib
from collections.abc import Iterator
from pathlib import Path

from e2e.migration import PEERS, run, settle
from e2e.pairs import assert_counted, count_up, follow, info, ours, wait_linked
from judge import resp
from judge.polling import wait_for
from judge.ports import reserve_ports
from judge.process import process
from judge.server import Server
from judge.suite import run_functions, temporary_directory


@contextlib.contextmanager
def sentinels(program: str, root: Path, primary: Server) -> Iterator[list[int]]:
    ports = [reserve_ports() for _ in range(3)]
    with contextlib.ExitStack() as stack:
        for port in ports:
            settings = [f"monitor main 127.0.0.1 {primary.port} 2", "down-after-milliseconds main 2000", "failover-timeout main 10000"]
            lines = [f"port {port}", "bind 127.0.0.1", *(f"sentinel {line}" for line in settings)]
            (root / f"{port}.conf").write_text("\n".join(lines) + "\n")
            stack.enter_context(process([program, str(root / f"{port}.conf"), "--sentinel"]))
        wait_for("discovery", lambda: all(len(ask(port, kind)) == 2 for port in ports for kind in ("SENTINELS", "REPLICAS")))
        yield ports


def ask(port: int, subcommand: str, *arguments: str) -> list[bytes]:
    with resp.Client(port) as client:
        return client.call("SENTINEL", subcommand, "main", *arguments)


def wait_switched(ports: list[int], old: Server, servers: list[Server]) -> Server:
    def agreed() -> Server | None:
        # The leading Sentinel changes this reply only when its failover has ended.
        replies = [ask(port, "MASTER") for port in ports]
        named = {int(reply[reply.index(b"port") + 1]) for reply in replies}
        return next((server for server in servers if named == {server.port} and server is not old), None)

    new = wait_for("a new primary", agreed, 120)
    for server in servers:
        if server is not new and server.alive():
            wait_linked(server, new)
    return new


def sentinels_fail_over() -> None:
    for name in ("valkey-9.1", "redis-8.8"):
        with temporary_directory() as root, ours() as primary, ours(cores=1) as second, ours(cores=2) as third:
            servers = [primary, second, third]
            run(primary, "FT.CREATE books SCHEMA title TEXT; HSET book title quick")
            for replica in (second, third):
                follow(replica, primary)
            with sentinels(PEERS[name], root, primary) as ports:
                count_up(primary, 5)
                if name == "valkey-9.1":
                    assert ask(ports[0], "FAILOVER", "COORDINATED") == b"OK"
                    primary = wait_switched(ports, primary, servers)
                    assert info(primary)["sync_full"] == "0"
                count_up(primary, 5)
                assert run(primary, "SET last 1; WAIT 2 60000") == 2
                full_syncs = {server: info(server)["sync_full"] for server in servers}
                primary.kill()
                primary = wait_switched(ports, primary, servers)
                count_up(primary, 5)
                [replica] = [server for server in servers if server.alive() and server is not primary]
                settle(primary, replica)
                assert info(primary)["sync_full"] == full_syncs[primary]
                for server in (primary, replica):
                    assert_counted(server, 15)
                    assert run(server, "FT.SEARCH books quick NOCONTENT") == [1, b"book"]


if __name__ == "__main__":
    run_functions([sentinels_fail_over])

"""Settings and requests that Redis users rely on have their effect, or do no harm."""

import math
import subprocess
from pathlib import Path

from e2e.migration import run
from e2e.pairs import info
from judge.polling import wait_strictly
from judge.program import resp_server
from judge.server import Server
from judge.suite import run_functions, temporary_directory

KEEPALIVE_TIMER = 2
TICKS_PER_S = 100


def seconds_to_probe(server: Server) -> float:
    """When the kernel will probe a new connection, or infinity if it will not."""
    with server.client() as client:
        client.call("PING")
        ends = [f"0100007F:{port:04X}" for port in (server.port, client.socket.getsockname()[1])]

        def idle_timer() -> list[int] | None:
            rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()]
            timers = [[int(part, 16) for part in row[5].split(":")] for row in rows if row[1:3] == ends]
            # Until the reply is acknowledged, the retransmission timer shows instead.
            return next((timer for timer in timers if timer[0] in (0, KEEPALIVE_TIMER)), None)

        kind, ticks = wait_strictly("an idle socket", idle_timer)
    return ticks / TICKS_PER_S if kind == KEEPALIVE_TIMER else math.inf


def keepalive_follows_its_setting() -> None:
    with resp_server("--set", "tcp-keepalive=3000") as server:
        assert 2000 < seconds_to_probe(server) <= 3000
        run(server, "CONFIG SET tcp-keepalive 200")
        assert seconds_to_probe(server) <= 200
        run(server, "CONFIG SET tcp-keepalive 0")
        assert seconds_to_probe(server) == math.inf
        run(server, "CONFIG SET tcp-keepalive 2000000")
        assert 30_000 < seconds_to_probe(server) < 33_000


def the_zone_is_reported() -> None:
    with resp_server() as server, server.client() as client:
        assert b"availability_zone" not in client.call("HELLO", 3)
        assert client.call("CONFIG", "SET", "availability-zone", "a\r\nrole:slave").startswith("ERR")
        assert client.call("CONFIG", "SET", "availability-zone", "eu-west-1a") == b"OK"
        assert client.call("HELLO", 3)[b"availability_zone"] == b"eu-west-1a"
        assert info(server)["availability_zone"] == "eu-west-1a"


def a_script_sent_for_debugging_does_not_run() -> None:
    with resp_server() as server, temporary_directory() as root:
        (root / "script.lua").write_text("return redis.call('SET', KEYS[1], 1)")
        command = ["redis-cli", "-p", str(server.port), "--eval", str(root / "script.lua"), "key"]
        subprocess.run([command[0], "--ldb", *command[1:]], input=b"", capture_output=True, timeout=30, check=False)
        assert run(server, "EXISTS key") == 0
        subprocess.run(command, capture_output=True, timeout=30, check=True)
        assert run(server, "EXISTS key") == 1


if __name__ == "__main__":
    run_functions([keepalive_follows_its_setting, the_zone_is_reported, a_script_sent_for_debugging_does_not_run])

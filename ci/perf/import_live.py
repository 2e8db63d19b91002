"""Compares a live `corewheel import` with a Valkey replica's full sync from the same Valkey primary.

    PYTHONPATH=ci python3 ci/perf/import_live.py --program target/dist/corewheel --valkey valkey-server 1000000 4000000

A full sync verifies nothing, so the import runs with `--no-verify`. Each figure is the median of three runs.
"""

import argparse
import contextlib
import statistics
import subprocess
import time

from judge.polling import wait_strictly
from judge.redis_cluster import ask
from judge.server import Server, status_bytes

RUNS = 3
TIMEOUT_S = 600
MIB = 1 << 20
KEYS_PER_SCRIPT = 10_000
# Ten fields, whose values together have ARGV[3] bytes.
WRITE_HASHES = """
for number = ARGV[1], ARGV[2] do
  for field = 1, 10 do
    redis.call('HSET', 'key:' .. number, 'field' .. field, string.sub(string.rep(redis.sha1hex(number + field), 9), 1, ARGV[3] / 10))
  end
end
"""


def populate(source: Server, kind: str, count: int, value_bytes: int) -> None:
    if kind == "string":
        ask(source, "DEBUG", "POPULATE", count, "key", value_bytes)
        return
    for first in range(0, count, KEYS_PER_SCRIPT):
        ask(source, "EVAL", WRITE_HASHES, 0, first, min(first + KEYS_PER_SCRIPT, count) - 1, value_bytes)


def full_sync_seconds(valkey: str, source: Server) -> float:
    with Server(valkey) as replica:
        started = time.monotonic()
        ask(replica, "REPLICAOF", "127.0.0.1", source.port)
        wait_strictly("the full sync", lambda: b"master_link_status:up" in ask(replica, "INFO", "replication"), TIMEOUT_S)
        return time.monotonic() - started


def import_cost(program: str, source: Server, count: int) -> tuple[float, int]:
    """The seconds, and the importer's peak memory."""
    with Server([program, "server"]) as target:
        command = [program, "import", f"redis://127.0.0.1:{source.port}", "--to", f"127.0.0.1:{target.port}", "--no-verify", "--quiet"]
        peak, started = 0, time.monotonic()
        with subprocess.Popen(command, stdout=subprocess.DEVNULL) as tool:
            while tool.poll() is None:
                with contextlib.suppress(KeyError):  # An exited process has no VmHWM.
                    peak = status_bytes(tool.pid, "VmHWM")
                time.sleep(0.01)
        seconds = time.monotonic() - started
        if tool.returncode != 0 or ask(target, "DBSIZE") != count:
            raise SystemExit(f"exit code {tool.returncode}, {ask(target, 'DBSIZE')} of {count} keys")
        return seconds, peak


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--program", default="target/dist/corewheel")
    parser.add_argument("--valkey", default="valkey-server")
    parser.add_argument("--type", choices=["string", "hash"], default="string")
    parser.add_argument("--value-bytes", type=int, default=100)
    parser.add_argument("counts", nargs="+", type=int)
    options = parser.parse_args()
    print("| Keys | Full sync (s) | Import (s) | Ratio | Importer peak MiB |\n" + "| --- " * 5 + "|")
    for count in options.counts:
        with Server(options.valkey, extra=["--repl-diskless-sync-delay", "0"]) as source:
            populate(source, options.type, count, options.value_bytes)
            runs = [(full_sync_seconds(options.valkey, source), *import_cost(options.program, source, count)) for _ in range(RUNS)]
        synced, imported, peak = map(statistics.median, zip(*runs, strict=True))
        print(f"| {count:,} | {synced:.2f} | {imported:.2f} | {imported / synced:.2f} | {peak / MIB:.0f} |", flush=True)


if __name__ == "__main__":
    main()

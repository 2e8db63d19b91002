#!/usr/bin/env python3
"""Counts the user-space instructions of every data command with callgrind, for Corewheel and Valkey, and lists those that cost us more.

    PYTHONPATH=ci python3 ci/perf/command_instructions.py BINARY VALKEY
    PYTHONPATH=ci python3 ci/perf/command_instructions.py BINARY VALKEY --only '^PF' --profiles FOLDER

Each row runs on small and large values, of text and of integers. A count is the mean of one pipeline of eight requests, with parsing and
replies, and without periodic work. The exit status is 1 if a row costs more than in Valkey, or if a data command has no row.
"""

import argparse
import contextlib
import os
import re
import subprocess
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from judge import resp
from judge.polling import NO_TIMEOUT, wait_for
from judge.ports import reserve_ports
from judge.process import process

ROWS = [line for line in Path(__file__).with_suffix(".txt").read_text().splitlines() if line and not line.startswith("#")]
DATA_CATEGORIES = ["string", "bitmap", "hyperloglog", "hash", "list", "set", "sortedset", "geo", "stream", "keyspace"]
UNMEASURED = {
    "flushall": "it would delete the fixtures",
    "flushdb": "only the first request of a pipeline would find keys",
    "migrate": "it needs a second server",
    "object|freq": "it needs an LFU policy, and otherwise does the work of OBJECT IDLETIME",
    "object|help": "it prints a fixed text",
    "pfdebug": "it is a debugging aid, and marks the ends of a measurement",
    "pfselftest": "it is a debugging aid",
    "restore-asking": "it has the handler of RESTORE",
    "xgroup|help": "it prints a fixed text",
    "xinfo|help": "it prints a fixed text",
}
DEPTH = 8
# Timers and wakeups only ever add to a count, so a row that loses by less than this factor is measured again.
NOISE_MAX = 1.3
FIXTURE_DB = 1
# The destination of MOVE.
SCRATCH_DB = 2
# Callgrind writes and resets its counts whenever this command's handler starts.
MARKER = ["PFDEBUG", "ENCODING", "missing"]
# Callgrind counts `rep movsb` and `rep stosb` once per byte, so glibc must copy and fill with vector loops instead.
VECTOR_COPIES = "glibc.cpu.x86_rep_movsb_threshold=0x40000000:glibc.cpu.x86_rep_stosb_threshold=0x40000000"
Request = list[str]


@dataclass(frozen=True)
class Shape:
    """The size and the element type of the fixtures."""

    is_large: bool
    is_text: bool

    def __str__(self) -> str:
        return f"{'large' if self.is_large else 'small'} {'text' if self.is_text else 'integers'}"

    @property
    def size(self) -> int:
        """A large collection is beyond the packed encodings of both servers."""
        return 1000 if self.is_large else 20

    def element(self, rank: int) -> str:
        return f"member:{rank:06}" if self.is_text else str(100_000 + 7 * rank)

    def score(self, rank: int) -> str:
        return str(rank * 1.37 + 0.1) if self.is_text else str(rank * 10)

    def value(self) -> str:
        if self.is_text:
            return "abcdefghijklmnop" * (1024 if self.is_large else 1)
        return "123456789012345678" if self.is_large else "1234"

    def fixtures(self) -> dict[str, list[Request]]:
        """The requests that build each fixture, by key. A fixture whose name ends in 2 shares half of its elements with its namesake."""
        ranks = range(self.size)
        elements = [self.element(rank) for rank in ranks]
        pairs = [word for element in elements for word in (element, element)]
        entries = [[f"{rank + 1}-0", "field", element] for rank, element in enumerate(elements)]
        places = [word for rank in ranks for word in (str(13 + rank * 0.618 % 1), str(38 + rank / self.size), elements[rank])]
        bitmap_bytes = 1 << 16 if self.is_large else 16
        sketch_size = 10_000 if self.is_large else 200
        fixtures = {
            "string": [["SET", "string", self.value()]],
            "volatile": [["SET", "volatile", self.value(), "EX", "100000"]],
            "counter": [["SET", "counter", Shape(self.is_large, is_text=False).value()]],
            "prose": [["SET", "prose", "the quick brown fox " * (10 if self.is_large else 1)]],
            "bitmap": [["SET", "bitmap", "ab" * (bitmap_bytes // 2)]],
            "zeros": [["SETBIT", "zeros", str(bitmap_bytes * 8 - 1), "1"]],
            "hash": [["HSET", "hash", *pairs]],
            "expiring": [["HSET", "expiring", *pairs], ["HEXPIRE", "expiring", "100000", "FIELDS", str(self.size), *elements]],
            "list": [["RPUSH", "list", *elements]],
            "lex": [["ZADD", "lex", *(word for element in elements for word in ("0", element))]],
            "geo": [["GEOADD", "geo", *places]],
            "stream": [*(["XADD", "stream", *entry] for entry in entries), ["XGROUP", "CREATE", "stream", "readers", "0"]],
            "pending": [
                *(["XADD", "pending", *entry] for entry in entries),
                ["XGROUP", "CREATE", "pending", "readers", "0"],
                ["XREADGROUP", "GROUP", "readers", "alice", "STREAMS", "pending", ">"],
            ],
        }
        for suffix, first in (("", 0), ("2", self.size // 2)):
            members = range(first, first + self.size)
            scored = [word for rank in members for word in (self.score(rank), self.element(rank))]
            fixtures[f"set{suffix}"] = [["SADD", f"set{suffix}", *map(self.element, members)]]
            fixtures[f"zset{suffix}"] = [["ZADD", f"zset{suffix}", *scored]]
        for key, first in (("sketch", 0), ("sketch2", sketch_size // 2)):
            fixtures[key] = [["PFADD", key, *map(self.element, range(first, first + sketch_size))]]
        return fixtures

    def request(self, row: str, number: int) -> Request:
        """Fills in a row's placeholders. Each request of a pipeline gets another element, and together they span the collection."""
        rank = number * self.size // (DEPTH + 1)
        middle = self.size // 2
        return row.format(
            n=number, rank=rank, id=f"{rank + 1}-0", member=self.element(rank), score=self.score(rank),
            middle=middle, middle_member=self.element(middle), middle_score=self.score(middle),
            new=self.element(2 * self.size + number), value=self.value(),
        ).split()


class Counted:
    """One connection to a server under callgrind."""

    def __init__(self, server: subprocess.Popen[bytes], port: int, folder: str) -> None:
        self.folder = folder
        self.dumps = 0
        self.profile = ""

        def connect() -> resp.Client:
            assert server.poll() is None, f"the server exited with status {server.returncode}"
            return resp.Client(port, timeout=300)

        self.client = wait_for("the server", connect, NO_TIMEOUT, interval_s=0.2, ignoring=(ConnectionRefusedError,))
        wait_for("the data to load", lambda: resp.info(self.client)["loading"] == "0", NO_TIMEOUT, interval_s=0.2, ignoring=())
        self.marker_cost = min(self.mark() for _ in range(5))

    def mark(self) -> int:
        """Returns the instructions since the previous mark."""
        self.client.call(*MARKER)
        self.dumps += 1
        dump = Path(self.folder, f"counts.{self.dumps}")
        self.profile = dump.read_text()
        dump.unlink()
        return int(re.findall(r"^totals: (\d+)", self.profile, re.MULTILINE)[0])

    def run(self, requests: list[Request]) -> None:
        for request, reply in zip(requests, self.client.pipeline_raw(requests), strict=True):
            if reply.startswith(b"-"):
                raise SystemExit(f"{' '.join(request)[:80]}: {reply.decode().strip()}")

    def in_fixture_db(self, requests: list[Request]) -> None:
        self.run([["SELECT", str(FIXTURE_DB)], *requests, ["SELECT", "0"]])

    def has_freed_all(self) -> bool:
        return resp.info(self.client, "memory")["lazyfree_pending_objects"] == "0"

    def data_commands(self) -> set[str]:
        return {name.decode() for category in DATA_CATEGORIES for name in self.client.call("ACL", "CAT", category)}

    def count(self, keys: dict[str, str], requests: list[Request]) -> int:
        """`keys` names the fixture to copy to each key. The first request is not counted, because it pays for lazy initialization."""
        self.run([["SELECT", str(SCRATCH_DB)], ["FLUSHDB", "SYNC"], ["SELECT", "0"], ["FLUSHDB", "SYNC"]])
        self.in_fixture_db([["COPY", fixture, key, "DB", "0"] for key, fixture in keys.items()])
        # RANDOMKEY needs a key.
        self.run([["SET", "bystander", "1"]])
        if requests[0][0] == "RESTORE":
            payload = self.client.call("DUMP", requests[0][-1])
            requests = [[*request[:-1], payload] for request in requests]
        self.run(requests[:1])
        wait_for("deleted values to be freed", self.has_freed_all, NO_TIMEOUT, interval_s=0.01, ignoring=())
        self.mark()
        self.run(requests[1:])
        return (self.mark() - self.marker_cost) // DEPTH


@contextlib.contextmanager
def counted(command: list[str], marker_handler: str, periodic: list[str]) -> Iterator[Counted]:
    port = reserve_ports()
    with tempfile.TemporaryDirectory() as folder:
        valgrind = ["valgrind", "--quiet", "--tool=callgrind", "--fair-sched=yes", f"--callgrind-out-file={folder}/counts"]
        valgrind += ["--dump-line=no", f"--dump-before={marker_handler}"]
        valgrind += [*(f"--toggle-collect={function}" for function in periodic), "--collect-atstart=yes"]
        with process([*valgrind, *command, "--port", port], env=os.environ | {"GLIBC_TUNABLES": VECTOR_COPIES}) as child:
            yield Counted(child, port, folder)


def corewheel(binary: str) -> contextlib.AbstractContextManager[Counted]:
    cpu = min(os.sched_getaffinity(0))
    flags = f"--cores {cpu} --io epoll --http-port off --grpc-port off --cluster-ports off --maxmemory 256mb".split()
    # Under valgrind every request is slow. Sampling would make the counts random.
    flags += ["--set", "slowlog-log-slower-than=100000000", "--set", "hotkeys-sample=0", "--set", "log-levels=error"]
    # Valkey does not defragment by default, and a step of it would be counted for whichever command runs then.
    flags += ["--set", "activedefrag=no"]
    return counted([binary, "server", *flags], "shards::command::hyperloglog::pfdebug", ["*::periodic_tick"])


def valkey(binary: str) -> contextlib.AbstractContextManager[Counted]:
    flags = ["--bind", "127.0.0.1", "--save", "", "--slowlog-log-slower-than", "100000000"]
    return counted([binary, *flags], "pfdebugCommand", ["serverCron", "clientsTimeProc"])


def check_coverage(commands: set[str]) -> None:
    measured = {"|".join(row.lower().split()[:words]) for row in ROWS for words in (1, 2)}
    if missing := commands - measured - UNMEASURED.keys():
        raise SystemExit(f"these data commands need a row, or a reason in UNMEASURED: {', '.join(sorted(missing))}")


def survey(ours: Counted, theirs: Counted, rows: list[str], profiles: Path | None) -> list[tuple[float, str]]:
    """Prints a line for each row and shape. Returns the lines that lose, with their ratios."""
    losers = []
    seen = set()
    for shape in (Shape(is_large, is_text) for is_large in (False, True) for is_text in (True, False)):
        fixtures = shape.fixtures()
        for server in (ours, theirs):
            server.in_fixture_db([["FLUSHDB", "SYNC"], *(request for requests in fixtures.values() for request in requests)])
        for row in rows:
            requests = [shape.request(row, number) for number in range(DEPTH + 1)]
            keys = {word: name for request in requests for word in request if (name := word.partition(".")[0]) in fixtures}
            # Some rows are the same in several shapes: a bitmap has neither text nor integers.
            inputs = repr((requests, [fixtures[name] for name in dict.fromkeys(keys.values())]))
            if inputs in seen:
                continue
            seen.add(inputs)
            our_count = ours.count(keys, requests)
            their_count = theirs.count(keys, requests)
            if their_count < our_count < their_count * NOISE_MAX:
                our_count = min(our_count, ours.count(keys, requests))
            ratio = our_count / their_count
            line = f"{our_count:11,} {their_count:11,} {ratio:6.2f}  {shape!s:15} {row}"
            print(line, flush=True)
            if ratio > 1:
                losers.append((ratio, line))
            if profiles:
                name = re.sub(r"\W+", "_", f"{row} {shape}")
                (profiles / f"{name}.corewheel").write_text(ours.profile)
                (profiles / f"{name}.valkey").write_text(theirs.profile)
    return losers


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("valkey", help="a valkey-server with symbols")
    parser.add_argument("--only", default="", metavar="REGEX", help="measure only the rows that match")
    parser.add_argument("--profiles", type=Path, metavar="FOLDER", help="keep each row's profiles there, for callgrind_annotate")
    args = parser.parse_args()
    rows = [row for row in ROWS if re.search(args.only, row)]
    if not rows:
        parser.error(f"no row matches {args.only}")
    if args.profiles:
        args.profiles.mkdir(parents=True, exist_ok=True)
    with corewheel(args.binary) as ours, valkey(args.valkey) as theirs:
        check_coverage(ours.data_commands() & theirs.data_commands())
        print(f"{'Corewheel':>11} {'Valkey':>11} {'ratio':>6}")
        losers = survey(ours, theirs, rows, args.profiles)
    if losers:
        print("\nMore instructions than Valkey, worst first:", *(line for _, line in sorted(losers, reverse=True)), sep="\n")
        raise SystemExit(1)


if __name__ == "__main__":
    main()

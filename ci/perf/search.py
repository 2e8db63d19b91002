"""Measures search: how selective queries scale, what an index adds to HSET, and the memory, restart and queries of a vector index.

Each server uses one core, and costs are its own CPU time. Needs `pip install numpy 'psycopg[binary]'`, and
`micromamba create -p DIR -c conda-forge pgvector postgresql` with `--pgvector DIR`.
"""

# mypy: disable-error-code="import-not-found"

import argparse
import contextlib
import itertools
import os
import random
import shutil
import signal
import struct
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any

import numpy
import psycopg

from judge import resp
from judge.commands import pairs, wait_loaded
from judge.polling import NO_TIMEOUT, wait_for
from judge.process import process
from judge.server import Server

DIMENSIONS = 384
RECALL = 0.95
EF_VALUES = [10, 14, 20, 28, 40, 64, 90, 128, 180, 256, 512]
CREATE = "FT.CREATE docs PREFIX 1 doc: SCHEMA tag TAG n NUMERIC".split()


def cpu_seconds(pid: int) -> float:
    return sum(int(path.read_text().split()[0]) for path in Path(f"/proc/{pid}/task").glob("*/schedstat")) / 1e9


@contextlib.contextmanager
def corewheel(binary: str, *extra: str) -> Iterator[tuple[int, resp.Client]]:
    flags = "--http-port off --grpc-port off --set spin-us=0".split() + list(extra)
    with Server([binary, "server"], pin=max(os.sched_getaffinity(0)), extra=flags) as server, server.client(timeout=600) as client:
        wait_loaded(server)
        yield server.pid, client


def cost_us(pid: int, client: resp.Client, commands: Iterable[list[Any]], depth: int = 500) -> float:
    """The server's CPU time per command, at a pipeline depth."""
    before, count, rest = cpu_seconds(pid), 0, iter(commands)
    while batch := list(itertools.islice(rest, depth)):
        errors = [reply for reply in client.pipeline_raw(batch) if reply.startswith(b"-")]
        assert not errors, errors[0]
        count += len(batch)
    return (cpu_seconds(pid) - before) / count * 1e6


def selective_queries(binary: str, documents: int) -> None:
    """Ten documents share a tag or a number at both sizes. The other clause of each query matches everything."""
    costs: dict[str, list[float]] = {"@tag:{t%d} @n>=0": [], "@tag:{all} @n==%d": []}
    for size in (documents // 10, documents):
        with corewheel(binary) as (pid, client):
            client.call(*CREATE)
            groups = size // 10
            cost_us(pid, client, (["HSET", f"doc:{n}", "tag", f"all,t{n % groups}", "n", n % groups] for n in range(size)))
            for query, measured in costs.items():
                assert client.call("FT.SEARCH", "docs", query % 1)[0] == 10
                queries = (["FT.SEARCH", "docs", query % random.randrange(groups)] for _ in range(documents // 50))
                measured.append(cost_us(pid, client, queries, 1))
    for query, (small, large) in costs.items():
        print(f"{query}: {small:.1f} us at {documents // 10}, {large:.1f} us at {documents}: ratio {large / small:.2f} (target <= 1.5)")


def indexed_writes(binary: str, keys: int) -> None:
    """Every write changes both indexed fields."""

    def writes(prefix: str) -> Iterator[list[Any]]:
        order = random.sample(range(keys), keys)
        return (["HSET", f"{prefix}:{n}", "tag", f"t{random.randrange(100)}", "n", random.randrange(10**6)] for n in order)

    for depth in (1, 16):
        costs = []
        for has_index, prefix in [(False, "doc"), (True, "raw"), (True, "doc")]:
            with corewheel(binary) as (pid, client):
                if has_index:
                    client.call(*CREATE)
                cost_us(pid, client, writes(prefix))
                costs.append(cost_us(pid, client, writes(prefix), depth))
        plain, outside, indexed = costs
        print(
            f"HSET, pipeline {depth}: {plain:.2f} us; other prefix x{outside / plain:.2f}; indexed x{indexed / plain:.2f} (target <= 2)"
        )


class Dataset:
    """Unit vectors in Gaussian clusters of 500, whose noise is as large as their centers, and queries with their ten true neighbors."""

    def __init__(self, count: int, queries: int) -> None:
        rng = numpy.random.default_rng(1)
        centers = rng.standard_normal((count // 500, DIMENSIONS), dtype="f4")
        points = rng.choice(centers, count + queries) + rng.standard_normal((count + queries, DIMENSIONS), dtype="f4")
        points /= numpy.linalg.norm(points, axis=1, keepdims=True)
        self.vectors, self.queries = points[:count], points[count:]
        self.truth = [set(numpy.argpartition(-scores, 10)[:10].tolist()) for scores in self.queries @ self.vectors.T]

    def rate_at_recall(self, name: str, pid: int, search: Callable[[int], list[set[int]]]) -> float:
        """Queries per CPU second at `RECALL`, interpolated between the beam widths on both sides of it."""
        search(EF_VALUES[0])
        recalls, costs = [], []
        for ef in EF_VALUES:
            before, results = cpu_seconds(pid), search(ef)
            costs.append((cpu_seconds(pid) - before) / len(results))
            recalls.append(sum(len(found & truth) for found, truth in zip(results, self.truth, strict=True)) / 10 / len(results))
            print(f"  {name} ef {ef}: recall@10 {recalls[-1]:.3f}, {1 / costs[-1]:.0f} queries/s")
            if recalls[-1] >= RECALL:
                return float(1 / numpy.interp(RECALL, recalls[-2:], costs[-2:]))
        raise SystemExit(f"{name} did not reach a recall of {RECALL}")


def wait_for_graph(client: resp.Client) -> None:
    def is_ready() -> bool:
        info = pairs(client.call("FT.INFO", "docs"))
        return (info[b"percent_indexed"], info[b"pending_vectors"]) == (b"1", 0)

    # Frequent commands would slow the linking down.
    wait_for("the graph", is_ready, NO_TIMEOUT, interval_s=0.1, ignoring=())


def corewheel_vectors(binary: str, data: Dataset, directory: str) -> float:
    """Builds the graph, kills the server at once, and queries the graph that the restart restores."""
    with corewheel(binary, "--dir", directory) as (pid, client):
        empty, started = resp.info(client, "memory"), time.monotonic()

        def memory(client: resp.Client) -> str:
            full = resp.info(client, "memory")
            used, resident = ((int(full[name]) - int(empty[name])) / data.vectors.nbytes for name in ("used_memory", "used_memory_rss"))
            return f"hashes and index x{used:.2f} of raw, resident x{resident:.2f} (target <= 1.6)"

        client.call(*f"FT.CREATE docs SCHEMA v VECTOR HNSW 6 TYPE FLOAT32 DIM {DIMENSIONS} DISTANCE_METRIC COSINE".split())
        cost_us(pid, client, (["HSET", n, "v", vector.tobytes()] for n, vector in enumerate(data.vectors)))
        wait_for_graph(client)
        built_s = time.monotonic() - started
        print(f"corewheel: built in {built_s:.1f} s; {memory(client)}")
        os.kill(pid, signal.SIGKILL)
    started = time.monotonic()
    with corewheel(binary, "--dir", directory) as (pid, client):
        wait_for_graph(client)
        ready_s = time.monotonic() - started
        print(f"corewheel: ready {ready_s:.1f} s after a restart, x{ready_s / built_s:.2f} of building (target <= 0.2); {memory(client)}")

        def search(ef: int) -> list[set[int]]:
            command = ["FT.SEARCH", "docs", f"*=>[KNN 10 @v $v EF_RUNTIME {ef}]", "NOCONTENT", "PARAMS", 2, "v"]
            return [set(map(int, client.call(*command, query.tobytes())[1:])) for query in data.queries]

        return data.rate_at_recall("corewheel", pid, search)


@contextlib.contextmanager
def postgres(prefix: Path) -> Iterator[Any]:
    """A private instance that holds everything in its buffers. PostgreSQL refuses to run as root."""
    user = "nobody" if os.geteuid() == 0 else None
    with tempfile.TemporaryDirectory() as directory:
        if user:
            shutil.chown(directory, user)
        subprocess.run([prefix / "bin/initdb", "-N", "-U", "bench", directory], user=user, cwd="/", check=True, capture_output=True)
        settings = (
            "listen_addresses= shared_buffers=1GB maintenance_work_mem=1GB max_parallel_maintenance_workers=0 enable_seqscan=off jit=off"
        )
        command = [str(prefix / "bin/postgres"), "-F", "-D", directory, "-k", directory, *(f"--{each}" for each in settings.split())]
        with process(command, stop=signal.SIGINT, user=user, cwd="/"):
            wait_for("PostgreSQL", lambda: subprocess.run([prefix / "bin/pg_isready", "-qh", directory]).returncode == 0)
            with psycopg.connect(host=directory, user="bench", dbname="postgres", autocommit=True) as connection:
                yield connection


def pgvector_vectors(prefix: Path, data: Dataset) -> float:
    """Uses the same graph parameters, a prepared statement and binary vectors."""

    def encode(vector: Any) -> bytes:
        return struct.pack(">HH", DIMENSIONS, 0) + vector.astype(">f4").tobytes()

    with postgres(prefix) as connection:
        connection.execute(f"CREATE EXTENSION vector; CREATE TABLE docs (id int, v vector({DIMENSIONS}))")
        with connection.cursor().copy("COPY docs FROM STDIN (FORMAT BINARY)") as copy:
            for n, vector in enumerate(data.vectors):
                copy.write_row((struct.pack(">i", n), encode(vector)))
        connection.execute("CREATE INDEX ON docs USING hnsw (v vector_cosine_ops) WITH (m = 16, ef_construction = 200); ANALYZE")
        connection.execute("PREPARE nearest (vector) AS SELECT id FROM docs ORDER BY v <=> $1 LIMIT 10")
        print(f"pgvector: built in {cpu_seconds(connection.info.backend_pid):.1f} s")

        def search(ef: int) -> list[set[int]]:
            connection.execute(f"SET hnsw.ef_search = {ef}")
            results = (connection.pgconn.exec_prepared(b"nearest", [encode(query)], [1]) for query in data.queries)
            return [{int(result.get_value(row, 0)) for row in range(result.ntuples)} for result in results]

        return data.rate_at_recall("pgvector", connection.info.backend_pid, search)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--server", required=True, help="the corewheel binary")
    parser.add_argument("--pgvector", type=Path, help="a conda environment with pgvector")
    parser.add_argument("--quick", action="store_true", help="a twentieth of the size")
    parser.add_argument("--only", choices=["queries", "writes", "vectors"])
    args = parser.parse_args()
    size = 5000 if args.quick else 100_000
    random.seed(1)
    if args.only in (None, "queries"):
        selective_queries(args.server, 10 * size)
    if args.only in (None, "writes"):
        indexed_writes(args.server, size)
    if args.only in (None, "vectors"):
        data = Dataset(size, 100 if args.quick else 500)
        with tempfile.TemporaryDirectory() as directory:
            own = corewheel_vectors(args.server, data, directory)
        if args.pgvector:
            peer = pgvector_vectors(args.pgvector.resolve(), data)
            print(f"at recall {RECALL}: {own:.0f} against {peer:.0f} queries/s: ratio {own / peer:.2f} (target >= 2)")
        else:
            print("SKIP pgvector: pass --pgvector DIR")


if __name__ == "__main__":
    main()

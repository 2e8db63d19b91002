"""Records the CPU time of a server's event-loop iterations, with `iteration_cpu.c`.

The time includes the kernel's work, and on a virtual machine some of the host's pauses. The server must run on epoll, because an io_uring
iteration may end without a system call.
"""

import array
import contextlib
import itertools
import subprocess
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

BUCKETS = 100_000
BUCKET_NS = 10_000


@dataclass(frozen=True)
class Iterations:
    """`totals[n]` is the number of iterations in the buckets up to n."""

    totals: list[int]

    @property
    def count(self) -> int:
        return self.totals[-1]

    def quantile_ms(self, share: float) -> float:
        buckets = next(index for index, total in enumerate(self.totals, 1) if total >= share * self.count)
        return buckets * BUCKET_NS / 1e6

    def count_over(self, ms: int) -> int:
        return self.count - self.totals[ms * 10**6 // BUCKET_NS - 1]


class Probe:
    def __init__(self, library: Path) -> None:
        self._histogram = library.with_name("histogram")
        self._histogram.write_bytes(bytes(8 * BUCKETS))
        self._before = self._read()
        self.environment = {"LD_PRELOAD": str(library), "ITERATION_CPU_FILE": str(self._histogram)}

    def _read(self) -> "array.array[int]":
        return array.array("Q", self._histogram.read_bytes())

    def restart(self) -> None:
        self._before = self._read()

    def iterations(self) -> Iterations:
        """Those since the last `restart`."""
        totals = list(itertools.accumulate(new - old for new, old in zip(self._read(), self._before, strict=True)))
        if not totals[-1]:
            raise SystemExit("no iteration was recorded; the server must be linked dynamically")
        return Iterations(totals)


@contextlib.contextmanager
def built_probe() -> Iterator[Probe]:
    with tempfile.TemporaryDirectory() as folder:
        library = Path(folder, "probe.so")
        source = Path(__file__).with_name("iteration_cpu.c")
        defines = [f"-DBUCKETS={BUCKETS}", f"-DBUCKET_NS={BUCKET_NS}"]
        subprocess.run(["cc", "-O2", "-Wall", "-Werror", "-shared", "-fPIC", *defines, "-o", library, source, "-ldl"], check=True)
        yield Probe(library)

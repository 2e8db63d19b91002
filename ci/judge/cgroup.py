"""A cgroup that limits a server's memory and page cache together. Creating one needs root."""

import contextlib
import os
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Self

from .polling import wait_for

# What each server may use beyond its configured memory, for code, buffers and page cache.
SLACK_BYTES = 96 << 20


class MemoryGroup:
    """`with MemoryGroup() as group:` creates it without a limit. Its processes must end within the block."""

    def __enter__(self) -> Self:
        paths = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
        self._is_version_1 = "memory" in paths
        self._original = Path(f"/sys/fs/cgroup/memory{paths['memory']}" if self._is_version_1 else f"/sys/fs/cgroup{paths['']}")
        # In version 2, only the root may have both processes and children with limits.
        parent = self._original if self._is_version_1 or paths[""] == "/" else self._original.parent
        self._path = Path(tempfile.mkdtemp(prefix="corewheel-", dir=parent))
        return self

    def __exit__(self, *_: object) -> None:
        wait_for("an empty cgroup", lambda: not (self._path / "cgroup.procs").read_text())
        self._path.rmdir()

    def limit(self, memory_bytes: int) -> None:
        (self._path / ("memory.limit_in_bytes" if self._is_version_1 else "memory.max")).write_text(str(memory_bytes + SLACK_BYTES))

    @contextlib.contextmanager
    def starting(self) -> Iterator[None]:
        """Processes that start within this block belong to the group."""
        (self._path / "cgroup.procs").write_text(str(os.getpid()))
        try:
            yield
        finally:
            (self._original / "cgroup.procs").write_text(str(os.getpid()))

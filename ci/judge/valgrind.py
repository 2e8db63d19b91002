"""Runs many shards under valgrind."""

import subprocess
from pathlib import Path

# Valgrind has too little address space for 32 full-size arenas. A shard reserves less if a large mapping fails.
LIMIT_MAPPINGS = """
#include <errno.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>
void *mmap(void *at, size_t bytes, int protection, int flags, int fd, off_t offset) {
    if (bytes > 200 << 20) return errno = ENOMEM, MAP_FAILED;
    return (void *)syscall(SYS_mmap, at, bytes, protection, flags, fd, offset);
}
"""


def limit_mappings(folder: Path | str) -> str:
    """Builds a library for LD_PRELOAD and returns its path."""
    library = f"{folder}/limit.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, "-xc", "-"], input=LIMIT_MAPPINGS, text=True, check=True)
    return library

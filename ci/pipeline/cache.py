"""A copy of the checkout that keeps its builds and tools between runs, and between clones.

Cargo takes a source for unchanged if it is older than the last build. A checkout's own times cannot be used for that: a new clone makes
every file new, and an old clone can hold different files with old times. So files are compared by content, and a file that differs gets
the current time.
"""

import contextlib
import fcntl
import os
import shutil
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

# Some tests run programs as another user, who could not enter root's home directory.
DEFAULT_DIRECTORY = "/var/cache/corewheel-ci"
# Cargo never deletes what it built with an earlier compiler, lock file or profile.
BUILDS_BYTES_MAX = 30 << 30
BUILD_DIRECTORIES = ("target/debug", "target/release", "target/dist")
LOCK = "corewheel-ci.lock"


@contextlib.contextmanager
def workspace(checkout: Path, cache: Path) -> Iterator[Path]:
    """Locks the cache, and yields its up-to-date copy of `checkout`."""
    if cache.is_relative_to(checkout) or checkout.is_relative_to(cache):
        raise SystemExit(f"error: the cache {cache} and the checkout must not contain one another")
    try:
        cache.mkdir(parents=True, exist_ok=True)
        if any(cache.iterdir()) and not (cache / LOCK).exists():
            raise SystemExit(f"error: {cache} holds other files; set COREWHEEL_CI_CACHE to a new or empty directory")
        lock = (cache / LOCK).open("a")
    except OSError as error:
        raise SystemExit(f"error: cannot use the cache: {error}; set COREWHEEL_CI_CACHE or pass --no-cache") from error
    with lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            print(f"waiting for another run that uses {cache}", flush=True)
            fcntl.flock(lock, fcntl.LOCK_EX)
        copy = cache / "checkout"
        discard_unusable_builds(copy)
        copy_sources(checkout, copy)
        share_history(checkout, copy)
        yield copy


def discard_unusable_builds(copy: Path) -> None:
    directories = [copy / name for name in BUILD_DIRECTORIES if (copy / name).exists()]
    paths = (path for directory in directories for path in directory.rglob("*"))
    # Cargo makes many hard links.
    files = {status.st_ino: status for status in map(os.lstat, paths)}.values()
    if any(status.st_mtime > time.time() for status in files):
        # A changed source would look older than these builds.
        reason = "the clock has gone back"
    elif sum(status.st_size for status in files) > BUILDS_BYTES_MAX:
        reason = f"they exceed {BUILDS_BYTES_MAX >> 30} GiB"
    else:
        return
    print(f"discarding the cached builds, because {reason}", flush=True)
    for directory in directories:
        shutil.rmtree(directory)


def copy_sources(checkout: Path, copy: Path) -> None:
    """What Git ignores is neither copied nor deleted, except for Python's bytecode, which records a source's time only in seconds."""
    filters = ["--exclude=/.git", "--filter=risk __pycache__/***", f"--exclude-from={checkout}/.gitignore"]
    subprocess.run(["rsync", "--recursive", "--links", "--perms", "--checksum", "--delete", *filters, f"{checkout}/", copy], check=True)


def share_history(checkout: Path, copy: Path) -> None:
    """The upgrade test builds the previous release, and packages carry the time of their commit."""
    link = copy / ".git"
    link.unlink(missing_ok=True)
    if (checkout / ".git").exists():
        directory = subprocess.check_output(["git", "rev-parse", "--absolute-git-dir"], cwd=checkout, text=True)
        link.write_text(f"gitdir: {directory}")

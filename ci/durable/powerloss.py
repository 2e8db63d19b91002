#!/usr/bin/env python3
"""Checks that acknowledged writes survive repeated power loss. Needs root, loop devices and redis-server.

    PYTHONPATH=ci python3 ci/durable/powerloss.py --server "target/release/corewheel server" --rounds 20

The data directory is on ext4 on a loop device. After the server is killed, the backing image is copied while it is still mounted, and
the copy is mounted in its place. That drops dirty pages and uncommitted metadata. It does not model a drive's volatile cache or torn
writes, so a direct write that reached the device survives without a flush; the simulator covers those cases.

The control is Redis with `appendfsync no`, which must lose nothing when it is only killed, and must lose writes with the power.
"""

import argparse
import contextlib
import io
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from durable import lives
from judge.polling import wait_for
from judge.report import Report

IMAGE_BYTES = 512 << 20
COPY_ATTEMPTS_MAX = 20


class LoopDisk:
    def __init__(self, scratch: Path) -> None:
        self.image, self.root = scratch / "image", scratch / "disk"
        self.root.mkdir()
        with self.image.open("wb") as file:
            file.truncate(IMAGE_BYTES)
        subprocess.run(["mkfs.ext4", "-q", "-b", "4096", self.image], check=True)

    def mount(self) -> None:
        # No periodic journal commit and no implicit flush on rename: either would hide a missing fsync.
        subprocess.run(["mount", "-o", "loop,commit=600,noauto_da_alloc,noinit_itable", self.image, self.root], check=True)

    def unmount(self) -> None:
        # Lazy, because the kernel releases a killed process's io_uring files asynchronously.
        subprocess.run(["umount", "--lazy", self.root], check=True)

    def activity(self) -> tuple[int, int]:
        """The device's completed writes and its requests in flight."""
        device = self.root.stat().st_dev
        fields = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text().split()
        return int(fields[4]), int(fields[8])

    def cut_power(self) -> None:
        copy = self.image.with_name("copy")
        # A copy that overlaps a write could show a state that the disk never had.
        for _ in range(COPY_ATTEMPTS_MAX):
            wait_for("the loop device to be idle", lambda: self.activity()[1] == 0)
            writes, _ = self.activity()
            subprocess.run(["cp", "--sparse=always", self.image, copy], check=True)
            if self.activity() == (writes, 0):
                break
        else:
            raise SystemExit("the loop device did not become idle")
        self.unmount()
        copy.replace(self.image)
        self.mount()


@contextlib.contextmanager
def mounted_disk() -> Iterator[LoopDisk]:
    with tempfile.TemporaryDirectory(prefix="corewheel-power-") as scratch:
        disk = LoopDisk(Path(scratch))
        disk.mount()
        try:
            yield disk
        finally:
            disk.unmount()


def control_violations(options: argparse.Namespace, cut_power: bool) -> list[str]:
    """Runs the same workload and checker against a server that writes before it replies, but never syncs."""
    control = argparse.Namespace(**vars(options) | {"server": "redis-server", "flags": "--appendfsync no", "rounds": 3})
    with mounted_disk() as disk, contextlib.redirect_stdout(io.StringIO()):
        on_death = disk.cut_power if cut_power else lambda: None
        return lives.run(control, "batch", str(disk.root), Report("control"), "control", on_death)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    lives.add_options(parser)
    options = parser.parse_args()
    report = Report("power loss")
    for fault, cut_power in (("kill -9", False), ("power loss", True)):
        found = control_violations(options, cut_power)
        report.row(f"control without fsync, {fault}", f"{len(found)} violations", "some" if cut_power else "none",
                   bool(found) == cut_power, "".join(found[:1]))
    for level in options.level or ["batch", "periodic:200"]:
        with mounted_disk() as disk:
            lives.run(options, level, str(disk.root / "data"), report, "power loss", disk.cut_power)
    return report.finish(options.json)


if __name__ == "__main__":
    sys.exit(main())

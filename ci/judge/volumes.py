"""Takes a data directory back in time, as restoring a volume snapshot does."""

import shutil
from pathlib import Path

# A file copy changes this file's creation time, by which the server recognizes it. A volume snapshot does not.
TIMELINE = "corewheel.timeline"


def take_snapshot(directory: Path, snapshot: Path) -> None:
    """The server must be stopped."""
    shutil.copytree(directory, snapshot, ignore=shutil.ignore_patterns(TIMELINE, "*.sock"))


def restore_snapshot(snapshot: Path, directory: Path) -> None:
    for path in directory.iterdir():
        if path.is_dir():
            shutil.rmtree(path)
        elif path.name != TIMELINE:
            path.unlink()
    shutil.copytree(snapshot, directory, dirs_exist_ok=True)

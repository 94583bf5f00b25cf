"""Finds the files of a data directory that are deleted first when its disk runs short, and measures what they take."""

import shutil
from collections import Counter
from collections.abc import Collection, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

from rewinddb.operating_system.paths import entries, exists, is_dir, walk

DAMAGED_DIR: Final = "damaged"
SNAPSHOTS_DIR: Final = "snapshots"
BLOCK_BYTES: Final = 512  # the unit of `st_blocks`


def leftovers(data_dir: Path) -> list[Path]:
    """Lists the partly received snapshots, and the damaged files that were set aside. No state depends on either."""
    damaged = (data_dir / DAMAGED_DIR / kind for kind in ("rows", "checkpoints", "log"))
    return [*entries(data_dir / SNAPSHOTS_DIR, "in-*"), *filter(is_dir, damaged)]


def delete_leftovers(data_dir: Path) -> list[Path]:
    """Deletes the leftovers of a stopped server with its temporary links, and returns the directories that are gone."""
    found = [*leftovers(data_dir), *entries(data_dir / SNAPSHOTS_DIR, "made-*")]
    for path in found:
        shutil.rmtree(path, ignore_errors=True)
    return [path for path in found if not exists(path)]


def exclusive_bytes(data_dir: Path, directories: Iterable[Path], kept_inodes: Collection[int]) -> int:
    """Returns the space on the disk of `data_dir` that is held by nothing but these directories, less `kept_inodes`."""
    links: Counter[int] = Counter()
    total, device = 0, data_dir.stat().st_dev
    for path in (Path(parent, name) for one in directories for parent, _, names in walk(one) for name in names):
        with suppress(FileNotFoundError):
            found = path.lstat()
            if found.st_dev == device and found.st_ino not in kept_inodes:
                links[found.st_ino] += 1
                total += found.st_blocks * BLOCK_BYTES if links[found.st_ino] == found.st_nlink else 0
    return total

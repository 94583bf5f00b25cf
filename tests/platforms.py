"""What tests need to run on both Linux and macOS."""

import fcntl
import os
from contextlib import suppress
from pathlib import Path

import pytest

MAX_PATH_BYTES = 1024


def needs_linux(what: str) -> pytest.MarkDecorator:
    return pytest.mark.skipif(not Path("/proc/self/task").exists(), reason=f"only Linux has {what}")


def path_of(handle: int) -> Path:
    if hasattr(fcntl, "F_GETPATH"):
        return Path(os.fsdecode(fcntl.fcntl(handle, fcntl.F_GETPATH, bytes(MAX_PATH_BYTES)).partition(b"\0")[0]))
    return Path(f"/proc/self/fd/{handle}").readlink()


def open_in(folder: Path) -> list[Path]:
    """What this process has open in a folder. Unlike psutil, it includes directories and deleted files."""
    found = []
    for descriptor in Path("/dev/fd").iterdir():
        with suppress(OSError):  # that of the listing itself, or one without a path
            found.append(path_of(int(descriptor.name)))
    return [path for path in found if path.is_relative_to(folder)]

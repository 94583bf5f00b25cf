"""Who syncs the log in a test, and what must not stay open after it."""

from contextlib import suppress
from pathlib import Path

import pytest

from tests.wal.log_session import LogSession
from tests.wal.lossy_disk import BEGUN


def open_files(directory):
    """The files below a folder that this process has open."""
    found = []
    for descriptor in Path("/proc/self/fd").iterdir():
        with suppress(FileNotFoundError):  # that of the listing itself
            found.append(str(descriptor.readlink()))
    return [path for path in found if path.startswith(f"{directory}/")]


@pytest.fixture(autouse=True)
def no_file_stays_open(tmp_path):
    """A file that is removed gives its space back once it is closed, and a process has only so many."""
    BEGUN.clear()
    yield
    assert open_files(tmp_path) == []
    left = [len(disk.handles) for disk in BEGUN]
    BEGUN.clear()
    assert not any(left), f"files of the disks that are still open: {left}"


@pytest.fixture(scope="module", params=["thread", "kernel"])
def whoever_syncs(request):
    """The test runs twice: all groups are the thread's, and short ones are the caller's and the kernel's."""
    with pytest.MonkeyPatch.context() as patches:
        patches.setattr(LogSession, "has_kernel", request.param == "kernel")
        yield request.param

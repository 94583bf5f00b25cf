"""Fixtures that choose the sync mode and check for leaked files."""

import pytest

from tests.platforms import open_in
from tests.wal.log_session import LogSession
from tests.wal.lossy_disk import DISKS


@pytest.fixture(autouse=True)
def no_file_stays_open(tmp_path):
    """A leaked file keeps its disk space after removal and uses up a descriptor."""
    DISKS.clear()
    yield
    assert open_in(tmp_path) == []
    left = [len(disk.handles) for disk in DISKS]
    DISKS.clear()
    assert not any(left), f"files of the disks that are still open: {left}"


@pytest.fixture(scope="module", params=["thread", "kernel"])
def whoever_syncs(request):
    """Runs the test twice: with all syncs on the writer thread, and with asynchronous syncs for short groups."""
    with pytest.MonkeyPatch.context() as patches:
        patches.setattr(LogSession, "has_kernel", request.param == "kernel")
        yield request.param

"""The disk space that jobs share."""

import os
from pathlib import Path
from queue import SimpleQueue

import pytest

from rewinddb.model.errors import NoScratchSpace
from rewinddb.server.jobs.messages import SimpleRequest
from rewinddb.server.jobs.pipe import SimplePipe, run_handler
from rewinddb.server.jobs.scratch import has_room
from tests.disk_kit import leave_free_bytes, leave_spare_bytes


class Fill(SimpleRequest[str], tag="fill", frozen=True, kw_only=True):
    scratch: Path


def fill(request: Fill, pipe: SimplePipe) -> str:
    (request.scratch / "own").write_bytes(bytes(409_600))
    pipe.step("rows", 1, 10)
    return "done"


def test_job_gets_the_spare_space_and_a_small_one_a_part_of_the_margin(tmp_path, monkeypatch):
    leave_spare_bytes(monkeypatch, 500_000_000)
    assert has_room(tmp_path / "not/yet", 499_000_000, used=10**10) and not has_room(tmp_path, 501_000_000)
    leave_free_bytes(monkeypatch, 8_000_000)
    assert has_room(tmp_path, 900_000) and not has_room(tmp_path, 900_000, used=200_000)


def test_worker_is_stopped_for_its_own_files_only(tmp_path, monkeypatch):
    (scratch := tmp_path / "job").mkdir()
    (tmp_path / "checkpoint").write_bytes(bytes(2_000_000))
    os.link(tmp_path / "checkpoint", scratch / "linked")

    def run():
        return run_handler(fill, {"job": "fill", "scratch": str(scratch)}, lambda event: None, SimpleQueue())

    leave_free_bytes(monkeypatch, 8_000_000)
    assert run() == "done"
    leave_free_bytes(monkeypatch, 1_000_000)
    with pytest.raises(NoScratchSpace, match=r"needs about 4\.1 MB"):
        run()

"""Portable syncs, clocks and atomic file writes."""

import errno
import os
import runpy
import time

import pytest

from rewinddb.operating_system import os_calls

FULL_SYNC = 51  # F_FULLFSYNC of macOS


def test_full_sync_replaces_fsync_where_available(monkeypatch):
    monkeypatch.setattr(os_calls.os, "fsync", lambda handle: pytest.fail("the drive's cache is not the disk"))
    requested = []
    os_calls.sync_file(7, FULL_SYNC, lambda *call: requested.append(call))
    assert requested == [(7, FULL_SYNC)]


@pytest.mark.parametrize(("number", "is_synced"), [(errno.ENOTSUP, True), (errno.EIO, False)])
def test_fsync_is_fallback_only_if_full_sync_is_unsupported(monkeypatch, number, is_synced):
    def control(handle, command):
        raise OSError(number, "no")

    synced = []
    monkeypatch.setattr(os_calls.os, "fsync", synced.append)
    if is_synced:
        os_calls.sync_file(7, FULL_SYNC, control)
    else:
        with pytest.raises(OSError, match="no"):
            os_calls.sync_file(7, FULL_SYNC, control)
    assert synced == ([7] if is_synced else [])


def test_fallbacks_without_fdatasync_and_boot_clock(monkeypatch):
    monkeypatch.delattr(os, "fdatasync", raising=False)
    monkeypatch.delattr("fcntl.F_FULLFSYNC", raising=False)
    monkeypatch.delattr(time, "CLOCK_BOOTTIME", raising=False)
    calls = runpy.run_path(os_calls.__file__)
    assert calls["sync_data"] is os.fsync
    assert (
        time.clock_gettime(time.CLOCK_MONOTONIC) <= calls["boot_seconds"]() <= time.clock_gettime(time.CLOCK_MONOTONIC)
    )


def test_sync_path(tmp_path):
    os_calls.sync_path(tmp_path)
    with pytest.raises(FileNotFoundError):
        os_calls.sync_path(tmp_path / "absent")


def test_atomic_write_replaces_file_and_leftover(tmp_path):
    path = tmp_path / "state.json"
    path.write_bytes(b"old")
    (tmp_path / "state.json.new").write_bytes(b"a longer leftover with other permissions")
    os_calls.write_atomically(path, b"new", mode=0o600)
    assert [(one.name, one.read_bytes()) for one in tmp_path.iterdir()] == [("state.json", b"new")]
    assert path.stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize("error", [OSError(errno.ENOSPC, "full"), KeyboardInterrupt()])
def test_failed_atomic_write_keeps_old_file(tmp_path, error):
    path = tmp_path / "state"
    path.write_bytes(b"old")
    with pytest.raises(type(error)), os_calls.atomic_file(path) as file:
        file.write(b"new")
        raise error
    assert [(one.name, one.read_bytes()) for one in tmp_path.iterdir()] == [("state", b"old")]


@pytest.mark.parametrize(("sync", "expected"), [(True, [{"state.new": b"new"}]), (False, [])])
def test_atomic_write_syncs_complete_contents_before_rename(tmp_path, monkeypatch, sync, expected):
    seen = []
    monkeypatch.setattr(
        os_calls, "sync_file", lambda _: seen.append({one.name: one.read_bytes() for one in tmp_path.iterdir()})
    )
    os_calls.write_atomically(tmp_path / "state", b"new", sync=sync)
    assert seen == expected

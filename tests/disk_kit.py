"""Makes every disk appear to have 1 TB, of which a given amount is free."""

import os
from types import SimpleNamespace

from rewinddb.server.data.disk_space import Levels

DISK_BYTES = 10**12


def leave_free_bytes(monkeypatch, size):
    monkeypatch.setattr(os, "statvfs", lambda path: SimpleNamespace(f_bavail=size, f_blocks=DISK_BYTES, f_frsize=1))


def leave_spare_bytes(monkeypatch, size):
    """The server's margin is free too."""
    leave_free_bytes(monkeypatch, size + Levels.of(DISK_BYTES).margin)

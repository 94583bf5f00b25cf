"""Imports the fixture that checks the in-memory disks for leaked file handles."""

from tests.wal.conftest import no_file_stays_open  # noqa: F401

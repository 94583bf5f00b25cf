"""The cache of recently replaced rows survives a restart, and is never used with other data."""

import pytest

from rewinddb.app.storage_files import REPLACED_NAME, close_storage, open_storage, rocks_settings
from rewinddb.server.host.data_directory import DataDirectory
from tests.storage.storage_log import NEW_DATABASE, AppliedLog, new_table, put, row


@pytest.fixture
def folder(tmp_path):
    folder = DataDirectory(tmp_path / "data")
    yield folder
    folder.close()


def opened(folder):
    return open_storage(folder.rows, rocks_settings(folder, 8 << 20, "lz4"))


def test_replaced_rows_survive_a_restart(folder):
    machine = opened(folder)
    log = AppliedLog(machine)
    first = log.add(NEW_DATABASE, new_table(1), put(1, b"a", v=1))
    second = log.add(put(1, b"a", v=2), put(1, b"b", v=1))
    close_storage(machine)
    machine = opened(folder)
    assert machine.replaced.since(1, first) == (first, {(second, b"a"): [row(v=1)]})
    third = AppliedLog(machine).add(put(1, b"b", v=3))
    assert machine.replaced.since(1, third) == (first, {(third, b"b"): [row(v=1)]})
    machine.close()  # as after a crash, it is not saved
    assert opened(folder).replaced.since(1, first) == (third + 1, {})


def test_corrupt_cache_file_is_ignored(folder, caplog):
    machine = opened(folder)
    AppliedLog(machine).add(NEW_DATABASE)
    close_storage(machine)
    (folder.rows / REPLACED_NAME).write_bytes(b"\x93\x01")
    machine = opened(folder)
    assert machine.replaced.first_index == machine.applied_index + 1
    assert "replaced.msgpack" in caplog.text
    machine.close()

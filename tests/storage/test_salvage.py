"""Damaged storage yields a state that it once had, or none."""

from contextlib import closing

import pytest

from rewinddb.model.errors import Corrupt
from rewinddb.storage.engine import WriteSet
from rewinddb.storage.layout import count_key, table_prefix
from rewinddb.storage.rocks import RocksEngine
from rewinddb.storage.rocks_options import RocksSettings
from rewinddb.storage.salvage import readable_state


@pytest.fixture
def rows(tmp_path):
    """Each of three entries adds a row and a file. A checkpoint has the first."""
    with closing(RocksEngine(tmp_path / "rows", RocksSettings(compacts=False))) as engine:
        for log_index in (1, 2, 3):
            changes = WriteSet()
            changes.put(table_prefix(1) + bytes([log_index]), b"{}")
            changes.put(count_key(1), log_index.to_bytes(8, "big"))
            engine.write(changes, log_index)
            engine.flush()
            if log_index == 1:
                engine.checkpoint(tmp_path / "checkpoint")
    return tmp_path / "rows"


def salvaged_index(rows, first_index, *checkpoints):
    with readable_state(rows, checkpoints, first_index, rows.parent) as reader:
        keys = [key[0] for block in reader.blocks(1) for key in block.keys]
        assert keys == list(range(1, reader.applied_index + 1))
        return reader.applied_index


@pytest.mark.slow
def test_damaged_manifest_yields_an_earlier_state_or_the_checkpoint(rows):
    [manifest] = rows.glob("MANIFEST-*")
    sound, found = manifest.read_bytes(), set()
    for at in range(0, len(sound), 13):
        manifest.write_bytes(sound[:at] + bytes([sound[at] ^ 1]) + sound[at + 1 :])
        found.add(salvaged_index(rows, 2, rows.with_name("checkpoint")))
    assert found >= {1, 2}


def test_unreadable_catalog_is_replaced_only_by_a_checkpoint_that_the_log_continues(rows):
    newest = max(rows.glob("*.sst"))
    newest.write_bytes(bytes(8) + newest.read_bytes()[8:])
    assert salvaged_index(rows, 2, rows.with_name("checkpoint")) == 1
    with pytest.raises(Corrupt, match="no readable list"):
        salvaged_index(rows, 3, rows.with_name("checkpoint"))

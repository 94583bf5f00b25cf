"""The compactions that RocksDB's own threads choose stay small on a nearly full disk."""

import random
import re

from integration.kit.waiting import wait_until
from rewinddb.storage.engine import WriteSet
from rewinddb.storage.rocks import RocksEngine
from rewinddb.storage.rocks_options import RocksSettings

MIB = 1 << 20


def test_compaction_does_not_take_all_files_over_one_older_file(tmp_path):
    """A new index lies between two keys of an older file."""
    rng = random.Random(1)
    engine = RocksEngine(tmp_path, RocksSettings(cache_bytes=8 * MIB, room_bytes=lambda: 60 * MIB))
    for prefixes, megabytes in (((b"ra", b"rz"), 8), ((b"rm",), 24)):
        engine.governor.allow_compactions(is_allowed=False)
        for _ in range(megabytes):
            changes = WriteSet()
            changes.rows = {rng.choice(prefixes) + rng.randbytes(8): rng.randbytes(10_000) for _ in range(100)}
            engine.write(changes, engine.applied_index + 1)
            engine.flush()
        engine.governor.allow_compactions(is_allowed=True)
        wait_until(lambda: sum(file.size_bytes for file in engine.files() if file.level < 6) <= 6 * MIB)
    engine.close()
    inputs = re.findall(r'"files_L5".*"files_L6".*"input_data_size": (\d+)', (tmp_path / "LOG").read_text())
    assert max(map(int, inputs)) <= 8 * MIB

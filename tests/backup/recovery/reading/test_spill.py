"""Memory of the jobs on the past, whose large collections move to disk."""

import sys
import tracemalloc
from pathlib import Path

import pytest

from rewinddb.backup.recovery.reading import spill
from rewinddb.backup.recovery.reading.spill import SpilledNumbers
from rewinddb.model.errors import BadSetting
from rewinddb.model.log.origin import WritingQuery
from tests.backup.history_requests import read_row_histories, read_tables
from tests.backup.scripted_history import RecordingPipe, ScriptedHistory, delete_row, put_row, row_of


def test_numbers_can_be_read_repeatedly_after_spilling(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(spill, "MEMORY_BYTES", 100)
    monkeypatch.setattr(spill, "READ_BYTES", 64)
    numbers = SpilledNumbers(tmp_path)
    for first in range(1 << 60, (1 << 60) + 50, 5):
        numbers.extend(range(first, first + 5))
        assert next(iter(numbers)) == 1 << 60
    assert (len(numbers), list(numbers)) == (50, list(range(1 << 60, (1 << 60) + 50)))


@pytest.mark.slow
def test_undo_of_a_delete_does_not_hold_the_deleted_rows(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rewinddb.backup.recovery.reading.sweeps.BATCH_BYTES", 1 << 19)
    past, count, size = ScriptedHistory(tmp_path), 400, 100_000
    checkpoint = past.write(*(put_row(1, number, f'"{"x" * size}"') for number in range(count)))
    query = past.by(WritingQuery("anna", "", "delete"), *(delete_row(1, number) for number in range(count)))
    job = {"queries": [str(query)], "user": None, "address": None, "from_ms": 0, "to_ms": sys.maxsize}
    job |= {"log": past.own_log(query, checkpoints=[checkpoint]), "scratch": str(tmp_path / "scratch")}
    pipe = RecordingPipe()
    tracemalloc.start()
    try:
        read_row_histories(job, pipe)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert sum(chunk["plain_bytes"] for chunk in pipe.sent("chunk")) > count * size
    assert peak < count * size / 3


def test_restore_of_too_large_documents_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(spill, "MAX_RESULT_BYTES", 2 * len(row_of(1)))
    past = ScriptedHistory(tmp_path)
    for value in range(3):
        past.write(*(put_row(1, number, value) for number in range(3)))
    job = {"log": past.own_log(), "to": "latest", "names": ["shop.orders"]}
    found = read_tables({**job, "keys": [0, 1, 9]}, RecordingPipe())["documents"]
    assert [one["row"] for one in found] == [row_of(0, 2).decode(), row_of(1, 2).decode(), None]
    with pytest.raises(BadSetting, match="the limit is"):
        read_tables({**job, "keys": [0, 1, 2]}, RecordingPipe())

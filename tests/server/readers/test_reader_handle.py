"""Liveness tracking of a reader."""

from types import SimpleNamespace

import pytest

from rewinddb.server.readers import reader_handle
from rewinddb.server.readers.channel import MessageKind
from rewinddb.server.readers.messages import ReaderStatus
from rewinddb.server.readers.reader_handle import UNRESPONSIVE_TICKS, ReaderHandle


@pytest.fixture
def reader(tmp_path, monkeypatch):
    """A reader that is ready. `waited(seconds)` sets how long it has waited for a processor."""
    schedstat = tmp_path / "schedstat"
    monkeypatch.setattr(reader_handle, "schedstat_of", lambda pid: schedstat)
    nothing = SimpleNamespace(lost=lambda *_: None)
    reader = ReaderHandle(
        tmp_path, lambda *_: None, lambda _: None, lambda _: nothing, lambda _: nothing, lambda *_: None, False, 1
    )
    reader.is_ready = True
    reader.waited = lambda seconds: schedstat.write_text(f"0 {int(seconds * 1e9)} 0\n")
    reader.waited(100)
    return reader


def test_silence_grows_without_reports(reader):
    assert [reader.tick() for _ in range(5)] == [1, 2, 3, 4, 5]
    assert not reader.is_available


def test_status_report_resets_the_silence(reader):
    for _ in range(5):
        assert reader.tick() == 1
        reader._on_message(MessageKind.STATUS, ReaderStatus())
    assert reader.is_available


def test_cpu_wait_is_not_silence_but_makes_it_unavailable(reader):
    reader.tick()
    for second in range(1, 30):
        reader.waited(100 + 0.9 * second)
        assert reader.tick() == pytest.approx(1 + 0.1 * second)
        assert reader.is_available == (second + 1 < UNRESPONSIVE_TICKS)

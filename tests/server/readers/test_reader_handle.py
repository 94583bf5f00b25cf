"""Liveness tracking of a reader, and requests to it."""

from types import SimpleNamespace

import pytest
from twisted.internet.task import Clock

from rewinddb.proxy.clients import RunningQuery
from rewinddb.proxy.fibers import FiberPool
from rewinddb.server.readers import reader_handle
from rewinddb.server.readers.channel import MessageKind, ReaderChannel
from rewinddb.server.readers.messages import ReaderStatus
from rewinddb.server.readers.reader_handle import UNRESPONSIVE_TICKS, ReaderHandle
from rewinddb.server.readers.reader_queries import REQUEST_TIMEOUT_S, ReaderQueries


@pytest.fixture
def reader(tmp_path, monkeypatch):
    """A reader that is ready. `waited(seconds)` sets how long it has waited for a processor."""
    schedstat = tmp_path / "schedstat"
    monkeypatch.setattr(reader_handle, "schedstat_of", lambda pid: schedstat)
    nothing = SimpleNamespace(lost=lambda *_: None)
    reader = ReaderHandle(
        tmp_path,
        handle_message=lambda *_: None,
        on_exit=lambda _: None,
        make_forwarder=lambda _: nothing,
        make_peer=lambda _: nothing,
        adopt=lambda *_: None,
        is_scanner=False,
        slot=1,
    )
    reader.is_ready = True
    reader.waited = lambda seconds: schedstat.write_text(f"0 {int(seconds * 1e9)} 0\n")
    reader.waited(100)
    return reader


def send_from(reader, kind, body):
    """Delivers a message from the reader's process to its handle."""
    transport = SimpleNamespace(write=reader.channel.data_received, is_closing=bool, get_write_buffer_size=int)
    transport.set_write_buffer_limits = int
    channel = ReaderChannel(lambda kind, body: None, lambda: None)
    channel.connection_made(transport)
    assert channel.send(kind, body)


def test_running_queries_are_requested_from_the_reader(reader):
    fibers, results = FiberPool(Clock()), []
    query = RunningQuery("id", 7, "ann", ("10.0.0.7", 4711), 1.5, b"[1,5]")
    fibers.run_task(ReaderQueries([reader], fibers).running).addBoth(results.append)
    [request_id] = reader.pending_requests
    send_from(reader, MessageKind.RESPONSE, (request_id, [query]))
    assert results == [[query]]


def test_unanswered_request_is_discarded(reader):
    clock, results = Clock(), []
    fibers = FiberPool(clock)
    fibers.run_task(ReaderQueries([reader], fibers).connections).addBoth(results.append)
    [request_id] = reader.pending_requests
    clock.advance(REQUEST_TIMEOUT_S)
    assert (results, reader.pending_requests) == ([[]], {})
    send_from(reader, MessageKind.RESPONSE, (request_id, []))  # a late response is ignored


def test_silence_grows_without_reports(reader):
    assert [reader.tick() for _ in range(5)] == [1, 2, 3, 4, 5]
    assert not reader.is_available


def test_status_report_resets_the_silence(reader):
    for _ in range(5):
        assert reader.tick() == 1
        send_from(reader, MessageKind.STATUS, ReaderStatus())
    assert reader.is_available


def test_cpu_wait_is_not_silence_but_makes_it_unavailable(reader):
    reader.tick()
    for second in range(1, 30):
        reader.waited(100 + 0.9 * second)
        assert reader.tick() == pytest.approx(1 + 0.1 * second)
        assert reader.is_available == (second + 1 < UNRESPONSIVE_TICKS)

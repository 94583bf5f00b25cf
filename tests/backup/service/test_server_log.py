"""The archiver's view of the server's log."""

from types import SimpleNamespace

import pytest

from rewinddb.backup.service.archiver import SCAN_BYTES, LogState
from rewinddb.consensus.messages import ENTRY_OVERHEAD_BYTES, Entry, EntryKind
from rewinddb.model.log.effect import encode
from tests.backup.service.checkpoints.kit import CheckpointServer


@pytest.fixture
def server(tmp_path):
    made = CheckpointServer(tmp_path / "data")
    made.create_table()
    yield made
    made.end()


def seen(server, applied_index=None):
    last = server.store.last_index()
    return LogState(SimpleNamespace(applied_index=applied_index or last, last_index=last), server.store)


@pytest.mark.slow
def test_time_of_the_next_change(server):
    """Raft entries are no changes, and released entries are skipped."""
    made_ms = {}
    for number in range(200):
        server.now_ms += 1000
        made_ms[server.put(number)] = server.now_ms
    server.settle()
    server.release_log()
    first, last = server.store.first_index(), max(made_ms)
    assert first > 50
    log = seen(server)
    assert [log.next_change_ms(after) for after in (0, first - 1, first, last - 1)] == [
        made_ms[index] for index in (first, first, first + 1, last)
    ]
    assert log.next_change_ms(last) is None
    assert seen(server, applied_index=first + 5).next_change_ms(first + 5) is None


@pytest.mark.slow
def test_elections_are_no_changes(server):
    """Otherwise a vault would seem to lag since the last one."""
    put, *_, elected = server.put(1), *(server.append(b"") for _ in range(2 * SCAN_BYTES // ENTRY_OVERHEAD_BYTES))
    assert seen(server).next_change_ms(put) is None
    server.now_ms += 5000
    server.put(2)
    assert [seen(server).next_change_ms(after) for after in (put, elected)] == [server.now_ms] * 2


@pytest.mark.parametrize(("applied", "synced", "last"), [(5, 7, 7), (7, 5, 7), (7, 7, 9), (7, 7, 7)])
def test_only_applied_and_synced_entries_are_archivable(applied, synced, last):
    """Another leader may overwrite the rest."""
    node, store = (
        SimpleNamespace(applied_index=applied, last_index=last),
        SimpleNamespace(synced_index=synced, directory="/log"),
    )
    log = LogState(node, store)
    assert (log.archivable_index, log.is_idle) == (min(applied, synced), applied == synced == last)


@pytest.mark.slow
def test_log_size_from_an_entry(server):
    for number in range(300):
        server.put(number)
    log, segments = seen(server), server.store.segments
    assert len(segments) > 3
    assert log.bytes_from(1) == sum(segment.end for segment in segments) > 300_000
    assert log.bytes_from(segments[-1].first_index) == segments[-1].end
    assert log.bytes_from(segments[-1].first_index - 1) == sum(segment.end for segment in segments[-2:])


def test_membership_change_is_no_change():
    entries = [Entry(1, 1, kind, encode([], 1000)) for kind in EntryKind if kind != EntryKind.NORMAL]
    entries.append(Entry(2, 1, EntryKind.NORMAL, encode([], 2000)))
    store = SimpleNamespace(directory="/log", synced_index=2, first_index=lambda: 1, entries=lambda *_: entries)
    assert LogState(SimpleNamespace(applied_index=2), store).next_change_ms(0) == 2000

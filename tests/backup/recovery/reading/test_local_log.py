"""The local WAL and checkpoints as a recovery source."""

from copy import replace
from pathlib import Path

import pytest

from rewinddb.backup.recovery.reading.checkpoints import (
    Checkpoint,
    list_checkpoints,
    parse_checkpoint_name,
    rename_for_deletion,
)
from rewinddb.backup.recovery.reading.history import local_history
from rewinddb.backup.recovery.reading.local_log import LocalLog, LocalLogInfo, LocalSegment
from rewinddb.backup.vaults.format.manifest import LOG_START
from rewinddb.backup.vaults.format.plan import IdleMark, LogGap, StopPoint
from rewinddb.model.log.effect import Kind
from tests.backup.history_requests import log_info
from tests.backup.random_history import CLUSTER
from tests.backup.scripted_history import ScriptedHistory, drop_table, make_table, put_row
from tests.platforms import open_in


@pytest.fixture
def past(tmp_path: Path) -> ScriptedHistory:
    """Entries 4 and 8 (new leaders) and 5 (a membership change) have no timestamp."""
    past = ScriptedHistory(tmp_path).fill(3)
    past.raft_term = 2
    past.write()
    past.write_members()
    past.fill(7)
    past.raft_term = 5
    past.write()
    return past


def test_log_info_is_scanned_from_files(past: ScriptedHistory) -> None:
    described = past.place(4)
    scanned = LocalLogInfo.scan(described.folder, 7)
    assert scanned == LocalLogInfo(described.folder, 4, past.last_index, described.terms, 7, ())


def test_scanned_log_ends_at_its_files_or_earlier(past: ScriptedHistory) -> None:
    for reported, last in ((6, 6), (99, 8)):
        place = log_info({**past.own_log(4), "last_index": reported})
        assert (place.first_index, place.last_index) == (4, last)


def test_checkpoints_are_listed_by_directory_name(tmp_path: Path) -> None:
    assert list_checkpoints(tmp_path / "none") == []
    kept = [Checkpoint(index, 1 << 40, 1_700_000_000_000 - index) for index in (2, 10, 300)]
    for name in (*(one.name for one in kept), "log", "new", f"gone-{kept[0].name}", f"{kept[0].name}.old"):
        (tmp_path / name).mkdir()
    assert list_checkpoints(tmp_path) == kept
    assert parse_checkpoint_name("000000000000001f-00000002-0000000003e8") == Checkpoint(31, 2, 1000)


def test_entry_and_term_lookup(past: ScriptedHistory) -> None:
    log = LocalLog(past.place(4, 7))
    assert [log.term(index) for index in range(2, 9)] == [None, 1, 2, 2, 2, 2, None]
    assert list(log.read(4, 7)) == [
        (4, 2, 0, b""),
        (5, 2, 0, b""),
        (6, 2, 6000, past.log[5][3]),
        (7, 2, 7000, past.log[6][3]),
    ]
    for index in (3, 8):
        with pytest.raises(LogGap):
            next(log.read(index, index))
    assert open_in(past.folder) == []


def test_segment_times_skip_entries_without_timestamp(past: ScriptedHistory) -> None:
    log = LocalLog(past.place())
    for part in ((2, 3, 2000, 3000), (4, 8, 6000, 7000), (3, 5, 3000, 3000), (6, 6, 6000, 6000), (4, 5, 0, 0)):
        assert log.segment(*part[:2]) == LocalSegment(*part)
    assert [LocalLog(past.place(first)).base_states(())[0].time_ms for first in (2, 4, 8)] == [2000, 6000, 0]


def test_reading_stops_at_first_entry_after_target(past: ScriptedHistory) -> None:
    known = local_history(past.place())
    for until_ms, last in ((None, 8), (2999, 2), (3000, 5), (6000, 6)):
        assert [entry[0] for entry in known.log.read(1, 8, until_ms=until_ms)] == list(range(1, last + 1))


def test_checkpoints_are_images_and_split_the_log(past: ScriptedHistory) -> None:
    three, six, eight = Checkpoint(3, 1, 3000), Checkpoint(6, 2, 6000), Checkpoint(8, 5, 7000)
    for first, kept, beginning, segments in (
        (1, (), (0, 0), [(1, 8, 0, 7500)]),
        (4, (), (3, 6000), [(4, 8, 0, 7500)]),
        (8, (), (7, 0), [(8, 8, 0, 7500)]),
        (3, (three, six), (2, 3000), [(3, 3, 0, 3000), (4, 6, 3000, 6000), (7, 8, 6000, 7500)]),
        (4, (three, six), None, [(4, 6, 3000, 6000), (7, 8, 6000, 7500)]),
        (6, (three, eight), None, [(6, 8, 3000, 7000)]),
    ):
        contents = local_history(replace(past.place(first), checkpoints=kept)).contents
        images = [(one.name, one.log_index, one.time_ms) for one in kept]
        assert [(one.image, one.log_index, one.time_ms) for one in contents.images] == (
            images if beginning is None else [(LOG_START, *beginning), *images]
        )
        assert all(one.raft_term == past.log[one.log_index - 1][1] for one in contents.images if one.log_index)
        assert {one.cluster_id for one in contents.images} == {CLUSTER}
        assert contents.segments == tuple(LocalSegment(*part) for part in segments)
        assert contents.marks == (IdleMark(8, 7500),) and contents.has_all_clock_steps
    behind = replace(past.place(7), checkpoints=(six,), now_ms=5000)
    assert local_history(behind).contents.segments == (LocalSegment(7, 8, 6000, 6000),), "the clock was set back"
    damaged = local_history(replace(past.place(4), checkpoints=(three, six)), without=[three.name])
    assert [one.image for one in damaged.contents.images] == [LOG_START, six.name]


def test_only_truncated_log_assumes_current_databases(past: ScriptedHistory) -> None:
    assert local_history(past.place(1)).contents.images[0].catalog == ()
    assert local_history(past.place(2)).contents.images[0].catalog == ((Kind.CREATE_DATABASE, "d", "shop"),)


def test_checkpoint_is_described_and_locked(past: ScriptedHistory) -> None:
    index = past.write(make_table(7, "gone"), drop_table(7), put_row(1, 2))
    known = local_history(past.place(index, checkpoints=[index]))
    folder = past.folder / "checkpoints" / past.checkpoint(index).name
    image = known.plan(StopPoint(newest=True)).image
    assert [(one.table_id, one.uuid, one.database, one.name, one.rows) for one in image.tables] == [
        (1, "t1", "shop", "orders", 2),
        (2, "t2", "shop", "notes", 0),
    ]
    assert image.next_id == 8
    assert rename_for_deletion(folder, "gone") is None
    source = known.source(known.plan(StopPoint(newest=True)))
    assert source.is_own and source.is_trusted

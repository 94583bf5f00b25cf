"""The checkpoint manager, with real storage and a real log."""

import errno
import os
import re

import pytest
from twisted.internet.defer import Deferred, ensureDeferred, maybeDeferred

from rewinddb.backup.recovery.reading.checkpoints import lock_checkpoint
from rewinddb.backup.service.checkpoints import policy
from rewinddb.backup.service.checkpoints.lifecycle import MEASURE_INTERVAL_S, RETRY_S, CheckpointLimits
from rewinddb.model.errors import Overloaded, RewindError
from rewinddb.server.data.disk_space import MAX_NEARLY_FULL_BYTES
from rewinddb.storage.checkpoint_reader import CheckpointReader
from tests.backup.service.checkpoints.kit import DAY_MS, GIB, CheckpointServer


@pytest.fixture
def server(tmp_path):
    made = CheckpointServer(tmp_path / "data")
    made.create_table()
    yield made
    made.end()


def next_file(server):
    """Starts a new segment with an entry of a new term, and returns its index."""
    server.store.roll()
    server.settle()
    return server.put(1)


def an_hour(server):
    """Advances time until a checkpoint is taken."""
    server.pass_time(3600, every_s=3600)


def test_new_server_needs_no_checkpoint(server):
    assert server.kept == [0]


@pytest.mark.slow
def test_hourly_checkpoint_only_after_writes(server):
    for hour in range(3):
        last = server.put(hour)
        server.pass_time(3600, every_s=60)
    server.pass_time(7200, every_s=60)
    assert server.kept[-1] == last
    assert server.kept[0] == 0
    assert len(server.kept) == 4


@pytest.mark.slow
def test_steady_writes_give_hourly_checkpoints(server):
    for minute in range(180):
        server.put(minute)
        server.pass_time(60)
    assert len(server.kept) == 4


def test_checkpoint_has_time_of_last_entry(server):
    """Otherwise targets between that entry and the checkpoint would seem to precede it."""
    server.put(1)
    written_ms = server.now_ms
    server.pass_time(3700)
    assert server.checkpoints.available[-1].time_ms == written_ms


def test_one_checkpoint_is_taken_at_a_time(server, monkeypatch):
    begun, in_thread = [], server.in_thread

    def slowly(call, *arguments):
        begun.append((Deferred(), call, arguments))
        return begun[-1][0]

    monkeypatch.setattr(server, "in_thread", slowly)
    server.put(1)
    server.pass_time(3700)
    assert len(begun) == 1
    server.put(2)
    server.pass_time(7200)
    assert len(begun) == 1
    monkeypatch.setattr(server, "in_thread", in_thread)
    done, call, arguments = begun[0]
    done.callback(call(*arguments))
    server.pass_time(60)
    assert server.kept == [0, 3]


def test_much_log_triggers_early_checkpoint(server, monkeypatch):
    monkeypatch.setattr(policy, "TARGET_REPLAY_S", 200_000 * policy.REPLAY_BYTE_S)
    for _ in range(4):
        server.put(*range(100))
    assert len(server.store.segments) > 2
    server.pass_time(60)
    server.put(1)
    server.pass_time(60)
    assert server.kept == [0, 5]


def test_open_segment_counts_toward_replay_time(server, monkeypatch):
    monkeypatch.setattr(policy, "TARGET_REPLAY_S", 20_000 * policy.REPLAY_BYTE_S)
    server.put(1)
    server.pass_time(60)
    server.put(*range(10))
    server.pass_time(60)
    assert server.kept == [0]
    server.put(*range(20))
    server.pass_time(60)
    assert server.kept == [0, 4] and len(server.store.segments) == 1


@pytest.mark.slow
def test_checkpoint_holds_all_rows(server):
    server.put(1, 2, value=1)
    server.pass_time(3700)
    server.put(1, value=2)
    checkpoint = server.checkpoints.available[-1]
    with CheckpointReader(server.folder.path / checkpoint.name) as image:
        assert image.applied_index == checkpoint.log_index == 2
        [block] = image.blocks(1)
        assert len(block.rows) == 2
        assert all(b'"value":1' in row for row in block.rows)


@pytest.mark.slow
def test_shared_files_take_no_space(server):
    server.put(*range(2000), value=1)
    server.pass_time(3700)
    [path] = [server.folder.path / one.name for one in server.checkpoints.available if one.log_index]
    size = sum(file.stat().st_blocks * 512 for file in path.iterdir())
    assert size > 100_000 > server.folder.measure(server.checkpoints.available).size


@pytest.mark.slow
def test_released_log_is_retained(server):
    for key in range(300):
        server.put(key)
    server.release_log()
    assert server.store.first_index() > 100
    server.pass_time(3700)
    assert server.kept == [0, 301]
    server.again()
    assert server.kept == [0, 301]


@pytest.mark.slow
def test_expired_checkpoints_are_deleted_with_their_log(server):
    for hour in range(30):
        server.put(*range(50), value=hour)
        server.pass_time(3600, every_s=1200)
    server.release_log()
    server.pass_time(60)
    oldest, following = server.checkpoints.available[:2]
    assert oldest.time_ms <= server.now_ms - DAY_MS < following.time_ms
    assert server.folder.log_files()[0].first_index <= oldest.log_index + 1 < server.folder.log_files()[1].first_index


def test_clock_jump_deletes_nothing(server):
    for hour in range(4):
        server.put(hour)
        server.pass_time(3600, every_s=1200)
    before = server.kept
    server.now_ms += 90 * DAY_MS
    server.ahead_ms = 90 * DAY_MS
    server.started_ms += 90 * DAY_MS  # a monotonic clock does not jump
    server.pass_time(120)
    assert server.kept == before


@pytest.mark.slow
def test_full_disk_deletes_all_checkpoints(server):
    for hour in range(5):
        server.put(*range(300), value=hour)
        server.pass_time(3600)
    server.machine.engine._db.compact_range(None, None)  # so that they are copies
    held = server.folder.measure(server.checkpoints.available).size
    assert held > 300_000
    server.free_bytes = 0
    server.pass_time(10)
    assert server.kept == [0]  # the live log starts there anyway, and does not count
    assert server.folder.checkpoints() == []
    server.put(1)
    server.pass_time(7200)
    assert server.folder.checkpoints() == []
    server.free_bytes = 50 * GIB
    server.pass_time(3600)
    assert len(server.folder.checkpoints()) == 1


@pytest.mark.slow
def test_no_checkpoints_without_hard_links(server, monkeypatch, caplog):
    """The engine would copy all rows and block the server."""

    def link(*_):
        raise OSError(errno.EXDEV, "Invalid cross-device link")

    server.put(1)
    with monkeypatch.context() as patches:
        patches.setattr(os, "link", link)
        server.pass_time(3700)
        assert server.folder.checkpoints() == []
        assert "cannot be linked" in caplog.text
    server.pass_time(3700)
    assert len(server.folder.checkpoints()) == 1


@pytest.mark.slow
def test_locked_checkpoint_is_not_deleted(server):
    """Nor is the log after it."""
    server.put(1)
    server.pass_time(3700)
    [checkpoint] = server.folder.checkpoints()
    for key in range(200):
        server.put(key)
    server.release_log()
    files = server.folder.log_files()
    assert len(files) > 1
    server.free_bytes = 0
    reading = lock_checkpoint(server.folder.path / checkpoint.name)
    server.pass_time(10)
    assert (server.folder.checkpoints(), server.folder.log_files()) == ([checkpoint], files)
    os.close(reading)
    server.pass_time(10)
    assert (server.folder.checkpoints(), server.folder.log_files()) == ([], ())


def test_reclaim_deletes_locked_checkpoint(server):
    next_file(server)
    an_hour(server)
    next_file(server)
    server.release_log()
    [checkpoint] = server.folder.checkpoints()
    reading = lock_checkpoint(server.folder.path / checkpoint.name)
    assert server.checkpoints.generation == 0
    assert server.checkpoints.reclaim(None) and server.checkpoints.generation == 1
    os.close(reading)
    assert (server.folder.checkpoints(), server.folder.log_files()) == ([], ())
    assert server.checkpoints.has_just_freed_space and not server.checkpoints.reclaim(None)


def test_excess_log_is_deleted_while_checkpoint_is_in_progress(server):
    server.disk_bytes = 1 << 20
    server.put(1)
    server.in_thread = lambda call, *arguments: Deferred()
    an_hour(server)
    server.in_thread = maybeDeferred
    for _ in range(4):
        server.put(*range(100))
    server.release_log()
    assert sum(file.size for file in server.folder.log_files()) > server.disk_bytes // 5
    server.pass_time(1, every_s=1)
    assert sum(file.size for file in server.folder.log_files()) <= server.disk_bytes // 5


@pytest.mark.slow
def test_snapshot_invalidates_earlier_checkpoints(server):
    server.put(1)
    server.pass_time(3700)
    assert server.kept == [0, 2]
    server.install_snapshot(500)
    assert server.kept == []
    server.pass_time(60)
    assert server.kept == [500]
    server.put(1)
    server.again()
    assert server.kept == [500]


@pytest.mark.parametrize(("refusals", "kept"), [(1, [500]), (2, [500]), (100, [])])
def test_start_repeats_a_refused_checkpoint_but_not_forever(server, monkeypatch, caplog, refusals, kept):
    server.install_snapshot(500)
    real, errors = server.machine.checkpoint, [Overloaded("it is behind")] * refusals

    def checkpoint(folder):
        if errors:
            raise errors.pop()
        return real(folder)

    monkeypatch.setattr(server.machine, "checkpoint", checkpoint)
    assert ensureDeferred(server.checkpoints.start_history()).result is None
    assert server.kept == kept
    levels = [record.levelname for record in caplog.records if "without a checkpoint" in record.message]
    assert levels == ([] if kept else ["WARNING"])


def test_history_starts_before_the_first_write_if_the_log_is_incomplete(server):
    ensureDeferred(server.checkpoints.start_history())
    assert server.kept == [0]
    server.install_snapshot(500)
    ensureDeferred(server.checkpoints.start_history())
    assert server.kept == [500]
    server.put(1)
    server.pass_time(60)
    assert server.kept == [500]


def test_no_checkpoint_between_snapshot_and_log_reset(server, caplog):
    server.put(1)
    server.install_snapshot(500, between=lambda: server.pass_time(3700))
    assert server.folder.checkpoints() == [] and "ERROR" not in caplog.text
    server.pass_time(60)
    assert server.kept == [500]


@pytest.mark.slow
@pytest.mark.parametrize(("part", "other"), [("-00000001-", "-00000005-"), ("0002-", "0009-")])
def test_checkpoint_of_another_history_is_deleted(server, part, other):
    """Its entry has another term, or is beyond the end of the log."""
    server.put(1)
    server.pass_time(3700)
    name = server.checkpoints.available[-1].name
    assert part in name
    server.end()
    folder = server.path / "checkpoints"
    (folder / name).rename(folder / name.replace(part, other))
    server.start()
    assert server.kept == [0]
    server.pass_time(40)
    assert server.folder.checkpoints() == []


@pytest.mark.slow
def test_term_is_checked_for_checkpoint_just_before_log(server):
    server.put(1)
    server.pass_time(3700)
    [_, last] = server.checkpoints.available
    server.store.roll()
    server.settle()
    server.put(2)
    server.release_log()
    assert server.store.first_index() == last.log_index + 1
    server.again()
    assert last.log_index in server.kept
    server.end()
    folder = server.path / "checkpoints"
    (folder / last.name).rename(folder / last.name.replace("-00000001-", "-00000005-"))
    server.start()
    assert last.log_index not in server.kept


def test_incomplete_directories_are_removed_at_startup(server):
    server.end()
    for name in ("new", "gone-12345678"):
        (server.path / "checkpoints" / name).mkdir(parents=True)
        (server.path / "checkpoints" / name / "000012.sst").write_bytes(b"x")
    server.start()
    assert list((server.path / "checkpoints").iterdir()) == []


@pytest.mark.slow
def test_zero_percent_disables_checkpoints(tmp_path):
    server = CheckpointServer(tmp_path / "data", CheckpointLimits(0, DAY_MS))
    server.create_table()
    server.pass_time(7200)
    assert server.folder.checkpoints() == []
    assert (server.checkpoints.oldest, server.checkpoints.since_ms) == (None, None)
    next_file(server)
    server.release_log()
    assert server.store.first_index() > 1 and server.folder.log_files() == ()
    server.end()


@pytest.mark.parametrize(
    ("limits", "began", "desired"),
    [
        (CheckpointLimits(20, 9 * DAY_MS), 30, 1),
        (CheckpointLimits(20, DAY_MS // 4), 30, 0.25),
        (CheckpointLimits(20, 9 * DAY_MS), 0.5, 0.5),
        (CheckpointLimits(0, DAY_MS), 30, None),
    ],
)
def test_desired_window_is_at_most_a_day(server, limits, began, desired):
    """All times are in days ago."""
    server.began_ms = server.now_ms - int(began * DAY_MS)
    server.end()
    server.start(limits)
    assert server.checkpoints.desired_since_ms == (None if desired is None else server.now_ms - int(desired * DAY_MS))


def test_link_rows(server):
    server.put(1, 2)
    linked = []
    server.checkpoints.link_rows(server.path / "branch").addCallback(linked.append)
    assert linked[0].log_index == server.machine.applied_index
    with CheckpointReader(server.path / "branch") as image:
        assert image.count(1) == 2


def test_link_rows_does_not_fall_back_to_copying(server, monkeypatch):
    """A copy would block the server."""

    def link(source, target):
        raise OSError(errno.EXDEV, os.strerror(errno.EXDEV))

    monkeypatch.setattr(os, "link", link)
    failed = []
    server.checkpoints.link_rows(server.path / "branch").addErrback(failed.append)
    assert "cannot be linked" in failed[0].getErrorMessage()
    assert not (server.path / "branch").exists()


def retained_terms(server):
    """Returns the term of each entry that a worker can read."""
    retained = server.checkpoints.retained()
    entries = range(retained.first_index, server.store.last_index() + 1)
    return {index: max(run for run in retained.terms if run[0] <= index)[1] for index in entries}


def test_worker_gets_terms_of_all_retained_entries(server):
    """This includes released segments, with or without a restart since they were opened."""
    terms = {1: 1}
    for step in (server.again, server.release_log, server.again, lambda: an_hour(server), server.release_log):
        index = next_file(server)
        terms[index] = server.raft_term
        assert retained_terms(server) == terms
        step()
        assert retained_terms(server) == terms
    server.pass_time(MEASURE_INTERVAL_S)
    assert server.kept == [0, 5] and server.store.first_index() == 6 and retained_terms(server) == terms
    [checkpoint] = server.folder.checkpoints()
    retained = server.checkpoints.retained()
    assert (retained.directory, retained.checkpoints) == (server.path / "checkpoints", (checkpoint,))


def test_window_starts_at_oldest_retained_checkpoint(server):
    """The log and terms before it are deleted, and those after it stay."""
    server.began_ms = server.now_ms - 5
    server.again()
    assert server.checkpoints.since_ms == server.began_ms
    terms, times = {}, {}
    for _ in range(4):
        index = next_file(server)
        terms[index], times[index] = server.raft_term, server.now_ms
        an_hour(server)
    next_file(server)
    server.release_log()
    server.ahead_ms = server.now_ms - (times[3] + DAY_MS)  # entry 3 is just old enough
    server.pass_time(MEASURE_INTERVAL_S, every_s=MEASURE_INTERVAL_S)
    assert server.kept == [one.log_index for one in server.folder.checkpoints()] == [3, 4, 5]
    assert (server.checkpoints.oldest.log_index, server.checkpoints.since_ms) == (3, times[3])
    assert [file.first_index for file in server.folder.log_files()] == [4, 5]
    assert retained_terms(server) == {4: terms[4], 5: terms[5], 6: terms[5] + 1}
    assert server.checkpoints.retained().terms[0] == (3, terms[3])


def test_replay_time_is_estimated_within_segment(server, monkeypatch):
    monkeypatch.setattr(policy, "REPLAY_ENTRY_S", 0)
    monkeypatch.setattr(policy, "TARGET_REPLAY_S", 20_000 * policy.REPLAY_BYTE_S)
    for entries, kept in ((4, [0, 5]), (2, [0, 5]), (4, [0, 5, 11])):
        for _ in range(entries):
            server.put(*range(5))
        server.pass_time(60)
        assert server.kept == kept and len(server.store.segments) == 1


@pytest.mark.parametrize("disk_gib", [20, 1000])
def test_free_space_reserve(server, disk_gib):
    """On a nearly full disk nothing is retained, and what was retained is deleted within a second."""
    server.disk_bytes, server.free_bytes = disk_gib * GIB, MAX_NEARLY_FULL_BYTES + (1 << 20)
    next_file(server)
    an_hour(server)
    server.release_log()
    server.pass_time(MEASURE_INTERVAL_S, every_s=MEASURE_INTERVAL_S)
    assert server.kept == [0, 2] and len(server.folder.log_files()) == 1
    server.free_bytes -= 10 << 20
    server.pass_time(1, every_s=1)
    assert (server.kept, server.folder.checkpoints(), server.folder.log_files()) == ([], [], ())
    assert (server.checkpoints.oldest, server.checkpoints.since_ms) == (None, None)
    next_file(server)
    server.release_log()
    an_hour(server)
    assert (server.folder.checkpoints(), server.folder.log_files()) == ([], ())


@pytest.mark.parametrize("is_full", [False, True])
def test_shortage_takes_the_oldest_history_and_leaves_no_gap(server, is_full):
    for _ in range(6):
        server.put(*range(50))
        next_file(server)
        an_hour(server)
    server.release_log()
    before, held = server.kept, server.folder.measure(server.checkpoints.available).size
    server.free_bytes = MAX_NEARLY_FULL_BYTES + held // 2
    if is_full:
        assert server.checkpoints.reclaim(held // 4)
    else:
        server.pass_time(1, every_s=1)
    left = server.kept
    assert left[0] > before[0] and left[-1] == before[-1] and len(left) > 1
    next_file(server)
    server.release_log()
    assert server.checkpoints.oldest.log_index == left[0]
    assert "because the disk was nearly full" in server.checkpoints.describe_start()


def test_each_loss_keeps_its_own_reason(server):
    for _ in range(6):
        server.put(*range(50))
        next_file(server)
        an_hour(server)
    server.release_log()
    held = server.folder.measure(server.checkpoints.available).size
    server.checkpoints.reclaim(held // 4)
    server.disk_bytes = 2 * held
    server.pass_time(MEASURE_INTERVAL_S)
    server.again()
    assert re.search(
        r"Earlier history, back to 2023.*, was deleted because it exceeded its share .* "
        r"The history before that was deleted because the disk was nearly full\.$",
        server.checkpoints.describe_start(),
    )


@pytest.mark.parametrize("limit", ["share", "free space"])
def test_only_enough_checkpoints_are_deleted(server, limit):
    for _ in range(4):
        server.put(*range(50))
        next_file(server)
        an_hour(server)
    server.release_log()
    held = server.folder.measure(server.checkpoints.available).size
    if limit == "share":
        server.disk_bytes = 5 * (held - 1)
    else:
        server.free_bytes = MAX_NEARLY_FULL_BYTES + held - 10
    server.pass_time(MEASURE_INTERVAL_S, every_s=MEASURE_INTERVAL_S)
    assert held / 2 < server.folder.measure(server.checkpoints.available).size < held
    assert server.kept[-1] == server.machine.applied_index


@pytest.mark.parametrize("is_full", [False, True])
def test_usage_is_measured_periodically(server, is_full):
    """Measuring stats every file. The interval also applies on a full disk, once nothing is left to delete."""
    if is_full:
        server.free_bytes = 0
        server.install_snapshot(500)
        server.pass_time(1, every_s=1)
    calls = []
    server.in_thread = lambda call, *arguments: calls.append(call) or maybeDeferred(call, *arguments)
    server.pass_time(3 * MEASURE_INTERVAL_S, every_s=1)
    assert len(calls) == 3


@pytest.mark.parametrize(
    ("error", "rest_s", "logged"),
    [(Overloaded("it is behind"), policy.MIN_INTERVAL_S, []), (RewindError("it broke"), RETRY_S, ["it broke"])],
)
def test_failed_checkpoint_is_retried_after_delay(server, monkeypatch, caplog, error, rest_s, logged):
    """An engine that lags behind is not a failure."""

    def checkpoint(folder):
        raise error

    monkeypatch.setattr(policy, "TARGET_REPLAY_S", 0)
    with monkeypatch.context() as patches:
        patches.setattr(server.machine, "checkpoint", checkpoint)
        server.pass_time(policy.MIN_INTERVAL_S, every_s=1)
    errors = [str(record.args[0]) for record in caplog.records if record.levelname == "ERROR"]
    assert errors == logged
    server.pass_time(rest_s - 2, every_s=2)
    assert server.kept == [0]
    server.pass_time(3, every_s=1)
    assert server.kept == [0, 1]


def test_failure_during_shutdown_is_not_logged(server, caplog):
    under_way = Deferred()
    server.in_thread = lambda call, *arguments: under_way
    an_hour(server)
    server.checkpoints.stop()
    under_way.errback(RewindError("the rows are closed"))
    assert "ERROR" not in caplog.text


def test_snapshot_restarts_window_immediately(server):
    """No entry has its time. The segment that spans both histories is not retained."""
    an_hour(server)
    server.pass_time(1, every_s=1)
    assert server.kept == [0, 1]
    next_file(server)
    server.install_snapshot(500)
    server.pass_time(2, every_s=1)
    assert [one.log_index for one in server.folder.checkpoints()] == server.kept == [500]
    assert server.checkpoints.since_ms == server.now_ms - 1000
    server.put(1)
    assert retained_terms(server) == {501: server.raft_term}
    for _ in range(2):
        next_file(server)
    server.release_log()
    assert [file.first_index for file in server.folder.log_files()] == [502]


def test_checkpoint_in_progress_during_snapshot_is_discarded(server):
    under_way = []
    server.in_thread = lambda call: under_way.append((Deferred(), call())) or under_way[0][0]
    an_hour(server)
    server.in_thread = maybeDeferred
    server.install_snapshot(500)
    [(done, log_index)] = under_way
    done.callback(log_index)
    assert server.folder.checkpoints() == []
    server.pass_time(20)
    assert [path.name for path in server.folder.path.iterdir() if path.is_dir()] == [server.checkpoints.oldest.name]
    assert server.kept == [500]


def test_checkpoint_is_not_offered_once_its_log_is_deleted(server):
    """The segment in which a snapshot was installed is not retained. Readers must turn to a vault at once."""
    server.install_snapshot(500)
    server.create_table()
    server.pass_time(10)
    assert server.checkpoints.oldest is not None
    number = server.store.segments[-1].number
    while server.store.segments[-1].number == number:
        server.put(*range(20))
    server.release_log()
    assert server.checkpoints.oldest is None
    assert server.checkpoints.retained().checkpoints == ()


def test_new_member_remembers_that_it_began_with_a_snapshot(server):
    server.install_snapshot(100)
    server.again()
    assert "received a snapshot" in server.checkpoints.describe_start()

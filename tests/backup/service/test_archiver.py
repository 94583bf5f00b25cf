"""The archiver supervises one worker per vault, computes archive lag, and decides how much log to retain."""

from pathlib import Path

import pytest

from rewinddb.backup.service import archiver as archiver_module
from rewinddb.backup.service.archiver import (
    BROKEN,
    OK,
    PAUSED,
    RECORD_INTERVAL_BYTES,
    RECORD_INTERVAL_ENTRIES,
    REFUSED,
    RESTART_DELAY_S,
    STARTING,
    UNAVAILABLE,
)
from rewinddb.backup.service.documents import VAULTS
from rewinddb.backup.vault_requests import (
    ArchiveError,
    ArchiveLog,
    ArchiveReady,
    EntriesMissed,
    LateSegmentDeleted,
    LeaseDenied,
    LeaseRenewed,
    LogEnd,
    SegmentArchived,
)
from rewinddb.model.documents import replace
from rewinddb.server.jobs.documents import Timestamp
from rewinddb.wal.log_tail import Known
from tests.backup.service.archiver_kit import LABEL, Server


@pytest.fixture
def server():
    return Server()


# -- workers


def test_each_vault_has_a_worker_that_gets_the_end_of_the_log_every_second(server):
    server.add_vault("far")
    server.tick()
    server.tick(entries=5)
    idle_ms, server.log.first_index, server.log.is_idle = server.now_ms, 4, False
    server.tick()
    commands = [LogEnd(Known(1, 15, [(1, 1)]), idle_ms), LogEnd(Known(4, 15, [(4, 1)]), None)]
    assert [worker.commands for worker in server.workers] == [commands, commands]


def test_request_names_the_labels_of_older_vaults(server):
    """Ties are broken by ID, and a vault that an earlier version added is the oldest."""
    for name, added_ms in (("b", 5), ("c", 5), ("d", 1), ("e", None)):
        server.add_vault(name, label={"id": name}, added=added_ms and Timestamp.at(added_ms))
    server.tick()
    older = [sorted(server.worker(name).request.older_labels) for name in "bcde"]
    assert older == [["d", "e"], ["b", "d", "e"], ["e"], []]
    assert server.worker("d").request == ArchiveLog(
        vault=server.vault("d").ref,
        cluster_id="c1",
        log_dir=Path("/log"),
        start_after=10,
        noted_index=10,
        older_labels={"e": {"id": "e"}},
    )


def test_vault_is_claimed_and_its_label_is_committed_once(server):
    server.tick()
    server.worker().emit(ArchiveReady(8, LABEL, "it is world-readable"))
    for index in (9, 10):
        server.tick()
        server.ship(index)
    assert (server.vault().claimed, server.vault().label, server.proposals) == (True, LABEL, 1)
    assert (server.status.bytes, server.status.warning, server.status.label) == (14, "it is world-readable", LABEL)


@pytest.mark.parametrize("url", ["file:///main", "file:///elsewhere"])
def test_claim_keeps_a_concurrent_change_and_applies_only_to_the_same_location(server, url):
    server.tick()
    server.documents.update(VAULTS, "main", lambda vault: replace(vault, url=url, required=False))
    server.worker().emit(ArchiveReady(10, LABEL))
    assert (server.vault().required, server.vault().claimed) == (False, url == "file:///main")


def test_deposed_leader_does_not_take_its_successor_for_a_copy(server, caplog):
    server.ready()
    server.log.may_be_deposed = True
    server.worker().emit(LeaseDenied("it writes", is_seen=True))
    assert server.state == (STARTING, "") and server.status.is_leased_elsewhere and not caplog.records
    server.log.may_be_deposed = False
    server.worker().emit(LeaseDenied("it writes", is_seen=True))
    assert server.state == (REFUSED, "it writes")


@pytest.mark.parametrize("entries, seconds", [(1, 21), (0, 40)])
def test_hanging_directory_is_unavailable_until_it_responds(server, entries, seconds):
    server.ready()
    server.tick(entries, seconds - 1)
    assert server.state == (OK, "")
    server.tick(entries)
    assert server.state == (UNAVAILABLE, archiver_module.NO_RESPONSE)
    server.worker().last_output_s = server.context.launcher.seconds()
    server.tick()
    assert server.state == (OK, "")


def test_remote_vault_that_archives_nothing_is_not_ok(server):
    server.change_vault(url="s3://bucket/main")
    server.ready()
    server.tick(1, 39)
    assert server.state == (OK, "")
    server.tick(1, 2)
    assert server.state == (UNAVAILABLE, archiver_module.NO_RESPONSE)


def test_vault_leased_to_another_server_is_refused(server):
    server.tick()
    worker = server.worker()
    worker.emit(LeaseRenewed("k", "writers/1"))
    worker.emit(LeaseDenied("it may write", is_seen=False))
    assert server.state == (STARTING, "it may write")
    worker.emit(LeaseDenied("it writes", is_seen=True))
    assert server.state == (REFUSED, "it writes")
    assert server.status.is_leased_elsewhere and not server.status.lease_token and not server.vault().claimed
    worker.emit(LeaseRenewed("k", "writers/2"))
    worker.emit(ArchiveReady(10))
    assert (server.state, server.status.lease_token, server.status.is_leased_elsewhere) == (
        (OK, ""),
        "writers/2",
        False,
    )
    assert server.tokens == [("k", "writers/1"), ("k", "writers/2")]


def test_error_is_cleared_by_progress(server):
    server.ready()
    server.worker().emit(ArchiveError("no route"))
    assert server.state == (UNAVAILABLE, "no route")
    server.ship(10)
    assert server.state == (OK, "")


@pytest.mark.parametrize(
    ("event", "pause", "state"),
    [
        (ArchiveError("no route"), False, UNAVAILABLE),
        (ArchiveReady(10), False, BROKEN),
        (ArchiveReady(10), True, PAUSED),
    ],
)
def test_missed_entries_make_a_working_vault_broken(server, event, pause, state):
    server.tick()
    server.worker().emit(EntriesMissed(3, 5))
    server.worker().emit(event)
    server.change_vault(pause=pause)
    server.tick()
    assert (server.vault().missing, server.status.display_state) == ([3, 5], state)


def test_restart_delay_grows_until_a_segment_is_archived(server):
    def restart_delay_s():
        failed, delay_s = server.worker(), 0
        failed.fail("another cluster's vault")
        assert server.state == (REFUSED, "another cluster's vault")
        while server.worker() is failed:
            server.tick()
            delay_s += 1
        return delay_s

    server.ready()
    assert [restart_delay_s() for _ in range(6)] == [1, 2, 4, 8, 15, 15]
    server.worker().emit(SegmentArchived(11, 100))
    assert restart_delay_s() == 1


def test_failed_worker_is_restarted_at_once_if_the_vault_moves(server):
    server.ready()
    server.worker().fail("another cluster's vault")
    server.change_vault(url="file:///elsewhere")
    server.tick()
    assert (server.state, len(server.workers)) == ((STARTING, ""), 2)


def test_worker_is_replaced_only_if_it_is_both_behind_and_silent(server):
    server.ready()
    server.tick(times=200)
    server.tick(entries=1, times=50)
    first = server.worker()
    first.last_output_s = server.clock.seconds()
    server.tick(times=60)
    assert not first.is_killed
    server.tick()
    assert first.is_killed and server.status.state == UNAVAILABLE
    server.tick(entries=1, times=61)
    assert len(server.workers) == 2 and not server.worker().is_killed


def test_stall_timer_restarts_after_catching_up(server):
    server.ready(9)
    server.tick(times=50)
    server.ship(10)
    server.tick()
    server.tick(entries=1, times=60)
    assert not server.workers[0].is_killed


def test_worker_is_stopped_when_its_vault_is_paused_or_removed(server):
    server.ready()
    server.change_vault(retention={"keep_images": 3})
    server.tick()
    assert not server.worker().is_killed
    server.change_vault(pause=True)
    server.tick(times=2)
    assert server.worker().is_killed and server.state == (PAUSED, "")
    server.change_vault(pause=False)
    server.tick()
    server.apply(VAULTS.delete("main"))
    server.tick()
    assert [worker.is_killed for worker in server.workers] == [True, True] and server.archiver.statuses == {}


def test_state_of_the_old_location_is_discarded_when_a_vault_moves(server):
    """Otherwise log would be released that the new location lacks."""
    server.ready()
    old = server.worker()
    server.change_vault(url="file:///elsewhere")
    server.tick(entries=5)
    old.emit(SegmentArchived(15, 7))
    assert (server.archiver.keep_from(), server.status.shipped_index, server.status.label) == (11, None, None)
    assert old.is_killed and server.worker().request.vault.access.url == "file:///elsewhere"
    server.ship(15)
    assert server.archiver.keep_from() == 16


def test_each_change_of_state_is_logged_once(server, caplog):
    caplog.set_level("INFO", "rewinddb.backup")
    server.ready()
    for event, levels in (
        (ArchiveError("no route"), ["WARNING"]),
        (ArchiveReady(10, LABEL, "it is open"), ["INFO", "WARNING"]),
        (ArchiveReady(10, LABEL), ["WARNING"]),
        (LeaseDenied("it may write", is_seen=False), []),
        (LeaseDenied("it writes", is_seen=True), ["ERROR"]),
        (ArchiveReady(10, LABEL), ["INFO"]),
        (LateSegmentDeleted(3, 5), ["WARNING", "WARNING"]),
    ):
        caplog.clear()
        server.worker().emit(event)
        server.worker().emit(event)
        assert [record.levelname for record in caplog.records] == levels
    caplog.clear()
    for reason in ("damaged", "damaged", "gone"):
        server.worker().fail(reason)
        server.tick(times=int(RESTART_DELAY_S))
    server.archiver.stop()
    assert [record.args for record in caplog.records] == [("main", "damaged"), ("main", "gone")]


# -- archive lag


def test_gap_counts_from_the_start_until_the_position_is_known(server):
    server.tick(times=3)
    assert server.gap == 2


def test_gap_counts_from_when_the_vault_was_last_complete(server):
    server.ready()
    server.tick(times=30)
    assert server.gap == 0
    server.tick(entries=3, times=2)
    server.tick()
    assert server.gap == 3
    server.ship(13)
    assert server.gap == 2
    server.ship(16)
    assert server.gap == 0


def test_idle_time_does_not_evict_samples(monkeypatch):
    monkeypatch.setattr(archiver_module, "MAX_SAMPLES", 5)
    server = Server()
    server.ready()
    server.tick(entries=1)
    server.tick(times=20)
    assert server.gap == 21


def test_new_leader_counts_the_gap_from_the_first_missing_change(server):
    server.ready(3)
    assert server.gap == 0, "the missing entries change no data"
    server.log.changes = {4: server.now_ms - 9000, 7: server.now_ms - 5000, 10: server.now_ms + 5000}
    assert server.gap == 9
    del server.log.changes[4]
    assert server.gap == 9, "the log is read once per position"
    for shipped, gap_s in ((6, 5), (9, 0)):
        server.ship(shipped)
        assert server.gap == gap_s


def test_samples_from_an_earlier_leadership_are_discarded(server):
    server.ready()
    server.archiver.stop()
    server.advance(3600)
    server.log.archivable_index, server.log.changes = 500, {500: server.now_ms}
    server.ready(499)
    assert server.gap == 1


def test_gap_of_a_paused_vault_grows_also_under_the_next_leader(server):
    server.ready()
    server.tick(entries=5)
    server.ship(15)
    server.change_vault(pause=True)
    server.tick()
    assert server.gap == 0, "the reported position takes precedence over the recorded one"
    server.tick(entries=1, times=3)
    assert server.gap == 3
    server.archiver.stop()
    server.log.changes = {11: server.now_ms - 90_000}
    server.tick()
    assert server.gap == 91


@pytest.mark.parametrize(
    ("shipped", "fields", "is_contiguous"),
    [
        (19, {}, True),
        (18, {}, False),
        (25, {"missing": [3, 5]}, False),
        (None, {"noted_index": 10}, True),
        (None, {"pause": True, "noted_index": 19}, True),
        (None, {"pause": True, "noted_index": 18}, False),
        (19, {"pause": True, "noted_index": 10}, True),
    ],
)
def test_contiguity_with_a_log_that_starts_at_20(server, shipped, fields, is_contiguous):
    server.log.first_index, server.log.archivable_index = 20, 30
    assert server.archiver.is_contiguous("main")
    if shipped is not None:
        server.ready(shipped)
    server.change_vault(**fields)
    server.tick()
    assert server.archiver.is_contiguous("main") == is_contiguous


# -- log retention


def test_log_is_retained_from_the_archived_position(server):
    assert server.archiver.keep_from() == 11
    server.ready(8)
    server.tick(entries=30)
    assert server.archiver.keep_from() == 9
    server.ship(20)
    assert server.archiver.keep_from() == 21
    server.change_vault(required=False)
    assert server.archiver.keep_from() is None


def test_only_required_lagging_vaults_retain_log_and_lose_it_at_the_limit(server, caplog):
    for name in ("behind", "complete", "optional"):
        server.add_vault(name, required=name != "optional")
    server.tick(entries=30)
    for name, index in (("behind", 35), ("complete", 40), ("optional", 12)):
        server.ship(index, name)
    statuses = server.archiver.statuses.values()
    assert [server.archiver.retained_bytes(status) for status in statuses] == [30_000, 5_000, 0, 0]
    assert server.archiver.keep_from() == 11 and not any(status.is_log_released for status in statuses)
    server.log_limit = 29_999
    assert server.archiver.keep_from() is server.archiver.keep_from() is None
    assert [status.is_log_released for status in statuses] == [True, True, False, False]
    assert [record.args[0] for record in caplog.records] == ["main", "behind"]
    server.worker().emit(EntriesMissed(11, 20))
    assert not server.status.is_log_released


@pytest.mark.parametrize(
    ("shipped", "log_bytes", "noted"),
    [
        (9 + RECORD_INTERVAL_ENTRIES, RECORD_INTERVAL_BYTES - 1, 10),
        (10 + RECORD_INTERVAL_ENTRIES, 0, 10 + RECORD_INTERVAL_ENTRIES),
        (11, RECORD_INTERVAL_BYTES, 11),
        (9, RECORD_INTERVAL_BYTES, 10),
    ],
)
def test_position_is_committed_after_many_entries_or_bytes(server, shipped, log_bytes, noted):
    server.ready()
    server.tick()
    server.log.bytes_from = lambda index: log_bytes
    server.ship(shipped)
    assert (server.vault().noted_index, server.proposals) == (noted, 1 if noted == 10 else 2)
    server.archiver.stop()
    server.log_limit = log_bytes
    assert server.archiver.keep_from() == noted + 1, "as on any other member"

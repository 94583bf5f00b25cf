"""The archiving worker: its events, and how it handles key changes, losses and other writers."""

import base64
import shutil
import threading
from pathlib import Path

import pytest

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
    SegmentRewritten,
)
from rewinddb.backup.vaults.archiving import archive_job, maintenance
from rewinddb.backup.vaults.archiving.archive_job import ArchiveHost, ArchiveLoop, LocationInUse
from rewinddb.backup.vaults.archiving.compaction import HistoryMismatch
from rewinddb.backup.vaults.archiving.lease import LeaseHeld, WriterLease, list_tokens
from rewinddb.backup.vaults.archiving.lease_tokens import MAX_MISSED_RENEWALS, LeaseToken
from rewinddb.backup.vaults.format.access import VaultAccess, VaultRef
from rewinddb.backup.vaults.format.manifest import ArchivedSegment, SliceName, encode_segment
from rewinddb.backup.vaults.format.sealing import Keyring, UnknownKey, key_id, new_key
from rewinddb.backup.vaults.format.vault_contents import list_contents, list_marks, list_segments
from rewinddb.consensus.logstore import LogStore
from rewinddb.consensus.messages import ConfState, Entry
from rewinddb.model.errors import UnfitArchive
from rewinddb.model.log.effect import encode
from rewinddb.wal.log_tail import EntriesGone, Known, LogTail
from tests.backup.vault_kit import InlineExecutor, OfflineVault, new_vault, put_segment


class Over(Exception):
    """The server has sent its last command."""


class Server:
    """A data directory with a log, and the worker's pipe. Each of `steps` is called before one command is sent."""

    def __init__(self, folder, vault):
        self.folder = folder
        folder.mkdir()
        (folder / "lock").touch()
        self.url = vault
        self.store = LogStore(folder / "log", segment_bytes=3000)
        self.store.bootstrap(ConfState(voters=(1,)))
        self.sent = []
        self.steps = []
        self.fields = {}
        self.job = {"start_after": 0}
        self.is_known = False
        self.idle_ms = None
        self.s = 100.0  # the worker's clock, which only the test advances
        self.slept = []
        self.executor = InlineExecutor()

    def write(self, count=5, raft_term=1):
        first = self.store.last_index() + 1
        entries = [Entry(at, raft_term, data=encode([], at * 1000)) for at in range(first, first + count)]
        synced = threading.Event()
        self.store.append(entries, None, synced.set)
        assert synced.wait(20)
        self.store.mark_synced()

    # -- the worker's pipe

    def send(self, event):
        self.sent.append(event)

    def latest_command(self, timeout_s):
        if not self.steps:
            raise Over
        step = self.steps.pop(0)
        if step is not None:
            step()
        if step is silence:
            return None
        first, last = self.store.first_index(), self.store.last_index()
        return LogEnd(Known(first, last, self.store.term_runs(first, last)), self.idle_ms)

    def run(self, *steps):
        """Runs the worker for these steps. Returns its error, if it ends with one."""
        self.sent.clear()
        self.steps = list(steps)
        vault = VaultRef(VaultAccess("main", self.url, **self.fields), self.is_known)
        request = ArchiveLog(vault=vault, cluster_id="c1", log_dir=self.folder / "log", **self.job)
        host = ArchiveHost(self.executor, lambda: self.s, lambda: 7.0009, self.slept.append)
        try:
            ArchiveLoop(request, self, host).run()
        except Over:
            return None
        except UnfitArchive as error:
            return error

    def after_a_minute(self, act):
        """Returns a step that calls `act` and makes a round of maintenance due."""

        def step():
            act()
            self.s += maintenance.ROUND_INTERVAL_S

        return step

    def events(self, event_type):
        return [event for event in self.sent if isinstance(event, event_type)]


def silence():
    """A step in which the server sends no command."""


@pytest.fixture
def server(tmp_path, monkeypatch):
    monkeypatch.setattr("rewinddb.backup.vaults.format.access.RETRY_DELAYS_S", ())
    server = Server(tmp_path / "data", f"file://{tmp_path}/vault")
    server.write()
    yield server
    server.store.close()


def shipped(server, keyring=None):
    """Returns the last archived entry, and checks that there is no gap before it."""
    have = 0
    for segment in list_segments(OfflineVault(server.url, keyring=keyring)):
        assert segment.first_index <= have + 1
        have = max(have, segment.last_index)
    return have


def test_reports_its_position_and_archives_new_entries(server):
    server.idle_ms = 7000
    assert server.run(None, silence, server.write, None) is None
    [ready] = server.events(ArchiveReady)
    vault = OfflineVault(server.url)
    assert (ready.index, ready.label, ready.warning) == (0, vault.label(), "")
    assert [event.index for event in server.events(SegmentArchived)] == [5, 10]
    assert all(event.bytes > 0 for event in server.events(SegmentArchived))
    [token] = list_tokens(vault)
    assert server.events(LeaseRenewed)[-1].token == token.name
    assert [(mark.index, mark.time_ms) for mark in list_marks(vault)] == [(5, 7000)]  # the next one after some seconds
    assert shipped(server) == 10
    assert server.run(server.write) is None
    assert server.events(ArchiveReady)[0].index == 10 and shipped(server) == 15


def test_new_vault_starts_after_the_given_entry(server):
    server.job = {"start_after": 3}
    server.run(None)
    assert list_segments(OfflineVault(server.url))[0].first_index == 4


def test_released_entries_are_reported_as_missed(server):
    server.run(None)
    server.write(300)
    server.store.release_before(250)
    first = server.store.first_index()
    assert 5 < first <= 250
    server.run(None, None)
    assert server.events(EntriesMissed) == [EntriesMissed(6, first - 1)]
    assert server.events(SegmentArchived)[-1].index == 305
    contents = list_contents(OfflineVault(server.url))
    assert [segment.first_index for segment in contents.segments][:2] == [1, first]


@pytest.mark.parametrize("is_entered", [False, True])
def test_entries_released_during_a_read_are_retried(server, monkeypatch, is_entered):
    """The command still lists them. The vault is either open already or being opened."""
    server.run(None)
    next_command, old = server.latest_command, []

    def release():
        for _ in range(6):  # files of the log
            server.write(50)
        server.steps.insert(0, None)
        old.append(next_command(0))
        server.store.release_before(250)
        server.write(1)  # once the files are gone

    def stale_command(timeout_s):
        command = next_command(timeout_s)
        return old.pop() if old else command

    monkeypatch.setattr(server, "latest_command", stale_command)
    assert server.run(*[None] * is_entered, release, None, None) is None
    first = server.store.first_index()
    assert len(server.events(ArchiveError)) == 1
    assert server.events(EntriesMissed) == [EntriesMissed(6, first - 1)]
    assert server.events(SegmentArchived)[-1].index == 306


def test_late_segment_of_a_former_lease_holder_is_deleted(server):
    server.run(None)
    vault = OfflineVault(server.url)

    def arrive():
        entries = [(at, 2, 0, encode([], at * 1000 + 1)) for at in (6, 7)]
        vault.put(SliceName(6, 7, 6001, 7001).name, encode_segment(ArchivedSegment("c1", entries)))

    assert server.run(server.write, server.after_a_minute(arrive)) is None
    assert server.events(LateSegmentDeleted) == [LateSegmentDeleted(6, 7)]
    assert [(segment.first_index, segment.last_index) for segment in list_segments(vault)] == [(1, 5), (6, 10)]


def test_new_key_is_used_immediately(server, tmp_path):
    keys = [new_key(), new_key()]
    file = tmp_path / "key"
    lines = [base64.b64encode(key) + b"\n" for key in keys]
    file.write_bytes(lines[0])
    server.fields = {"key_file": str(file)}

    def rotate():
        file.write_bytes(lines[0] + lines[1])
        server.write()

    assert server.run(None, rotate, None) is None
    vault = OfflineVault(server.url, keyring=Keyring(keys))
    used = [vault.get_stored(segment.name)[6:14] for segment in list_segments(vault)]
    assert used == [key_id(keys[0]), key_id(keys[1])]
    assert len(server.events(ArchiveReady)) == 2 and shipped(server, vault.keyring) == 10
    before = sorted(name for name, _ in vault.names("log"))

    def exchange():
        file.write_bytes(base64.b64encode(new_key()))
        server.write()

    assert isinstance(server.run(None, exchange, None), UnknownKey)
    assert sorted(name for name, _ in vault.names("log")) == before


def test_vault_replaced_by_an_older_copy_is_refilled(server, tmp_path):
    """The server does not mistake its own old lease tokens for another server's."""
    location = tmp_path / "vault"

    def copy():
        shutil.copytree(location, tmp_path / "copy")
        server.write()

    def put_back():
        shutil.rmtree(location)
        (tmp_path / "copy").rename(location)
        server.write()

    assert server.run(None, copy, put_back, None) is None
    [lost] = server.events(ArchiveError)
    assert "up to entry 10:" in lost.message
    assert server.events(LeaseDenied) == [] and shipped(server) == 15
    assert [event.index for event in server.events(ArchiveReady)] == [0, 5]


def test_lost_segments_are_repaired_at_startup_and_periodically(server):
    server.run(None, server.write, server.write, server.write)
    vault = OfflineVault(server.url)

    def lose(at):
        vault.delete(list_segments(vault)[at].name)

    lose(1)
    server.run(None)
    assert server.events(SegmentRewritten) == [SegmentRewritten(6, 10)] and shipped(server) == 20
    server.run(None, server.after_a_minute(lambda: lose(2)))
    assert server.events(SegmentRewritten) == [SegmentRewritten(11, 15)] and shipped(server) == 20


def test_small_segments_are_merged(server, monkeypatch):
    monkeypatch.setattr("rewinddb.backup.vaults.archiving.compaction_plan.MIN_MERGE_SEGMENTS", 4)
    server.run(None, server.write, server.write, server.after_a_minute(server.write))
    assert server.events(SegmentRewritten)[-1] == SegmentRewritten(1, 20)


def test_remounted_vault_is_reopened(server, tmp_path):
    location, elsewhere = tmp_path / "vault", tmp_path / "unmounted"

    def unmount():
        location.rename(elsewhere)
        server.write()

    assert server.run(None, unmount, None, lambda: elsewhere.rename(location)) is None
    assert ["mounted" in error.message for error in server.events(ArchiveError)] == [True, True]
    assert shipped(server) == 10 and len(server.events(ArchiveReady)) == 2


def test_retry_delay_doubles_up_to_a_limit(server, tmp_path, monkeypatch):
    monkeypatch.setattr(archive_job, "MIN_RETRY_DELAY_S", 0.001)
    monkeypatch.setattr(archive_job, "MAX_RETRY_DELAY_S", 0.003)
    (tmp_path / "vault").touch()  # a file

    def repair():
        (tmp_path / "vault").unlink()

    def spoil():
        shutil.move(tmp_path / "vault", tmp_path / "whole")
        server.write()

    server.run(None, None, None, None, repair, spoil, None)
    assert server.slept == [0.001, 0.002, 0.003, 0.003, 0.001, 0.002]


def test_other_lease_holder_is_reported_until_it_stops(server, tmp_path, monkeypatch):
    server.run(None)
    other = tmp_path / "other"
    other.mkdir()
    (other / "lock").touch()
    clock = [0.0]
    lease = WriterLease(
        OfflineVault(server.url), other, lambda key, token: None, lambda: clock[0], lambda seconds: None
    )
    for _ in range(60):
        clock[0] += 3.0
        try:
            lease.acquire()
            break
        except LeaseHeld:
            continue
    for _ in range(MAX_MISSED_RENEWALS + 1):
        clock[0] += 10.0
        lease.check()

    def renewal():
        clock[0] += 10.0
        lease.check()

    assert server.run(None, renewal, renewal) is None
    events = server.events(LeaseDenied)
    assert [event.is_seen for event in events] == [False, True, True]
    assert "other" in events[-1].message and server.events(ArchiveReady) == []
    server.write()
    monkeypatch.setattr("rewinddb.backup.vaults.archiving.lease.LEASE_TIMEOUT_S", 0.0)
    monkeypatch.setattr("rewinddb.backup.vaults.archiving.lease.VISIBILITY_DELAY_S", 0.0)
    server.run(None)
    assert shipped(server) == 10
    clock[0] += 10.0
    with pytest.raises(LeaseHeld):
        lease.check()


def test_history_mismatch_names_the_last_writer(server, tmp_path):
    server.run(None)
    other = Server(tmp_path / "other", server.url)
    other.write(3)
    error = other.run(None)
    assert isinstance(error, HistoryMismatch) and f"{server.folder} was the last one to write there" in str(
        error
    ).replace("with the data directory ", "").replace(",", "")
    other.store.close()


def test_location_of_another_vault_is_refused(server):
    server.run(None)
    label = OfflineVault(server.url).label()
    server.job |= {"older_labels": {"first": label}}
    server.write()
    before = set(Path(server.url.removeprefix("file://")).rglob("*"))
    error = server.run(None)
    assert isinstance(error, LocationInUse) and "`first`" in error.message
    assert set(Path(server.url.removeprefix("file://")).rglob("*")) == before
    server.job |= {"older_labels": {"first": {**label, "id": "another"}}}
    assert server.run(None) is None and shipped(server) == 10


@pytest.fixture
def clock(server, monkeypatch):
    """The worker's clock. The vault is in memory."""
    monkeypatch.setattr("rewinddb.backup.vaults.archiving.lease.VISIBILITY_DELAY_S", 0.0)
    vault = new_vault()
    vault.delete("vault.json")
    server.url = vault.url
    return server


def upon(server, event_type, act):
    """Calls `act` when the worker first sends an event of that type."""
    acts = [act]

    def send(event):
        server.sent.append(event)
        if isinstance(event, event_type) and acts:
            acts.pop()()

    server.send = send


def test_idle_log_is_marked_and_merged_periodically(server, clock, monkeypatch):
    """The lease is renewed even without writes, or another server would take over."""
    vault, seen, merged_s = OfflineVault(server.url), [], []
    monkeypatch.setattr(archive_job.Shipper, "merge", lambda shipper, should_yield: merged_s.append(clock.s))

    def at(now_s, is_quiet=True):
        def act():
            seen.append(([mark.time_ms for mark in list_marks(vault)], list_tokens(vault)[-1].renewal))
            clock.s, server.idle_ms = now_s, now_s if is_quiet else None

        return act

    server.run(None, at(101), at(110), at(112), at(159, is_quiet=False), at(161), at(220), at(222), at(222))
    assert [marks for marks, _ in seen] == [[], [101], [101], [112], [112], [161], [220], [220]]
    assert [renewal for _, renewal in seen] == [0, 0, 1, 1, 5, 5, 8, 8] and merged_s == [100, 161, 222]
    assert vault.label()["created_ms"] == 7000 and clock.slept == [] and server.events(SegmentRewritten) == []


def test_only_a_restart_starts_a_new_lease_epoch(server, clock):
    vault = OfflineVault(server.url)

    def lose():
        vault.delete(list_segments(vault)[-1].name)
        server.write()

    for starts in (1, 2):
        server.run(server.write, lose, None)
        assert [token.epoch for token in list_tokens(vault)] == [starts]
        assert len(server.events(ArchiveReady)) == 2 and shipped(server) == server.store.last_index()


def test_leftovers_of_an_earlier_process_are_removed(server, clock):
    """They include late entries beyond the end of this server's log."""
    server.run(None, server.write)
    vault = OfflineVault(server.url)
    late = [(at, 2, 0, encode([], at * 1000)) for at in range(6, 13)]
    vault.put(SliceName(6, 12, 6000, 12_000).name, encode_segment(ArchivedSegment("c1", late)))
    for folder in ("log", "marks"):
        vault.put(f"{folder}/half.part-0", b"")
    assert server.run(None) is None
    assert server.events(LateSegmentDeleted) == [LateSegmentDeleted(6, 12)]
    assert server.events(ArchiveReady)[0].index == 10
    assert vault.sweep("log") == vault.sweep("marks") == 0


def test_lost_lease_is_reacquired_and_archiving_resumes_after_the_other_writer(server, clock, monkeypatch):
    monkeypatch.setattr(archive_job, "POLL_INTERVAL_S", 3.0)
    vault = OfflineVault(server.url)

    def take_over():
        vault.delete(list_tokens(vault)[0].name)
        vault.put(LeaseToken(2, "a" * 16, 0).name, b"{}")
        server.write()

    def fall_silent():
        assert shipped(server) == 5
        monkeypatch.setattr("rewinddb.backup.vaults.archiving.lease.LEASE_TIMEOUT_S", 0.0)
        upon(server, LeaseRenewed, lambda: put_segment(vault, 6, 8))

    assert server.run(None, take_over, None, fall_silent) is None
    assert [event.is_seen for event in server.events(LeaseDenied)] == [True, False] and clock.slept == [3.0, 3.0]
    assert [event.index for event in server.events(ArchiveReady)] == [0, 8]
    assert [(one.first_index, one.last_index) for one in list_segments(vault)] == [(1, 5), (6, 8), (9, 10)]
    assert [token.epoch for token in list_tokens(vault)] == [3]


def test_known_vault_is_not_claimed_again(server, clock, monkeypatch):
    monkeypatch.setattr(archive_job, "MIN_RETRY_DELAY_S", 0.5)
    monkeypatch.setattr(archive_job, "MAX_RETRY_DELAY_S", 30.0)
    server.is_known = True
    server.run(None, None, None, None)
    assert clock.slept == [0.5, 1.0, 2.0, 4.0] and OfflineVault(server.url).label() is None


def test_key_added_during_a_backlog_seals_the_next_segment_and_token(server, clock, tmp_path, monkeypatch):
    read, keys, file = LogTail.read, [new_key(), new_key()], tmp_path / "key"
    monkeypatch.setattr(LogTail, "read", lambda *what: read(*what)[:2])
    file.write_bytes(base64.b64encode(keys[0]))
    server.fields = {"key_file": str(file)}
    upon(server, SegmentArchived, lambda: file.write_bytes(b"\n".join(map(base64.b64encode, keys))))
    server.run(None, None)
    vault = OfflineVault(server.url)
    used = [vault.get_stored(one.name)[6:14] for one in (*list_segments(vault), *list_tokens(vault))]
    assert used == [key_id(keys[0]), *[key_id(keys[1])] * 3]


def test_transient_read_error_does_not_skip_the_first_entry(server, clock, monkeypatch):
    def gone(*what):
        monkeypatch.setattr(LogTail, "read", read)
        raise EntriesGone("A file was released.")

    read = LogTail.read
    monkeypatch.setattr(LogTail, "read", gone)
    server.run(None, None)
    assert server.events(ArchiveError) == [ArchiveError("A file was released.")]
    assert server.events(EntriesMissed) == [] and shipped(server) == 5


@pytest.mark.parametrize("since_the_copy", ["nothing", "entries", "token"])
def test_moved_directory_continues_a_log_that_it_cannot_compare_unless_others_wrote(server, since_the_copy):
    def copy_records():
        shutil.copytree(server.folder / "writers", server.folder / "copied")
        if since_the_copy == "entries":
            server.write()

    def three_seconds():
        server.s += 3

    server.run(None, copy_records)
    if since_the_copy == "token":
        server.run(None)
    shutil.copytree(server.folder / "copied", server.folder / "writers", dirs_exist_ok=True)
    (server.folder / "lock").rename(server.folder / "old lock")
    (server.folder / "lock").touch()
    for _ in range(8):
        server.write(50)
    server.store.release_before(400)
    assert server.store.first_index() > 20

    error = server.run(*[three_seconds] * 20)
    if since_the_copy == "nothing":
        assert error is None and server.events(LeaseDenied) and server.events(SegmentArchived)[-1].index == 405
    else:
        assert isinstance(error, HistoryMismatch) and not server.events(SegmentArchived)

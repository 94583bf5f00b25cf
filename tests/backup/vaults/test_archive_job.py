"""The archiving worker: its events, and how it handles key changes, losses and other writers."""

import base64
import shutil
import threading
import time
from pathlib import Path
from types import SimpleNamespace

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
from rewinddb.backup.vaults import archive_job
from rewinddb.backup.vaults.access import VaultAccess, VaultRef
from rewinddb.backup.vaults.archive_job import LocationInUse, ship
from rewinddb.backup.vaults.lease import MAX_MISSED_RENEWALS, LeaseHeld, LeaseToken, WriterLease, list_tokens
from rewinddb.backup.vaults.manifest import ArchivedSegment, SliceName, encode_segment
from rewinddb.backup.vaults.sealing import Keyring, UnknownKey, key_id, new_key
from rewinddb.backup.vaults.shipping import HistoryMismatch
from rewinddb.backup.vaults.vault import Vault
from rewinddb.backup.vaults.vault_contents import list_contents, list_marks, list_segments
from rewinddb.consensus.logstore import LogStore
from rewinddb.consensus.messages import ConfState, Entry
from rewinddb.model.effect import encode
from rewinddb.model.errors import UnfitArchive
from rewinddb.wal.log_tail import EntriesGone, Known, LogTail
from tests.backup.vault_kit import new_vault, put_segment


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
        try:
            ship(ArchiveLog(vault=vault, cluster_id="c1", log_dir=self.folder / "log", **self.job), self)
        except Over:
            return None
        except UnfitArchive as error:
            return error

    def events(self, event_type):
        return [event for event in self.sent if isinstance(event, event_type)]


def silence():
    """A step in which the server sends no command."""


@pytest.fixture
def server(tmp_path, monkeypatch):
    monkeypatch.setattr("rewinddb.backup.vaults.access.RETRY_DELAYS_S", ())
    monkeypatch.setattr(archive_job, "MIN_RETRY_DELAY_S", 0.0)
    monkeypatch.setattr(archive_job, "MAX_RETRY_DELAY_S", 0.0)
    monkeypatch.setattr(archive_job, "POLL_INTERVAL_S", 0.0)
    server = Server(tmp_path / "data", f"file://{tmp_path}/vault")
    server.write()
    yield server
    server.store.close()


def shipped(server, keyring=None):
    """The last entry up to which the log in the vault has no hole."""
    have = 0
    for piece in list_segments(Vault(server.url, keyring=keyring)):
        assert piece.first_index <= have + 1
        have = max(have, piece.last_index)
    return have


def test_it_tells_what_it_has_and_ships_what_comes(server):
    server.idle_ms = 7000
    assert server.run(None, silence, server.write, None) is None
    [ready] = server.events(ArchiveReady)
    vault = Vault(server.url)
    assert (ready.index, ready.label, ready.warning) == (0, vault.label(), "")
    assert [event.index for event in server.events(SegmentArchived)] == [5, 10]
    assert all(event.bytes > 0 for event in server.events(SegmentArchived))
    [sign] = list_tokens(vault)
    assert server.events(LeaseRenewed)[-1].token == sign.name
    assert [(mark.index, mark.time_ms) for mark in list_marks(vault)] == [(5, 7000)]  # the next one after some seconds
    assert shipped(server) == 10
    assert server.run(server.write) is None
    assert server.events(ArchiveReady)[0].index == 10 and shipped(server) == 15


def test_a_vault_that_begins_later_gets_the_log_from_there(server):
    server.job = {"start_after": 3}
    server.run(None)
    assert list_segments(Vault(server.url))[0].first_index == 4


def test_what_was_released_is_told_as_missed(server):
    server.run(None)
    server.write(300)
    server.store.release_before(250)
    first = server.store.first_index()
    assert 5 < first <= 250
    server.run(None, None)
    assert server.events(EntriesMissed) == [EntriesMissed(6, first - 1)]
    assert server.events(SegmentArchived)[-1].index == 305
    contents = list_contents(Vault(server.url))
    assert [piece.first_index for piece in contents.segments][:2] == [1, first]


@pytest.mark.parametrize("is_entered", [False, True])
def test_what_is_released_while_it_is_read_is_looked_for_again(server, monkeypatch, is_entered):
    """The order still says that it is there. The vault was entered before, or is entered just then."""
    server.run(None)
    next_order, old = server.latest_command, []

    def release():
        for _ in range(6):  # files of the log
            server.write(50)
        server.steps.insert(0, None)
        old.append(next_order(0))
        server.store.release_before(250)
        server.write(1)  # once the files are gone

    def stale_order(timeout_s):
        order = next_order(timeout_s)
        return old.pop() if old else order

    monkeypatch.setattr(server, "latest_command", stale_order)
    assert server.run(*[None] * is_entered, release, None, None) is None
    first = server.store.first_index()
    assert len(server.events(ArchiveError)) == 1
    assert server.events(EntriesMissed) == [EntriesMissed(6, first - 1)]
    assert server.events(SegmentArchived)[-1].index == 306


def test_what_another_server_still_wrote_after_its_turn_is_told_and_deleted(server, tmp_path, monkeypatch):
    monkeypatch.setattr(archive_job, "MERGE_INTERVAL_S", 0.0)
    server.run(None)
    vault = Vault(server.url)

    def arrive():
        entries = [(at, 2, 0, encode([], at * 1000 + 1)) for at in (6, 7)]
        vault.put(SliceName(6, 7, 6001, 7001).name, encode_segment(ArchivedSegment("c1", entries)))

    assert server.run(server.write, arrive) is None
    assert server.events(LateSegmentDeleted) == [LateSegmentDeleted(6, 7)]
    assert [(piece.first_index, piece.last_index) for piece in list_segments(vault)] == [(1, 5), (6, 10)]


def test_a_new_key_is_used_at_once(server, tmp_path):
    keys = [new_key(), new_key()]
    file = tmp_path / "key"
    lines = [base64.b64encode(key) + b"\n" for key in keys]
    file.write_bytes(lines[0])
    server.fields = {"key_file": str(file)}

    def rotate():
        file.write_bytes(lines[0] + lines[1])
        server.write()

    assert server.run(None, rotate, None) is None
    vault = Vault(server.url, keyring=Keyring(keys))
    used = [vault.get_stored(piece.name)[6:14] for piece in list_segments(vault)]
    assert used == [key_id(keys[0]), key_id(keys[1])]
    assert len(server.events(ArchiveReady)) == 2 and shipped(server, vault.keyring) == 10
    before = sorted(name for name, _ in vault.names("log"))

    def exchange():
        file.write_bytes(base64.b64encode(new_key()))
        server.write()

    assert isinstance(server.run(None, exchange, None), UnknownKey)
    assert sorted(name for name, _ in vault.names("log")) == before


def test_an_older_copy_in_the_place_of_the_vault(server, tmp_path):
    """The server goes on at once with what its log still has; it does not take its own old signs for another's."""
    place = tmp_path / "vault"

    def copy():
        shutil.copytree(place, tmp_path / "copy")
        server.write()

    def put_back():
        shutil.rmtree(place)
        (tmp_path / "copy").rename(place)
        server.write()

    assert server.run(None, copy, put_back, None) is None
    [lost] = server.events(ArchiveError)
    assert "entry 10 any more" in lost.message
    assert server.events(LeaseDenied) == [] and shipped(server) == 15
    assert [event.index for event in server.events(ArchiveReady)] == [0, 5]


def test_lost_parts_are_shipped_again_at_the_start_and_now_and_then(server, monkeypatch):
    server.run(None, server.write, server.write, server.write)
    vault = Vault(server.url)

    def lose(at):
        vault.delete(list_segments(vault)[at].name)

    lose(1)
    server.run(None)
    assert server.events(SegmentRewritten) == [SegmentRewritten(6, 10)] and shipped(server) == 20
    monkeypatch.setattr(archive_job, "MERGE_INTERVAL_S", 0.0)
    server.run(None, lambda: lose(2))
    assert server.events(SegmentRewritten) == [SegmentRewritten(11, 15)] and shipped(server) == 20


def test_many_small_slices_become_one(server, monkeypatch):
    monkeypatch.setattr(archive_job, "MERGE_INTERVAL_S", 0.0)
    monkeypatch.setattr("rewinddb.backup.vaults.shipping.MIN_MERGE_SEGMENTS", 4)
    server.run(None, server.write, server.write, server.write)
    assert server.events(SegmentRewritten)[-1] == SegmentRewritten(1, 20)


def test_a_place_that_went_away_is_entered_again_when_it_is_back(server, tmp_path):
    place, elsewhere = tmp_path / "vault", tmp_path / "unmounted"

    def unmount():
        place.rename(elsewhere)
        server.write()

    assert server.run(None, unmount, None, lambda: elsewhere.rename(place)) is None
    assert ["mounted" in error.message for error in server.events(ArchiveError)] == [True, True]
    assert shipped(server) == 10 and len(server.events(ArchiveReady)) == 2


def test_the_pause_after_errors_doubles_up_to_a_limit(server, tmp_path, monkeypatch):
    monkeypatch.setattr(archive_job, "MIN_RETRY_DELAY_S", 0.001)
    monkeypatch.setattr(archive_job, "MAX_RETRY_DELAY_S", 0.003)
    monkeypatch.setattr(archive_job, "time", SimpleNamespace(**{**vars(time), "sleep": (slept := []).append}))
    (tmp_path / "vault").touch()  # a file

    def repair():
        (tmp_path / "vault").unlink()

    def spoil():
        shutil.move(tmp_path / "vault", tmp_path / "whole")
        server.write()

    server.run(None, None, None, None, repair, spoil, None)
    assert slept == [0.001, 0.002, 0.003, 0.003, 0.001, 0.002]


def test_another_server_that_writes_there_is_told_until_it_is_silent(server, tmp_path, monkeypatch):
    server.run(None)
    other = tmp_path / "other"
    other.mkdir()
    (other / "lock").touch()
    clock = [0.0]
    fence = WriterLease(Vault(server.url), other, lambda key, sign: None, lambda: clock[0], lambda seconds: None)
    for _ in range(60):
        clock[0] += 3.0
        try:
            fence.acquire()
            break
        except LeaseHeld:
            continue
    for _ in range(MAX_MISSED_RENEWALS + 1):
        clock[0] += 10.0
        fence.check()

    def beat():
        clock[0] += 10.0
        fence.check()

    assert server.run(None, beat, beat) is None
    told = server.events(LeaseDenied)
    assert [event.is_seen for event in told] == [False, True, True]
    assert "other" in told[-1].message and server.events(ArchiveReady) == []
    server.write()
    monkeypatch.setattr("rewinddb.backup.vaults.lease.LEASE_TIMEOUT_S", 0.0)
    monkeypatch.setattr("rewinddb.backup.vaults.lease.VISIBILITY_DELAY_S", 0.0)
    server.run(None)
    assert shipped(server) == 10
    clock[0] += 10.0
    with pytest.raises(LeaseHeld):
        fence.check()


def test_a_vault_of_another_history_names_who_wrote_there(server, tmp_path):
    server.run(None)
    other = Server(tmp_path / "other", server.url)
    other.write(3)
    error = other.run(None)
    assert isinstance(error, HistoryMismatch) and f"{server.folder} was the last one to write there" in str(
        error
    ).replace("with the data folder ", "").replace(",", "")
    other.store.close()


def test_the_place_of_another_vault_is_left_alone(server):
    server.run(None)
    label = Vault(server.url).label()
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
    """The time of the child, which passes only when a test says so; the vault is in memory."""
    clock = SimpleNamespace(s=100.0, slept=[])
    time = SimpleNamespace(monotonic=lambda: clock.s, sleep=clock.slept.append, time_ns=lambda: 7_000_999_999)
    monkeypatch.setattr(archive_job, "time", time)
    monkeypatch.setattr(archive_job, "monotonic_seconds", time.monotonic)
    monkeypatch.setattr("rewinddb.backup.vaults.lease.VISIBILITY_DELAY_S", 0.0)
    vault = new_vault()
    vault.delete("vault.json")
    server.url = vault.url
    return clock


def upon(server, event_type, act):
    """Something happens right when the child says an event for the first time."""
    acts = [act]

    def send(event):
        server.sent.append(event)
        if isinstance(event, event_type) and acts:
            acts.pop()()

    server.send = send


def test_a_quiet_log_is_marked_and_looked_after_at_intervals(server, clock, monkeypatch):
    """And signs are given although nothing is written: else another server takes this one for gone."""
    monkeypatch.setattr("rewinddb.backup.vaults.lease.RENEW_INTERVAL_S", 0.0)
    vault, seen, merged_s = Vault(server.url), [], []
    monkeypatch.setattr(archive_job.Shipper, "merge", lambda shipper: merged_s.append(clock.s))

    def at(now_s, is_quiet=True):
        def act():
            seen.append(([mark.time_ms for mark in list_marks(vault)], list_tokens(vault)[-1].beat))
            clock.s, server.idle_ms = now_s, now_s if is_quiet else None

        return act

    server.run(None, at(101), at(110), at(112), at(159, False), at(161), at(220), at(222), at(222))
    assert [marks for marks, _ in seen] == [[], [101], [101], [112], [112], [161], [220], [220]]
    beats = [beat for _, beat in seen]
    assert beats == sorted(set(beats)) and merged_s == [161, 222]
    assert vault.label()["created_ms"] == 7000 and clock.slept == [] and server.events(SegmentRewritten) == []


def test_each_start_takes_one_turn_and_a_lost_end_takes_none(server, clock):
    vault = Vault(server.url)

    def lose():
        vault.delete(list_segments(vault)[-1].name)
        server.write()

    for starts in (1, 2):
        server.run(server.write, lose, None)
        assert [sign.epoch for sign in list_tokens(vault)] == [starts]
        assert len(server.events(ArchiveReady)) == 2 and shipped(server) == server.store.last_index()


def test_what_an_earlier_process_left_is_cleared_away_at_the_start(server, clock):
    """Also entries that came after their server's turn, and go beyond this one's log."""
    server.run(None, server.write)
    vault = Vault(server.url)
    late = [(at, 2, 0, encode([], at * 1000)) for at in range(6, 13)]
    vault.put(SliceName(6, 12, 6000, 12_000).name, encode_segment(ArchivedSegment("c1", late)))
    for folder in ("log", "marks"):
        vault.put(f"{folder}/half.part-0", b"")
    assert server.run(None) is None
    assert server.events(LateSegmentDeleted) == [LateSegmentDeleted(6, 12)]
    assert server.events(ArchiveReady)[0].index == 10
    assert vault.sweep("log") == vault.sweep("marks") == 0


def test_a_server_that_lost_its_turn_waits_and_goes_on_behind_what_the_other_one_shipped(server, clock, monkeypatch):
    monkeypatch.setattr(archive_job, "POLL_INTERVAL_S", 3.0)
    vault = Vault(server.url)

    def take_over():
        vault.delete(list_tokens(vault)[0].name)
        vault.put(LeaseToken(2, "a" * 16, 0).name, b"{}")
        server.write()

    def fall_silent():
        assert shipped(server) == 5
        monkeypatch.setattr("rewinddb.backup.vaults.lease.LEASE_TIMEOUT_S", 0.0)
        upon(server, LeaseRenewed, lambda: put_segment(vault, 6, 8))

    assert server.run(None, take_over, None, fall_silent) is None
    assert [event.is_seen for event in server.events(LeaseDenied)] == [True, False] and clock.slept == [3.0, 3.0]
    assert [event.index for event in server.events(ArchiveReady)] == [0, 8]
    assert [(one.first_index, one.last_index) for one in list_segments(vault)] == [(1, 5), (6, 8), (9, 10)]
    assert [sign.epoch for sign in list_tokens(vault)] == [3]


def test_a_vault_that_is_known_is_not_claimed_anew_and_each_attempt_is_waited_for(server, clock, monkeypatch):
    monkeypatch.setattr(archive_job, "MIN_RETRY_DELAY_S", 0.5)
    monkeypatch.setattr(archive_job, "MAX_RETRY_DELAY_S", 30.0)
    server.is_known = True
    server.run(None, None, None, None)
    assert clock.slept == [0.5, 1.0, 2.0, 4.0] and Vault(server.url).label() is None


def test_a_key_that_comes_while_much_is_shipped_seals_the_next_slice_and_sign(server, clock, tmp_path, monkeypatch):
    read, keys, file = LogTail.read, [new_key(), new_key()], tmp_path / "key"
    monkeypatch.setattr(LogTail, "read", lambda *what: read(*what)[:2])
    file.write_bytes(base64.b64encode(keys[0]))
    server.fields = {"key_file": str(file)}
    upon(server, SegmentArchived, lambda: file.write_bytes(b"\n".join(map(base64.b64encode, keys))))
    server.run(None, None)
    vault = Vault(server.url)
    used = [vault.get_stored(one.name)[6:14] for one in (*list_segments(vault), *list_tokens(vault))]
    assert used == [key_id(keys[0]), *[key_id(keys[1])] * 3]


def test_the_first_entry_of_the_log_is_not_missed_because_it_could_not_be_read_once(server, clock, monkeypatch):
    def gone(*what):
        monkeypatch.setattr(LogTail, "read", read)
        raise EntriesGone("A file was released.")

    read = LogTail.read
    monkeypatch.setattr(LogTail, "read", gone)
    server.run(None, None)
    assert server.events(ArchiveError) == [ArchiveError("A file was released.")]
    assert server.events(EntriesMissed) == [] and shipped(server) == 5

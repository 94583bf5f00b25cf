"""What counts as archived is in the vault, whatever the store does, and merging never leaves a gap."""

import random
import shutil
from itertools import count, pairwise

import pytest
from fsspec.implementations.memory import MemoryFileSystem

from rewinddb.backup.stores.connection import StoreConnection
from rewinddb.backup.vaults.archiving import compaction_plan
from rewinddb.backup.vaults.archiving.compaction import REMOVAL_DELAY_S, HistoryMismatch
from rewinddb.backup.vaults.archiving.compaction_plan import MIN_MERGE_SEGMENTS
from rewinddb.backup.vaults.archiving.lease import LeaseHeld
from rewinddb.backup.vaults.archiving.segment_listing import MAX_LATE_WRITE_MS, REFRESH_INTERVAL_S
from rewinddb.backup.vaults.archiving.shipping import LastSegmentMissing, ShippedSegment, Shipper
from rewinddb.backup.vaults.format.access import VaultMissing
from rewinddb.backup.vaults.format.manifest import ArchivedSegment, SliceName, encode_segment
from rewinddb.backup.vaults.format.plan import IdleMark
from rewinddb.backup.vaults.format.sealing import ZSTD, Keyring, UnknownKey, new_key
from rewinddb.backup.vaults.format.segment_ranges import covered_segments, gaps_between
from rewinddb.backup.vaults.format.vault import VaultUnavailable
from rewinddb.backup.vaults.format.vault_contents import (
    list_contents,
    list_marks,
    list_segments,
    mark_name,
    read_segment,
    record_expired_index,
)
from rewinddb.model.errors import UnfitArchive
from rewinddb.model.log.effect import PUT_ROW, PUT_ROWS, encode
from rewinddb.model.log.packed_rows import pack_rows
from rewinddb.wal.log_tail import EntriesGone, Known
from rewinddb.wal.record import Kind, Record
from tests.backup.faults import READS, WRITES, Killed, at_operation, make_faulty
from tests.backup.vault_kit import (
    OfflineVault,
    corrupt_object,
    new_vault,
    objects,
    put_segment,
    replace_stored,
    segment_name,
)

names = count()


def place_for(url):
    """Returns a new location. Earlier in-memory vaults are dropped, since every listing would scan them."""
    MemoryFileSystem.store.clear()
    return f"{url}{next(names)}"


class Log:
    """An in-memory `LogTail`."""

    def __init__(self, first=1):
        self.first = first
        self.records = []

    def write(self, entries):
        for _ in range(entries):
            index = self.first + len(self.records)
            self.records.append(Record(int(Kind.ENTRY), 1, index, encode([], index * 1000)))

    @property
    def known(self):
        return Known(self.first, self.first + len(self.records) - 1, [(1, 1)])

    def read(self, first, known, max_bytes):
        if first < self.first:
            raise EntriesGone("gone")
        found = self.records[first - self.first : known.last_index - self.first + 1]
        return found[: max(1, max_bytes // 10)]


class Time:
    def __init__(self):
        self.s = 1000.0

    def ms(self):
        return int(self.s * 1000)

    def __call__(self):
        return self.s


@pytest.fixture(params=["memory", "file"])
def url(request, tmp_path):
    """A store with atomic writes, and one that renames objects."""
    return f"{request.param}://{tmp_path}/vault"


def operations(url, last):
    """The operations at which to inject a fault: all, or a sample where each costs a disk sync."""
    return range(1, last, 1 if url.startswith("memory") else 5)


@pytest.fixture
def log():
    log = Log()
    log.write(20)
    return log


def shipper_to(vault, log, time=None, slice_bytes=40):
    time = time or Time()
    return Shipper(vault, log, "c1", time.ms, time, slice_bytes)


def begun(vault, log, is_last_writer=True, **options):
    shipper = shipper_to(vault, log, **options)
    shipper.begin(is_known=False, start_after=0, known=log.known, wrote=lambda index: is_last_writer)
    return shipper


def ship_all(shipper, log):
    while shipper.ship(log.known):
        pass


def shipped_entries(vault):
    """Returns the entries that a restore would replay, in order."""
    pieces = [piece for piece in list_segments(vault) if piece.name not in covered_segments(list_segments(vault))]
    for before, after in pairwise(pieces):
        assert after.first_index <= before.last_index + 1
    have = 0
    for piece in pieces:
        have += sum(entry[0] > have for entry in read_segment(vault, piece).entries)
    return have


@pytest.mark.parametrize("encrypted", [False, True])
def test_log_is_archived_and_resumed(url, log, encrypted):
    keyring = Keyring([new_key()]) if encrypted else None
    vault = OfflineVault(url, keyring=keyring)
    ship_all(begun(vault, log), log)
    assert shipped_entries(vault) == 20
    log.write(5)
    again = shipper_to(OfflineVault(url, keyring=keyring), log)
    again.begin(is_known=True, start_after=0, known=log.known)
    assert again.shipped_index == 20
    ship_all(again, log)
    assert shipped_entries(vault) == 25


@pytest.mark.sampled
@pytest.mark.parametrize("kind", ["before", "after", "half", "full", "flip"])
def test_any_single_fault_is_recovered_from(url, log, kind):
    """Each operation in turn fails once. Nothing is lost, duplicated or miscounted."""
    for number in operations(url, 40):
        place = place_for(url)
        vault = make_faulty(
            OfflineVault(place), at_operation(number, kind, READS if kind == "flip" else WRITES + READS)
        )
        shipper = shipper_to(vault, log)
        for _ in range(40):
            try:
                shipper.begin(is_known=False, start_after=0, known=log.known)
                ship_all(shipper, log)
                break
            except VaultUnavailable, UnfitArchive:
                assert shipped_entries(OfflineVault(place)) >= shipper.shipped_index
        assert shipper.shipped_index == shipped_entries(OfflineVault(place)) == 20


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("kind", ["kill", "killed"])
def test_next_process_resumes_after_a_crash_at_any_point(url, log, kind):
    for number in operations(url, 60):
        place = place_for(url)
        keyring = Keyring([new_key()])
        vault = make_faulty(OfflineVault(place, keyring=keyring), at_operation(number, kind))
        counted = 0
        try:
            shipper = begun(vault, log)
            while shipped := shipper.ship(log.known):
                counted = shipped.last_index
        except Killed:
            pass
        after = OfflineVault(place, keyring=keyring)
        assert shipped_entries(after) >= counted
        ship_all(begun(after, log), log)
        after.sweep("log")
        assert shipped_entries(after) == 20


@pytest.mark.parametrize("keys", [[], [new_key()]])
def test_packed_rows_are_not_compressed_again(tmp_path, keys):
    vault, log = OfflineVault(f"file://{tmp_path}/vault", keyring=Keyring(keys)), Log()
    rows = pack_rows([b"%06d" % at for at in range(500)], [b'{"id":%d}' % at for at in range(500)])
    log.records = [
        Record(int(Kind.ENTRY), 1, 1, encode([(PUT_ROWS, 7, rows)], 1000)),
        Record(int(Kind.ENTRY), 1, 2, encode([(PUT_ROW, 7, b"a", b'{"text":"%s"}' % (b"x" * 1000))], 2000)),
    ]
    ship_all(begun(vault, log, slice_bytes=10), log)
    assert shipped_entries(vault) == 2
    found = [entry for piece in list_segments(vault) for entry in read_segment(vault, piece).entries]
    assert [(index, data) for index, _, _, data in found] == [(one.log_index, one.payload) for one in log.records]
    packed, plain = (vault.get_stored(piece.name) for piece in list_segments(vault))
    assert not packed[5] & ZSTD and plain[5] & ZSTD and len(plain) < 400


def test_other_history_is_refused(url, log):
    ship_all(begun(OfflineVault(url), log), log)
    younger = Log()
    younger.write(10)
    with pytest.raises(HistoryMismatch):
        begun(OfflineVault(url), younger)
    other = Log()
    other.write(19)
    other.records.append(Record(int(Kind.ENTRY), 2, 20, encode([], 1)))
    with pytest.raises(HistoryMismatch):
        shipper_to(OfflineVault(url), other).begin(is_known=True, start_after=0, known=other.known)
    with pytest.raises(UnfitArchive, match="belongs to the cluster"):
        Shipper(OfflineVault(url), log, "c2", Time().ms, Time()).begin(is_known=False, start_after=0, known=log.known)


@pytest.mark.parametrize("is_same", [True, False])
def test_identical_entries_from_an_earlier_process_count(url, is_same):
    """Sealing the same entries again gives different bytes."""
    vault, log, other = OfflineVault(url, keyring=Keyring([new_key()])), Log(), Log()
    log.write(3)
    other.write(3)
    shipper, earlier = begun(vault, log), begun(vault, other)
    if not is_same:
        other.records[1] = other.records[1]._replace(raft_term=2)
    ship_all(earlier, other)
    stored = {name: vault.get_stored(name) for name, _ in vault.names("log")}
    if is_same:
        ship_all(shipper, log)
        assert shipper.shipped_index == 3
    else:
        with pytest.raises(UnfitArchive, match="with other content"):
            shipper.ship(log.known)
        assert shipper.shipped_index == 0
    assert {name: vault.get_stored(name) for name, _ in vault.names("log")} == stored


def test_truncated_segment_is_rewritten(tmp_path, log):
    """An interrupted copy leaves one, and the WAL still has all its entries."""
    vault, place = OfflineVault(f"file://{tmp_path}/vault"), tmp_path / "vault"
    shipper = begun(vault, log)
    ship_all(shipper, log)

    def damage():
        last = place / list_segments(vault)[-1].name
        last.write_bytes(last.read_bytes()[:9])

    damage()
    again = shipper_to(vault, log)
    again.begin(is_known=True, start_after=0, known=log.known)
    assert again.shipped_index < 20
    ship_all(again, log)
    assert shipped_entries(vault) == 20
    damage()
    with pytest.raises(UnfitArchive):  # nobody has it any more
        shipper_to(vault, Log(first=21)).begin(is_known=True, start_after=0, known=Known(21, 21, [(1, 1)]))
    assert len(list_segments(vault)) > 1


def test_partial_segment_of_this_attempt_is_rewritten(tmp_path, log):
    vault = OfflineVault(f"file://{tmp_path}/vault")
    shipper = begun(vault, log)
    shipper.ship(log.known)
    whole = vault._connection.connect

    def breaking_off():
        store, root = whole()

        class Copying:
            def __getattr__(self, name):
                return getattr(store, name)

            def write(self, path, content, sync_directory):
                store.write(path, content[:9], sync_directory)
                vault._connection.connect = whole
                raise OSError("quota exceeded")

        return Copying(), root

    vault._connection = StoreConnection(breaking_off)
    for _ in range(2):
        with pytest.raises(VaultUnavailable):
            shipper.ship(log.known)
    ship_all(shipper, log)
    assert shipped_entries(vault) == 20


def test_location_without_its_label_is_not_a_new_vault(url, log):
    with pytest.raises(VaultUnavailable, match="mounted"):
        shipper_to(OfflineVault(url), log).begin(is_known=True, start_after=0, known=log.known)


@pytest.mark.parametrize("is_writing", [False, True])
def test_writes_to_an_unmounted_vault_do_not_count(tmp_path, log, is_writing):
    """A volume that is unmounted between or during writes has no gap once it returns."""
    place, elsewhere = tmp_path / "vault", tmp_path / "elsewhere"
    vault = OfflineVault(f"file://{place}")
    shipper = begun(vault, log)
    shipper.ship(log.known)
    counted = shipper.shipped_index

    def unmount(name):
        if name == "write" and not elsewhere.exists():
            place.rename(elsewhere)
            (place / "log").mkdir(parents=True)

    if is_writing:
        make_faulty(vault, unmount)
    else:
        place.rename(elsewhere)
    for _ in range(2):
        with pytest.raises(VaultMissing, match="mounted"):
            shipper.ship(log.known)
        with pytest.raises(VaultMissing):
            shipper.mark(counted, 5000)
    assert shipper.shipped_index == counted
    if is_writing:
        place.rename(tmp_path / "mount point")
    assert not place.exists()
    elsewhere.rename(place)
    again = shipper_to(OfflineVault(f"file://{place}"), log)
    again.begin(is_known=True, start_after=0, known=log.known)
    ship_all(again, log)
    assert shipped_entries(OfflineVault(f"file://{place}")) == 20


@pytest.mark.parametrize("is_quiet", [False, True])
def test_older_copy_of_the_vault_is_refilled(tmp_path, log, is_quiet):
    """This happens before the next mark, which would hide the missing entries."""
    place, vault = tmp_path / "vault", OfflineVault(f"file://{tmp_path}/vault")
    shipper = begun(vault, log)
    for _ in range(3):
        shipper.ship(log.known)
    shutil.copytree(place, tmp_path / "copy")
    ship_all(shipper, log)
    shutil.rmtree(place)
    (tmp_path / "copy").rename(place)
    before = sorted(place.rglob("*"))
    if not is_quiet:
        log.write(5)
    with pytest.raises(LastSegmentMissing, match="up to entry 20:"):
        shipper.mark(20, 5000) if is_quiet else shipper.ship(log.known)
    assert sorted(place.rglob("*")) == before
    shipper.begin(is_known=True, start_after=0, known=log.known)
    assert 0 < shipper.shipped_index < 20
    ship_all(shipper, log)
    assert shipped_entries(vault) == log.known.last_index


def test_merge_of_the_newest_segment_is_no_loss(url):
    log, time = Log(), Time()
    log.write(MIN_MERGE_SEGMENTS)
    vault = OfflineVault(place_for(url))
    shipper = begun(vault, log, time=time, slice_bytes=10)
    ship_all(shipper, log)
    for _ in range(3):
        shipper.merge()
        time.s += REMOVAL_DELAY_S
    assert len(list_segments(vault)) == 1
    shipper.mark(MIN_MERGE_SEGMENTS, 5000)
    log.write(1)
    ship_all(shipper, log)
    assert shipped_entries(vault) == MIN_MERGE_SEGMENTS + 1


LOSSES = {
    "deleted": lambda content: None,
    "emptied": lambda content: b"",
    "cut off": lambda content: content[: len(content) // 2],
    "other bit": lambda content: content[:-20] + bytes((content[-20] ^ 1,)) + content[-19:],
}


@pytest.mark.slow
@pytest.mark.parametrize("befell", LOSSES)
def test_lost_segments_in_the_middle_are_repaired(tmp_path, befell):
    log, time = Log(), Time()
    log.write(MIN_MERGE_SEGMENTS + 5)
    vault = OfflineVault(f"file://{tmp_path}/vault")
    shipper = begun(vault, log, time=time, slice_bytes=10)
    ship_all(shipper, log)
    assert shipper.mend(log.known) is None
    for at in (3, 4, 30):
        path = tmp_path / "vault" / list_segments(OfflineVault(vault.url))[at - (befell == "deleted" and at > 3)].name
        content = LOSSES[befell](path.read_bytes())
        path.unlink() if content is None else path.write_bytes(content)
    shipper, mended = begun(vault, log, time=time, slice_bytes=10), []  # the first would merge from its cache
    for _ in range(6):
        shipper.merge()  # which comes upon what is damaged
        while repaired := shipper.mend(log.known):
            mended.append(read_segment(vault, repaired).entries[0][0])
        time.s += REMOVAL_DELAY_S
    assert len(mended) == 3
    assert shipped_entries(vault) == MIN_MERGE_SEGMENTS + 5
    assert [entry[0] for piece in list_segments(vault) for entry in read_segment(vault, piece).entries] == list(
        range(1, MIN_MERGE_SEGMENTS + 6)
    )
    assert len(list_segments(vault)) == 1, "what was shipped again is merged as well"


def test_only_entries_in_the_wal_are_repaired(tmp_path, log):
    vault, time = OfflineVault(f"file://{tmp_path}/vault"), Time()
    shipper = begun(vault, log, time=time, slice_bytes=10)
    ship_all(shipper, log)
    for piece in list_segments(vault)[4:12]:  # entries 5 to 12
        vault.delete(piece.name)
    time.s += REFRESH_INTERVAL_S
    released = log.known._replace(first_index=9)
    while shipper.mend(released):
        pass
    assert list(gaps_between(list_segments(vault))) == [(list_segments(vault)[3], 5, 8)]
    times = [(piece.first_ms, piece.last_ms) for piece in list_segments(vault)]
    assert times == sorted(times)
    emptied = list_segments(vault)[1]
    (tmp_path / "vault" / emptied.name).write_bytes(b"")
    time.s += REFRESH_INTERVAL_S
    assert shipper.mend(released) is None and emptied.name in [piece.name for piece in list_segments(vault)]


def test_undecryptable_segment_is_neither_replaced_nor_merged(tmp_path):
    """It may hold another history. Archiving continues."""
    log, old = Log(), Keyring([new_key()])
    log.write(MIN_MERGE_SEGMENTS)
    vault = OfflineVault(f"file://{tmp_path}/vault", keyring=old)
    shipper = begun(vault, log, slice_bytes=10)
    ship_all(shipper, log)
    foreign = OfflineVault(vault.url, keyring=Keyring([new_key()]))
    piece = list_segments(vault)[5]
    text = vault.get(piece.name)
    vault.delete(piece.name)
    foreign.put(piece.name, text)
    shipper = begun(vault, log, slice_bytes=10)
    stored = vault.get_stored(piece.name)
    for _ in range(3):
        assert shipper.merge() is None
        assert shipper.mend(log.known) is None
    assert vault.get_stored(piece.name) == stored
    log.write(2)
    ship_all(shipper, log)
    assert shipper.shipped_index == MIN_MERGE_SEGMENTS + 2


def test_vault_whose_newest_segment_is_undecryptable_is_left_alone(url, log):
    """Even the same entries are not rewritten, since the existing object may hold another history."""
    vault, other = (OfflineVault(url, keyring=Keyring([new_key()])) for _ in range(2))
    shipper, late = begun(vault, log, slice_bytes=10_000), begun(other, log, slice_bytes=10_000)
    shipper.ship(log.known)
    [piece] = list_segments(vault)
    before = vault.get_stored(piece.name)
    with pytest.raises(UnknownKey):
        late.ship(log.known)
    with pytest.raises(UnknownKey):
        begun(other, log)
    assert vault.get_stored(piece.name) == before


def test_log_is_archived_from_the_start_if_all_segments_are_damaged(url, log):
    vault = OfflineVault(url)
    shipper = begun(vault, log, slice_bytes=10_000)
    shipper.ship(log.known)
    [piece] = list_segments(vault)
    vault.delete(piece.name)
    vault.put_stored(piece.name, b"damaged")
    ship_all(begun(vault, log), log)
    assert shipped_entries(vault) == 20


def test_damaged_start_is_rewritten_from_where_the_vault_began(url):
    log = Log(first=50)
    log.write(10)
    vault = OfflineVault(url)
    shipper = shipper_to(vault, log, slice_bytes=10_000)
    shipper.begin(is_known=False, start_after=49, known=log.known)
    shipper.ship(log.known)
    [piece] = list_segments(vault)
    vault.delete(piece.name)
    vault.put_stored(piece.name, b"damaged")
    again = begun(vault, log)
    assert again.shipped_index == 49
    ship_all(again, log)
    assert [len(read_segment(vault, one).entries) for one in list_segments(vault)] == [4, 4, 2]


def test_archiving_resumes_after_a_gap(url):
    log = Log(first=50)
    log.write(10)
    shipper = begun(OfflineVault(url), log)
    with pytest.raises(EntriesGone):
        shipper.ship(log.known)
    shipper.skip_to(50)
    ship_all(shipper, log)
    assert shipper.shipped_index == 59


def test_mark_replaces_the_previous_one(url, log):
    vault = OfflineVault(url)
    shipper = begun(vault, log)
    shipper.mark(20, 5000)
    assert list_marks(vault) == ()
    ship_all(shipper, log)
    for time_ms in (5000, 6000, 7000):
        shipper.mark(20, time_ms)
    assert [(mark.index, mark.time_ms) for mark in list_marks(vault)] == [(20, 7000)]


@pytest.mark.slow
@pytest.mark.parametrize("kind", [None, "kill", "killed", "before"])
def test_merging_leaves_a_contiguous_chain_at_every_step(url, kind):
    log = Log()
    log.write(MIN_MERGE_SEGMENTS + 5)
    for number in operations(url, 2 if kind is None else 9):
        place = place_for(url)
        ship_all(begun(OfflineVault(place), log, slice_bytes=10), log)
        time = Time()
        fault = (lambda name: None) if kind is None else at_operation(number, kind, WRITES)
        vault = make_faulty(OfflineVault(place), fault)
        shipper = begun(vault, log, time=time)
        for _ in range(4):
            try:
                shipper.merge()
            except Killed, VaultUnavailable:
                shipper = begun(OfflineVault(place), log, time=time)
            time.s += REMOVAL_DELAY_S
            assert shipped_entries(OfflineVault(place)) == MIN_MERGE_SEGMENTS + 5
        for _ in range(3):
            shipper.merge()
            time.s += REMOVAL_DELAY_S
        assert len(list_segments(OfflineVault(place))) == 1


def merged_log(url):
    """Many small segments and their merge."""
    log, time, vault = Log(), Time(), OfflineVault(url)
    log.write(MIN_MERGE_SEGMENTS)
    shipper = begun(vault, log, time=time, slice_bytes=10)
    ship_all(shipper, log)
    return log, time, vault, shipper, shipper.merge()


@pytest.mark.parametrize("befell", ["other bit", "cut off"])
def test_damaged_merged_segment_is_recreated_from_its_parts(url, befell):
    """The parts are kept until then, since the server may have released its log."""
    _, time, vault, shipper, merged = merged_log(url)
    content = LOSSES[befell](vault.get_stored(merged.name))
    vault.delete(merged.name)
    vault.put_stored(merged.name, content)
    for _ in range(6):
        shipper.merge()
        time.s += REMOVAL_DELAY_S
    [one] = list_segments(vault)
    assert one.name == merged.name and shipped_entries(vault) == MIN_MERGE_SEGMENTS


def test_parts_are_kept_beside_an_undecryptable_merged_segment(url):
    vault = OfflineVault(url, keyring=Keyring([new_key()]))
    log, time = Log(), Time()
    log.write(MIN_MERGE_SEGMENTS)
    shipper = begun(vault, log, time=time, slice_bytes=10)
    ship_all(shipper, log)
    merged = shipper.merge()
    text = vault.get(merged.name)
    vault.delete(merged.name)
    OfflineVault(url, keyring=Keyring([new_key()])).put(merged.name, text)
    stored = vault.get_stored(merged.name)
    for _ in range(6):
        shipper.merge()
        time.s += REMOVAL_DELAY_S
    assert vault.get_stored(merged.name) == stored and len(list_segments(vault)) == MIN_MERGE_SEGMENTS + 1


@pytest.mark.parametrize("content", ["other entries", "damaged"])
def test_segment_that_differs_from_the_merged_one_is_kept(url, content):
    log, time, vault, _, _ = merged_log(url)
    small = list_segments(vault)[3]
    part = read_segment(vault, small)
    vault.delete(small.name)
    if content == "damaged":
        vault.put_stored(small.name, b"damaged, and as long as a slice has to be to count as one" * 2)
    else:
        [(index, raft_term, kind, _)] = part.entries
        vault.put(small.name, encode_segment(ArchivedSegment("c1", [(index, raft_term, kind, encode([], 7))])))
    shipper = begun(vault, log, time=time)
    for _ in range(4):
        shipper.merge()
        time.s += REMOVAL_DELAY_S
    assert [(one.first_index, one.last_index) for one in list_segments(vault)] == [
        (1, MIN_MERGE_SEGMENTS),
        (small.first_index, small.last_index),
    ]


def test_segments_of_two_servers_are_not_merged(url):
    """The Raft term never decreases within one log."""
    log = Log()
    log.write(MIN_MERGE_SEGMENTS)
    log.records[7] = log.records[7]._replace(raft_term=2)
    vault = OfflineVault(url)
    shipper = begun(vault, log, slice_bytes=10)
    ship_all(shipper, log)
    assert shipper.merge() is None and len(list_segments(vault)) == MIN_MERGE_SEGMENTS


def go_on(log, raft_term, entries):
    """Returns the same log with different entries appended."""
    other = Log()
    other.records = list(log.records)
    for index in range(len(other.records) + 1, len(other.records) + 1 + entries):
        other.records.append(Record(int(Kind.ENTRY), raft_term, index, encode([], index * 1000 + raft_term)))
    return other


@pytest.mark.parametrize("late_entries", [1, 2, 9])
def test_late_segment_of_a_former_lease_holder_is_deleted(url, log, late_entries):
    """A request to S3 was in flight during a takeover. Its segment would fail the new holder's next start."""
    vault, mine = OfflineVault(url), go_on(log, 3, 5)
    former = begun(vault, log, slice_bytes=1000)
    ship_all(former, log)
    heir = shipper_to(vault, mine)
    heir.begin(is_known=True, start_after=0, known=mine.known)
    ship_all(heir, mine)
    log.records = go_on(log, 2, late_entries).records
    ship_all(former, log)
    again = shipper_to(OfflineVault(url), mine)
    if late_entries > 5:
        with pytest.raises(HistoryMismatch):
            again.begin(is_known=True, start_after=0, known=mine.known)
    assert sum(late.last_index - late.first_index + 1 for late in again.remove_late(mine.known)) == late_entries
    again.begin(is_known=True, start_after=0, known=mine.known)
    assert again.shipped_index == 25 and shipped_entries(vault) == 25
    assert list_contents(vault).histories == () and again.remove_late(mine.known) == []


def test_segments_of_another_cluster_are_not_merged(url):
    vault, log = OfflineVault(url), Log()
    log.write(MIN_MERGE_SEGMENTS + 5)
    shipper = begun(vault, log, slice_bytes=10)
    ship_all(shipper, log)
    strange = list_segments(vault)[3]
    part = read_segment(vault, strange)
    vault.delete(strange.name)
    vault.put(strange.name, encode_segment(ArchivedSegment("another", part.entries)))
    with pytest.raises(HistoryMismatch, match="another cluster's log"):
        begun(vault, log).merge()
    assert len(list_segments(vault)) == MIN_MERGE_SEGMENTS + 5


class Turn:
    """A lease that the test grants and revokes."""

    deletion_refusal = ""

    def __init__(self, vault):
        self.vault = vault
        self.is_mine = True

    def check(self, max_age_s):
        self.verify()
        return True

    def verify(self):
        if not self.is_mine:
            raise LeaseHeld("It is another server's turn.", is_seen=False)

    def stored(self):
        return sorted((*self.vault.names("log"), *self.vault.names("marks")))

    def is_asked_for(self, call):
        """Whether an action writes or deletes nothing without the lease, and something with it."""
        before, self.is_mine = self.stored(), False
        with pytest.raises(LeaseHeld):
            call()
        assert self.stored() == before
        self.is_mine = True
        call()
        return self.stored() != before


def test_nothing_is_written_or_deleted_without_the_lease(url):
    vault, time, log = OfflineVault(url), Time(), Log()
    log.write(MIN_MERGE_SEGMENTS + 5)
    turn = Turn(vault)
    shipper = Shipper(vault, log, "c1", time.ms, time, 10, turn)
    shipper.begin(is_known=False, start_after=0, known=log.known)
    assert turn.is_asked_for(lambda: shipper.ship(log.known))
    ship_all(shipper, log)
    for time_ms in (1_000_000, 2_000_000):
        assert turn.is_asked_for(lambda time_ms=time_ms: shipper.mark(shipper.shipped_index, time_ms))
    vault.delete(list_segments(vault)[2].name)
    time.s += REFRESH_INTERVAL_S
    assert turn.is_asked_for(lambda: shipper.mend(log.known))
    assert turn.is_asked_for(shipper.merge)
    shipper.merge()
    time.s += REMOVAL_DELAY_S
    assert turn.is_asked_for(shipper.merge)
    assert shipped_entries(vault) == MIN_MERGE_SEGMENTS + 5


def test_only_the_lease_holder_deletes_late_segments(url, log):
    vault, mine, time = OfflineVault(url), go_on(log, 3, 5), Time()
    turn = Turn(vault)
    former = begun(vault, log, slice_bytes=1000)
    ship_all(former, log)
    heir = Shipper(vault, mine, "c1", time.ms, time, 40, turn)
    heir.begin(is_known=True, start_after=0, known=mine.known)
    ship_all(heir, mine)
    log.records = go_on(log, 2, 1).records
    ship_all(former, log)
    time.s += REFRESH_INTERVAL_S
    assert turn.is_asked_for(lambda: heir.remove_late(mine.known))


def test_late_segment_is_kept_while_its_counterpart_is_damaged(url, log):
    vault, mine = OfflineVault(url), go_on(log, 3, 5)
    former = begun(vault, log, slice_bytes=1000)
    ship_all(former, log)
    heir = shipper_to(vault, mine, slice_bytes=1000)
    heir.begin(is_known=True, start_after=0, known=mine.known)
    ship_all(heir, mine)
    own = list_segments(vault)[-1]
    log.records = go_on(log, 2, 1).records
    ship_all(former, log)
    vault.delete(own.name)
    vault.put_stored(own.name, b"damaged")
    before = sorted(vault.names("log"))
    assert shipper_to(vault, mine).remove_late(mine.known) == []
    assert sorted(vault.names("log")) == before


def test_old_history_is_kept(url, log):
    """Versions without leases let two servers write to one vault."""
    vault, mine = OfflineVault(url), go_on(log, 3, 5)
    ship_all(begun(vault, log), log)
    for part in (mine, go_on(log, 2, 5), go_on(mine, 4, MAX_LATE_WRITE_MS // 1000 + 1)):
        shipper = shipper_to(vault, part, slice_bytes=1 << 20)
        shipper.shipped_index = 25 if len(part.records) > 25 else 20
        ship_all(shipper, part)
    assert shipper_to(vault, part).remove_late(part.known) == []
    assert len(list_contents(vault).histories) == 2


def spans(segments):
    return [(one.first_index, one.last_index) for one in segments]


def test_gaps_and_covered_segments_match_their_entries():
    rng = random.Random(2)
    for _ in range(300):
        firsts = [rng.randrange(1, 20) for _ in range(rng.randrange(1, 7))]
        segments = list(dict.fromkeys(segment_name(first, first + rng.randrange(5)) for first in firsts))
        entries = {one: set(range(one.first_index, one.last_index + 1)) for one in segments}
        have = set().union(*entries.values())
        holes = list(gaps_between(segments))
        lacking = [index for index in range(min(have), max(have)) if index not in have]
        assert [index for _, first, last in holes for index in range(first, last + 1)] == lacking
        assert all(before.last_index + 1 == first <= last for before, first, last in holes)
        covered = covered_segments(segments)
        inside = [one for one in segments if any(entries[one] < other for other in entries.values())]
        assert covered.keys() == {one.name for one in inside}
        assert all(entries[one] < entries[covered[one.name]] and covered[one.name] not in inside for one in inside)


def test_segment_has_the_timestamps_of_its_entries():
    """A segment without any takes that of the preceding entry, also when it is archived again."""
    vault, log = new_vault(), Log()
    batch, conf = int(Kind.ENTRY), int(Kind.CONF_ENTRY_V2)
    written = [(batch, b""), (batch, encode([], 5000)), (batch, encode([], 9000)), (batch, encode([], 7000))]
    written += [(conf, b"members"), (batch, b""), (batch, encode([], 9500))]
    log.records = [Record(kind, 3, at, payload) for at, (kind, payload) in enumerate(written, 1)]
    shipped = [begun(vault, log).ship(log.known._replace(last_index=last)) for last in (4, 6, 7)]
    segments = list_segments(vault)
    assert [(one.first_ms, one.last_ms) for one in segments] == [(5000, 9000), (9000, 9000), (9500, 9500)]
    assert shipped == [ShippedSegment(one.last_index, one.last_ms, one.stored_bytes) for one in segments]
    assert read_segment(vault, segments[1]) == ArchivedSegment("c1", [(5, 3, 2, b"members"), (6, 3, 0, b"")])
    vault.delete(segments[1].name)
    assert begun(vault, log).mend(log.known).name == segments[1].name


@pytest.mark.parametrize(
    ("first", "last", "other", "outcome"),
    [
        (1, 8, {}, 8),
        (8, 8, {}, 8),
        (9, 12, {}, 8),  # released: there is nothing to compare
        (1, 7, {}, HistoryMismatch),
        (8, 12, {"raft_term": 2}, HistoryMismatch),
        (8, 12, {"payload": b""}, HistoryMismatch),
        (5, 8, "damaged", 4),
        (6, 8, "damaged", UnfitArchive),
        (5, 7, "damaged", UnfitArchive),
        (9, 12, "of another cluster", HistoryMismatch),
    ],
)
def test_archiving_resumes_after_the_newest_matching_segment(first, last, other, outcome):
    """The vault has entries 1 to 8, and the server's log has `first` to `last`."""
    vault, log = new_vault(), Log(first)
    log.write(last - first + 1)
    put_segment(vault, 1, 4)
    newest = put_segment(vault, 5, 8)
    if other == "damaged":
        corrupt_object(vault, newest.name)
    elif other == "of another cluster":
        entries = read_segment(vault, newest).entries
        vault.delete(newest.name)
        vault.put(newest.name, encode_segment(ArchivedSegment("c2", entries)))
    elif other:
        log.records[8 - first] = log.records[8 - first]._replace(**other)
    if isinstance(outcome, int):
        shipper = begun(vault, log)
        assert (shipper.shipped_index, shipper.shipped_ms) == (outcome, outcome * 1000)
    else:
        with pytest.raises(
            outcome, match="is damaged" if other == "damaged" else "^The vault .* holds entry 8 of the log"
        ):
            begun(vault, log)


def test_damaged_segments_at_the_end_are_replaced_unless_repaired_meanwhile(log):
    vault = new_vault()
    names = [put_segment(vault, first, first + 2).name for first in (1, 4, 7, 10)]
    for name in names[1:]:
        corrupt_object(vault, name)
    shipper = begun(vault, log, slice_bytes=1000)
    corrupt_object(vault, names[1])  # as it was
    shipper.begin(is_known=True, start_after=0, known=log.known)
    ship_all(shipper, log)
    assert spans(list_segments(vault)) == [(1, 3), (4, 6), (7, 20)]


def test_larger_of_two_segments_with_the_same_end_is_checked(log):
    vault = new_vault()
    put_segment(vault, 8, 8)
    corrupt_object(vault, put_segment(vault, 1, 8).name)
    ship_all(begun(vault, log, slice_bytes=1000), log)
    assert spans(list_segments(vault)) == [(8, 8), (9, 20)]


def test_segment_that_does_not_read_back_is_removed(log):
    class Spoiling(OfflineVault):
        def put_stored(self, name, stored, *more, **options):
            super().put_stored(name, stored[:-1], *more)

    vault = Spoiling(new_vault().url)
    shipper = begun(vault, log)
    with pytest.raises(VaultUnavailable, match=r"does not read back.*It is removed"):
        shipper.ship(log.known)
    assert shipper.shipped_index == 0 and objects(vault) == {}


def test_failed_attempt_is_retried_with_the_same_entries(log):
    """It may have been stored, so newer entries belong in the next segment."""
    vault = make_faulty(new_vault(), at_operation(1, "after", ("write",)))
    shipper = begun(vault, log, slice_bytes=1000)
    with pytest.raises(VaultUnavailable):
        shipper.ship(log.known)
    log.write(2)
    ship_all(shipper, log)
    assert spans(list_segments(vault)) == [(1, 20), (21, 22)]


@pytest.mark.parametrize(("first", "shipped"), [(3, (5, 8)), (12, (12, 15))])
def test_skip_never_goes_back_and_drops_the_segment_in_flight(log, first, shipped):
    vault = make_faulty(new_vault(), at_operation(2, "before", ("write",)))
    shipper = begun(vault, log)
    with pytest.raises(VaultUnavailable):
        ship_all(shipper, log)
    vault.delete(list_segments(vault)[0].name)
    shipper.skip_to(first)
    shipper.ship(log.known)
    assert spans(list_segments(vault)) == [shipped]


def test_lost_last_segment_is_noticed_among_others(log):
    vault = new_vault()
    put_segment(vault, 1, 4)
    newest = put_segment(vault, 5, 5)
    shipper = begun(vault, log)
    vault.delete(newest.name)
    same = put_segment(vault, 4, 5)
    shipper.mark(5, 9000)
    vault.delete(same.name)
    put_segment(vault, 6, 6)
    with pytest.raises(LastSegmentMissing, match="up to entry 5:"):
        shipper.ship(log.known)
    vault.delete(segment_name(6, 6).name)
    shipper.begin(is_known=True, start_after=0, known=log.known)
    assert shipper.ship(log.known).last_index == 8 and shipped_entries(vault) == 8


def test_mark_covers_only_archived_entries_and_replaces_an_earlier_one(log):
    vault = new_vault(keyring=Keyring([new_key()]))
    begun(vault, log).mark(0, 500)
    put_segment(vault, 1, 20)
    for mark in (IdleMark(19, 90_000), IdleMark(20, 30_000)):
        vault.put(mark_name(mark), b"")
    shipper = begun(vault, log)
    for index, time_ms, left_ms in ((20, 30_000, 30_000), (21, 40_000, 30_000), (20, 50_000, 50_000)):
        shipper.mark(index, time_ms)
        assert list_marks(vault) == (IdleMark(19, 90_000), IdleMark(20, left_ms))


@pytest.mark.parametrize(("first", "repaired"), [(4, [(4, 5), (6, 6)]), (5, [(5, 6)]), (6, [(6, 6)]), (7, [])])
def test_truncated_segment_is_replaced_only_if_the_wal_has_all_of_it(log, first, repaired):
    vault = new_vault()
    for span in ((1, 3), (4, 6), (7, 9)):
        put_segment(vault, *span)
    turn = Turn(vault)
    time = Time()
    shipper = Shipper(vault, log, "c1", time.ms, time, 20, turn)
    shipper.begin(is_known=True, start_after=0, known=log.known)
    for span in ((4, 6), (10, 12)):
        replace_stored(vault, segment_name(*span).name, b"")
    time.s += REFRESH_INTERVAL_S
    known = log.known._replace(first_index=first)
    if first == 4:
        assert turn.is_asked_for(lambda: shipper.mend(known))
    while shipper.mend(known):
        pass
    cut_off = [(4, 6)] * (first > 4)
    assert sorted(spans(list_segments(vault))) == sorted([(1, 3), *cut_off, *repaired, (7, 9), (10, 12)])


@pytest.fixture
def few(monkeypatch, log):
    """Four small segments, which are enough for a merge."""
    monkeypatch.setattr(compaction_plan, "MIN_MERGE_SEGMENTS", 4)
    vault = new_vault()
    for first in (1, 3, 5, 7):
        put_segment(vault, first, first + 1)
    return vault


def test_parts_stay_available_to_running_restores(few, log):
    time = Time()
    shipper = shipper_to(few, log, time)
    assert shipper.merge().name == segment_name(1, 8).name
    for seconds, left in ((5, 5), (REMOVAL_DELAY_S - 6, 5), (2, 1)):
        time.s += seconds
        assert shipper.merge() is None and len(list_segments(few)) == left


@pytest.mark.parametrize(
    ("terms", "is_merged"), [((1, 1, 2, 2), True), ((1, 2, 2, 3), True), ((1, 2, 1, 2), False), ((2, 2, 1, 2), False)]
)
def test_segments_are_merged_only_across_increasing_terms(few, log, terms, is_merged):
    for first, pair in ((5, terms[:2]), (7, terms[2:])):
        few.delete(segment_name(first, first + 1).name)
        entries = [(first + at, raft_term, 0, b"") for at, raft_term in enumerate(pair)]
        few.put(segment_name(first, first + 1).name, encode_segment(ArchivedSegment("c1", entries)))
    assert (shipper_to(few, log).merge() is not None) == is_merged


@pytest.mark.parametrize("befell", ["damaged", "locked", "cut off"])
def test_unreadable_segment_does_not_block_later_merges(few, log, befell):
    put_segment(few, 9, 9)
    name = segment_name(1, 2).name
    if befell == "locked":
        few.delete(name)
        put_segment(OfflineVault(few.url, keyring=Keyring([new_key()])), 1, 2)
    else:
        corrupt_object(few, name) if befell == "damaged" else replace_stored(few, name, b"")
    shipper = shipper_to(few, log)
    assert (shipper.merge() or shipper.merge()).name == segment_name(3, 9).name


@pytest.mark.parametrize(
    ("first", "last", "cluster", "raft_term", "goes"),
    [
        (1, 20, "c1", 2, True),
        (6, 6, "c1", 2, True),
        (7, 20, "c1", 2, False),  # released
        (1, 5, "c1", 2, False),  # not committed here
        (1, 20, "c1", 1, False),  # the same entries, shipped twice
        (1, 20, "c2", 2, False),
    ],
)
@pytest.mark.parametrize("own", [(5, 8), (6, 6)])
def test_segment_is_late_only_if_the_log_and_another_segment_contradict_it(
    log, first, last, cluster, raft_term, goes, own
):
    vault = new_vault()
    put_segment(vault, 1, 4)
    put_segment(vault, *own)
    entries = [(at, raft_term if at == 6 else 1, 0, encode([], at * 1000)) for at in (5, 6, 7)]
    vault.put(segment_name(5, 7).name, encode_segment(ArchivedSegment(cluster, entries)))
    late = shipper_to(vault, log).remove_late(Known(first, last, [(1, 1)]))
    assert spans(late) == [(5, 7)] * goes and len(list_segments(vault)) == 3 - goes


def test_entries_archived_only_by_others_are_kept_and_read_once(log):
    """The vault has no other record of that time."""
    reads = []
    vault = make_faulty(new_vault(), reads.append)
    for last in (6, 7):
        entries = [(at, 2, 0, b"") for at in range(5, last + 1)]
        vault.put(segment_name(5, last).name, encode_segment(ArchivedSegment("c1", entries)))
    shipper = shipper_to(vault, log)
    assert shipper.remove_late(log.known) == []
    reads.clear()
    assert shipper.remove_late(log.known) == [] and reads == []


@pytest.mark.parametrize(("damaged", "left"), [((1, 4), [(1, 4)]), ((1, 2), [(1, 2), (1, 4)])])
def test_unreadable_segment_does_not_block_removals(few, log, damaged, left):
    time = Time()
    for first in (1, 5):
        put_segment(few, first, first + 3)
    corrupt_object(few, segment_name(*damaged).name)
    shipper = shipper_to(few, log, time)
    for _ in range(3):
        shipper.merge()
        time.s += REMOVAL_DELAY_S
    assert spans(list_segments(few)) == [*left, (5, 8)] and shipped_entries(few) == 8


def test_segment_that_still_has_parts_is_left_out_of_merges(few, log):
    for span in ((1, 4), (9, 10), (11, 12)):
        put_segment(few, *span)
    assert shipper_to(few, log).merge().name == segment_name(5, 12).name


def test_only_segments_that_hold_an_entry_are_compared(log):
    vault = new_vault()
    for span in ((4, 5), (6, 6), (7, 9)):
        put_segment(vault, *span)
    entries = [(at, 1 + (at == 6), 0, encode([], at * 1000)) for at in (5, 6, 7)]
    vault.put(segment_name(5, 7).name, encode_segment(ArchivedSegment("c1", entries)))
    assert spans(shipper_to(vault, log).remove_late(log.known)) == [(5, 7)]


@pytest.mark.parametrize(("first", "is_accepted"), [(4, True), (5, False), (6, False)])
def test_other_server_needs_an_equal_entry_with_effects(first, is_accepted):
    """The vault ends with entry 5, that of an election."""
    vault, log = new_vault(), Log(first)
    log.write(8 - first)
    log.records[:] = [one._replace(payload=b"") if one.log_index == 5 else one for one in log.records]
    put_segment(vault, 1, 4)
    vault.put(SliceName(5, 5, 4000, 4000).name, encode_segment(ArchivedSegment("c1", [(5, 1, 0, b"")])))
    assert begun(vault, log, is_last_writer=True).shipped_index == 5
    if is_accepted:
        assert begun(vault, log, is_last_writer=False).shipped_index == 5
    else:
        with pytest.raises(HistoryMismatch, match="share no change"):
            begun(vault, log, is_last_writer=False)


def test_log_that_a_successor_has_deleted_is_not_archived_again():
    vault, log = new_vault(), Log(1)
    log.write(8)
    record_expired_index(vault, 6)
    assert begun(vault, log).shipped_index == 6

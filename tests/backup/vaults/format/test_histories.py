"""Separating the histories in a vault that a server and its copy both wrote to."""

import random
from copy import replace

import pytest
from fsspec.implementations.memory import MemoryFileSystem
from msgspec import to_builtins

from rewinddb.backup.recovery.checks.verify import verify
from rewinddb.backup.recovery.reading.restore_plan import plan_from_vault
from rewinddb.backup.vaults.archiving.shipping import Shipper
from rewinddb.backup.vaults.format.histories import (
    LogHistory,
    _Branch,
    _first_difference,
    conflicting_groups,
    find_histories,
)
from rewinddb.backup.vaults.format.manifest import (
    ArchivedSegment,
    ImageManifest,
    SliceName,
    encode,
    encode_segment,
    merged_name,
)
from rewinddb.backup.vaults.format.plan import IdleMark
from rewinddb.backup.vaults.format.vault import NotInVault
from rewinddb.backup.vaults.format.vault_contents import VaultContents, list_contents, list_segments, read_segment
from rewinddb.backup.vaults.planning.history_choice import AmbiguousHistory, common_prefix, history_at, select_history
from rewinddb.backup.vaults.planning.inventory import list_vault
from rewinddb.backup.vaults.planning.recovery_target import parse_recovery_target
from rewinddb.model.errors import UnfitArchive
from rewinddb.model.log.effect import encode as encode_batch
from rewinddb.wal.log_tail import Known
from rewinddb.wal.record import Kind, Record
from tests.backup.vault_kit import OfflineVault, image_at, segment_name

FORK = 12


class Server:
    """Archives a few entries at a time without a lease, as earlier versions did."""

    def __init__(self, vault, copied=(), slice_bytes=30):
        self.records = list(copied)
        self.vault = vault
        self.shipper = Shipper(vault, self, "c1", lambda: 1, lambda: 1.0, slice_bytes=slice_bytes)
        self.shipper.begin(is_known=False, start_after=0, known=self.known)

    @property
    def known(self):
        return Known(1, len(self.records), [(1, 1)])

    def read(self, first, known, max_bytes):
        return self.records[first - 1 : known.last_index][: max(1, max_bytes // 10)]

    def write(self, count, raft_term, ms):
        for _ in range(count):
            index = len(self.records) + 1
            self.records.append(Record(int(Kind.ENTRY), raft_term, index, encode_batch([], index * 1000 + ms)))

    def ship(self):
        while self.shipper.ship(self.known):
            pass

    def image(self, name):
        last = self.records[-1]
        manifest = ImageManifest(
            name, "c1", last.log_index, last.raft_term, last.log_index * 1000 + 5, 0, 1, "", (), (), ()
        )
        self.vault.put(f"images/{name}/manifest", encode(manifest))


@pytest.fixture
def vault():
    MemoryFileSystem.store.clear()
    return OfflineVault("memory://mixed")


@pytest.fixture
def mixed(vault):
    """The original writes 9 entries after the fork and its copy 30, alternately."""
    original = Server(vault)
    original.write(FORK, 1, 0)
    original.ship()
    original.image("common")
    copy = Server(vault, original.records)
    for count, server in ((10, copy), (4, original), (20, copy), (5, original)):
        server.write(count, *((2, 1) if server is copy else (1, 2)))
        server.ship()
    original.image("original")
    copy.image("copy")
    return original, copy


def test_each_history_has_its_own_entries_and_images(vault, mixed):
    contents = list_contents(vault)
    reported = {one.last_index: (one.after_index, {image.image for image in one.images}) for one in contents.histories}
    assert reported == {42: (FORK, {"common", "copy"}), 21: (FORK, {"common", "original"})}
    for history, server in zip(sorted(contents.histories, key=lambda one: one.last_index), mixed, strict=True):
        own = select_history(contents, history.history)
        plan = plan_from_vault(vault, parse_recovery_target("latest", 0), "common", history=history.history).plan
        assert plan.last_index == len(server.records)
        assert all(piece.last_index <= len(server.records) for piece in own.segments)


@pytest.mark.parametrize("moment", ["latest", "index:15", "1970-01-01T00:00:20Z"])
def test_target_after_the_fork_needs_a_history(vault, mixed, moment):
    with pytest.raises(AmbiguousHistory, match="--history") as raised:
        plan_from_vault(vault, parse_recovery_target(moment, 0))
    for reported in (
        "entries 13 to 21, until 1970-01-01T00:00:21.002Z, newest base backup original",
        "newest base backup copy",
    ):
        assert reported in str(raised.value)


@pytest.mark.parametrize("moment", ["index:12", "1970-01-01T00:00:12.500Z", "image:copy", "image:common"])
def test_common_entries_and_named_images_need_no_history(vault, mixed, moment):
    assert plan_from_vault(vault, parse_recovery_target(moment, 0)).plan


def test_damaged_segment_does_not_hide_the_fork(vault, mixed):
    damaged = min((piece for piece in list_segments(vault) if piece.first_index > FORK), key=lambda piece: piece.name)
    vault.delete(damaged.name)
    vault.put_stored(damaged.name, b"damaged")
    assert {one.last_index for one in list_contents(vault).histories} == {21, 42}


def test_verify_reports_the_fork(vault, mixed):
    [problem] = verify(vault, "manifest", lambda *step: None).problems
    assert "Two servers wrote into this vault" in problem and "after entry 12" in problem.lower()


def test_merged_segment_belongs_to_the_history_of_its_parts(vault, mixed):
    before = {one.history: (one.after_index, one.last_index) for one in list_contents(vault).histories}
    for server, parts in zip(mixed, ((1, 2), (2, 1)), strict=True):
        term = parts[0]
        own = [
            one
            for one in list_segments(vault)
            if read_segment(vault, one).entries[0][1] == term and one.first_index > FORK
        ]
        entries = [entry for one in own for entry in read_segment(vault, one).entries]
        vault.put(merged_name(own).name, encode_segment(ArchivedSegment("c1", entries)))
        assert entries[-1][0] == len(server.records)
    assert {one.history: (one.after_index, one.last_index) for one in list_contents(vault).histories} == before


def test_ranges_of_each_history_are_listed(vault, mixed):
    reported = to_builtins(list_vault(vault))
    assert sorted((one["first_index"], one["last_index"]) for one in reported["ranges"]) == [(FORK, 21), (FORK, 42)]
    assert {one["last_index"]: one["images"] for one in reported["histories"]} == {21: ["original"], 42: ["copy"]}


def test_history_cannot_be_named_without_a_fork(vault):
    server = Server(vault)
    server.write(5, 1, 0)
    server.ship()
    server.image("only")
    with pytest.raises(AmbiguousHistory, match=r"^The vault holds one history, so there is no 'abcd'"):
        plan_from_vault(vault, parse_recovery_target("latest", 0), history="abcd")


@pytest.mark.slow
def test_healthy_vault_needs_no_reads(vault, monkeypatch):
    server = Server(vault)
    server.write(300, 1, 0)
    server.ship()
    assert server.shipper.merge() is not None
    server.image("only")
    monkeypatch.setattr(
        "rewinddb.backup.vaults.format.vault_contents.read_segment",
        lambda vault, piece: pytest.fail("a slice was read"),
    )
    assert list_contents(vault).histories == ()


def test_same_entries_in_other_segments_are_no_fork(vault):
    """A new leader may archive again what its predecessor was sending."""
    server = Server(vault)
    server.write(10, 1, 0)
    other = Server(vault, server.records, slice_bytes=70)
    server.ship()
    other.ship()
    assert len(list_contents(vault).segments) > 4 and list_contents(vault).histories == ()


def test_fork_at_a_shared_boundary_entry(vault):
    """The last entry of one segment has the same index as the first of another, but differs."""
    server = Server(vault)
    server.write(4, 1, 0)
    other = Server(vault, server.records[:3])
    server.ship()
    other.write(4, 1, 7)
    other.shipper.skip_to(4)
    other.ship()
    assert any(piece.last_index == 4 for piece in list_contents(vault).segments)
    assert {one.after_index for one in list_contents(vault).histories} == {3}


def test_branches_of_unequal_length_fork_where_the_shorter_ends():

    def branch(*entries):
        pieces = [SliceName(index, index, index, index) for index in entries]
        return _Branch(pieces, max(entries), {index: (1, b"%d" % index) for index in entries})

    long, short = branch(*range(1, 10)), branch(*range(1, 5))
    assert _first_difference(long, short) == _first_difference(short, long) == 5
    long.entries[3] = (2, b"3")
    assert _first_difference(long, short) == _first_difference(short, long) == 3


class Written:
    """Segments written by several servers. Each has its own clock, which distinguishes its entries."""

    def __init__(self):
        self.parts = {}

    def add(self, ahead_ms, raft_term, *spans):
        """`raft_term` is that of all entries, or a list with one per entry."""
        names = [SliceName(first, last, first * 1000 + ahead_ms, last * 1000 + ahead_ms) for first, last in spans]
        for name in names:
            indexes = range(name.first_index, name.last_index + 1)
            terms = [raft_term] * len(indexes) if isinstance(raft_term, int) else raft_term
            entries = [(index, term, 0, b"%d" % ahead_ms) for index, term in zip(indexes, terms, strict=True)]
            self.parts[name] = ArchivedSegment("c1", entries)
        return names

    def read(self, name):
        if isinstance(self.parts[name], Exception):
            raise self.parts[name]
        return self.parts[name]

    def histories(self, *images):
        return find_histories(images, list(self.parts)[::-1], self.read)

    def chains(self):
        return {one.segments for one in self.histories()}


def cut(rng, first, last):
    ends = sorted({*rng.choices(range(first, last + 1), k=3), last})
    return list(zip([first, *(end + 1 for end in ends)], ends, strict=False))


@pytest.mark.parametrize("terms", [(1, 1), (1, 2), (3, 2), (2, 3, 4), (1, 1, 1)])
def test_histories_are_what_each_server_wrote_after_the_fork(terms):
    rng = random.Random(3)
    for _ in range(30):
        written, fork = Written(), rng.randrange(1, 9)
        common, shared = written.add(0, 1, *cut(rng, 1, fork)), image_at(fork)
        expected, images = set(), [shared]
        for at, raft_term in enumerate(terms):
            ahead_ms, last = 100_000 * (at + 1), fork + rng.randrange(1, 12)
            own = written.add(ahead_ms, raft_term, *cut(rng, fork + 1, last))
            images.append(image_at(last, image=f"of-{at}", raft_term=raft_term, time_ms=last * 1000 + ahead_ms))
            reported = (
                fork,
                fork * 1000 + 101_000,
                last,
                last * 1000 + ahead_ms,
                (*common, *own),
                (shared, images[-1]),
            )
            expected.add(LogHistory("", *reported))
        found = written.histories(*images)
        assert {replace(one, history="") for one in found} == expected
        assert len({one.history for one in found}) == len(terms)


def test_history_names_are_stable_and_distinct():
    written = Written()
    common = written.add(0, 1, (1, 2))
    first, second = written.add(1, 1, (3, 3), (4, 6), (7, 8)), written.add(2, 2, (3, 4))
    names = {one.history for one in written.histories()}
    second += written.add(2, 2, (5, 9))
    assert {one.history for one in written.histories()} == names
    third = written.add(3, 3, (7, 7), (8, 10))
    assert written.chains() == {(*common, *first), (*common, *second), (*common, *first[:2], *third)}
    assert [one.after_index for one in written.histories()] == [2] * 3
    assert len({one.history for one in written.histories()}) == 3


@pytest.mark.parametrize(
    ("others", "parents", "copys"),
    [
        ((0, 1), (900, 2), (0, 3)),  # the nearest term
        ((0, 4), (900, 1), (0, 3)),  # no term that is later
        ((0, 1), (9000, 1), (9000, 2)),  # in one term the nearest time
    ],
)
def test_nested_fork_continues_the_closest_history(others, parents, copys):
    """Each server has its own clock offset and term."""
    written = Written()
    other, parent = written.add(*others, (1, 2), (3, 3)), written.add(*parents, (1, 2), (3, 3))
    copy = written.add(*copys, (3, 4))
    assert written.chains() == {tuple(other), tuple(parent), (parent[0], *copy)}


def test_segment_continues_the_nearest_history_with_no_later_term():
    """Ties go to the nearest term, whatever the clocks say."""
    written = Written()
    low, high, short = written.add(900, 2, (1, 2)), written.add(5, 4, (1, 2)), written.add(7, 1, (1, 1))
    high += written.add(900, 5, (3, 3))
    low += written.add(5, 3, (3, 4))
    short += written.add(8, 1, (7, 7))
    low += written.add(8, 5, (6, 6))
    assert written.chains() == {tuple(low), tuple(high), tuple(short)}


def test_image_is_assigned_by_term_before_time():
    written = Written()
    written.add(0, (1, 2, 5), (1, 3))
    written.add(900, (1, 3, 3, 3), (1, 4))
    images = [image_at(2, raft_term=2, time_ms=4900), image_at(9, raft_term=5), image_at(3, raft_term=3)]
    assert {one.last_index: list(one.images) for one in written.histories(*images)} == {3: images[:2], 4: images[2:]}


@pytest.mark.parametrize("error", [NotInVault("merged"), UnfitArchive("damaged")])
def test_unreadable_segment_belongs_to_no_history(error):
    written = Written()
    first = written.add(0, 1, (1, 3), (4, 5))
    [unread] = written.add(2, 1, (1, 1))
    written.parts[unread] = error
    assert written.histories() == ()
    second = written.add(1, 2, (1, 4))
    assert written.chains() == {tuple(first), tuple(second)}


def test_duplicate_entries_appear_once_in_their_history():
    written = Written()
    other = written.add(1, 2, (1, 1))
    first, _, merged, further = written.add(0, 1, (1, 2), (3, 3), (1, 4), (4, 6))
    assert written.chains() == {tuple(other), (first, merged, further)}


@pytest.mark.parametrize(
    ("spans", "groups"),
    [
        ([(1, 2), (3, 4)], []),
        ([(1, 2), (3, 3), (4, 6), (1, 6), (7, 7)], []),
        ([(1, 2), (4, 6), (1, 6)], [[(1, 2), (1, 6), (4, 6)]]),
        ([(1, 3), (3, 6), (1, 6)], [[(1, 3), (1, 6), (3, 6)]]),
        ([(1, 2), (3, 5), (1, 6)], [[(1, 2), (1, 6), (3, 5)]]),
        ([(7, 9), (9, 9), (5, 5), (1, 2), (2, 3)], [[(1, 2), (2, 3)], [(7, 9), (9, 9)]]),
    ],
)
def test_overlapping_segments_conflict_unless_one_is_their_merge(spans, groups):
    found = conflicting_groups(segment_name(*span) for span in spans)
    assert [[(one.first_index, one.last_index) for one in group] for group in found] == groups


@pytest.fixture
def forked():
    """Entries 1 to 4 and a base backup are common. One history goes on to 6, the other to 9, with two base backups."""
    written = Written()
    written.add(0, 1, (1, 2), (3, 4), (5, 6))
    written.add(1, 2, (5, 9))
    images = (image_at(4), image_at(5, raft_term=2), image_at(9, raft_term=2))
    marks = tuple(IdleMark(index, 20_000) for index in (4, 5, 6, 9))
    return VaultContents(images, tuple(written.parts), marks, (), histories=written.histories(*images))


def test_contents_are_restricted_to_one_history_or_the_common_prefix(forked):
    short, long = sorted(forked.histories, key=lambda one: one.last_index)
    one = replace(forked, histories=())
    assert select_history(forked, short.history) == replace(
        one, images=one.images[:1], segments=one.segments[:3], marks=one.marks[:3]
    )
    assert select_history(forked, long.history) == replace(one, segments=(*one.segments[:2], one.segments[3]))
    assert common_prefix(forked) == replace(one, images=one.images[:1], segments=one.segments[:2], marks=one.marks[:1])
    assert common_prefix(one) == select_history(one) == one
    assert short.describe("then") == f"{short.history}: entries 5 to 6, until then"
    assert long.describe("then") == f"{long.history}: entries 5 to 9, until then, newest base backup i9"
    assert replace(long, images=()).describe("then").endswith("until then")
    with pytest.raises(
        AmbiguousHistory, match=r"After entry 4 of the log there are 2 histories: .*base backup i9\. Choose"
    ):
        select_history(forked, "neither")


@pytest.mark.parametrize(
    ("moment", "base", "chosen", "last"),
    [
        ("index:4", None, None, 6),
        ("index:4", "i9", None, 9),
        ("index:4", None, 9, 9),
        ("index:5", None, None, None),
        ("index:5", "i4", None, None),
        ("index:5", "i5", None, 9),
        ("index:5", "i5", 6, 6),
        ("1970-01-01T00:00:04.999Z", None, None, 6),
        ("1970-01-01T00:00:05Z", None, None, None),
        ("image:i4", None, None, 6),
        ("image:i9", None, None, 9),
        ("image:none", None, None, None),
    ],
)
def test_history_must_be_named_unless_the_target_implies_it(forked, moment, base, chosen, last):
    """Histories are identified by their last entries here."""
    names = {one.last_index: one.history for one in forked.histories}
    if last is None:
        with pytest.raises(AmbiguousHistory, match=f"'{moment}' is in more than one of them"):
            history_at(forked, parse_recovery_target(moment, 0), base, None)
    else:
        assert history_at(forked, parse_recovery_target(moment, 0), base, names.get(chosen)) == select_history(
            forked, names[last]
        )


def test_within_a_term_an_image_is_assigned_by_the_time_of_its_entry():
    written = Written()
    for ahead_ms, spans in ((0, [(1, 1), (2, 5), (6, 30)]), (700, [(1, 3), (4, 5), (6, 6)])):
        written.add(ahead_ms, 1, *spans)
    images = [image_at(5, image="early", time_ms=5100), image_at(5, image="late", time_ms=5600)]
    branches = {one.segments[1].last_ms: list(one.images) for one in written.histories(*images)}
    assert branches == {5000: images[:1], 5700: images[1:]}

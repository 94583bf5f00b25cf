"""Joining a vault's log with the local log, without mixing diverged histories."""

import random
from collections.abc import Iterable
from contextlib import nullcontext
from copy import replace
from itertools import pairwise
from pathlib import Path

import pytest

from rewinddb.backup.recovery.reading.history import local_history, vault_history
from rewinddb.backup.recovery.reading.joined_log import DivergedHistory, JoinedLog
from rewinddb.backup.recovery.reading.local_log import LocalLog, LocalLogInfo, LocalSegment, LogSegmentReleased
from rewinddb.backup.recovery.reading.restore_plan import RestorePlan, plan_from_vault
from rewinddb.backup.vaults.format.entries import LogEntry
from rewinddb.backup.vaults.format.log_comparison import COMPARED_ENTRIES
from rewinddb.backup.vaults.format.manifest import ArchivedSegment, SliceName, encode_segment
from rewinddb.backup.vaults.format.plan import LogEndsEarly, LogGap
from rewinddb.backup.vaults.format.row_filter import rows_of
from rewinddb.backup.vaults.format.segment_ranges import IndexRanges
from rewinddb.backup.vaults.format.vault import NotInVault, Vault, VaultUnavailable
from rewinddb.backup.vaults.format.vault_contents import list_contents
from rewinddb.backup.vaults.planning.recovery_target import parse_recovery_target
from rewinddb.model.errors import RewindError, UnfitArchive
from rewinddb.model.log.clock_steps import ClockStep
from tests.backup.faults import at_operation, make_faulty
from tests.backup.history_requests import log_info
from tests.backup.plain_source import ComputedLog
from tests.backup.random_history import CLUSTER
from tests.backup.scripted_history import ScriptedHistory, put_row, second
from tests.backup.vault_kit import OfflineVault
from tests.history.queries.kit import Server

IMAGE = 20  # the log index of the base backup


def written(folder: Path, vault: Vault, entries: int, shipped: int) -> Server:
    """Returns a history whose first entries are archived in short segments."""
    server = Server(folder, 5)
    while server.last_index < entries:
        server.raft_term += server.rng.random() < 0.1
        server.write(*server.some_rows())
        if server.last_index == IMAGE:
            server.image(vault)
        if server.last_index == shipped:
            server.ship(vault)
    return server


@pytest.fixture
def vault(tmp_path: Path) -> Vault:
    return OfflineVault(f"file://{tmp_path}/vault")


def own(server: Server, folder: Path, first: int = 1) -> LocalLogInfo:
    return log_info(server.own_log(folder / f"log{first}", first))


def plan(vault: Vault, words: str, place: LocalLogInfo | None) -> RestorePlan:
    return plan_from_vault(vault, parse_recovery_target(words, 0), own_log=place, may_differ=True)


def entries_of(planned: RestorePlan) -> list[tuple[int, int, bytes]]:
    source = planned.source
    return [(index, raft_term, payload) for index, raft_term, _, payload in source.entries()]


def expected(server: Server, until: int) -> list[tuple[int, int, bytes]]:
    return [(index, raft_term, payload) for index, raft_term, _, payload in server.log[IMAGE:until]]


@pytest.mark.parametrize("seed", range(3))
def test_each_entry_is_read_from_available_source(tmp_path: Path, vault: Vault, seed: int) -> None:
    """The vault has lost some segments, and the server has released the start of its log."""
    rng = random.Random(seed)
    server = written(tmp_path, vault, 150, 120)
    later = [segment for segment in list_contents(vault).segments if segment.first_index > 40]
    lost = rng.sample(later, 3)
    for segment in lost:
        vault.delete(segment.name)
    first_lost = min(segment.first_index for segment in lost)
    archived = indexes_of(list_contents(vault).segments)
    outcomes = set()
    for first in (rng.randint(40, first_lost), rng.randint(first_lost + 1, 120)):  # without a gap, and with one
        place = own(server, tmp_path, first)
        there = archived | set(range(place.first_index, place.last_index + 1))
        for index in (first_lost, *rng.sample(range(IMAGE, 150), 14)):
            is_known = there.issuperset(range(IMAGE + 1, index + 1))
            outcomes.add(is_known)
            if is_known:
                assert entries_of(plan(vault, f"index:{index}", place)) == expected(server, index)
                if index + 1 in there:
                    words = f"1970-01-01T00:{index // 60:02}:{index % 60:02}.500Z"
                    assert entries_of(plan(vault, words, place)) == expected(server, index)
            else:
                with pytest.raises(LogGap):
                    plan(vault, f"index:{index}", place)
    assert outcomes == {True, False}
    server.close()


def test_latest_includes_local_entries(tmp_path: Path, vault: Vault) -> None:
    """The same holds for a time after the last write."""
    server = written(tmp_path, vault, 60, 40)
    place = own(server, tmp_path, 41)
    assert entries_of(plan(vault, "latest", place)) == expected(server, 60)
    assert entries_of(plan(vault, "latest", None)) == expected(server, 40)
    assert entries_of(plan(vault, f"image:image-{IMAGE}", place)) == []
    with pytest.raises(LogEndsEarly):
        plan(vault, "index:50", None)
    with pytest.raises(LogEndsEarly):
        plan(vault, "index:61", place)
    server.close()


@pytest.mark.slow
def test_damaged_segment_is_read_locally(tmp_path: Path, vault: Vault) -> None:
    server = written(tmp_path, vault, 110, 100)
    first, *_, last = (chunk for chunk in list_contents(vault).segments if chunk.first_index > IMAGE)
    place = own(server, tmp_path, last.first_index)
    for chunk in (last, first):
        path = tmp_path / "vault" / chunk.name
        content = bytearray(path.read_bytes())
        content[len(content) // 2] ^= 1
        path.write_bytes(content)
        for index in (last.first_index, last.last_index, 105):
            planned = plan(vault, f"index:{index}", place)
            if chunk is last:
                assert entries_of(planned) == expected(server, index)
            else:  # the server has released those entries
                with pytest.raises(UnfitArchive, match="damaged"):
                    entries_of(planned)
    server.close()


@pytest.mark.parametrize("differs_in", ["payload", "term"])
def test_diverged_vault_is_not_continued(tmp_path: Path, vault: Vault, differs_in: str) -> None:
    """The other server was started from a copy of this one's data."""
    server = written(tmp_path, vault, 60, 40)
    place = own(server, tmp_path)
    other = [*server.log[40:44], (45, server.log[44][1], 0, b"")]
    if differs_in == "term":
        other[-1] = (45, server.log[44][1] + 1, 0, server.log[44][3])
    chunk = SliceName(41, 45, server.time_ms(41), server.time_ms(45))
    vault.put(chunk.name, encode_segment(ArchivedSegment(CLUSTER, other)))
    assert entries_of(plan(vault, "index:45", place))[-1] == (45, other[-1][1], other[-1][3])
    with pytest.raises(DivergedHistory, match="entry 45"):
        entries_of(plan(vault, "index:46", place))
    server.close()


def test_vault_of_another_cluster_is_read_alone(tmp_path: Path, vault: Vault) -> None:
    server = written(tmp_path, vault, 60, 40)
    plain = server.own_log(tmp_path / "log")
    place = log_info({**plain, "cluster_id": "another"})
    assert entries_of(plan(vault, "latest", place)) == expected(server, 40)
    with pytest.raises(LogEndsEarly):
        plan(vault, "index:50", place)
    server.close()


@pytest.fixture
def holes(tmp_path: Path) -> ScriptedHistory:
    """Of 16 entries the vault lacks 6 and 7, 10 and 11, and those from 14 on."""
    past = ScriptedHistory(tmp_path).fill(16)
    past.ship((3, 4), (5, 5), (8, 9), (12, 13))
    return past


def from_the_server(past: ScriptedHistory, place: LocalLogInfo, target: str) -> list[tuple[int, int]]:
    steps = plan(past.vault, target, place).plan.replays
    parts = [step.segment for step in steps if isinstance(step.segment, LocalSegment)]
    assert all((one.first_ms, one.last_ms) == (one.first_index * 1000, one.last_index * 1000) for one in parts)
    return [(step.first_index, step.last_index) for step in steps if step.segment in parts]


def test_only_missing_ranges_are_read_locally(holes: ScriptedHistory) -> None:
    holes.image(2)
    place, everything = holes.place(), [(6, 7), (10, 11), (14, 16)]
    for target, parts in (
        ("image:image-2", []),
        ("index:5", []),
        ("index:6", [(6, 6)]),
        ("index:9", [(6, 7)]),
        ("index:10", [(6, 7), (10, 10)]),
        ("index:13", [(6, 7), (10, 11)]),
        ("index:14", [(6, 7), (10, 11), (14, 14)]),
        ("latest", everything),
        (second(4.999), []),
        (second(5), []),
        (second(7.999), [(6, 7)]),
        (second(10), [(6, 7), (10, 11)]),
        (second(14), everything),
    ):
        assert from_the_server(holes, place, target) == parts, target


def test_backup_after_the_target_does_not_replace_the_unarchived_log(holes: ScriptedHistory) -> None:
    holes.image(13)
    holes.image(15)
    assert from_the_server(holes, holes.place(), second(14)) == [(14, 16)]
    assert from_the_server(holes, holes.place(), "index:14") == [(14, 14)]
    assert from_the_server(holes, holes.place(), "latest") == [(16, 16)]


def test_local_ranges_are_limited_to_local_log(holes: ScriptedHistory) -> None:
    holes.image(2)
    assert from_the_server(holes, holes.place(6, 10), "index:10") == [(6, 7), (10, 10)]
    for first, last, missing in ((7, 16, "6 to 6"), (6, 10, "11 to 11"), (1, 5, "6 to 7")):
        with pytest.raises(LogGap, match=missing):
            from_the_server(holes, holes.place(first, last), "latest")


def test_gaps_before_newest_full_image_are_ignored(holes: ScriptedHistory) -> None:
    place = holes.place()
    holes.image(2, "shop.orders")
    holes.image(13, "shop.notes")
    holes.image(6)
    holes.image(10)
    for target, parts in (("index:9", [(7, 7)]), ("index:10", []), ("latest", [(11, 11), (14, 16)])):
        assert from_the_server(holes, place, target) == parts


def test_local_log_supplies_current_time_and_clock_steps(holes: ScriptedHistory) -> None:
    holes.image(13)
    place = holes.place()
    assert plan(holes.vault, second(16.5), place).plan.last_index == 16
    with pytest.raises(LogEndsEarly):
        plan(holes.vault, second(16.501), place)
    known, place = vault_history(holes.vault), replace(place, clock_steps=(ClockStep(1, 1, 3, 60_000),))
    for both in (known.with_local_log(place), known.with_local_history(local_history(place))):
        assert both.contents.clock_steps == place.clock_steps


def test_image_is_continued_only_with_matching_term(tmp_path: Path) -> None:
    past = ScriptedHistory(tmp_path).fill(5)
    image = past.image(3)
    for first in (1, 4):
        assert [entry[0] for entry in entries_of(plan(past.vault, "latest", past.place(first)))] == [4, 5]
    past.store(image, raft_term=2)
    for first in (1, 4):
        with pytest.raises(DivergedHistory, match=r"entry 3 .* `--to index:3`"):
            entries_of(plan(past.vault, "latest", past.place(first)))


def test_reading_stops_at_first_entry_after_target(tmp_path: Path) -> None:
    """The only local entry is a new leader's, which has no timestamp."""
    past = ScriptedHistory(tmp_path).fill(5)
    past.image(1)
    past.ship((2, 2), (3, 5))
    past.write()
    for time, last in ((3.5, 3), (4.5, 4), (5.5, 6)):
        entries = entries_of(plan(past.vault, second(time), past.place()))
        assert [entry[0] for entry in entries] == list(range(2, last + 1))


def test_each_entry_is_yielded_once_despite_damaged_segment(tmp_path: Path) -> None:
    for number in range(3):
        past = ScriptedHistory(tmp_path).fill(8)
        past.image(1)
        names = past.ship((2, 3), (4, 4), (5, 8))
        known, first = vault_history(past.vault), (2, 4, 5)[number]
        for spoil in (past.damage, past.vault.delete):
            spoil(names[number])
            assert [entry[0] for entry in known.with_local_log(past.place(first)).log.read(2, 8)] == list(range(2, 9))
            with pytest.raises(RewindError, match=names[number]):
                list(known.with_local_log(past.place(first + 1)).log.read(2, 8))


@pytest.mark.slow
def test_histories_are_compared_at_last_common_entry(tmp_path: Path) -> None:
    """The vault has entries 1 to 6, and the local log diverges at 4."""
    other, server = ScriptedHistory(tmp_path).fill(6), ScriptedHistory(tmp_path).fill(3)
    names = other.ship((1, 3), (4, 6))
    for _ in range(5):
        server.write(put_row(2, 1))

    def differs(first: int, last: int, until: int = 99) -> int | None:
        try:
            JoinedLog(vault_history(other.vault).log, LocalLog(server.place(first, last))).compare(until)
        except DivergedHistory as error:
            return int(error.message.split()[2])
        return None

    assert differs(1, 8) is None, "a vault without a base backup is not read"
    other.image(1)
    assert [differs(1, 8, until) for until in (1, 3, 4, 5, 6, 7)] == [None, None, 4, 5, 6, 6]
    assert [differs(1, last) for last in (3, 4, 5, 8)] == [None, 4, 5, 6]
    assert [differs(first, 8) for first in (6, 7)] == [6, None]
    other.damage(names[1])
    assert differs(1, 8) is None


@pytest.mark.parametrize("order", [1, -1])
def test_unreadable_entry_does_not_hide_a_diverged_history(tmp_path: Path, order: int) -> None:
    other, server = ScriptedHistory(tmp_path).fill(6), ScriptedHistory(tmp_path).fill(3)
    names = other.ship((1, 4), (5, 6))
    other.image(1)
    for _ in range(5):
        server.write(put_row(2, 1))
    joined = JoinedLog(*[vault_history(other.vault).log, LocalLog(server.place(1, 8))][::order])
    make_faulty(other.vault, at_operation(1, "before", ("read",)))
    with pytest.raises(VaultUnavailable):
        next(joined.read(2, 8))
    other.damage(names[1])
    with pytest.raises(DivergedHistory, match="entry 4 "):
        next(joined.read(2, 8))


@pytest.mark.parametrize("elections", [1, 3 * COMPARED_ENTRIES])
def test_logs_that_end_in_the_same_empty_entries_are_not_one_history(tmp_path: Path, elections: int) -> None:
    other, server = ScriptedHistory(tmp_path), ScriptedHistory(tmp_path)
    for number, past in enumerate((other, server)):
        past.write(put_row(1, number))
        for _ in range(elections):
            past.write()
    other.image(1)
    other.ship()
    with pytest.raises(DivergedHistory, match="entry 2 "):
        vault_history(other.vault).with_local_history(local_history(server.place())).spans()


class ListLog(ComputedLog):
    """Some segments of a list of entries. Reading those in `failing` raises `error`."""

    def __init__(self, rng: random.Random, entries: list[LogEntry], error: RewindError | None = None) -> None:
        ends = sorted({0, len(entries), *rng.sample(range(len(entries)), rng.randrange(12))})
        segments = [SliceName(before + 1, last, 0, 0) for before, last in pairwise(ends) if rng.random() < 0.8]
        super().__init__(segments, self.entry)
        self.entries, self.error = entries, error
        self.listed = indexes_of(segments)
        self.failing = indexes_of(one for one in segments if error and rng.random() < 0.2)

    def entry(self, index: int) -> LogEntry:
        assert index in self.listed
        if index in self.failing:
            raise self.error
        return self.entries[index - 1]


def indexes_of(segments: Iterable[SliceName]) -> set[int]:
    return {index for one in segments for index in range(one.first_index, one.last_index + 1)}


def random_entries(rng: random.Random) -> list[LogEntry]:
    share = rng.choice((0.03, 0.5, 1))
    return [LogEntry(at, 1, *((at, b"%d" % at) if rng.random() < share else (0, b""))) for at in range(1, 81)]


@pytest.mark.costly
@pytest.mark.parametrize("seed", range(5))
def test_random_forks_are_rejected_before_any_entry(seed: int) -> None:
    """After the fork, both sides have the same terms, and Raft's own entries are equal."""
    rng, outcomes = random.Random(seed), set()
    for _ in range(300):
        entries, fork = random_entries(rng), rng.randrange(81)
        forked = [*entries[:fork], *(one._replace(payload=one.payload and b"other") for one in entries[fork:])]
        one, other = ListLog(rng, entries), ListLog(rng, forked, UnfitArchive("It is damaged."))
        if not one.listed:
            continue
        last = rng.choice(sorted(one.listed))
        comparable = one.listed & other.listed - other.failing
        differs = any(entries[at - 1] != forked[at - 1] for at in comparable if at <= last)
        outcomes.add(differs)
        with pytest.raises(DivergedHistory) if differs else nullcontext():
            assert next(JoinedLog(one, other).read(last, last)) == entries[last - 1]
    assert outcomes == {True, False}


@pytest.mark.costly
@pytest.mark.parametrize("seed", range(5))
def test_joined_log_equals_a_list_despite_gaps_damage_and_released_segments(seed: int) -> None:
    """It yields a range exactly if each entry is readable in either log, and otherwise a prefix and an error."""
    rng, outcomes = random.Random(seed), set()
    for _ in range(300):
        entries = random_entries(rng)
        vault = ListLog(rng, entries, rng.choice((UnfitArchive("It is damaged."), NotInVault("It is deleted."))))
        local = ListLog(rng, entries, LogSegmentReleased("It is released."))
        released, local.failing = local.failing, set()
        joined = JoinedLog(*rng.sample([vault, local], 2))
        joined.compare(len(entries))
        local.failing = released
        first, last = sorted(rng.choices(range(1, 81), k=2))
        within = rng.choice((None, IndexRanges((at, at + rng.randrange(6)) for at in rng.sample(range(80), 8))))
        until_ms = rng.choice((None, rng.randrange(81)))
        requested = [one for one in entries[first - 1 : last] if within is None or one.log_index in within]
        readable, expected, error = (vault.listed - vault.failing) | (local.listed - local.failing), [], None
        for entry in requested:
            if entry.log_index not in readable:
                error = (UnfitArchive, NotInVault, LogSegmentReleased)
            if error or (until_ms is not None and entry.time_ms > until_ms):
                break
            expected.append(entry)
        if not (vault.listed | local.listed).issuperset(range(first, last + 1)):
            expected, error = [], LogGap
        found = []
        with pytest.raises(error) if error else nullcontext():
            found.extend(joined.read(first, last, only=rows_of((), within=within), until_ms=until_ms))
        assert found == expected
        outcomes.add(error)
    assert len(outcomes) == 3

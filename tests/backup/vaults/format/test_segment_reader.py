"""Readers that work from a listing succeed although compaction has replaced its segments since."""

import pytest

from rewinddb.backup.recovery.checks.verify import FILES, verify
from rewinddb.backup.vaults.format.manifest import ArchivedSegment, SliceName, encode_segment
from rewinddb.backup.vaults.format.plan import StopPoint, plan_restore
from rewinddb.backup.vaults.format.segment_reader import SegmentReader
from rewinddb.backup.vaults.format.vault import NotInVault
from rewinddb.backup.vaults.format.vault_contents import list_segments, read_segment
from rewinddb.backup.vaults.lifecycle.copying import copy_vault
from rewinddb.model.errors import UnfitArchive
from rewinddb.model.log.effect import encode
from tests.backup.faults import make_faulty
from tests.backup.plain_source import read_entries
from tests.backup.vault_kit import (
    OfflineVault,
    corrupt_object,
    image_at,
    new_vault,
    no_progress,
    put_image,
    put_segment,
)


@pytest.fixture
def vault():
    vault = new_vault()
    for first in range(1, 13, 2):
        put_segment(vault, first, first + 1)
    return vault


def merge(vault, first, last):
    parts = [one.name for one in list_segments(vault) if first <= one.first_index and one.last_index <= last]
    put_segment(vault, first, last)
    vault.delete_many(parts)


class Compacted(OfflineVault):
    """Its segments are merged just before the first of them is read."""

    is_merged = False

    def get_stored(self, name, expected=None):
        if name.startswith("log/") and not self.is_merged:
            self.is_merged = True
            merge(OfflineVault(self.url), 1, 6)
            merge(OfflineVault(self.url), 7, 12)
        return super().get_stored(name, expected)


def test_replay_continues_through_two_levels_of_merges(vault):
    plan = plan_restore([image_at(1)], list_segments(vault), StopPoint(index=11))
    merge(vault, 1, 6)
    entries = read_entries(vault, plan)
    first = next(entries)
    merge(vault, 1, 12)
    assert [first, *entries] == [(index, 1, index * 1000, encode([], index * 1000)) for index in range(2, 12)]


def test_merged_segment_is_listed_and_fetched_once_for_all_its_parts(vault):
    parts = {one: read_segment(vault, one) for one in list_segments(vault)}
    merge(vault, 1, 12)
    requests = []
    reader = SegmentReader(make_faulty(vault, requests.append))
    assert {one: reader.read(one) for one in parts} == parts
    assert (requests.count("files"), requests.count("read")) == (1, len(parts) + 1)


def test_damaged_merged_segment_is_read_from_its_parts_while_all_exist(vault):
    merged = put_segment(vault, 3, 8)
    expected = read_segment(vault, merged)
    corrupt_object(vault, merged.name)
    assert SegmentReader(vault).read(merged) == expected
    vault.delete(next(one.name for one in list_segments(vault) if one.first_index == 5))
    with pytest.raises(UnfitArchive, match="damaged"):
        SegmentReader(vault).read(merged)


def test_another_history_does_not_replace_a_lost_segment(vault):
    lost = list_segments(vault)[1]
    vault.delete(lost.name)
    other = [(index, 2, 0, encode([], index * 1000 + 1)) for index in range(3, 7)]
    vault.put(SliceName(3, 6, 3001, 6001).name, encode_segment(ArchivedSegment("c1", other)))
    with pytest.raises(NotInVault, match=lost.name):
        SegmentReader(vault).read(lost)


def test_verification_accepts_segments_that_are_merged_meanwhile(vault, monkeypatch):
    monkeypatch.setattr("rewinddb.backup.recovery.checks.verify.READ_THREADS", 1)
    put_image(vault, 1)
    assert verify(Compacted(vault.url), FILES, no_progress).problems == []


def test_copy_takes_the_segments_that_replaced_the_listed_ones(vault):
    target = OfflineVault("memory://copy")
    copy_vault(Compacted(vault.url), target, no_progress)
    assert [(one.first_index, one.last_index) for one in list_segments(target)] == [(1, 6), (7, 12)]

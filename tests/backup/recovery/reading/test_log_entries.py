"""Reading a plan's entries from a vault: in order, once each, and up to the target."""

import struct
from copy import replace
from pathlib import Path

import pytest

from rewinddb.backup.recovery.reading.log_entries import READ_AHEAD, rejecting_malformed_effects
from rewinddb.backup.vaults.format.manifest import ArchivedSegment, SliceName, encode_segment
from rewinddb.model.errors import UnfitArchive
from tests.backup.plain_source import read_entries
from tests.backup.scripted_history import ScriptedHistory
from tests.backup.vault_kit import OfflineVault


def test_entries_have_terms_and_times_and_config_changes_no_payload(tmp_path: Path) -> None:
    past = ScriptedHistory(tmp_path).fill(3)
    past.raft_term = 4
    past.write_members()
    past.fill(7)
    past.image(2)
    past.ship()
    plan = past.source("index:6").plan
    entries = [(3, 1, 3000, past.log[2][3]), (4, 4, 0, b""), (5, 4, 5000, past.log[4][3]), (6, 4, 6000, past.log[5][3])]
    for until_ms, count in ((None, 4), (2999, 0), (3000, 2), (5000, 3)):
        assert list(read_entries(past.vault, replace(plan, until_ms=until_ms))) == entries[:count]


def test_reading_stops_at_first_entry_after_target(tmp_path: Path) -> None:
    past = ScriptedHistory(tmp_path).fill(4)
    past.write()
    past.image(1)
    past.ship((2, 4), (5, 5))
    assert [entry[0] for entry in read_entries(past.vault, replace(past.source().plan, until_ms=2000))] == [2]


def test_each_segment_is_fetched_once_with_bounded_prefetch(tmp_path: Path) -> None:
    past, fetched = ScriptedHistory(tmp_path).fill(12), []
    past.image(1)
    names = past.ship(*((index, index) for index in range(2, 13)))

    class Watched(OfflineVault):
        def get_stored(self, name, expected=None):
            fetched.append(name)
            return super().get_stored(name, expected)

    for count, entry in enumerate(read_entries(Watched(past.vault.url), past.source().plan), 1):
        assert entry[0] == count + 1 and len(fetched) <= count + READ_AHEAD
    assert sorted(fetched) == names


@pytest.mark.parametrize("cluster", ["a", "z"])
def test_log_of_another_cluster_is_rejected(tmp_path: Path, cluster: str) -> None:
    past = ScriptedHistory(tmp_path).fill(2)
    past.image(1)
    past.vault.put(SliceName(2, 2, 2000, 2000).name, encode_segment(ArchivedSegment(cluster, past.log[1:])))
    with pytest.raises(UnfitArchive, match=rf"cluster \({cluster}\)"):
        list(read_entries(past.vault, past.source().plan))


def test_malformed_effects_are_converted_but_os_errors_are_not() -> None:
    for kind in (
        KeyError,
        IndexError,
        TypeError,
        ValueError,
        AttributeError,
        OverflowError,
        RecursionError,
        struct.error,
    ):
        with pytest.raises(UnfitArchive), rejecting_malformed_effects():
            raise kind
    with pytest.raises(OSError, match="No space"), rejecting_malformed_effects():
        raise OSError("No space left on device")

"""Archiving to a store that refuses deletions."""

import pytest

from benchmarks.archiving import simulated_s3
from benchmarks.archiving.simulation import Simulation
from rewinddb.backup.vault_requests import ArchiveError, MaintenanceFailed, SegmentRewritten
from rewinddb.backup.vaults.archiving.lease import LeaseHeld, WriterLease
from rewinddb.backup.vaults.format.segment_ranges import IndexRanges
from rewinddb.backup.vaults.format.vault_contents import list_segments

pytestmark = pytest.mark.slow


def kinds(simulation):
    return set(map(type, simulation.events))


def test_requests_do_not_grow_with_the_objects_that_stay(tmp_path, monkeypatch):
    monkeypatch.setattr(simulated_s3, "PAGE_KEYS", 10)
    simulation = Simulation(tmp_path, lambda second: int(second == 1))
    simulation.s3.refuses = lambda method, key: method == "DELETE"
    simulation.run(4 * 1800 + 1, 1800)
    _, early, _, late = simulation.costs
    assert late.requests <= 1.02 * early.requests and simulation.deletions.refusal == "Access Denied"


@pytest.mark.parametrize("prefix", ["vault/", "vault/log/", "vault/marks/"])
def test_log_keeps_arriving_and_is_cleaned_up_once_that_is_allowed(tmp_path, prefix):
    warned = set()

    def row_bytes(second):
        warned.add(simulation.deletions.refusal)
        return 100 * (second % 4 == 1 and second < 1000)

    simulation = Simulation(tmp_path, row_bytes)
    simulation.s3.refuses = lambda method, key: (
        method == "DELETE" and key.startswith(prefix) and simulation.now_s < 1400
    )
    simulation.run(3600)
    vault = simulation.vault()
    assert not kinds(simulation) & {ArchiveError, MaintenanceFailed} and SegmentRewritten in kinds(simulation)
    assert "Access Denied" in warned and not simulation.deletions.refusal
    assert list(IndexRanges.of(list_segments(vault))) == [(1, 250)] and len(list_segments(vault)) < 100
    assert len(vault.names("writers")) == len(vault.names("marks")) == 1


@pytest.mark.parametrize("may_overwrite", [True, False])
def test_replaced_writer_stops_although_its_token_cannot_be_deleted(tmp_path, may_overwrite):
    simulation = Simulation(tmp_path, lambda second: 0)
    s3 = simulation.s3
    s3.refuses = lambda method, key: method == "DELETE" or (method == "PUT" and key in s3.sizes and not may_overwrite)
    old, new = (WriterLease(simulation.vault(), tmp_path, lambda *_: None, lambda: 0.0) for _ in range(2))
    old.acquire()
    old.check(max_age_s=0)
    new.acquire()
    with pytest.raises(LeaseHeld):
        old.verify()
    with pytest.raises(LeaseHeld, match="has taken over"):
        old.check()
    assert new.check()

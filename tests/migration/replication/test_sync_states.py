"""The log never records a table as in sync for longer than it was."""

import pytest
from twisted.internet.defer import Deferred, DeferredLock, succeed

from rewinddb.backup.vaults.replication_gaps import COPY_STATES, ReplicationGap, ReplicationGaps
from rewinddb.migration.replication.replicated_table import ReplicatedTable
from rewinddb.migration.replication.sync_states import HEARTBEAT_INTERVAL_MS, SyncStateRecorder, clear_sync_states
from rewinddb.model.catalog import Catalog
from rewinddb.server.jobs.documents import SystemDocuments


class World:
    def __init__(self):
        self.catalog = Catalog()
        self.now_ms = 1_000_000
        self.gaps = ReplicationGaps(self.catalog)
        self.entries = 0
        self.stuck = None
        records = SystemDocuments(
            lambda: self.catalog, self.propose, lambda: True, lambda: self.now_ms, lambda: None, DeferredLock()
        )
        self.states = SyncStateRecorder(records)

    def propose(self, effects):
        if self.stuck is not None:
            return self.stuck
        self.entries += 1
        for effect in effects:
            self.catalog.apply(effect)
        self.gaps.note(self.now_ms, effects)
        return succeed(None)

    def known(self):
        return self.gaps.between(7, 0, 1 << 50)


@pytest.fixture
def world():
    return World()


def test_gap_between_two_ticks_is_recorded(world):
    table = ReplicatedTable("shop.a", 7)
    world.states.tick([table])
    assert world.known() == [ReplicationGap(0)]
    table.since_ms = 1_000_000
    world.states.tick([table])
    world.states.tick([table])
    assert world.known() == [ReplicationGap(0, 1_000_000)]
    assert world.entries == 2
    table.last_change_ms = 1_002_000
    table.mark_out_of_sync(1_001_000)
    table.since_ms = 1_003_000
    world.states.tick([table])
    assert world.known() == [ReplicationGap(0, 1_000_000), ReplicationGap(1_002_000, 1_003_000)]


def test_next_leader_starts_gap_at_last_heartbeat(world):
    table = ReplicatedTable("shop.a", 7, since_ms=1_000_000)
    for _ in range(3):
        world.states.tick([table])
        world.now_ms += HEARTBEAT_INTERVAL_MS
    world.now_ms += 10 * HEARTBEAT_INTERVAL_MS
    world.states.tick([])
    assert world.known()[1:] == [ReplicationGap(1_000_000 + 2 * HEARTBEAT_INTERVAL_MS)]


def test_heartbeats_continue_after_clock_is_set_back(world):
    table = ReplicatedTable("shop.a", 7, since_ms=1_000_000)
    world.now_ms += 100 * HEARTBEAT_INTERVAL_MS
    world.states.tick([table])
    world.now_ms -= 50 * HEARTBEAT_INTERVAL_MS
    world.states.tick([table])
    world.states.tick([])
    assert world.known()[-1] == ReplicationGap(world.now_ms)


def test_one_entry_is_in_flight_at_a_time(world):
    world.stuck = Deferred()
    world.states.tick([ReplicatedTable("shop.a", 7)])
    world.stuck, stuck = None, world.stuck
    world.states.tick([ReplicatedTable("shop.a", 7)])
    assert not world.entries
    stuck.callback(None)
    world.states.tick([ReplicatedTable("shop.a", 7, since_ms=5)])
    assert world.known() == [ReplicationGap(0, 5)]


def test_states_are_cleared_when_replication_stops(world):
    world.states.tick([ReplicatedTable("shop.a", 7)])
    world.propose(clear_sync_states(world.catalog))
    assert not world.catalog.documents(COPY_STATES)
    assert world.known() == [ReplicationGap(0, world.now_ms)]

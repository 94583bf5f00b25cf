"""The log never records a table as in sync for longer than it was."""

import pytest

from rewinddb.backup.vaults.planning.replication_gaps import COPY_STATES, ReplicationGap, ReplicationGaps
from rewinddb.migration.replication.documents import REPLICATED_TABLES, stop_replication_effects
from rewinddb.migration.replication.replicated_table import ReplicatedTable
from rewinddb.migration.replication.sync_states import HEARTBEAT_INTERVAL_MS, SyncStateRecorder
from rewinddb.model.documents import put_effect
from rewinddb.model.effect import Kind
from tests.server.jobs.kit import LateLog


class World(LateLog):
    """A log with the replica 7, which is read as a restore reads it."""

    def __init__(self):
        super().__init__()
        self.now_ms = 1_000_000
        self.gaps = ReplicationGaps(self.catalog)
        self.states = SyncStateRecorder(self.documents)
        self.apply(
            (int(Kind.CREATE_DATABASE), "db", "shop"),
            (int(Kind.CREATE_TABLE), 7, "uuid", "db", "a", "id", {}),
            put_effect(REPLICATED_TABLES.name, "there", {"source": "main", "table": "uuid"}),
        )

    def apply(self, *effects):
        super().apply(*effects)
        self.gaps.note(self.now_ms, effects)

    def tick(self, *tables):
        self.states.tick(tables)
        self.apply_all()

    def known(self):
        return self.gaps.between(7, 0, 1 << 50)


@pytest.fixture
def world():
    return World()


def test_gap_between_two_ticks_is_recorded(world):
    table = ReplicatedTable("shop.a", 7)
    world.tick(table)
    assert world.known() == [ReplicationGap(0)]

    table.since_ms = 1_000_000
    world.tick(table)
    world.tick(table)
    assert (world.known(), world.proposals) == ([ReplicationGap(0, 1_000_000)], 2)

    table.last_change_ms = 1_002_000
    table.mark_out_of_sync(1_001_000)
    table.since_ms = 1_003_000
    world.tick(table)
    assert world.known() == [ReplicationGap(0, 1_000_000), ReplicationGap(1_002_000, 1_003_000)]


def test_next_leader_starts_gap_at_last_heartbeat(world):
    for _ in range(3):
        world.tick(ReplicatedTable("shop.a", 7, since_ms=1_000_000))
        world.now_ms += HEARTBEAT_INTERVAL_MS
    world.now_ms += 10 * HEARTBEAT_INTERVAL_MS

    world.tick()

    assert world.known()[1:] == [ReplicationGap(1_000_000 + 2 * HEARTBEAT_INTERVAL_MS)]


def test_heartbeats_continue_after_clock_is_set_back(world):
    for intervals in (100, -50):
        world.now_ms += intervals * HEARTBEAT_INTERVAL_MS
        world.tick(ReplicatedTable("shop.a", 7, since_ms=1_000_000))

    world.tick()

    assert world.known()[-1] == ReplicationGap(world.now_ms)


def test_one_entry_is_in_flight_at_a_time(world):
    world.states.tick([ReplicatedTable("shop.a", 7)])
    world.tick(ReplicatedTable("shop.a", 7, since_ms=5))
    assert (world.proposals, world.known()) == (1, [ReplicationGap(0)])

    world.tick(ReplicatedTable("shop.a", 7, since_ms=5))
    assert world.known() == [ReplicationGap(0, 5)]


def test_no_state_is_written_after_replication_stops(world):
    world.tick(ReplicatedTable("shop.a", 7))
    world.documents.change(stop_replication_effects)

    world.tick(ReplicatedTable("shop.a", 7, since_ms=5))  # while the stop is still in flight

    assert not world.catalog.documents(COPY_STATES)
    assert world.known() == [ReplicationGap(0, world.now_ms)]

"""The log never records a table as in sync for longer than it was."""

import pytest

from rewinddb.backup.vaults.planning.replication_gaps import COPY_STATES, ReplicationGap, ReplicationGaps
from rewinddb.migration.replication.documents import PAST_GAPS, REPLICATED_TABLES, stop_replication_effects
from rewinddb.migration.replication.replicated_table import ReplicatedTable
from rewinddb.migration.replication.sync_states import HEARTBEAT_INTERVAL_MS, MAX_PAST_GAPS, SyncStateRecorder
from rewinddb.model.documents import put_effect
from rewinddb.model.log.effect import Kind
from tests.server.jobs.kit import LateLog


class World(LateLog):
    """A log with the replica 7, which is read as a restore reads it."""

    def __init__(self):
        super().__init__()
        self.now_ms = 1_000_000
        self.gaps = ReplicationGaps(self.catalog)
        self.states = SyncStateRecorder(self.documents, lambda: self.tables)
        self.table = ReplicatedTable("shop.a", 7)
        self.tables = [self.table]
        self.apply(
            (int(Kind.CREATE_DATABASE), "db", "shop"),
            (int(Kind.CREATE_TABLE), 7, "uuid", "db", "a", "id", {}),
            put_effect(REPLICATED_TABLES.name, "there", {"source": "main", "table": "uuid"}),
        )

    def apply(self, *effects):
        super().apply(*effects)
        self.gaps.note(self.now_ms, effects)

    def tick(self):
        self.states.tick()
        self.apply_all()

    def prove(self, after_ms=2000):
        self.now_ms += after_ms
        self.table.proofs.request(1, 0)
        self.table.proofs.complete(1, 0, self.now_ms, 0)

    def known(self):
        return self.gaps.between(7, 0, 1 << 50)


@pytest.fixture
def world():
    return World()


def test_gaps_between_two_ticks_are_recorded(world):
    world.tick()
    assert world.known() == [ReplicationGap(0)]
    world.prove()
    world.tick()
    world.prove()
    for _ in range(2):
        world.table.proofs.open_gap()
        world.prove()
    world.tick()
    assert world.known() == [ReplicationGap(0, 1_002_000), ReplicationGap(1_004_001, 1_008_000)]


def test_idle_source_adds_one_entry_a_minute_and_next_leader_starts_gap_there(world):
    for _ in range(90):
        world.prove()
        world.tick()
    assert world.proposals == 3
    world.tables = []
    world.tick()
    assert world.known()[1:] == [ReplicationGap(1_002_001 + 2 * HEARTBEAT_INTERVAL_MS)]


def test_proofs_before_and_after_rows_are_logged(world):
    logged = []
    for has_rows in (False, False, True, False, False):
        world.prove()
        world.table.last_change_ms = world.now_ms + 1 if has_rows else world.table.last_change_ms
        world.tick()
        logged.append(world.gaps.proved_until(7) - 1_000_000)
    assert logged == [2000, 2000, 6000, 8000, 8000]


def test_heartbeats_continue_after_clock_is_set_back(world):
    for intervals in (0, 100, -50):
        world.prove(intervals * HEARTBEAT_INTERVAL_MS)
        world.tick()
    world.tables = []
    world.tick()
    assert world.known()[-1] == ReplicationGap(world.now_ms + 1)


def test_period_without_proofs_ends_at_its_last_heartbeat(world):
    world.apply(
        put_effect(COPY_STATES, "7", {"in_step": True, "since_ms": 500, "lost_ms": 0}),
        put_effect(COPY_STATES, "seen", {"seen_ms": 900}),
    )
    world.tick()
    assert world.known() == [ReplicationGap(0, 500), ReplicationGap(900)]


def test_bounded_list_covers_all_gaps(world):
    for _ in range(2 * MAX_PAST_GAPS):
        world.table.proofs.open_gap()
        world.prove()
        world.tick()
    listed = PAST_GAPS.get(world.catalog, "7").gaps
    assert len(listed) == MAX_PAST_GAPS < len(world.known())
    assert all(any(start <= gap.since_ms and gap.until_ms <= end for start, end in listed) for gap in world.known())


def test_one_entry_is_in_flight_at_a_time(world):
    world.states.tick()
    world.prove()
    world.tick()
    assert (world.proposals, world.known()) == (1, [ReplicationGap(0)])
    world.tick()
    assert world.known() == [ReplicationGap(0, world.now_ms)]


def test_no_state_is_written_after_replication_stops(world):
    world.tick()
    world.documents.change(stop_replication_effects)
    world.prove()
    world.tick()  # while the stop is still in flight
    assert not world.catalog.documents(COPY_STATES)
    assert world.known() == [ReplicationGap(0, world.now_ms)]

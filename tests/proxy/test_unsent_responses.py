"""Unsent responses stay within their share, and a burst of queries within the spare memory."""

from functools import partial
from types import SimpleNamespace

import pytest
from twisted.internet.task import Clock

from rewinddb.proxy.connection_scheduler import ConnectionScheduler
from rewinddb.proxy.fibers import FiberPool
from rewinddb.proxy.query_slots import MIN_SLOTS, RESERVE_BYTES, SHORTAGE_RESERVE_S, QuerySlots
from rewinddb.proxy.unsent_responses import POLL_S, SLOW_S, STALLED_S, UnsentResponses

SHARE = 1000


class Client:
    def __init__(self, unsent, bytes_per_poll=0):
        self.unsent, self.bytes_per_poll, self.is_closed = unsent, bytes_per_poll, False

    def unsent_bytes(self):
        return self.unsent

    response_bytes = unsent_bytes

    def overflow(self):
        self.unsent, self.is_closed = 0, True


class Work:
    fiber = None


class World:
    def __init__(self):
        self.clock, self.clients, self.started = Clock(), [], []
        scheduler = ConnectionScheduler(self.clock, self.clock.seconds)
        self.pool = FiberPool(self.clock, self.clock.seconds)
        self.unsent = UnsentResponses(self.clock, self.clock.seconds, scheduler)
        budget = SimpleNamespace(unsent_share=lambda held: SHARE, release_memory=lambda: None)
        self.unsent.enforce(lambda: self.clients, budget)
        self.slots = QuerySlots(self.pool, scheduler, self.unsent)

    def respond_to(self, *clients):
        self.clients += clients
        self.unsent.room = -1

    def must_wait(self, name):
        return self.unsent.must_wait(partial(self.started.append, name))

    def run_query(self, name):
        """The query runs until it is interrupted."""

        def work(query):
            self.slots.enter(query, arrived_s=name)
            try:
                self.started.append(name)
                self.pool.sleep(1000)
            finally:
                self.slots.leave(query)

        self.pool.run(work, query := Work(), lambda *outcome: None)
        return query

    def advance(self, seconds):
        for _ in range(round(seconds / POLL_S)):
            for client in self.clients:
                client.unsent = max(0, client.unsent - client.bytes_per_poll)
            self.clock.advance(POLL_S)


@pytest.fixture
def world():
    return World()


def test_nobody_waits_or_is_closed_within_the_share(world):
    world.respond_to(Client(SHARE))
    assert not world.must_wait("a") and world.unsent.room > 0
    world.advance(2 * SLOW_S)
    assert not world.clients[0].is_closed


def test_small_backlogs_add_up(world):
    world.respond_to(*(Client(1) for _ in range(SHARE + 1)))
    assert world.must_wait("a")


def test_requests_wait_until_a_reader_has_caught_up(world):
    world.respond_to(reader := Client(SHARE + 50, bytes_per_poll=1))
    assert all(world.must_wait(name) for name in "abcd")
    world.advance(45 * POLL_S)
    assert world.started == []
    world.advance(10 * POLL_S)
    assert world.started == ["d", "a", "c", "b"] and not reader.is_closed


def test_stalled_clients_are_closed_before_a_larger_reader(world):
    world.respond_to(Client(800, bytes_per_poll=1), Client(100), Client(400))
    assert world.must_wait("a")
    world.advance(STALLED_S + 2 * POLL_S)
    assert [client.is_closed for client in world.clients] == [False, False, True] and world.started == ["a"]


def test_trickling_client_cannot_hold_the_others_for_ever(world):
    world.respond_to(Client(100 * SHARE, bytes_per_poll=1))
    assert world.must_wait("a")
    world.advance(SLOW_S + 2 * POLL_S)
    assert world.clients[0].is_closed and world.started == ["a"]


@pytest.mark.parametrize(("spare", "slots"), [(10 * RESERVE_BYTES, 10), (-RESERVE_BYTES, MIN_SLOTS)])
def test_burst_begins_as_far_as_memory_is_spare(world, spare, slots):
    world.slots.spare_bytes = lambda: spare
    queries = [world.run_query(number) for number in range(20)]
    world.advance(POLL_S)
    assert world.started == list(range(slots))
    world.pool.interrupt(queries[19], "cancelled while it waits")
    for query in queries[:3]:
        world.pool.interrupt(query, "ended")
    world.clock.advance(0)
    assert world.started[slots:] == [slots, 18, slots + 1]


def test_late_query_is_not_buried_by_older_ones_that_were_held_elsewhere(world):
    world.slots.spare_bytes = lambda: 0
    first, *_ = [world.run_query(arrived_s) for arrived_s in [*range(MIN_SLOTS + 5), 99, *range(20, 30)]]
    world.pool.interrupt(first, "ended")
    world.clock.advance(0)
    assert world.started[MIN_SLOTS:] == [99]


def test_long_queries_keep_their_slots_only_for_a_while(world):
    world.slots.spare_bytes = lambda: 0
    for number in range(MIN_SLOTS + 1):
        world.run_query(number)
    world.advance(SHORTAGE_RESERVE_S + 2 * POLL_S)
    assert len(world.started) == MIN_SLOTS + 1


def test_free_slot_stays_empty_while_the_share_is_exceeded(world):
    world.slots.spare_bytes = lambda: 0
    first, *_ = [world.run_query(number) for number in range(MIN_SLOTS + 1)]
    world.respond_to(Client(2 * SHARE))
    world.pool.interrupt(first, "ended")
    world.advance(STALLED_S / 2)
    assert len(world.started) == MIN_SLOTS
    world.advance(STALLED_S)
    assert len(world.started) == MIN_SLOTS + 1

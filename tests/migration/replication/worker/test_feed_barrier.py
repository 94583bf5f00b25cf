"""A barrier passes only after all earlier writes, against a model of RethinkDB's queues."""

from collections import deque
from functools import partial
from random import Random

import pytest

from rewinddb.migration.replication.worker.feed_barrier import (
    BATCH_BYTES,
    MARKER_RETRY_S,
    MARKER_TIMEOUT_S,
    QUEUE_CHANGES,
    FeedBarrier,
)
from rewinddb.model.errors import RewindError

BATCH_ROWS = 8
MARKER = "marker"


class Source:
    """Changes and markers pass through `ordering` into `queue`. Requests and responses take time, but keep order."""

    def __init__(self):
        self.barrier = FeedBarrier(self)
        self.ordering, self.requests, self.responses = deque(), deque(), deque()
        self.written = self.queue = self.delivered = self.pings = 0
        self.is_batch_requested = True
        self.passed = {}

    def start_marker(self):
        self.requests.append(partial(self.ordering.append, MARKER))

    def ping(self):
        self.pings = number = self.pings + 1
        self.requests.append(partial(self.responses.append, lambda: number == self.pings and self.barrier.on_pong()))

    def report_passed(self, number):
        self.passed[number] = self.delivered

    def write(self, rows):
        self.written += rows
        self.ordering += ["change"] * rows

    def step(self, rng):
        chosen = rng.choice([self.ordering] * 20 + [self.requests, self.responses, None])
        item = chosen.popleft() if chosen else None
        if chosen is None:
            self.barrier.on_waited(0.004)
        elif callable(item):
            item()
        elif item is not None:
            self.queue += item != MARKER
            self.responses += [self.barrier.on_marker_ready] * (item == MARKER)
        if self.is_batch_requested and (rows := min(self.queue, BATCH_ROWS)):
            self.queue, self.is_batch_requested = self.queue - rows, False
            self.responses.append(partial(self.receive, rows))

    def receive(self, rows):
        self.requests.append(partial(setattr, self, "is_batch_requested", True))  # noqa: FBT003
        self.delivered += rows
        self.barrier.on_batch(rows, int(rows * BATCH_BYTES / BATCH_ROWS / 3.25))


@pytest.mark.parametrize("seed", range(10))
def test_barrier_passes_after_earlier_writes_although_more_follow(seed):
    rng, source = Random(seed), Source()
    for number in range(1, 30):
        source.write(rng.choice([0, 1, BATCH_ROWS, 50]))
        acknowledged = source.written
        source.barrier.request(number)
        for _ in range(20_000):
            source.write(seed % 2 and rng.random() < 0.05)
            source.step(rng)
            if number in source.passed:
                break
        assert source.passed[number] >= acknowledged


def test_feed_that_never_empties_passes_after_a_full_queue():
    source = Source()
    source.barrier.request(1)
    source.barrier.on_marker_ready()
    for _ in range(12):
        assert not source.passed
        source.barrier.on_batch(QUEUE_CHANGES // 10, BATCH_BYTES)
    assert list(source.passed) == [1]


def test_failing_marker_is_retried_and_then_ends_the_feed():
    source = Source()
    source.barrier.request(1)
    for _ in range(round(MARKER_TIMEOUT_S / MARKER_RETRY_S) - 1):
        source.barrier.on_marker_failed("no such table")
        source.barrier.on_waited(MARKER_RETRY_S)
    source.barrier.on_marker_failed("no such table")
    with pytest.raises(RewindError, match="no such table"):
        source.barrier.on_waited(MARKER_RETRY_S)
    assert (len(source.requests), source.passed) == (MARKER_TIMEOUT_S / MARKER_RETRY_S, {})

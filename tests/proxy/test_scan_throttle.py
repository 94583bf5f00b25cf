"""Throttling of long reads by local clients."""

import itertools

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rewinddb.proxy.scan_throttle import (
    LONG_READ_RESPONSES,
    MIN_CHUNK_BYTES,
    PAUSE_S,
    SAMPLE_INTERVAL_S,
    THROTTLE_DURATION_S,
    ScanThrottle,
    ThrottledCursor,
)
from rewinddb.reql.context.responses import Response

ROW = b"x" * 1024


class Rows:
    """A stream of numbered rows in batches of `batch`."""

    def __init__(self, count, batch):
        self.rows = [b"%06d" % number + ROW for number in range(count)]
        self.batch = batch
        self.asked = 0
        self.is_closed = False

    def next_batch(self):
        self.asked += 1
        rows, self.rows = self.rows[: self.batch], self.rows[self.batch :]
        return Response("partial", rows, cursor=self) if self.rows else Response("sequence", rows)

    def close(self):
        self.is_closed = True


class Machine:
    """Simulates a long read, the server and other clients that share the CPUs."""

    def __init__(self):
        self.now_s = 1000.0
        self.slept_s = 0.0
        self.asked = 0
        self.waited_s = 0.0
        self.is_short = True  # short of CPU
        self.others_per_s = 200
        self.throttle = ScanThrottle(self, lambda: self.asked, lambda: self.waited_s)

    def seconds(self):
        return self.now_s

    def sleep(self, seconds):
        self.slept_s += seconds
        self.advance(seconds)

    def advance(self, seconds):
        self.now_s += seconds
        self.asked += seconds * self.others_per_s
        self.waited_s += seconds * 0.05 * self.is_short

    def read(self, cursor, responses=None, work_s=0.03):
        """Requests batches and returns their rows. The client spends `work_s` before each request."""
        batches = []
        for _ in itertools.count() if responses is None else range(responses):
            self.advance(work_s)
            self.asked += 1
            answer = cursor.next_batch()
            batches.append(answer.items)
            if answer.cursor is None:
                break
            assert answer.cursor is cursor
        return batches


@pytest.fixture
def machine():
    return Machine()


def sizes(batches):
    return [len(rows) for rows in batches]


def test_long_read_is_chunked_while_others_wait(machine):
    batches = machine.read(ThrottledCursor(Rows(6000, 1000), machine.throttle))
    begin, rest = batches[:LONG_READ_RESPONSES], batches[LONG_READ_RESPONSES:]
    assert sizes(begin) == [1000] * LONG_READ_RESPONSES
    assert max(sizes(rest)) <= 20  # 0.6 of the 30 ms that the reader takes for 1000 rows
    assert machine.slept_s > 100 * PAUSE_S


def test_short_read_is_not_throttled(machine):
    machine.read(ThrottledCursor(Rows(LONG_READ_RESPONSES * 100, 100), machine.throttle))
    assert machine.slept_s == 0


@pytest.mark.parametrize("name, value", [("others_per_s", 0), ("others_per_s", 5), ("is_short", False)])
def test_no_throttling_without_contention(machine, name, value):
    setattr(machine, name, value)
    batches = machine.read(ThrottledCursor(Rows(20_000, 1000), machine.throttle))
    assert sizes(batches) == [1000] * 20
    assert machine.slept_s == 0


@pytest.mark.slow
def test_long_reads_do_not_throttle_each_other(machine):
    machine.others_per_s = 0
    cursors = [ThrottledCursor(Rows(20_000, 1000), machine.throttle) for _ in range(3)]
    for _ in range(19):
        for cursor in cursors:
            assert sizes(machine.read(cursor, 1, work_s=0.01)) == [1000]
    assert machine.slept_s == 0


def test_throttling_ends_with_the_contention(machine):
    cursor = ThrottledCursor(Rows(20_000, 1000), machine.throttle)
    machine.read(cursor, LONG_READ_RESPONSES + 10)
    machine.others_per_s = 0
    machine.advance(SAMPLE_INTERVAL_S)
    machine.read(cursor, 1)
    machine.advance(THROTTLE_DURATION_S)
    left, *others = machine.read(cursor)
    assert 0 < len(left) < 1000
    assert set(sizes(others)) == {1000}


def test_fast_client_gets_larger_chunks(machine):
    slow, fast = (ThrottledCursor(Rows(9000, 1000), machine.throttle) for _ in range(2))
    slow_sizes = sizes(machine.read(slow, LONG_READ_RESPONSES + 20, work_s=0.05))
    fast_sizes = sizes(machine.read(fast, LONG_READ_RESPONSES + 20, work_s=0.002))
    assert slow_sizes[-1] == -(-MIN_CHUNK_BYTES // (6 + len(ROW)))
    assert max(fast_sizes[LONG_READ_RESPONSES:]) > 10 * slow_sizes[-1]


def test_close_closes_the_wrapped_cursor(machine):
    rows = Rows(5000, 1000)
    cursor = ThrottledCursor(rows, machine.throttle)
    machine.read(cursor, 20)
    cursor.close()
    assert rows.is_closed


@pytest.mark.slow
@given(
    count=st.integers(1, 9000),
    batch=st.integers(1, 2000),
    turns=st.lists(st.tuples(st.booleans(), st.integers(1, 60)), max_size=12),
)
def test_all_rows_arrive_once_and_in_order(count, batch, turns):
    machine = Machine()
    rows = Rows(count, batch)
    cursor, expected = ThrottledCursor(rows, machine.throttle), list(rows.rows)
    found = []
    for is_short, responses in [*turns, (True, None)]:
        machine.is_short = is_short
        machine.advance(THROTTLE_DURATION_S)
        batches = machine.read(cursor, responses)
        found += batches
        if len(list(itertools.chain(*found))) == count:
            break
    assert list(itertools.chain(*found)) == expected


def test_earlier_queries_do_not_cause_throttling(machine):
    machine.others_per_s = 0
    machine.read(ThrottledCursor(Rows(6000, 1000), machine.throttle))
    machine.others_per_s = 200  # short queries of the only client
    machine.advance(1.0)
    machine.others_per_s = 0
    machine.read(ThrottledCursor(Rows(20_000, 1000), machine.throttle))
    assert machine.slept_s == 0

"""Aborting queries that exhaust CPU time or memory."""

import sys
import weakref
from types import FrameType
from typing import Any

import pytest
from twisted.internet.task import Clock

from rewinddb.model.errors import Cause, ReqlError, ReqlResourceLimitError
from rewinddb.model.values import order
from rewinddb.proxy.fibers import FiberPool
from rewinddb.proxy.query_guard import CHECK_INTERVAL_S, MAX_STEP_S, MIN_VICTIM_BYTES, RELIEF_INTERVAL_S, QueryGuard
from rewinddb.reql.execution import evaluator
from rewinddb.storage.machine import Machine
from tests.memory_engine import MemoryEngine

NO_STATES = Machine(MemoryEngine()).store.states


class Memory:
    max_bytes = 100 * MIN_VICTIM_BYTES

    def __init__(self) -> None:
        self.used = self.others = self.contested = 0
        self.container_bytes = sys.maxsize

    @property
    def uncontested_bytes(self) -> int:
        return self.max_bytes - self.contested

    def used_bytes(self) -> int:
        return self.used

    def release(self) -> None:
        self.used = 0

    def container_spare_bytes(self) -> int:
        return self.container_bytes - self.others - self.used


class Item:
    fiber: Any = None

    def __init__(self, name: str | None) -> None:
        self.name = name


class Bench:
    """A fiber pool with a guard. `signal` simulates the CPU timer."""

    def __init__(self) -> None:
        self.clock = Clock()
        self.now_s = 0.0
        self.pool = FiberPool(self.clock, lambda: self.now_s)
        self.memory = Memory()
        self.thread_s = 0.0
        self.guard = QueryGuard(
            self.pool, self.memory, lambda item: item.name, lambda: self.thread_s, release_memory=self.memory.release
        )
        self.ended: list[tuple[str | None, Exception | None]] = []

    def signal(self, after_s: float = CHECK_INTERVAL_S) -> None:
        """Calls the signal handler after `after_s` of CPU time."""
        self.thread_s += after_s
        self.guard.check(0, sys._getframe())

    def run(self, work: Any, name: str | None = "a query") -> Item:
        item = Item(name)
        self.pool.run(work, item, lambda item, result, error: self.ended.append((item.name, error)))
        return item


def evaluating(call: Any) -> Any:
    """Wraps `call` in stack frames of the evaluator."""
    scope: dict[str, Any] = {"__name__": evaluator.__name__, "call": call}
    exec("def work(item): return inner()", scope)
    inside: dict[str, Any] = {"__name__": order.__name__, "call": call}
    exec("def inner(): return call()", inside)
    scope["inner"] = inside["inner"]
    return scope["work"]


@pytest.fixture
def bench(monkeypatch: pytest.MonkeyPatch) -> Bench:
    """Frames of this test count as evaluation."""
    monkeypatch.setattr("rewinddb.proxy.query_guard._PURE_MODULES", frozenset({__name__}))
    return Bench()


SIGNALS_PER_STEP = int(MAX_STEP_S / CHECK_INTERVAL_S) + 1


def test_long_step_is_aborted(bench: Bench) -> None:
    bench.run(evaluating(lambda: [bench.signal() for _ in range(SIGNALS_PER_STEP + 1)]))
    ((_, error),) = bench.ended
    assert isinstance(error, ReqlResourceLimitError)


def test_step_of_few_long_calls_is_aborted(bench: Bench) -> None:
    calls: list[int] = []

    def work() -> None:
        for number in range(10):
            calls.append(number)
            bench.signal(MAX_STEP_S / 2)

    bench.run(evaluating(work))
    ((_, error),) = bench.ended
    assert isinstance(error, ReqlResourceLimitError)
    assert calls == [0, 1, 2]  # the first one may have begun before the step


def test_abort_is_not_caught_as_a_row_error(bench: Bench) -> None:
    rows: list[int] = []

    def work() -> None:
        for row in range(3 * SIGNALS_PER_STEP):
            try:
                bench.signal()
            except ReqlError:  # and retries on another path
                continue
            rows.append(row)

    bench.run(evaluating(work))
    ((_, error),) = bench.ended
    assert isinstance(error, ReqlResourceLimitError)
    assert rows == list(range(SIGNALS_PER_STEP - 1))


def test_yielding_query_is_not_aborted(bench: Bench) -> None:
    def work() -> None:
        for _ in range(3 * SIGNALS_PER_STEP):
            bench.signal()
            bench.now_s += 1
            bench.pool.maybe_yield()

    bench.run(evaluating(work))
    bench.clock.pump([0] * 4 * SIGNALS_PER_STEP)
    assert bench.ended == [("a query", None)]


def test_internal_task_is_not_aborted(bench: Bench) -> None:
    bench.run(evaluating(lambda: [bench.signal() for _ in range(SIGNALS_PER_STEP + 1)]), name=None)
    assert bench.ended == [(None, None)]


def test_code_outside_evaluation_is_not_aborted(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        "rewinddb.proxy.query_guard._PURE_MODULES", frozenset()
    )  # this test's frames now count as code outside the evaluator
    bench.run(evaluating(lambda: [bench.signal() for _ in range(SIGNALS_PER_STEP + 1)]))
    assert bench.ended == [("a query", None)]


def test_largest_memory_user_is_aborted(bench: Bench, caplog: pytest.LogCaptureFixture) -> None:
    def take(share: int) -> Any:
        def work() -> None:
            for _ in range(4):
                bench.memory.used += share * MIN_VICTIM_BYTES
                bench.signal()
                bench.now_s += 1
                bench.pool.maybe_yield()

        return evaluating(work)

    bench.run(take(2), "small")
    bench.run(take(30), "large")
    bench.run(take(1), "smaller")
    bench.clock.pump([0] * 20)
    assert {name: type(error) for name, error in bench.ended} == {
        "small": type(None),
        "smaller": type(None),
        "large": ReqlResourceLimitError,
    }
    (record,) = caplog.records
    assert "large" in record.getMessage()


def test_finished_queries_are_not_referenced(bench: Bench) -> None:
    item = bench.run(evaluating(bench.signal))
    is_there = weakref.ref(item)
    del item
    assert is_there() is None


def test_write_waiting_for_its_commit_is_not_aborted(bench: Bench, caplog: pytest.LogCaptureFixture) -> None:
    commits: list[Any] = []

    def insert() -> None:
        bench.memory.used += 60 * MIN_VICTIM_BYTES
        bench.signal()
        bench.pool.wait_for(commits.append)  # the write has been proposed

    bench.run(evaluating(insert), "insert")
    bench.memory.used += 60 * MIN_VICTIM_BYTES
    bench.signal()
    commits[0](None)
    bench.clock.pump([0] * 5)
    assert bench.ended == [("insert", None)]
    assert not caplog.records


def test_abort_is_a_failure_that_the_server_causes(bench: Bench) -> None:
    def take() -> None:
        bench.memory.used += 120 * MIN_VICTIM_BYTES
        bench.signal()

    bench.run(evaluating(take), "memory")
    bench.memory.used = 0
    bench.run(evaluating(lambda: [bench.signal() for _ in range(SIGNALS_PER_STEP + 1)]), "time")
    assert [(name, error.cause) for name, error in bench.ended] == [("memory", Cause.SERVER), ("time", Cause.SERVER)]


def allocating(bench: Bench) -> Any:
    """A query that never stops growing, and first reuses the free part of the heap."""

    def work() -> None:
        held = 0
        while True:
            held += MIN_VICTIM_BYTES
            bench.memory.used = max(bench.memory.used, held)
            bench.signal(0)

    return evaluating(work)


def test_other_processes_of_the_container_lower_the_limit(bench: Bench) -> None:
    bench.memory.container_bytes, bench.memory.others = 50 * MIN_VICTIM_BYTES, 30 * MIN_VICTIM_BYTES
    bench.run(allocating(bench))
    ((_, error),) = bench.ended
    assert isinstance(error, ReqlResourceLimitError) and "container" in error.message
    assert bench.memory.used == 21 * MIN_VICTIM_BYTES


def test_query_that_every_signal_finds_in_the_storage_is_aborted_when_it_yields(bench: Bench) -> None:
    def scan(item: Item) -> None:
        for _ in range(5):
            bench.memory.used += 60 * MIN_VICTIM_BYTES
            bench.guard.check(0, None)
            bench.now_s += 1
            bench.pool.maybe_yield()

    bench.run(scan)
    bench.clock.pump([0] * 10)
    ((_, error),) = bench.ended
    assert isinstance(error, ReqlResourceLimitError) and bench.memory.used == 120 * MIN_VICTIM_BYTES


def test_retries_of_an_aborted_query_do_not_raise_the_peak(bench: Bench) -> None:
    peaks = []
    for _ in range(5):
        bench.run(allocating(bench))
        peaks.append(bench.memory.used)
    assert peaks == [101 * MIN_VICTIM_BYTES] * 5


def test_unattributed_memory_aborts_nothing(bench: Bench) -> None:
    bench.memory.used = 1000 * MIN_VICTIM_BYTES
    bench.signal()
    bench.run(evaluating(bench.signal))
    assert bench.ended == [("a query", None)]


def test_nothing_is_raised_outside_queries(bench: Bench) -> None:
    frame: FrameType | None = sys._getframe()
    for _ in range(SIGNALS_PER_STEP * 2):
        bench.guard.check(0, frame)
    assert bench.ended == []


class Queue:
    def __init__(self, memory: Memory, share: float) -> None:
        self.memory, self.size = memory, int(share * memory.max_bytes)
        memory.used += self.size

    def queued_bytes(self) -> int:
        return self.size

    def overflow(self) -> None:
        self.memory.used -= self.size
        self.size = 0


@pytest.mark.parametrize(
    ("shares", "query_share", "overflowed", "is_aborted"),
    [
        ((0.2, 0.5, 0.29), 0.02, [False, True, False], False),
        ((0.01, 0.02, 0.01), 0.02, [False] * 3, True),  # something else has filled the memory
        ((0.2, 0.4, 0.1), 0.3, [False, True, False], False),
        ((0.1, 0.1, 0.1), 0.5, [False] * 3, True),
    ],
)
def test_largest_queue_overflows_before_a_smaller_query_is_aborted(
    bench: Bench, shares: tuple[float, ...], query_share: float, overflowed: list[bool], is_aborted: bool
) -> None:
    memory = bench.memory
    queues = [Queue(memory, share) for share in shares]
    memory.used = int(memory.max_bytes * (1.01 - query_share))
    bench.guard = QueryGuard(
        bench.pool, memory, lambda item: item.name, lambda: 0.0, queues=lambda: queues, states=NO_STATES
    )

    def work() -> None:
        memory.used += int(memory.max_bytes * query_share)
        bench.signal()
        bench.pool.sleep(1)
        bench.signal()

    bench.run(evaluating(work))
    bench.clock.pump([0, 0, 1, 0])
    assert [not queue.size for queue in queues] == overflowed
    assert [error is not None for _, error in bench.ended] == [is_aborted]


@pytest.mark.parametrize(("query_bytes", "is_aborted"), [(6_000_000, False), (60_000_000, True)])
def test_short_query_is_not_aborted_for_the_cursors_before_it(bench: Bench, query_bytes: int, is_aborted: bool) -> None:
    """Only a query that is large itself does not wait until the queues have been examined."""
    memory = bench.memory
    memory.max_bytes = 300_000_000
    queues = [Queue(memory, 0.02) for _ in range(50)]
    bench.guard = QueryGuard(
        bench.pool, memory, lambda item: item.name, lambda: 0.0, queues=lambda: queues, states=NO_STATES
    )
    queues += [Queue(memory, 0.02) for _ in range(4)]  # since the last signal

    def work() -> None:
        memory.used += query_bytes
        bench.signal()

    bench.run(evaluating(work))
    bench.clock.pump([0, 0])
    assert [error is not None for _, error in bench.ended] == [is_aborted]
    assert is_aborted or memory.used < memory.max_bytes


def test_relief_repeats_while_the_process_stays_above_its_limit(bench: Bench) -> None:
    memory, queues = bench.memory, []
    bench.guard = QueryGuard(
        bench.pool, memory, lambda item: item.name, lambda: 0.0, queues=lambda: queues, states=NO_STATES
    )
    memory.used = int(memory.max_bytes * 1.1)
    bench.signal()
    bench.clock.advance(0)
    queues.append(Queue(memory, 0.3))
    memory.used -= queues[0].size  # the process has not grown, and gets no signal
    bench.clock.advance(RELIEF_INTERVAL_S)
    assert queues[0].size == 0 and not bench.clock.getDelayedCalls()


def test_memory_that_another_process_still_holds_is_not_spare(bench: Bench) -> None:
    limit = bench.memory.max_bytes
    assert bench.guard.spare_bytes() == bench.guard.unsent_share(0) == limit * 7 // 8
    bench.memory.contested = limit
    assert bench.guard.spare_bytes() < 0 and bench.guard.unsent_share(0) == limit // 16

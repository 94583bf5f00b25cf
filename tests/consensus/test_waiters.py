"""Waiters are resolved when their entry is applied, or as soon as it is known to be lost."""

from collections.abc import Callable

import pytest

from rewinddb.consensus.messages import Entry
from rewinddb.consensus.reads import ReadState
from rewinddb.consensus.waiters import EntryWaiters, ReadWaiters, as_indeterminate
from rewinddb.model.errors import LeadershipLost, NotLeader


def test_later_term_fails_waiters_of_earlier_terms() -> None:
    waiters, results = EntryWaiters(), dict[str, type]()

    def wait(name: str, index: int, raft_term: int) -> None:
        waiters.add(index, raft_term, lambda error: results.update({name: type(error)}))

    wait("applied", 1, 1)
    wait("replaced", 2, 1)
    wait("beyond the new end", 9, 1)
    wait("of the new leader", 3, 2)
    waiters.applied([Entry(1, 1), Entry(2, 2)])
    assert results == {"applied": type(None), "replaced": LeadershipLost, "beyond the new end": LeadershipLost}
    waiters.applied([Entry(3, 2)])
    assert results["of the new leader"] is type(None) and not waiters.is_waiting


def test_abandoned_or_snapshotted_waiters_fail() -> None:
    waiters, results = EntryWaiters(), list[tuple[int, str]]()
    for index in (5, 6, 7):
        waiters.add(index, index, lambda error, index=index: results.append((index, str(error))))
    waiters.fail_up_to_index(5)
    waiters.fail_up_to_term(6, LeadershipLost("nobody leads"))
    assert [index for index, _ in results] == [5, 6]
    assert "snapshot" in results[0][1] and "nobody leads" in results[1][1]
    waiters.fail(LeadershipLost("over"))
    assert [index for index, _ in results] == [5, 6, 7] and not waiters.is_waiting


def test_waiters_of_one_index_fail_by_term() -> None:
    waiters, results = EntryWaiters(), dict[int, type]()
    for raft_term in (1, 2):
        waiters.add(5, raft_term, lambda error, raft_term=raft_term: results.update({raft_term: type(error)}))
    waiters.fail_up_to_term(1, LeadershipLost("nobody leads"))
    assert results == {1: LeadershipLost} and waiters.is_waiting
    waiters.applied([Entry(5, 2)])
    assert results == {1: LeadershipLost, 2: type(None)} and not waiters.is_waiting


def test_delay_hook_defers_callbacks() -> None:
    later, results = list[Callable[[], None]](), list[tuple[int, type]]()
    waiters = EntryWaiters(lambda index: later if index == 2 else None)
    for index in (1, 2, 3):
        waiters.add(index, 1, lambda error, index=index: results.append((index, type(error))))
    waiters.applied([Entry(1, 1), Entry(2, 1), Entry(3, 1)])
    assert results == [(1, type(None)), (3, type(None))]
    for call in later:
        call()
    assert results[2:] == [(2, type(None))]


def test_failing_callback_does_not_block_others() -> None:
    waiters, reads, results = EntryWaiters(), ReadWaiters(lambda context: None, 10), list[str]()

    def broken(error: Exception | None) -> None:
        raise ValueError("a mistake of the caller")

    for done in (broken, lambda error: results.append("entry")):
        waiters.add(5, 1, done)
    for done in (broken, lambda error: results.append("read")):
        reads.add(done)
    waiters.fail(LeadershipLost("over"))
    reads.fail(NotLeader("over"))
    assert results == ["entry", "read"]


def test_read_waits_for_its_index() -> None:
    requested, results = list[bytes](), list[tuple[str, type]]()
    reads = ReadWaiters(requested.append, 10)

    def wait(name: str) -> None:
        reads.add(lambda error: results.append((name, type(error))))

    wait("a")
    reads.flush()
    wait("b")
    reads.flush()
    reads.confirmed([ReadState(7, requested[0]), ReadState(9, requested[1]), ReadState(1, b"unknown")], 6)
    reads.applied(6)
    assert results == []
    reads.applied(8)
    assert results == [("a", type(None))]
    wait("c")
    reads.flush()
    reads.confirmed([ReadState(8, requested[2])], 8)
    assert results[1:] == [("c", type(None))]
    wait("d")
    reads.fail(NotLeader("over"))
    assert sorted(results[2:]) == [("b", NotLeader), ("d", NotLeader)]


def test_each_waiter_is_called_once() -> None:
    waiters, results = EntryWaiters(), list[tuple[int, int, bool]]()
    for index, raft_term in ((6, 1), (5, 1), (5, 2), (7, 3), (6, 3)):
        waiters.add(index, raft_term, lambda error, place=(index, raft_term): results.append((*place, error is None)))
    for _ in range(2):
        waiters.fail_up_to_term(1, LeadershipLost("nobody leads"))
    assert results == [(5, 1, False), (6, 1, False)]
    waiters.applied([Entry(4, 2), Entry(5, 2), Entry(6, 2)])
    assert results[2:] == [(5, 2, True), (6, 3, False)]
    waiters.fail(LeadershipLost("over"))
    assert results[4:] == [(7, 3, False)]


def test_callback_error_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    waiters = EntryWaiters()
    for index in (1, 2):
        waiters.add(index, 1, lambda error: 1 / 0)  # type: ignore[arg-type]
    waiters.applied([Entry(1, 1)])
    waiters.fail(LeadershipLost("over"))
    assert [record.exc_info[0] for record in caplog.records if record.exc_info] == [ZeroDivisionError] * 2


def test_indeterminate_error_keeps_message_and_hint() -> None:
    outcome = as_indeterminate(NotLeader("It has ended.", "Start it again."))
    assert (type(outcome), outcome.message, outcome.hint) == (LeadershipLost, "It has ended.", "Start it again.")


class Reads:
    """Reads with an election timeout of 10 ticks. Records the tick of each request and result."""

    def __init__(self) -> None:
        self.waiters = ReadWaiters(self._request, 10)
        self.now, self.has_leader = 0, True
        self.requested: list[tuple[int, bytes]] = []
        self.results: list[tuple[int, type]] = []

    def _request(self, context: bytes) -> None:
        self.requested.append((self.now, context))
        if not self.has_leader:
            raise NotLeader("nobody leads")

    def read(self) -> None:
        self.waiters.add(lambda error: self.results.append((self.now, type(error))))
        self.waiters.flush()

    def tick(self, count: int) -> None:
        for _ in range(count):
            self.now += 1
            self.waiters.tick()


@pytest.mark.parametrize("keeps_leader", [True, False])
def test_unanswered_read_is_retried_then_fails(keeps_leader: bool) -> None:
    reads = Reads()
    reads.tick(3)
    reads.read()
    reads.has_leader = keeps_leader
    reads.tick(100)
    assert [tick for tick, _ in reads.requested] == [3, 13, 23, 33, 43]
    assert reads.results == [(53, NotLeader)]


def test_read_without_leader_fails_immediately() -> None:
    reads = Reads()
    reads.has_leader = False
    reads.read()
    reads.tick(100)
    assert (len(reads.requested), reads.results) == (1, [(0, NotLeader)])


def test_retried_read_is_resolved_once() -> None:
    reads = Reads()
    reads.read()
    reads.tick(10)
    answers = [ReadState(4, context) for _, context in reads.requested]
    reads.waiters.confirmed(answers * 2, 3)
    assert reads.results == []
    for applied_index in (4, 5):
        reads.waiters.applied(applied_index)
    reads.tick(100)
    reads.waiters.fail(NotLeader("over"))
    assert (len(reads.requested), reads.results) == (2, [(10, type(None))])


def test_failed_reads_are_removed() -> None:
    reads = Reads()
    for _ in range(2):
        reads.read()
    reads.waiters.confirmed([ReadState(4, reads.requested[0][1])], 3)
    reads.waiters.add(lambda error: reads.results.append((0, type(error))))
    for _ in range(2):
        reads.waiters.fail(NotLeader("over"))
    assert reads.results == [(0, NotLeader)] * 3

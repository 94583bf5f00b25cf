"""Who waits for an entry is told once it is applied, or as soon as it is known that it never will be."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from rewinddb.consensus.messages import Entry
from rewinddb.consensus.reads import ReadState
from rewinddb.consensus.waiters import EntryWaiters, ReadWaiters, as_indeterminate
from rewinddb.model.errors import LeadershipLost, NotLeader


def test_an_entry_of_a_later_term_ends_the_wait_for_all_of_earlier_ones() -> None:
    waiters, told = EntryWaiters(), dict[str, type]()

    def wait(name: str, index: int, raft_term: int) -> None:
        waiters.add(index, raft_term, lambda error: told.update({name: type(error)}))

    wait("applied", 1, 1)
    wait("replaced", 2, 1)
    wait("beyond the new end", 9, 1)
    wait("of the new leader", 3, 2)
    waiters.applied([Entry(1, 1), Entry(2, 2)])
    assert told == {"applied": type(None), "replaced": LeadershipLost, "beyond the new end": LeadershipLost}
    waiters.applied([Entry(3, 2)])
    assert told["of the new leader"] is type(None) and not waiters.is_waiting


def test_a_wait_that_is_given_up_or_covered_by_a_snapshot_is_told_so() -> None:
    waiters, told = EntryWaiters(), list[tuple[int, str]]()
    for index in (5, 6, 7):
        waiters.add(index, index, lambda error, index=index: told.append((index, str(error))))
    waiters.fail_up_to_index(5)
    waiters.fail_up_to_term(6, LeadershipLost("nobody leads"))
    assert [index for index, _ in told] == [5, 6]
    assert "snapshot" in told[0][1] and "nobody leads" in told[1][1]
    waiters.fail(LeadershipLost("over"))
    assert [index for index, _ in told] == [5, 6, 7] and not waiters.is_waiting


def test_one_of_two_terms_that_wait_for_an_index_may_be_given_up() -> None:
    waiters, told = EntryWaiters(), dict[int, type]()
    for raft_term in (1, 2):
        waiters.add(5, raft_term, lambda error, raft_term=raft_term: told.update({raft_term: type(error)}))
    waiters.fail_up_to_term(1, LeadershipLost("nobody leads"))
    assert told == {1: LeadershipLost} and waiters.is_waiting
    waiters.applied([Entry(5, 2)])
    assert told == {1: LeadershipLost, 2: type(None)} and not waiters.is_waiting


def test_who_is_to_be_told_a_little_later_is_told_by_whoever_asked_for_that() -> None:
    later, told = list[Callable[[], None]](), list[tuple[int, type]]()
    waiters = EntryWaiters(lambda index: later if index == 2 else None)
    for index in (1, 2, 3):
        waiters.add(index, 1, lambda error, index=index: told.append((index, type(error))))
    waiters.applied([Entry(1, 1), Entry(2, 1), Entry(3, 1)])
    assert told == [(1, type(None)), (3, type(None))]
    for call in later:
        call()
    assert told[2:] == [(2, type(None))]


def test_a_mistake_of_one_who_waits_keeps_nobody_else_waiting() -> None:
    waiters, reads, told = EntryWaiters(), ReadWaiters(lambda context: None, 10), list[str]()

    def broken(error: Exception | None) -> None:
        raise ValueError("a mistake of the caller")

    for done in (broken, lambda error: told.append("entry")):
        waiters.add(5, 1, done)
    for done in (broken, lambda error: told.append("read")):
        reads.add(done)
    waiters.fail(LeadershipLost("over"))
    reads.fail(NotLeader("over"))
    assert told == ["entry", "read"]


def test_a_read_waits_until_what_was_committed_before_it_is_applied() -> None:
    asked, told = list[bytes](), list[tuple[str, type]]()
    reads = ReadWaiters(asked.append, 10)

    def wait(name: str) -> None:
        reads.add(lambda error: told.append((name, type(error))))

    wait("a")
    reads.flush()
    wait("b")
    reads.flush()
    reads.confirmed([ReadState(7, asked[0]), ReadState(9, asked[1]), ReadState(1, b"unknown")], 6)
    reads.applied(6)
    assert told == []
    reads.applied(8)
    assert told == [("a", type(None))]
    wait("c")
    reads.flush()
    reads.confirmed([ReadState(8, asked[2])], 8)
    assert told[1:] == [("c", type(None))]
    wait("d")
    reads.fail(NotLeader("over"))
    assert sorted(told[2:]) == [("b", NotLeader), ("d", NotLeader)]


def test_each_is_told_once_whatever_happens_afterwards() -> None:
    waiters, told = EntryWaiters(), list[tuple[int, int, bool]]()
    for index, raft_term in ((6, 1), (5, 1), (5, 2), (7, 3), (6, 3)):
        waiters.add(index, raft_term, lambda error, place=(index, raft_term): told.append((*place, error is None)))
    for _ in range(2):
        waiters.fail_up_to_term(1, LeadershipLost("nobody leads"))
    assert told == [(5, 1, False), (6, 1, False)]
    waiters.applied([Entry(4, 2), Entry(5, 2), Entry(6, 2)])
    assert told[2:] == [(5, 2, True), (6, 3, False)]
    waiters.fail(LeadershipLost("over"))
    assert told[4:] == [(7, 3, False)]


def test_a_mistake_of_one_who_waits_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    waiters = EntryWaiters()
    for index in (1, 2):
        waiters.add(index, 1, lambda error: 1 / 0)  # type: ignore[arg-type]
    waiters.applied([Entry(1, 1)])
    waiters.fail(LeadershipLost("over"))
    assert [record.exc_info[0] for record in caplog.records if record.exc_info] == [ZeroDivisionError] * 2


def test_an_unknown_fate_keeps_the_words_of_its_reason() -> None:
    fate = as_indeterminate(NotLeader("It has ended.", "Start it again."))
    assert (type(fate), fate.message, fate.hint) == (LeadershipLost, "It has ended.", "Start it again.")


class Reads:
    """Reads with an election timeout of 10 ticks; `asked` and `told` have the tick of each."""

    def __init__(self) -> None:
        self.waiters = ReadWaiters(self._ask, 10)
        self.now, self.has_leader = 0, True
        self.asked: list[tuple[int, bytes]] = []
        self.told: list[tuple[int, type]] = []

    def _ask(self, context: bytes) -> None:
        self.asked.append((self.now, context))
        if not self.has_leader:
            raise NotLeader("nobody leads")

    def read(self) -> None:
        self.waiters.add(lambda error: self.told.append((self.now, type(error))))
        self.waiters.flush()

    def tick(self, count: int) -> None:
        for _ in range(count):
            self.now += 1
            self.waiters.tick()


@pytest.mark.parametrize("keeps_leader", [True, False])
def test_a_read_without_an_answer_is_asked_for_in_each_timeout_and_given_up_after_five(keeps_leader: bool) -> None:
    reads = Reads()
    reads.tick(3)
    reads.read()
    reads.has_leader = keeps_leader
    reads.tick(100)
    assert [tick for tick, _ in reads.asked] == [3, 13, 23, 33, 43]
    assert reads.told == [(53, NotLeader)]


def test_a_read_for_which_no_leader_is_known_is_told_so_at_once_and_forgotten() -> None:
    reads = Reads()
    reads.has_leader = False
    reads.read()
    reads.tick(100)
    assert (len(reads.asked), reads.told) == (1, [(0, NotLeader)])


def test_a_read_that_was_asked_for_twice_is_told_once_whichever_answers_come() -> None:
    reads = Reads()
    reads.read()
    reads.tick(10)
    answers = [ReadState(4, context) for _, context in reads.asked]
    reads.waiters.confirmed(answers * 2, 3)
    assert reads.told == []
    for applied_index in (4, 5):
        reads.waiters.applied(applied_index)
    reads.tick(100)
    reads.waiters.fail(NotLeader("over"))
    assert (len(reads.asked), reads.told) == (2, [(10, type(None))])


def test_reads_that_have_failed_are_forgotten() -> None:
    reads = Reads()
    for _ in range(2):
        reads.read()
    reads.waiters.confirmed([ReadState(4, reads.asked[0][1])], 3)
    reads.waiters.add(lambda error: reads.told.append((0, type(error))))
    for _ in range(2):
        reads.waiters.fail(NotLeader("over"))
    assert reads.told == [(0, NotLeader)] * 3

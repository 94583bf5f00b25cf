"""A linearizability checker for one object: Wing and Gong's search with Lowe's memoization.

The object is a register (read, write, compare-and-set), a counter, or a set of small numbers stored as bits. A history
is linearizable if some order of its operations respects real time and explains every result. The search backtracks, and
never visits the same set of operations with the same value twice. An operation with an unknown outcome may take effect
at any later time, or never.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from enum import Enum
from math import inf
from typing import Final

Value = int | None


class Act(Enum):
    """An operation on a register, counter or set. An empty counter or set is 0."""

    READ = "read"
    WRITE = "write"
    CAS = "cas"
    ADD = "add"
    """`value` is added; the result is the sum."""
    INSERT = "insert"
    """The bits of `value` are set; the result is all that are set then."""
    DELETE = "delete"
    """The bits of `value` are cleared; the result is all that are set then."""


_OF_REGISTERS: Final = (Act.READ, Act.WRITE, Act.CAS)


@dataclass(slots=True, eq=False)
class Operation:
    """One operation on one object, as its client saw it.

    `expected` is a compare-and-set's condition, `value` what is written. `result` is what was read, whether
    a compare-and-set wrote, or what a counter or set holds then. While `returned` is infinite the outcome is unknown.
    """

    act: Act
    called: float
    value: Value = None
    expected: Value = None
    returned: float = inf
    result: Value | bool = None
    client: str = ""

    @property
    def is_known(self) -> bool:
        """Whether the client got a response."""
        return self.returned != inf

    def apply(self, state: Value) -> tuple[bool, Value]:
        """Whether this operation is possible in `state`, and the resulting state."""
        if self.act is Act.READ:
            return not self.is_known or self.result == state, state
        if self.act is Act.WRITE:
            return True, self.value
        if self.act is Act.CAS:
            matched = state == self.expected
            return not self.is_known or self.result == matched, self.value if matched else state
        held, value = state or 0, self.value or 0
        if self.act is Act.ADD:
            held += value
        else:
            held = held | value if self.act is Act.INSERT else held & ~value
        return not self.is_known or self.result == held, held

    def __str__(self) -> str:
        what = self.act.value
        if self.act is not Act.READ:
            what += f" {self.expected} to {self.value}" if self.act is Act.CAS else f" {self.value}"
        ended = f"{self.returned:.3f}" if self.is_known else "?"
        outcome = f" = {self.result}" if self.is_known and self.act is not Act.WRITE else ""
        return f"[{self.called:.3f} .. {ended}] {self.client} {what}{outcome}"


class _Event:
    """A call or a return in a doubly linked list, in the order of time."""

    __slots__ = ("after", "before", "match", "number")

    def __init__(self, number: int) -> None:
        self.number = number
        self.match: _Event | None = None  # for a call: its return
        self.before: _Event
        self.after: _Event | None = None


def _linked(operations: Sequence[Operation]) -> _Event:
    """The head of the list of all calls and returns."""
    moments: list[tuple[float, int, _Event]] = []
    for number, operation in enumerate(operations):
        call, back = _Event(number), _Event(number)
        call.match = back
        # A call at the same time as another's return overlaps it.
        moments += [(operation.called, 0, call), (operation.returned, 1, back)]
    moments.sort(key=lambda moment: (moment[0], moment[1], moment[2].number))
    head = last = _Event(-1)
    for _, _, event in moments:
        last.after, event.before = event, last
        last = event
    return head


def _lift(call: _Event) -> None:
    """Unlinks a call and its return."""
    assert call.match is not None
    for event in (call, call.match):
        event.before.after = event.after
        if event.after is not None:
            event.after.before = event.before


def _put_back(call: _Event) -> None:
    """Reverses `_lift`."""
    assert call.match is not None
    for event in (call.match, call):
        event.before.after = event
        if event.after is not None:
            event.after.before = event


NOTHING: Final[Value] = None
"""The initial value of a register."""

HIDDEN: Final[Value] = -1
"""A value that no client observed."""

MAX_STEPS: Final = 400_000
"""A longer search is abandoned and counts as a failure."""


@dataclass(slots=True)
class Verdict:
    """Whether a history is linearizable. If not, has the longest valid prefix and the operation that cannot follow."""

    is_linearizable: bool
    longest: list[Operation] = field(default_factory=list)
    stuck: list[Operation] = field(default_factory=list)

    def __str__(self) -> str:
        if self.is_linearizable:
            return "linearizable"
        fits = "\n".join(f"  {operation}" for operation in self.longest[-8:])
        rest = "\n".join(f"  {operation}" for operation in self.stuck[:8])
        return f"not linearizable; this order fits (its end):\n{fits}\nand none of these can follow:\n{rest}"


def check(history: Iterable[Operation], start: Value = NOTHING) -> Verdict:
    """Searches for a linearization of the operations on an object whose initial value is `start`.

    Register operations with an unknown outcome and a value that nobody observed or expected are interchangeable: only a
    failed compare-and-set can reveal that one took effect. They are hidden from the search and used only where one is
    needed.
    """
    operations = [each for each in history if each.is_known or each.act is not Act.READ]
    shown = {each.result for each in operations if each.is_known and each.act is Act.READ}
    shown |= {each.expected for each in operations if each.act is Act.CAS}
    if any(each.act not in _OF_REGISTERS for each in operations):
        shown |= {each.value for each in operations}
    visible = [each for each in operations if each.is_known or each.value in shown]
    hidden = [each for each in operations if not each.is_known and each.value not in shown]
    return _Search(visible, hidden, start).run()


class _Search:
    def __init__(self, operations: Sequence[Operation], hidden: Sequence[Operation], start: Value) -> None:
        self._operations = operations
        # Least useful first: those that need a specific value, then the latest.
        self._hidden = sorted(hidden, key=lambda each: (each.act is Act.WRITE, -each.called))
        self._state = start
        self._taken = 0
        """The linearized operations as a bit set, with the hidden ones in the high bits."""

    def _following(self, number: int) -> tuple[bool, Value, int]:
        """If the operation can come next, returns the new value and the operations consumed."""
        operation, state = self._operations[number], self._state
        fits, following = operation.apply(state)
        taken = self._taken | 1 << number
        if fits or operation.act is not Act.CAS or operation.result or state == HIDDEN:
            return fits, following, taken
        for position, each in enumerate(self._hidden):
            bit = 1 << len(self._operations) + position
            is_possible = each.called <= operation.returned and (each.act is Act.WRITE or each.expected == state)
            if is_possible and not taken & bit:
                return True, HIDDEN, taken | bit
        return False, state, taken

    def _first(self, head: _Event) -> tuple[_Event | None, bool]:
        """The call to try first among those before the first return, and whether it needs no backtracking."""
        event = head.after
        while event is not None and event.match is not None:
            operation = self._operations[event.number]
            if operation.is_known and (operation.act is Act.READ or operation.result is False):
                fits, following, taken = self._following(event.number)
                if fits and following == self._state and taken == self._taken | 1 << event.number:
                    return event, True
            event = event.after
        return head.after, False

    def run(self) -> Verdict:
        """Linearizes operations while they fit, and backtracks otherwise.

        Reads and failed compare-and-sets that fit are taken first and never reconsidered, since they change no state.
        Otherwise many overlapping reads would be tried in every order.
        """
        operations, head = self._operations, _linked(self._operations)
        order: list[tuple[_Event, Value, int, bool]] = []
        seen: set[tuple[int, Value]] = set()
        longest: list[int] = []
        event, is_free = self._first(head)
        for _ in range(MAX_STEPS):
            if event is None:
                return Verdict(is_linearizable=True, longest=[operations[each.number] for each, *_ in order])
            if event.match is not None:
                fits, following, taken = self._following(event.number)
                if fits and (taken, following) not in seen:
                    seen.add((taken, following))
                    order.append((event, self._state, self._taken, is_free))
                    self._state, self._taken = following, taken
                    _lift(event)
                    event, is_free = self._first(head)
                    continue
                if not is_free:
                    event = event.after
                    continue
            # A return whose call could not be placed: the last choice was wrong.
            if len(order) > len(longest):
                longest = [each.number for each, *_ in order]
            is_free = True
            while order and is_free:
                last, self._state, self._taken, is_free = order.pop()
                _put_back(last)
                event = last.after
            if is_free:
                break
        rest = [operation for number, operation in enumerate(operations) if number not in set(longest)]
        stuck = sorted((each for each in rest if each.is_known), key=lambda each: each.returned)
        return Verdict(is_linearizable=False, longest=[operations[number] for number in longest], stuck=stuck)

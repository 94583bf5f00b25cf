"""Patches the driver's term classes while a script runs, to see its writes and to refuse misused terms.

The driver has no extension point for this. Patching the classes also covers the modules that a script imports, and the
connections that it opens itself. The driver calls some of these methods too, and no argument shows who is calling, so
those hooks compare the code of the calling frame with the driver's.
"""

import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import count
from typing import Any, Final
from weakref import ref

from rethinkdb import r
from rethinkdb.ast import DB, Datum, RqlQuery, Table

from rewinddb.cli.querying.scripts.failures import Failures, raise_failures, unused_failures
from rewinddb.cli.querying.scripts.refusals import current_line, refuse
from rewinddb.cli.querying.scripts.terms import WRITES, contains, is_always_true, walk

_RUN: Final = RqlQuery.run
_STR: Final = RqlQuery.__str__
_NUMBERS: Final = count()


class Writes:
    """The writes of one script: those that it has not sent, the number of queries that wrote, and their failures."""

    def __init__(self) -> None:
        self.sent = 0
        self.failures = Failures()
        self._unsent: dict[int, tuple[int, str, ref[RqlQuery]]] = {}
        self._discarded: list[int] = []

    def record(self, write: RqlQuery) -> None:
        write._number = number = next(_NUMBERS)  # copies of the term share it
        self._unsent[number] = current_line(), write.statement, ref(write, lambda _: self._discarded.append(number))

    def before_sending(self, query: RqlQuery) -> None:
        """A write may rely on the earlier ones, as a deletion does on a copy, so it does not follow a lost one."""
        self.failures.check_before_write()
        for term in walk(query):
            self._unsent.pop(getattr(term, "_number", -1), None)
        discarded, self._discarded = self._discarded, []
        self._refuse_unsent(discarded)
        self.sent += 1

    def check_at_end(self) -> None:
        self.failures.check_at_end()
        self._refuse_unsent(list(self._unsent))

    def _refuse_unsent(self, numbers: list[int]) -> None:
        if places := sorted({write[:2] for write in map(self._unsent.get, numbers) if write}):
            listed = ", ".join(f"`{name}` in line {line}" for line, name in places)
            hint = "Only a statement that is written as a query runs by itself. Add .run(), or do not build the write."
            raise refuse(f"A write was built and never sent: {listed}.", hint, line=0)


@contextmanager
def driver_hooks(writes: Writes) -> Iterator[None]:
    def init(write: RqlQuery, *args: Any, **options: Any) -> None:
        RqlQuery.__init__(write, *args, **options)
        writes.record(write)

    def run(query: RqlQuery, c: Any = None, **options: Any) -> Any:
        if not contains(query, WRITES):
            return _RUN(query, c, **options)
        writes.before_sending(query)
        is_noreply = options.pop("noreply", False)  # only the reply shows a failure
        result = writes.failures.watch(_RUN(query, c, **options))
        if is_noreply:
            raise_failures(unused_failures(result))
        return None if is_noreply else result

    methods = [(RqlQuery, "__bool__", _to_bool), (RqlQuery, "__str__", _to_str), (RqlQuery, "run", run)]
    with ExitStack() as stack:
        for kind, name, method in (*methods, *((kind, "__init__", init) for kind in WRITES)):
            if name in vars(kind):
                stack.callback(setattr, kind, name, vars(kind)[name])
            else:
                stack.callback(delattr, kind, name)
            setattr(kind, name, method)
        yield


def _to_bool(term: RqlQuery) -> bool:
    # `rows[start:]` makes the driver evaluate `start or 0`, which is no mistake of the script.
    if sys._getframe(1).f_code is RqlQuery.__getitem__.__code__ or is_always_true(term):
        return True
    raise refuse(
        "A ReQL term has no truth value, so `if`, `and`, `or`, `not`, `in` and `a < b < c` cannot be applied to it.",
        "In a query, use r.branch, &, |, ~ and r.expr([...]).contains(...). To test a result, call .run() first. "
        "To test whether a variable is set, use `is None`.",
    )


def _to_str(term: RqlQuery) -> str:
    # The driver's `repr` is built on `str`.
    is_repr = sys._getframe(1).f_code is RqlQuery.__repr__.__code__
    if is_repr or isinstance(term, DB | Table | Datum | type(r.minval)) or contains(term, WRITES):
        return str(_STR(term))
    raise refuse(
        "Python would convert this term to its source text, not to its result.",
        'Call .run() first, or use .coerce_to("string") and +. repr() shows the source text.',
    )

"""Runs tests against mutants.

A test kills a mutant only if it fails twice with it and passes without it, which excludes flaky failures.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext
from multiprocessing.connection import Connection, Pipe

from tests.mutants.copies import Copy
from tests.mutants.forking import CONNECTION
from tests.mutants.mistakes import Mutant
from tests.mutants.reach import Reach

MIN_S, SLOWER = 3, 5
"""A test counts as hung after this many seconds and this multiple of its measured duration."""


class Trials:
    """Runs tests in one copy, with one mutation at a time."""

    def __init__(self, copy: Copy, reach: Reach, pytest: Connection) -> None:
        self._copy = copy
        self._reach = reach
        self._pytest = pytest
        self._is_sound: dict[str, bool] = {}
        self._passing([], None)  # no file may be mutated while pytest is still importing

    def noticing(self, mutant: Mutant, tests: Sequence[str]) -> str | None:
        """The first of these tests that kills the mutant."""
        while tests and (passed := self._passing(tests, mutant)) < len(tests):
            test, tests = tests[passed], tests[passed + 1 :]
            if test not in self._is_sound:
                self._is_sound[test] = self._passing([test], None) == 1
            if self._is_sound[test] and self._passing([test], mutant) == 0:
                return test
        return None

    def _passing(self, tests: Sequence[str], mutant: Mutant | None) -> int:
        """How many tests pass before one fails."""
        limits = {test: MIN_S + SLOWER * self._reach.seconds[test] for test in tests}
        with self._copy.changed(mutant) if mutant else nullcontext():
            try:
                self._pytest.send((mutant and (self._copy.root / mutant.path, mutant.first), limits))
                passed: int = self._pytest.recv()
            except (EOFError, OSError) as error:
                raise SystemExit(f"The tests cannot be run:\n{self._copy.output()}") from error
        for left in self._copy.scratch.glob("pytest-of-*"):
            shutil.rmtree(left, ignore_errors=True)  # any leftovers are deleted with the copy
        return passed


@contextmanager
def trials(copy: Copy, reach: Reach, test_files: Sequence[str]) -> Iterator[Trials]:
    """Trials with the tests of these files."""
    own, other = Pipe()
    arguments = ["-p", "tests.mutants.forking", *test_files]
    with own, copy.pytest(arguments, {CONNECTION: str(other.fileno())}, [other.fileno()]):
        other.close()
        yield Trials(copy, reach, own)

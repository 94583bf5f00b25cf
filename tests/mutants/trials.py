"""Whether tests notice a mistake.

One rule: a test notices a mistake only if it fails with it twice, and passes without it. So a test that fails by
chance, or because the machine is busy, notices nothing.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext
from multiprocessing.connection import Connection, Pipe

from tests.mutants.copies import Copy
from tests.mutants.forking import CONNECTION
from tests.mutants.mistakes import Mistake
from tests.mutants.reach import Reach

LEAST_S, SLOWER = 3, 5
"""A test hangs if it takes so many seconds, and so many times as long as it was measured."""


class Trials:
    """Runs tests in one copy, with one mistake at a time."""

    def __init__(self, copy: Copy, reach: Reach, pytest: Connection) -> None:
        self._copy = copy
        self._reach = reach
        self._pytest = pytest
        self._is_sound: dict[str, bool] = {}
        self._passing([], None)  # no file gets a mistake while pytest still imports

    def noticing(self, mistake: Mistake, tests: Sequence[str]) -> str | None:
        """The first of these tests that notices the mistake."""
        while tests and (passed := self._passing(tests, mistake)) < len(tests):
            test, tests = tests[passed], tests[passed + 1 :]
            if test not in self._is_sound:
                self._is_sound[test] = self._passing([test], None) == 1
            if self._is_sound[test] and self._passing([test], mistake) == 0:
                return test
        return None

    def _passing(self, tests: Sequence[str], mistake: Mistake | None) -> int:
        """How many tests pass before one fails."""
        limits = {test: LEAST_S + SLOWER * self._reach.seconds[test] for test in tests}
        with self._copy.changed(mistake) if mistake else nullcontext():
            try:
                self._pytest.send((mistake and (self._copy.root / mistake.path, mistake.first), limits))
                passed: int = self._pytest.recv()
            except (EOFError, OSError) as error:
                raise SystemExit(f"The tests cannot be run:\n{self._copy.output()}") from error
        for left in self._copy.scratch.glob("pytest-of-*"):
            shutil.rmtree(left, ignore_errors=True)  # what stays goes with the copy
        return passed


@contextmanager
def trials(copy: Copy, reach: Reach, test_files: Sequence[str]) -> Iterator[Trials]:
    """Trials with the tests of these files."""
    own, other = Pipe()
    arguments = ["-p", "tests.mutants.forking", *test_files]
    with own, copy.pytest(arguments, {CONNECTION: str(other.fileno())}, [other.fileno()]):
        other.close()
        yield Trials(copy, reach, own)

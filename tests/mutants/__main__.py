"""Mutation testing.

`python -m tests.mutants wal` applies random mutations to copies of the code, one at a time, and runs the tests that
cover the changed lines. It prints each surviving mutant. Many of them are harmless.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import accumulate
from pathlib import Path
from queue import SimpleQueue
from random import Random
from tempfile import TemporaryDirectory

from tests.mutants.copies import Copy
from tests.mutants.mistakes import Mutant, draw, mutants_in, statements
from tests.mutants.reach import Reach, measure
from tests.mutants.trials import Trials, trials

TOP = Path(__file__).parents[2]
KEPT = TOP / ".mutants"
PERMISSIONS = ("proxy/auth.py", "proxy/handshake.py", "reql/context/permissions.py", "reql/terms/grant.py")
GROUPS = {"permissions": (*PERMISSIONS, "server/system_tables")}
CRITICAL = ("wal", "consensus", "storage", "backup", "backup/service", "permissions")
"""Code in which a bug loses data or exposes it to the wrong user."""


def main(arguments: list[str]) -> int:
    options = _options(arguments)
    places = options.places or CRITICAL
    paths = sorted({path for place in places for path in _files(place, "*.py")})
    tests = options.tests or (sorted({_tests_of(path) for path in paths}) if options.places else ["tests"])
    test_files = sorted({file for place in tests for file in _files(place, "test_*.py")})
    with TemporaryDirectory(prefix="mutants-") as folder, ExitStack() as stack:
        copies = [Copy(TOP, Path(folder) / str(number)) for number in range(options.jobs)]
        drawn = {place: list(_mutants(copies[0].root, place, options.count, options.seed)) for place in places}
        reach = measure(copies[0], paths, test_files, KEPT, options.jobs)
        chosen = {each: _chosen(reach, each, options.seconds) for mistakes in drawn.values() for each in mistakes}
        needed = sorted({test.partition("::")[0] for tests in chosen.values() for test in tests})
        pool = stack.enter_context(ThreadPoolExecutor(options.jobs))
        idle: SimpleQueue[Trials] = SimpleQueue()
        for started in pool.map(lambda copy: stack.enter_context(trials(copy, reach, needed or test_files)), copies):
            idle.put(started)

        def noticing(mutant: Mutant) -> str | None:
            own = idle.get()
            try:
                return own.noticing(mutant, chosen[mutant])
            finally:
                idle.put(own)

        passed = dict.fromkeys(drawn, 0)
        results = {place: pool.map(noticing, mistakes) for place, mistakes in drawn.items()}
        stack.callback(pool.shutdown, wait=False, cancel_futures=True)
        for place, mistakes in drawn.items():
            for mutant, test in zip(mistakes, results[place], strict=True):
                if test is None:
                    passed[place] += 1
                    able = len(reach.tests_of(mutant.path, mutant.first))
                    _show(mutant, f"passes {len(chosen[mutant])} of {able} tests" if able else "no test runs it")
                elif options.all:
                    _show(mutant, f"is noticed by {test}")
    sys.stdout.write("\n")
    for place, mistakes in drawn.items():
        count = len(mistakes)
        sys.stdout.write(f"{place}: {count} mistakes, {count - passed[place]} noticed, {passed[place]} not\n")
    return 0


def _options(arguments: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.mutants", description="Would the tests notice a mistake?")
    parser.add_argument(
        "places",
        nargs="*",
        help="folders or files that get mistakes, such as wal or wal/writer.py. A line, such as wal/writer.py:183, "
        f"gets all that it can have ({', '.join(CRITICAL)}, with all tests)",
    )
    parser.add_argument("--count", type=int, default=20, help="how many mistakes in each place (20)")
    parser.add_argument("--seed", type=int, default=1, help="another seed draws other mistakes (1)")
    parser.add_argument("--tests", nargs="+", help="folders or files of tests (those of the same folders)")
    parser.add_argument("--seconds", type=float, default=120, help="for how long tests run for each mistake (120)")
    parser.add_argument("--jobs", type=int, default=1, help="how many processes test (1)")
    parser.add_argument("--all", action="store_true", help="also print what is noticed, and by which test")
    return parser.parse_args(arguments)


def _files(place: str, pattern: str) -> Iterator[str]:
    for name in GROUPS.get(place, [place.partition(":")[0]]):
        path = TOP / name
        if not path.exists():
            raise SystemExit(f"{name} is not there. Name folders or files from the top of the project.")
        for file in sorted(path.rglob(pattern)) if path.is_dir() else [path]:
            yield str(file.relative_to(TOP))


def _tests_of(place: str) -> str:
    """The tests of a directory are in `tests/` under the same name."""
    path = Path("tests") / place
    while not (TOP / path).is_dir():
        path = path.parent
    return str(path)


def _mutants(root: Path, place: str, count: int, seed: int) -> Iterator[Mutant]:
    path, has_line, line = place.partition(":")
    if not has_line:
        return draw(root, _files(place, "*.py"), count, seed)
    for statement in statements(root, path):
        if line.isdecimal() and statement.first <= int(line) <= statement.last:
            return mutants_in(root, statement, Random(seed))
    raise SystemExit(f"{place} is no line of a statement in a function.")


def _chosen(reach: Reach, mutant: Mutant, seconds: float) -> Sequence[str]:
    """As many covering tests as fit in the time budget, but at least one."""
    able = reach.tests_of(mutant.path, mutant.first)
    return able[: max(1, sum(spent <= seconds for spent in accumulate(map(reach.seconds.__getitem__, able))))]


def _show(mutant: Mutant, outcome: str) -> None:
    sys.stdout.write(f"\n{mutant.path}:{mutant.first} {outcome}\n{mutant.text}\n")
    sys.stdout.flush()


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

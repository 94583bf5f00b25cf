"""Which tests run which lines of the files that get mistakes.

Coverage.py says so, test by test. That takes several times as long as the tests, so the answer is kept. One rule: a
file of tests is measured again when it, or a file that it ran, has changed.
"""

from __future__ import annotations

import json
import os
import sys
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from hashlib import sha256
from pathlib import Path
from typing import Any

from coverage import CoverageData

from tests.mutants.copies import Copy
from tests.mutants.timing import SECONDS


@dataclass(slots=True)
class Reach:
    """For each test how long it takes, and the lines that it runs."""

    seconds: dict[str, float] = field(default_factory=dict)
    tests: dict[str, dict[int, list[str]]] = field(default_factory=dict)
    """By file and line."""

    def tests_of(self, path: str, first: int, last: int) -> list[str]:
        """The tests that run one of these lines. Those come first that are likely to notice a mistake soon."""
        by_line = self.tests.get(path, {})
        found = sorted({test for line in range(first, last + 1) for test in by_line.get(line, ())})
        spent: Counter[str] = Counter()
        cost = {}
        for test in sorted(found, key=self.seconds.__getitem__):
            file = test.partition("::")[0]
            spent[file] += self.seconds[test]  # so all files get equal time, and the module's own tests more
            cost[test] = spent[file] / (10 if Path(file).stem.startswith(f"test_{Path(path).stem}") else 1)
        return sorted(found, key=cost.__getitem__)


def measure(copy: Copy, paths: Sequence[str], test_files: Iterable[str], kept: Path, jobs: int) -> Reach:
    """The reach of these files of tests. What the folder `kept` has of them is taken; it gets the rest."""
    files = {name: kept / f"{name.replace('/', '.')}.json" for name in test_files}
    digests = {name: sha256((copy.root / name).read_bytes()).hexdigest() for name in [*paths, *files]}
    known = {name: json.loads(file.read_text("utf-8")) for name, file in files.items() if file.exists()}
    if missing := [name for name in files if name not in known or not _holds(known[name], name, paths, digests)]:
        seconds, lines = _run(copy, paths, missing, jobs)
        kept.mkdir(exist_ok=True)
        for name in missing:
            own = {test: took for test, took in seconds.items() if test.startswith(f"{name}::")}
            passed = {test: [took, lines.get(test, {})] for test, took in own.items() if took is not None}
            known[name] = {"digests": {path: digests[path] for path in [name, *paths]}, "tests": passed}
            if len(passed) == len(own):
                unfinished = files[name].with_suffix(f".{os.getpid()}")
                unfinished.write_text(json.dumps(known[name]), "utf-8")
                unfinished.replace(files[name])
    reach = Reach(tests={path: {} for path in paths})
    for name in files:
        for test, (took, ran) in known.pop(name)["tests"].items():
            reach.seconds[test] = took
            for path in ran.keys() & reach.tests.keys():
                for line in ran[path]:
                    reach.tests[path].setdefault(line, []).append(test)
    return reach


def _holds(known: dict[str, Any], name: str, paths: Sequence[str], digests: dict[str, str]) -> bool:
    """Whether what was measured of a file of tests is still true for these files."""
    ran = {path for _, files in known["tests"].values() for path in files}.intersection(paths)
    return known["digests"].keys() >= set(paths) and all(
        known["digests"][path] == digests[path] for path in {name, *ran}
    )


def _run(
    copy: Copy, paths: Sequence[str], test_files: Sequence[str], jobs: int
) -> tuple[dict[str, float | None], dict[str, dict[str, list[int]]]]:
    measured, seconds, settings = (copy.folder / name for name in ("coverage", "seconds", "settings.ini"))
    include = "\n ".join(str(copy.root / path) for path in paths)
    settings.write_text(
        f"[run]\nconcurrency = thread,greenlet\ndata_file = {measured}\ninclude =\n {include}\n", "utf-8"
    )
    options = ["-p", "tests.mutants.timing", "--cov", f"--cov-config={settings}", "--cov-context=test", "--cov-report="]
    options += [f"-n{jobs}", "--dist=worksteal"] if jobs > 1 else []
    with copy.pytest([*test_files, *options], {SECONDS: str(seconds)}) as process:
        if process.wait() not in (0, 1):
            raise SystemExit(f"The tests cannot be run:\n{copy.output()}")
    took = json.loads(seconds.read_text("utf-8"))
    if failed := [test for test, each in took.items() if each is None]:
        sys.stdout.write("These tests fail without a mistake, and are left out:\n  " + "\n  ".join(failed) + "\n")
    data = CoverageData(str(measured))
    data.read()
    lines: dict[str, dict[str, list[int]]] = {}
    for path in paths:
        for line, contexts in data.contexts_by_lineno(str(copy.root / path)).items():
            for test in {context.rpartition("|")[0] for context in contexts if context}:
                lines.setdefault(test, {}).setdefault(path, []).append(line)
    return took, lines

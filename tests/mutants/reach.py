"""Per-test line coverage of the files to mutate.

Measuring runs all tests, so the result is cached. A test file is measured again when it, or a file that it ran,
changes.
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
from tempfile import TemporaryDirectory
from typing import Any

from tests.mutants.copies import Copy
from tests.mutants.recording import FOLDER


@dataclass(slots=True)
class Reach:
    """The duration and covered lines of each test."""

    seconds: dict[str, float] = field(default_factory=dict)
    tests: dict[str, dict[int, list[str]]] = field(default_factory=dict)
    """By file and line."""

    def tests_of(self, path: str, line: int) -> list[str]:
        """The tests that cover a line's statement, with those most likely to fail quickly first."""
        found = sorted(self.tests[path].get(line, ()))
        spent: Counter[str] = Counter()
        cost = {}
        for test in sorted(found, key=self.seconds.__getitem__):
            file = test.partition("::")[0]
            spent[file] += self.seconds[test]  # so all files get equal time, and the module's own tests more
            cost[test] = spent[file] / (10 if Path(file).stem.startswith(f"test_{Path(path).stem}") else 1)
        return sorted(found, key=cost.__getitem__)


def measure(copy: Copy, paths: Sequence[str], test_files: Iterable[str], kept: Path, jobs: int) -> Reach:
    """The coverage of these test files, using and updating the cache in the directory `kept`."""
    files = {name: kept / f"{name.replace('/', '.')}.json" for name in test_files}
    digests = {name: sha256((copy.root / name).read_bytes()).hexdigest() for name in [*paths, *files]}
    known = {name: json.loads(file.read_text("utf-8")) for name, file in files.items() if file.exists()}
    if missing := [name for name in files if name not in known or not _holds(known[name], name, paths, digests)]:
        recorded = _run(copy, paths, missing, jobs)
        kept.mkdir(exist_ok=True)
        for name in missing:
            own = {test: record for test, record in recorded.items() if test.startswith(f"{name}::")}
            passed = {test: record for test, record in own.items() if record[0] is not None}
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
    """Whether the cached coverage of a test file is still valid."""
    ran = {path for _, files in known["tests"].values() for path in files}.intersection(paths)
    return known["digests"].keys() >= set(paths) and all(
        known["digests"][path] == digests[path] for path in {name, *ran}
    )


def _run(copy: Copy, paths: Sequence[str], test_files: Sequence[str], jobs: int) -> dict[str, list[Any]]:
    """For each test its seconds, or None if it fails, and its lines by file."""
    options = ["-p", "tests.mutants.recording", *([f"-n{jobs}", "--dist=worksteal"] if jobs > 1 else [])]
    with TemporaryDirectory(dir=copy.folder) as folder:
        Path(folder, "paths").write_text(json.dumps(paths), "utf-8")
        with copy.pytest([*test_files, *options], {FOLDER: folder}) as process:
            if process.wait() not in (0, 1):
                raise SystemExit(f"The tests cannot be run:\n{copy.output()}")
        lines = (line for file in Path(folder).glob("*.jsonl") for line in file.read_text("utf-8").splitlines())
        recorded = {test: record for test, *record in map(json.loads, lines)}
    if failed := [test for test, (seconds, _) in recorded.items() if seconds is None]:
        sys.stdout.write("These tests fail without a mistake, and are left out:\n  " + "\n  ".join(failed) + "\n")
    return recorded

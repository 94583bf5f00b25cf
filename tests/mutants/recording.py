"""A pytest plugin that records each test's duration and the statements that it runs.

On import, each statement in a function is preceded by one that records its line. Coverage.py cannot be used: under its
trace function, tests with greenlets hang on Python 3.11.

Load it with `-p tests.mutants.recording`. An environment variable names a directory whose file `paths` lists the files
to watch. Each process writes one line per test to its own file there.
"""

from __future__ import annotations

import ast
import json
import os
import sys
from collections.abc import Iterator
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from pathlib import Path
from types import CodeType, ModuleType
from typing import Any

import pytest

FOLDER = "MUTANTS_RECORDS"
_NOTES = "__lines_run__"

_lines: dict[str, dict[int, bool]] = {}
"""By watched file: the lines that the current test has run."""
_reports: list[Any] = []


class _Finder:
    """Routes watched files to the instrumenting loader."""

    def __init__(self, paths: list[str]) -> None:
        self._paths = {Path(path).resolve(): path for path in paths}

    def find_spec(self, name: str, path: Any = None, target: Any = None) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path)
        if spec is None or spec.origin is None or (watched := self._paths.get(Path(spec.origin).resolve())) is None:
            return None
        spec.loader = _Loader(name, spec.origin, _lines.setdefault(watched, {}))
        return spec


class _Loader(SourceFileLoader):
    def __init__(self, name: str, path: str, lines: dict[int, bool]) -> None:
        super().__init__(name, path)
        self._lines = lines

    def get_code(self, fullname: str) -> CodeType:
        tree = ast.parse(self.get_data(self.path))
        functions = [node for node in ast.walk(tree) if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)]
        for node in {inner for function in functions for inner in ast.walk(function)}:
            for name in ("body", "orelse", "finalbody"):
                if isinstance(block := getattr(node, name, None), list):
                    block[:] = [each for statement in block for each in _noted(statement)]
        return compile(ast.fix_missing_locations(tree), self.path, "exec", dont_inherit=True)

    def exec_module(self, module: ModuleType) -> None:
        setattr(module, _NOTES, self._lines)
        super().exec_module(module)


def _noted(statement: ast.stmt) -> Iterator[ast.stmt]:
    if not (isinstance(statement, ast.Expr) and isinstance(statement.value, ast.Constant)):  # docstrings stay first
        place = ast.Subscript(ast.Name(_NOTES, ast.Load()), ast.Constant(statement.lineno), ast.Store())
        yield ast.copy_location(ast.Assign([place], ast.Constant(value=True)), statement)
    yield statement


def pytest_load_initial_conftests() -> None:
    sys.meta_path.insert(0, _Finder(json.loads(Path(os.environ[FOLDER], "paths").read_text("utf-8"))))


def pytest_runtest_logreport(report: Any) -> None:
    _reports.append(report)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: Any) -> Iterator[None]:
    """A test that fails without a mutation gets no duration, since it cannot detect one."""
    _reports.clear()
    for lines in _lines.values():
        lines.clear()
    result = yield
    seconds = None if any(report.failed for report in _reports) else sum(report.duration for report in _reports)
    ran = {path: list(lines) for path, lines in list(_lines.items()) if lines}
    with Path(os.environ[FOLDER], f"{os.getpid()}.jsonl").open("a", encoding="utf-8") as records:
        records.write(json.dumps([item.nodeid, seconds, ran]) + "\n")
    return result

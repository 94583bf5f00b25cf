"""Finds the `assert` statements of test modules that never execute.

As a pytest plugin, it records the executed ones in the directory that ASSERT_COVERAGE names. After any number of runs,
`python -m tests.assert_coverage DIRECTORY` lists the others, and exits with 1 if there are any. An `assert` counts once
its test function has passed, and one outside a test once all tests of its module have.

It extends pytest's rewriting of assertions, because a line tracer would slow down the code under test.
"""

import ast
import builtins
import json
import os
import sys
from pathlib import Path
from uuid import uuid4

import pytest
from _pytest.assertion import rewrite

RECORD = "@record_assert"
_DIRECTORY = os.environ.get("ASSERT_COVERAGE")
_executed, _passed = set(), set()  # of (file, line) and (file, name)


def pytest_configure():
    if not _DIRECTORY:
        return
    plain = rewrite.AssertionRewriter.visit_Assert

    def visit_assert(rewriter, node):
        call = ast.Call(ast.Name(RECORD, ast.Load()), [ast.Constant((rewriter.module_path, node.lineno))], [])
        return [ast.fix_missing_locations(ast.copy_location(ast.Expr(call), node)), *plain(rewriter, node)]

    setattr(builtins, RECORD, _executed.add)
    rewrite.AssertionRewriter.visit_Assert = visit_assert
    rewrite.PYC_TAIL = f".asserts{rewrite.PYC_TAIL}"  # so that other runs do not load this bytecode


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item):
    result = yield
    _passed.add((str(item.path), item.originalname))
    return result


def pytest_sessionfinish(session):
    if _DIRECTORY:
        own = [one for one in _passed if Path(one[0]).is_relative_to(session.config.rootpath)]
        Path(_DIRECTORY).mkdir(parents=True, exist_ok=True)
        Path(_DIRECTORY, f"{uuid4()}.json").write_text(json.dumps([list(_executed), own]))


def unexecuted(directory):
    """Yields "FILE:LINE: STATEMENT" for each `assert` that should have executed."""
    runs = [json.loads(file.read_text()) for file in directory.iterdir()]
    executed, passed = ({tuple(one) for run in runs for one in run[part]} for part in (0, 1))
    for file in sorted({file for file, _ in passed}):
        module = ast.parse(Path(file).read_text(encoding="utf-8"))
        functions = [node for node in ast.walk(module) if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)]
        tests = [node for node in functions if node.name.startswith("test_")]
        complete = [node for node in tests if (file, node.name) in passed]
        for scope in [module] if complete == tests else complete:
            for node in ast.walk(scope):
                if isinstance(node, ast.Assert) and (file, node.lineno) not in executed:
                    yield f"{os.path.relpath(file)}:{node.lineno}: {ast.unparse(node)}"


if __name__ == "__main__":
    if found := list(unexecuted(Path(sys.argv[1]))):
        sys.exit("\n".join(["These statements never executed:", *found]))

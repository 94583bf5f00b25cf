"""Finds the `assert` statements of test modules that never execute.

As a pytest plugin, with `--assert-coverage`, it adds the executed ones to each test's report. The gate stores them, and
lists the others. An `assert` counts once its test function has passed, and one outside a test once all tests of its
module have.

It extends pytest's rewriting of assertions, because a line tracer would slow down the code under test.
"""

import ast
import builtins
import os
from pathlib import Path

import pytest
from _pytest.assertion import rewrite

RECORD = "@record_assert"
_executed, _on_import = set(), set()  # of (file, line)


def pytest_addoption(parser):
    parser.addoption("--assert-coverage", action="store_true", help="report the executed assertions to the gate")


def pytest_configure(config):
    if not config.getoption("--assert-coverage"):
        return
    plain = rewrite.AssertionRewriter.visit_Assert

    def visit_assert(rewriter, node):
        place = os.path.relpath(rewriter.module_path, config.rootpath), node.lineno
        call = ast.Call(ast.Name(RECORD, ast.Load()), [ast.Constant(place)], [])
        return [ast.fix_missing_locations(ast.copy_location(ast.Expr(call), node)), *plain(rewriter, node)]

    setattr(builtins, RECORD, _executed.add)
    rewrite.AssertionRewriter.visit_Assert = visit_assert
    rewrite.PYC_TAIL = f".covered{rewrite.PYC_TAIL}"  # so that other runs do not load this bytecode


def pytest_collection_finish():
    _on_import.update(_executed)
    _executed.clear()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    report = yield
    if call.when == "teardown":
        report.asserts = [*_executed, *(place for place in _on_import if item.nodeid.startswith(place[0]))]
        _executed.clear()
    return report


def unexecuted(executed, passed_ids):
    """Yields "FILE:LINE: STATEMENT" for each `assert` that should have executed. executed: a set of (file, line)."""
    passed = {(parts[0], parts[-1]) for parts in (one.partition("[")[0].split("::") for one in passed_ids)}
    for file in sorted({file for file, _ in passed}):
        module = ast.parse(Path(file).read_text(encoding="utf-8"))
        functions = [node for node in ast.walk(module) if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)]
        tests = [node for node in functions if node.name.startswith("test_")]
        complete = [node for node in tests if (file, node.name) in passed]
        for scope in [module] if complete == tests else complete:
            for node in ast.walk(scope):
                if isinstance(node, ast.Assert) and (file, node.lineno) not in executed:
                    yield f"{file}:{node.lineno}: {ast.unparse(node)}"

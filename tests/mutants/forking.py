"""A pytest plugin that collects once, then runs the requested tests in a fork for each request.

Startup and collection take seconds, and most tests take milliseconds. Only forks run tests or load mutants. Load it
with `-p tests.mutants.forking`; an environment variable names the connection for requests.
"""

from __future__ import annotations

import gc
import os
import resource
import signal
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from multiprocessing.connection import Connection, Pipe
from pathlib import Path
from types import CodeType, FunctionType
from typing import Any, NoReturn

import pytest

CONNECTION = "MUTANTS_CONNECTION"
MEMORY_BYTES = 6 << 30
"""Address space limit, since a mutant may allocate without bound."""
_exit = os._exit  # which a test may replace


@pytest.hookimpl(tryfirst=True)
def pytest_runtestloop(session: Any) -> bool:
    """Answers each request with the number of tests that passed before one failed."""
    if session.testsfailed:
        raise session.Interrupted("Tests cannot be collected.")
    items = {item.nodeid: item for item in session.items}
    functions: dict[Path, list[FunctionType]] = {}
    by_name: dict[str, list[FunctionType]] = {}
    for function in gc.get_objects():
        if type(function) is FunctionType:
            by_name.setdefault(function.__code__.co_filename, []).append(function)
    for name, loaded in by_name.items():
        functions.setdefault(Path(name).resolve(), []).extend(loaded)
    gc.freeze()  # otherwise each fork would copy all memory in its first collection
    requests = Connection(int(os.environ.pop(CONNECTION)))
    while True:
        changed, limits = requests.recv()
        reading, writing = Pipe(duplex=False)
        if (fork := os.fork()) == 0:
            requests.close()
            _run(session, [items[name] for name in limits], changed, functions, writing)
        writing.close()
        with reading:
            passed = _count(reading, limits)
        with suppress(ProcessLookupError):
            os.killpg(fork, signal.SIGKILL)  # including processes that the tests left behind
        os.kill(fork, signal.SIGKILL)
        os.waitpid(fork, 0)
        requests.send(passed)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_makereport(call: Any) -> None:
    if call.excinfo is not None:
        _exit(1)  # formatting the failure would take longer than the test


def _count(fork: Connection, limits: Mapping[str, float]) -> int:
    """The number of tests that pass, each within its time limit."""
    passed = 0
    with suppress(EOFError):
        for seconds in limits.values():
            if not fork.poll(seconds):
                break
            fork.recv_bytes()
            passed += 1
    return passed


def _run(
    session: Any,
    items: Sequence[Any],
    changed: tuple[Path, int] | None,
    functions: Mapping[Path, Sequence[FunctionType]],
    parent: Connection,
) -> NoReturn:
    """`changed` is the mutated file and line."""
    try:
        os.setpgid(0, 0)
        resource.setrlimit(resource.RLIMIT_AS, (MEMORY_BYTES, MEMORY_BYTES))
        if changed is not None:
            load_again(functions.get(changed[0].resolve(), ()), *changed)
        # The session is not torn down after the last test, because all forks share the reactor's descriptors.
        for item, following in zip(items, [*items[1:], session], strict=False):
            item.config.hook.pytest_runtest_protocol(item=item, nextitem=following)
            parent.send_bytes(b"passed")
    finally:
        _exit(0)


def load_again(functions: Sequence[FunctionType], path: Path, line: int) -> None:
    """Reloads, in place, the functions of an imported module that contain the changed line."""
    codes = {
        (code.co_qualname, code.co_firstlineno): code
        for code in _codes(compile(path.read_text("utf-8"), path, "exec", dont_inherit=True))
        if code.co_firstlineno <= line and code.co_name != "<lambda>"
    }
    for function in functions:
        old = function.__code__
        new = codes.get((old.co_qualname, old.co_firstlineno))
        # A function's closure cannot change. In that case it keeps its code, and the mutant survives.
        if new is not None and new.co_freevars in ((), old.co_freevars):
            function.__code__ = new.replace(co_filename=old.co_filename, co_freevars=old.co_freevars)


def _codes(code: CodeType) -> Iterator[CodeType]:
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield constant
            yield from _codes(constant)

"""Reads a masking file: a Python program whose expression statements are ReQL queries, written without `.run(...)`.

    for name in ("users", "customers"):
        r.table(name).update({"email": r.row["id"] + "@example.com"})

The program runs in this process, and the server receives only the queries. While it runs, the driver cannot send
anything, and every write query that is built is recorded. The file is refused unless each of them is part of a
collected statement, because a write that is silently left out would leave real data in the branch.
"""

import ast
import inspect
import io
import threading
from collections.abc import Iterator, Mapping, ValuesView
from contextlib import ExitStack, contextmanager
from pathlib import Path
from types import GeneratorType
from typing import Any, Final, NoReturn

from rethinkdb import r
from rethinkdb.ast import ReQLEncoder, RqlQuery
from rethinkdb.net import Connection

from rewinddb.model.errors import BadSetting
from rewinddb.model.text.text_files import read_text
from rewinddb.reql.syntax.traits import ADMINISTERS, WRITES_ROWS
from rewinddb.reql.terms import has_trait

COLLECT: Final = "_collect_queries"
THREAD_TIMEOUT_S: Final = 10.0


class _RunBlocked(BaseException):
    """Ends the program at `.run(...)`. It is not an Exception, so that the program's error handling does not retry."""


class _CollectStatements(ast.NodeTransformer):
    """Passes the value of each expression statement to the collector, with its first and last line."""

    def visit_Expr(self, node: ast.Expr) -> ast.Expr:
        if isinstance(node.value, ast.Constant):  # a docstring has to remain one
            return node
        lines = [ast.Constant(node.lineno), ast.Constant(node.end_lineno)]
        call = ast.Call(ast.Name(COLLECT, ast.Load()), [*lines, node.value], [])
        return ast.fix_missing_locations(ast.copy_location(ast.Expr(call), node))


class _Collector:
    """The queries of one execution of a file."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self.statements: list[tuple[str, RqlQuery]] = []
        self.refusals: list[BadSetting] = []
        self._writes: dict[int, tuple[int, RqlQuery]] = {}  # by id(): the line that built it, and the term

    def collect(self, line: int, last_line: int, value: Any) -> None:
        """Takes the value of a statement: a query, or any nesting of lists, dictionaries and iterators of queries."""
        if isinstance(value, RqlQuery):
            built_at = self._writes.get(id(value), (line,))[0]
            self.statements.append((self._location(built_at if line <= built_at <= last_line else line), value))
        elif inspect.ismethod(value) and isinstance(value.__self__, RqlQuery):
            self._refuse(line, f"`.{value.__name__}` is not called.", "Add the parentheses.")
        elif isinstance(value, Mapping):
            self.collect(line, last_line, value.values())
        elif isinstance(value, list | tuple | ValuesView | Iterator) and not isinstance(value, io.IOBase):
            for item in value:
                self.collect(line, last_line, item)

    @contextmanager
    def intercepting_driver(self) -> Iterator[None]:
        """Records the write terms that are built, and keeps the driver from connecting and from sending queries."""
        initialize = RqlQuery.__init__

        def record(term: RqlQuery, *args: Any, **optargs: Any) -> None:
            initialize(term, *args, **optargs)
            if has_trait(getattr(term, "term_type", 0), WRITES_ROWS | ADMINISTERS):
                self._writes[id(term)] = (self._current_line(), term)

        def block(*args: Any, **optargs: Any) -> NoReturn:
            self._refuse(
                self._current_line(),
                "`.run(...)` would run the query on a server, not on the new branch. Nothing was sent.",
                "Write the query without `.run()`.",
            )
            raise _RunBlocked

        replacements = [
            (RqlQuery, "__init__", record),
            (RqlQuery, "run", block),
            (Connection, "_start", block),
            (Connection, "reconnect", lambda connection, *args, **options: connection),
        ]
        with ExitStack() as originals:
            for owner, name, replacement in replacements:
                originals.callback(setattr, owner, name, getattr(owner, name))
                setattr(owner, name, replacement)
            threads_before = set(threading.enumerate())
            try:
                yield
            finally:
                for thread in set(threading.enumerate()) - threads_before:
                    thread.join(0 if thread.daemon else THREAD_TIMEOUT_S)
                    if thread.is_alive() and not thread.daemon:
                        originals.pop_all()  # the driver stays blocked until this process exits
                        self._refuse(0, "A thread of the program is still running.", "Wait for it in the file.")

    def check_writes_are_collected(self) -> None:
        """Adds a refusal if a write was built that no statement contains."""
        unused = dict(self._writes)
        seen: set[int] = set()
        terms = [query for _, query in self.statements]
        while terms:
            term = terms.pop()
            if id(term) not in seen:
                seen.add(id(term))
                unused.pop(id(term), None)
                terms += [*getattr(term, "_args", ()), *getattr(term, "optargs", {}).values()]
        if lines := sorted({line for line, _ in unused.values()}):
            others = f" The same applies to {', '.join(map(self._location, lines[1:]))}." if lines[1:] else ""
            self._refuse(
                lines[0],
                f"This line builds a write query that would not run.{others}",
                "Make the query, or the list that holds it, a statement of its own.",
            )

    def _refuse(self, line: int, message: str, hint: str) -> None:
        self.refusals.append(BadSetting(f"{self._location(line)}: {message}", hint))

    def _location(self, line: int) -> str:
        return f"{self._path.name}:{line}" if line else self._path.name

    def _current_line(self) -> int:
        """The innermost line of the file that is being executed; 0 if there is none in this thread."""
        frame = inspect.currentframe()
        while frame is not None and frame.f_code.co_filename != str(self._path):
            frame = frame.f_back
        return 0 if frame is None else frame.f_lineno


def load_prepare_file(path: Path) -> str:
    """Returns the queries of a file in the format of a branch's `prepare` field. Raises BadSetting."""
    collector = _Collector(path)
    try:
        with collector.intercepting_driver():
            _execute(path, collector)
        collector.check_writes_are_collected()
        encoded = str(ReQLEncoder().encode(collector.statements))
    except (Exception, SystemExit, _RunBlocked) as error:  # whatever the user's program does
        raise (collector.refusals[0] if collector.refusals else _describe(error, path)) from error
    if collector.refusals:
        raise collector.refusals[0]
    if not collector.statements:
        raise BadSetting(f"{path.name} has no query.", 'Write it as `r.table("users").update(...)`, without `.run()`.')
    return encoded


def _execute(path: Path, collector: _Collector) -> None:
    tree = _CollectStatements().visit(ast.parse(read_text(str(path)), str(path)))
    names: dict[str, Any] = {"r": r, "__name__": "__main__", "__file__": str(path), COLLECT: collector.collect}
    exec(compile(tree, str(path), "exec"), names)
    for value in list(names.values()):  # an iterator that was only assigned has not built its queries yet
        is_unstarted = isinstance(value, GeneratorType) and inspect.getgeneratorstate(value) == inspect.GEN_CREATED
        if is_unstarted or isinstance(value, map):
            next(value, None)


def _describe(error: BaseException, path: Path) -> BadSetting:
    """The refusal for an exception of the program, with the innermost line of the file that led to it."""
    if isinstance(error, SyntaxError):
        return BadSetting(f"{path.name}:{error.lineno}: {error.msg}")
    location, trace = path.name, error.__traceback__
    while trace is not None:
        if trace.tb_frame.f_code.co_filename == str(path):
            location = f"{path.name}:{trace.tb_lineno}"
        trace = trace.tb_next
    if isinstance(error, SystemExit):
        return BadSetting(f"{location}: The program exits here, so queries may be missing.", "Let it run to its end.")
    lacks_connection = isinstance(error, NameError) and error.name in ("conn", "connection", "c")
    hint = "Write the query without `.run()`: it runs on the new branch." if lacks_connection else ""
    return BadSetting(f"{location}: {type(error).__name__}: {error}.", hint)

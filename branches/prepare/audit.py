"""Records the result of every write term of a statement, wherever it is nested.

A write reports row errors in its result and not as an exception, and the surrounding query may discard that result
(`write.do(...)`, `write["replaced"]`). The answer of a statement therefore does not show whether it succeeded.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

from rewinddb.branches.prepare.statements import table_of_write
from rewinddb.model.errors import Path
from rewinddb.reql.compilation.compiler import Compiler
from rewinddb.reql.context.env import Env
from rewinddb.reql.runtime.stored_values import Grouped
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import Node
from rewinddb.reql.syntax.traits import WRITES_ROWS
from rewinddb.reql.terms import has_trait

CHANGED: Final = ("inserted", "replaced", "deleted")
UNCHANGED: Final = "unchanged"


class WriteAudit:
    """The row counts of each write term of one raw query, and the first row error of any of them."""

    def __init__(self, query: Any) -> None:
        self._query = query
        self._writes: dict[Path, tuple[Term, Counter[str]]] = {}
        self.first_error: str | None = None
        self.has_effects = False  # whether the query has a write or an administrative term

    def compiler(self, maybe_yield: Callable[[], object]) -> Compiler:
        """Returns a compiler whose write terms report to this audit."""
        return _AuditingCompiler(self, maybe_yield)

    def watch(self, node: Node, path: Path) -> None:
        """Makes a compiled write term record its results."""
        _, counts = self._writes.setdefault(path, (Term(node.term), Counter()))
        run = node.run

        def run_and_record(env: Env) -> Any:
            value = run(env)
            for result in [held for _, held in value.items()] if isinstance(value, Grouped) else [value]:
                counts.update({name: result.get(name, 0) for name in (*CHANGED, UNCHANGED)})
                if result.get("errors") and self.first_error is None:
                    self.first_error = str(result["first_error"])
            return value

        node.run = run_and_record

    def totals(self) -> dict[str, int]:
        """Returns the counts of all write terms together, without those that are zero."""
        return dict(sum((counts for _, counts in self._writes.values()), Counter()))

    def warnings(self) -> Iterator[str]:
        """Yields a warning for each write term that changed nothing."""
        if not self.has_effects:
            yield "The query only reads. Use `update`, `replace` or `delete` to change rows."
        for path, (term, counts) in self._writes.items():
            if warning := no_change_warning(term, table_of_write(self._query, path), counts):
                yield warning


class _AuditingCompiler(Compiler):
    def __init__(self, audit: WriteAudit, maybe_yield: Callable[[], object]) -> None:
        super().__init__(maybe_yield)
        self._audit = audit

    def compile(self, raw: Any, path: Path = ()) -> Node:
        node = super().compile(raw, path)
        if raw.__class__ is list and has_trait(raw[0], WRITES_ROWS):
            self._audit.watch(node, path)
        self._audit.has_effects = self.write_count > 0
        return node


def no_change_warning(term: Term, table: tuple[str, str] | None, counts: Mapping[str, int]) -> str:
    """Returns the warning for a write with these counts, or "" if it changed a row. table: (database, name)."""
    if any(counts.get(name) for name in CHANGED):
        return ""
    write = f"`{term.name.lower()}`" + (f" on `{'.'.join(table)}`" if table else "")
    if matched := counts.get(UNCHANGED):
        return f"{write} changed none of the rows that it matched ({matched:,})."
    return f"{write} matched no row."

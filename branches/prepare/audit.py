"""Records the result of every write term of a statement, wherever it is nested.

A write reports row errors in its result and not as an exception, and the surrounding query may discard that result
(`write.do(...)`, `write["replaced"]`). The answer of a statement therefore does not show whether it succeeded.
"""

from collections import Counter
from collections.abc import Callable, Mapping
from typing import Any, Final

from rewinddb.branches.prepare.statements import PrepareFailed, is_conditional, table_of_write
from rewinddb.model.errors import Path
from rewinddb.reql.compilation.compiler import Compiler
from rewinddb.reql.context.env import Env
from rewinddb.reql.runtime.stored_values import Grouped
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import Node
from rewinddb.reql.syntax.traits import WRITES_ROWS
from rewinddb.reql.terms import has_trait
from rewinddb.storage.machine import Machine

CHANGED: Final = ("inserted", "replaced", "deleted")
UNCHANGED: Final = "unchanged"


class WriteAudit:
    """The row counts of each write term of one raw query, and the first row error of any of them."""

    def __init__(self, query: Any) -> None:
        self._query = query
        self._writes: dict[Path, tuple[Term, Counter[str]]] = {}
        self._run: set[Path] = set()
        self.first_error: str | None = None
        self.is_stream = False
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
            self._run.add(path)
            for result in [held for _, held in value.items()] if isinstance(value, Grouped) else [value]:
                counts.update({name: result.get(name, 0) for name in (*CHANGED, UNCHANGED)})
                if result.get("errors") and self.first_error is None:
                    self.first_error = str(result["first_error"])
            return value

        node.run = run_and_record

    def totals(self) -> dict[str, int]:
        """Returns the counts of all write terms together, without those that are zero."""
        return dict(sum((counts for _, counts in self._writes.values()), Counter()))

    def check(self, machine: Machine, place: str, answer: Any) -> None:
        """Raises PrepareFailed if the query seems to be a mask, but has masked nothing."""
        if not self.has_effects and (self.is_stream or isinstance(answer, list | dict)):
            raise PrepareFailed(f"{place}: The query only reads. Use `update`, `replace` or `delete` to change rows.")
        for path, (term, counts) in self._writes.items():
            if path in self._run or not is_conditional(self._query, path):
                require_change(machine, place, term, table_of_write(self._query, path), counts)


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


def require_change(
    machine: Machine, place: str, term: Term, table: tuple[str, str] | None, counts: Mapping[str, int]
) -> None:
    """Raises PrepareFailed if a write has changed no row of a table that has some. table: (database, name).

    After a field is renamed, its mask matches nothing, and the branch would serve the real values.
    """
    database = None if table is None else machine.catalog.databases.get(table[0])
    stored = None if table is None or database is None else database.tables.get(table[1])
    if any(counts.get(name) for name in CHANGED) or (stored is not None and not machine.store.count(stored.table_id)):
        return
    write = f"`{term.name.lower()}`" + (f" on `{'.'.join(table)}`" if table else "")
    matched = counts.get(UNCHANGED)
    outcome = f"changed none of the rows that it matched ({matched:,})" if matched else "matched no row"
    raise PrepareFailed(
        f"{place}: {write} {outcome}. Check its field names. If it may have nothing to do, write it as "
        "r.branch(SELECTION.is_empty(), {}, WRITE)."
    )

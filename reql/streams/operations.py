"""Base classes of stream processing: row-to-row operations and terminal aggregations.

Both work on whole chunks, and retain no row longer than needed.
"""

from collections.abc import Callable, Iterator, Sequence
from math import inf
from typing import Any, Final, NamedTuple

from rewinddb.model.errors import Path
from rewinddb.model.index_function import Fields
from rewinddb.model.values.lazy_row import MAX_PATHS, FieldPath, PathTree, path_tree
from rewinddb.reql.context.env import Env
from rewinddb.reql.runtime.read_paths import fields_read, paths_read
from rewinddb.reql.streams.row_steps import RowStep, function_step
from rewinddb.reql.syntax.output_size import growth_of

Rows = list[Any]

NO_ROWS: Final = object()
"""An accumulator that has received no rows; its group does not exist yet."""


class RowEdit(NamedTuple):
    """The fields that the functions of `merge` or `without` read, and those that it sets or removes."""

    reads: Fields
    changes: Fields


class Operation:
    """One step of a stream. `kind` and `func` are inspected by `changes` and the planner; `path` is the term's.

    Attributes:
        expands: One row may produce any number of rows, so `expand` yields them in chunks.
        hides_missing_fields: A field that it reads may be missing without an error that shows the row.
        keeps_rows: The operation only filters or groups; its output rows are its input rows.
        nests_rows: It is a join: each output row has its input row in the field `left`.
        pairs_stored_rows: Each output row holds at most two unmodified stored rows, so its size needs no check.
    """

    __slots__ = ("func", "kind", "path")
    expands = False
    hides_missing_fields = False
    keeps_rows = False
    nests_rows = False
    pairs_stored_rows = False

    def __init__(self, kind: str, path: Path, func: Any = None) -> None:
        self.kind = kind
        self.path = path
        self.func = func

    @property
    def is_deterministic_filter(self) -> bool:
        """Whether it only filters, and a row passes or not regardless of when, and how often, it is tested."""
        return False

    @property
    def is_deterministic(self) -> bool:
        """With `matches`, makes a filter a `Condition`."""
        return self.is_deterministic_filter

    def matches(self, env: Env, row: Any) -> bool:
        return bool(self.apply(env, [row]))

    def step(self, env: Env) -> RowStep | None:
        """Describes it, if it maps each row to one row and has no effects."""
        return None

    def apply(self, env: Env, rows: Rows) -> Any:
        raise NotImplementedError

    def expand(self, env: Env, rows: Rows) -> Iterator[Rows]:
        raise NotImplementedError

    def reads(self) -> Fields | None:
        """Returns the row fields that it reads; None for all or unknown."""
        return None

    def paths(self) -> list[FieldPath] | None:
        """Like `reads`, with the paths into the fields where it reads only a part of them."""
        fields = self.reads()
        return None if fields is None or len(fields) > MAX_PATHS else [(name,) for name in fields]

    def required_keys(self, env: Env) -> Any:
        """Returns the planner's `RequiredKeys`, if it drops the rows without certain values and raises no error."""
        return None

    def edit(self, env: Env) -> RowEdit | None:
        """Describes it, if it has no effects, and leaves all but some named fields unread and unchanged."""
        return None

    def drops(self) -> list[str] | None:
        """Returns the fields that it removes without reading them, if that is all it does."""
        return None

    def growth(self, env: Env) -> float:
        """Returns the maximum size of an output row as a multiple of its input row (see `growth`)."""
        return 1.0 if self.keeps_rows else function_growth(self.func, env)


class RowReads(NamedTuple):
    """What a pipeline reads of its rows. A row that lacks a `required` field may be shown whole in an error."""

    tree: PathTree
    required: Fields


def reads_of(operations: Sequence[Operation], final: Fields | None = None) -> RowReads | None:
    """Returns None if the operations need whole rows. `final` are the fields that are read of the rows they keep."""
    paths: list[FieldPath] = []
    required: set[Any] = set()
    for operation in operations:
        found = operation.paths()
        if found is None or len(paths) + len(found) > MAX_PATHS:
            return None
        paths += found
        if not operation.hides_missing_fields:
            required.update(path[0] for path in found)
        if not operation.keeps_rows:
            return RowReads(path_tree(paths), frozenset(required))
    if final is None or len(final) > MAX_PATHS:
        return None
    return RowReads(path_tree(paths) | dict.fromkeys(final), final | required)


def function_growth(func: Any, env: Env) -> float:
    if func is None or func.compiled_body is None or len(func.slots) != 1:
        return inf
    return growth_of(func.compiled_body, func.slots[0], env.params)


class MapRows(Operation):
    """Applies `func` to each row."""

    __slots__ = ()

    def __init__(self, func: Any, path: Path) -> None:
        super().__init__("map", path, func)

    def apply(self, env: Env, rows: Rows) -> Rows:
        return self.func.each(rows)  # type: ignore[no-any-return]

    def step(self, env: Env) -> RowStep | None:
        return function_step(self.func.compiled_body, self.func.slots, env.params)

    def reads(self) -> Fields | None:
        return fields_read(self.func)

    def paths(self) -> list[FieldPath] | None:
        return paths_read(self.func)


class RowOperation(Operation):
    """Any operation given as a Python function from (env, rows) to rows."""

    __slots__ = ("_apply",)

    def __init__(self, kind: str, path: Path, apply: Callable[[Any, Rows], Any], func: Any = None) -> None:
        super().__init__(kind, path, func)
        self._apply = apply

    def apply(self, env: Env, rows: Rows) -> Any:
        return self._apply(env, rows)


class Terminal:
    """An aggregation: `begin` creates an accumulator, `step` adds rows, `end` returns the value. One per group.

    An accumulator may be NO_ROWS until it receives a row; a group that stays NO_ROWS is omitted.
    """

    __slots__ = ()

    def reads(self) -> Fields | None:
        """Returns the row fields that it reads; None for all or unknown."""
        return None

    def attach(self, stream: Any) -> None:
        """Receives the source stream, for terminals that retain some of its rows."""

    def begin(self, env: Env) -> Any:
        raise NotImplementedError

    def step(self, env: Env, accumulator: Any, rows: Rows) -> Any:
        raise NotImplementedError

    def end(self, env: Env, accumulator: Any) -> Any:
        return accumulator

    def split_for_parallel_scan(self) -> tuple[Terminal, Terminal] | None:
        """Splits the aggregation for a parallel scan, or returns None if it cannot be split.

        The first terminal reduces a subset of the rows to a list. The second consumes those lists as if they were rows,
        and can continue from this terminal's accumulator.
        """
        return None

"""The non-datum values of terms: databases, tables, slices, selections and grouped data.

All but grouped data are lazy references: no rows are read until they are needed.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any, Protocol

from rewinddb.model.errors import THE_TERM, Path, ReqlError
from rewinddb.model.pacing import MaybeYield, never_yield, paced_sort, stepwise
from rewinddb.model.values import datum as d
from rewinddb.model.values import order
from rewinddb.model.values.lazy_row import MIN_LAZY_BYTES, LazyRow, lazy_row
from rewinddb.reql.context.env import Env, TableSource


class Value:
    """Base class of non-datum values. `type_label` is the name used in type errors."""

    __slots__ = ()
    type_label = "VALUE"

    def describe(self) -> str:
        """The value as type errors print it."""
        return f"VALUE {self.type_label}"


@dataclass(slots=True, eq=False)
class Db(Value):
    type_label = "DATABASE"

    name: str
    uuid: str

    def describe(self) -> str:
        return f'db("{self.name}")'


@dataclass(slots=True, eq=False)
class Table(Value):
    """A whole table, read through `source`. `path` is that of the term that named it, for errors."""

    type_label = "TABLE"

    db: Db
    name: str
    source: TableSource
    path: Path | None = None

    def describe(self) -> str:
        return f'table("{self.name}")'


@dataclass(slots=True, eq=False)
class TableSlice(Value):
    """A range of a table by primary key or index.

    Bounds are datums, with MINVAL and MAXVAL for unbounded. `index` is None until one is chosen. `sorting` is 0 (none),
    1 (ascending) or -1 (descending).
    """

    type_label = "TABLE_SLICE"

    table: Table
    index: str | None = None
    low: Any = d.MINVAL
    high: Any = d.MAXVAL
    low_open: bool = True
    high_open: bool = True
    sorting: int = 0

    @property
    def bounded(self) -> bool:
        """Whether bounds were given. Open bounds at both extremes do not count, but closed ones do."""
        is_unbounded = self.low is d.MINVAL and self.high is d.MAXVAL
        return not (is_unbounded and self.low_open and self.high_open)

    def is_empty(self, pace: MaybeYield) -> bool:
        """Whether no key can lie between the bounds (datum_range_t::is_empty)."""
        if (sign := order.compare(self.low, self.high, pace)) != 0:
            return sign > 0
        return self.low_open or self.high_open

    def describe(self) -> str:
        return f"SELECTION ON table({self.table.name})"


class Condition(Protocol):
    """A test that the rows of a selection have passed. A write repeats it on a row that has changed since."""

    @property
    def is_deterministic(self) -> bool:
        """If not, `matches` may read tables and wait."""

    def matches(self, env: Env, row: Any) -> bool: ...


type Conditions = tuple[Condition, ...]


@dataclass(slots=True, eq=False)
class Selection(Value):
    """Rows of one table, which may be written to. `conditions` are all its tests of a row by itself, in order."""

    type_label = "SELECTION"

    table: Table
    stream: Any
    conditions: Conditions

    @classmethod
    def of(cls, table: Table, source: Any) -> Selection:
        """The rows of a stream that reads the table itself."""
        return cls(table, source, source.conditions)

    def describe(self) -> str:
        return f"SELECTION ON table({self.table.name})"


class SingleSelection(Value):
    """One row of a table, possibly missing. The row stays JSON text until its value is needed.

    Attributes:
        origin: For `changes`, how the row was found: ("get",), or a description of its slice or stream.
        stored_key: The encoded `key`, if already known.
        conditions: As for `Selection`. None if the row was named by its key, and so need not exist.

    Args:
        find: Loads the row lazily, instead of `text`. Used for the target of a write, and for min and max of an index,
            where the key is also unknown.
    """

    __slots__ = ("_datum", "_find", "_key", "_loaded", "_text", "conditions", "origin", "stored_key", "table")
    type_label = "SINGLE_SELECTION"

    def __init__(
        self,
        table: Table,
        key: Any,
        text: bytes | None,
        origin: Any = None,
        find: Callable[[], bytes | None] | None = None,
    ) -> None:
        self.table = table
        self._key = key
        self._text = text
        self._loaded = False
        self._datum: Any = None
        self._find = find
        self.stored_key: bytes | None = None
        self.origin = origin
        self.conditions: Conditions | None = None

    @property
    def key(self) -> Any:
        """The row's primary key."""
        if self._key is None:
            self.datum()
        return self._key

    def text(self) -> bytes:
        """The row's JSON text, `null` if there is none."""
        if self._find is not None:
            self.datum()
        return b"null" if self._text is None else self._text

    @property
    def is_large(self) -> bool:
        """Whether a large row has been read."""
        return self._text is not None and len(self._text) >= MIN_LAZY_BYTES

    def large_row(self) -> LazyRow | None:
        """The row with its offsets, if it is large, and has been read but not decoded."""
        text = self._text
        return None if text is None or len(text) < MIN_LAZY_BYTES or self._loaded else lazy_row(text)

    def datum(self) -> Any:
        if not self._loaded:
            if self._find is not None:
                self._text = self._found(self._find)
                self._find = None
            if self._text is not None:
                self._datum = d.loads(self._text)
                if self._key is None:
                    self._key = self._datum[self.table.source.primary_key]
            self._loaded = True
        return self._datum

    @staticmethod
    def _found(find: Callable[[], bytes | None]) -> bytes | None:
        try:
            return find()
        except ReqlError as error:
            error.at = THE_TERM  # blame the term that reads the row
            raise

    def describe(self) -> str:
        return d.print_datum(self.datum())


class Grouped(Value):
    """Grouped data: groups in the order of their keys once sorted. Maps hashable keys to (group, value)."""

    __slots__ = ("groups",)
    type_label = "GROUPED_DATA"

    def __init__(self, groups: dict[Any, tuple[Any, Any]] | None = None) -> None:
        self.groups = {} if groups is None else groups

    def items(self, pace: MaybeYield = never_yield) -> Iterator[tuple[Any, Any]]:
        """(group, value) in the order of the groups."""
        return iter(
            stepwise(paced_sort(list(self.groups.values()), lambda pair: order.sort_key(pair[0], pace), pace), pace)
        )

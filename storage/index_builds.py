"""Orders the background work on secondary indexes: first the builds, then the lists of the rows that indexes omit."""

from typing import Protocol

from rewinddb.model.catalog import Catalog, Index
from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.index_function import lists_omitted_rows
from rewinddb.storage.engine import Engine
from rewinddb.storage.layout import omitted_key
from rewinddb.storage.sindex import OmittedRows, Sindex, SindexBuilder, has_omitted_rows


class IndexedRows(Protocol):
    """The state machine, as far as the builds need it."""

    engine: Engine
    catalog: Catalog

    @property
    def can_build(self) -> bool: ...
    @property
    def has_partial_entry(self) -> bool: ...
    def compile_index(self, sindex: Sindex) -> bool: ...
    def index_is_ready(self, sindex: Sindex) -> None: ...


class IndexBuilds:
    """The unfinished indexes of one engine. `builder` has those that are not ready."""

    def __init__(self, rows: IndexedRows, clock: MonotonicClock) -> None:
        self._rows = rows
        self.builder = SindexBuilder(rows.engine, clock, rows.index_is_ready)
        self._omitted_builder = SindexBuilder(rows.engine, clock, self._omitted_rows_are_listed)

    def add(self, sindex: Sindex) -> None:
        """Builds an index from its beginning or its last chunk."""
        self.builder.add(sindex)
        self._omitted_builder.forget(sindex.index_id)

    def add_unlisted(self, omitted: OmittedRows) -> None:
        self._omitted_builder.add(omitted)

    def require_omitted_rows(self, sindex: Sindex, index: Index | None = None) -> None:
        """Makes `step` list the rows that a ready index omits, unless they are known."""
        index = index or self._rows.catalog.index(sindex.index_id)[1]
        marker = self._rows.engine.get(omitted_key(sindex.index_id))
        if lists_omitted_rows(index.definition) and not has_omitted_rows(index, marker):
            self.add_unlisted(OmittedRows(sindex.table_id, sindex.index_id))

    def forget(self, index_id: int) -> None:
        self.builder.forget(index_id)
        self._omitted_builder.forget(index_id)

    def step(self, budget_s: float) -> bool:
        """See `Machine.build_step`."""
        if self._rows.has_partial_entry:
            return True
        if not self._rows.can_build:
            return False
        return self._next_builder().step(budget_s, self._rows.compile_index) or self.lacks_omitted_rows

    def _next_builder(self) -> SindexBuilder:
        return self.builder if self.builder.waiting else self._omitted_builder

    @property
    def lacks_omitted_rows(self) -> bool:
        """Whether the rows that some ready index omits are still to be listed."""
        return bool(self._omitted_builder.waiting)

    def next_chunk(self) -> tuple[bytes, bytes, int] | None:
        """The (low, high, row limit) that the next `step` reads first, if any."""
        builder = self._next_builder()
        return builder.next_chunk() if builder.waiting else None

    @property
    def waiting(self) -> list[int]:
        """The IDs of the indexes that are not ready, in the order in which they are built."""
        return [*self.builder.deferred, *self.builder.waiting]

    def _omitted_rows_are_listed(self, sindex: Sindex) -> None:
        if not self.lacks_omitted_rows:  # once for all indexes, since readers then load a new checkpoint
            self._rows.index_is_ready(sindex)

"""Reads what a `Machine` keeps in memory about an engine. With thousands of tables, that takes long enough to yield."""

from collections.abc import Iterator

from rewinddb.model.catalog import Catalog
from rewinddb.model.index_function import lists_omitted_rows
from rewinddb.model.pacing import MaybeYield, never_yield, paced
from rewinddb.storage import layout
from rewinddb.storage.catalog_documents import load_catalog
from rewinddb.storage.engine import Engine, scan
from rewinddb.storage.sindex import IndexedTable, OmittedRows, Sindex, has_omitted_rows


class StoredState:
    """The state of an engine that nobody writes to meanwhile. `unlisted` are its pending builds of omitted rows."""

    def __init__(self, engine: Engine, maybe_yield: MaybeYield = never_yield) -> None:
        def by_id(low: bytes, high: bytes) -> Iterator[tuple[int, bytes]]:
            return ((layout.id_in_key(key), value) for key, value in paced(scan(engine, low, high), maybe_yield))

        self.catalog = Catalog()
        load_catalog(engine, self.catalog, maybe_yield)
        self.counts = {one: int.from_bytes(count, "big") for one, count in by_id(layout.COUNTS_LOW, layout.COUNTS_HIGH)}
        self.tables: dict[int, IndexedTable] = {}
        self.sindexes: dict[int, Sindex] = {}
        self.unlisted: list[OmittedRows] = []
        marks = dict(by_id(layout.READY_LOW, layout.READY_HIGH))
        omitted = dict(by_id(layout.OMITTED_LOW, layout.OMITTED_HIGH))
        for table_id, table in paced(self.catalog.tables.items(), maybe_yield):
            self.tables[table_id] = indexed = IndexedTable(table_id)
            for index in table.indexes.values():
                index_id = index.index_id
                self.sindexes[index_id] = sindex = Sindex(table_id, index_id, marks.get(index_id))
                indexed.sindexes.append(sindex)
                must_list = sindex.is_ready and lists_omitted_rows(index.definition)
                if must_list and not has_omitted_rows(index, omitted.get(index_id)):
                    self.unlisted.append(OmittedRows(table_id, index_id))

"""Reads a whole index or checkpoint through the chunked interfaces that the server uses."""

from rewinddb.storage.engine import scan
from rewinddb.storage.layout import PREFIX_BYTES, prefix_end, sindex_prefix, table_prefix

CHUNK_ENTRIES = 300


def stored_rows(machine, table_id):
    """The (key, row) pairs that the engine has for a table, which need not exist."""
    return _stored(machine, table_prefix(table_id))


def stored_entries(machine, index_id):
    """The entries that the engine has for an index, which need not exist or be complete."""
    return _stored(machine, sindex_prefix(index_id))


def _stored(machine, prefix):
    return [(key[PREFIX_BYTES:], value) for key, value in scan(machine.engine, prefix, prefix_end(prefix))]


def index_entries(store, index_id, low=None, high=None, reverse=False):
    """Yields each (index key with its suffix, primary key) of [low, high) in order."""
    while True:
        keys, primary_keys = store.scan_index_chunk(index_id, low, high, CHUNK_ENTRIES, reverse)
        yield from zip(keys, primary_keys, strict=True)
        if len(keys) < CHUNK_ENTRIES:
            return
        if reverse:
            high = keys[-1]
        else:
            low = keys[-1] + b"\0"


def all_blocks(checkpoint):
    """Yields the blocks of all tables, by table ID."""
    for table_id in sorted(checkpoint.catalog.tables):
        yield from checkpoint.blocks(table_id)

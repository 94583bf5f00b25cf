"""Reads a whole index or checkpoint through the chunked interfaces that the server uses."""

CHUNK_ENTRIES = 300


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

"""Decodes the chunks of a restore."""

from rewinddb.backup.recovery.restore.row_chunks import RowChunk
from rewinddb.model.log.packed_rows import decode_rows as rows_in_plain
from rewinddb.model.log.packed_rows import unpack_rows


def rows_in(chunks: list[RowChunk]) -> dict[int, dict[bytes, bytes]]:
    found: dict[int, dict[bytes, bytes]] = {}
    for chunk in chunks:
        keys, rows = unpack_rows(chunk.packed)
        assert rows_in_plain(chunk.plain) == (keys, rows)
        assert (len(rows), sum(map(len, rows))) == (chunk.rows, chunk.row_bytes)
        part = dict(zip(keys, rows, strict=True))
        assert len(part) == len(keys) and not part.keys() & found.get(chunk.table_id, {}).keys()
        found.setdefault(chunk.table_id, {}).update(part)
    return found

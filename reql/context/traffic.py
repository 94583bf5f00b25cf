"""Per-table counters of rows read and written.

Counting costs one addition per read or chunk. Rates are derived by sampling.
"""

from rewinddb.reql.syntax.chunk_size import FIRST_ROWS, fitting_rows


class TableCounters:
    """The rows of one table that queries have read and written since the server started.

    Attributes:
        chunk_rows: How many rows to read at once, estimated from the size of those last read.
    """

    __slots__ = ("chunk_rows", "read", "written")

    def __init__(self) -> None:
        self.read = 0
        self.written = 0
        self.chunk_rows = FIRST_ROWS

    def add_chunk(self, rows: list[bytes]) -> None:
        """Counts rows that were read together, and adapts `chunk_rows` to their size."""
        if rows:
            self.read += len(rows)
            self.chunk_rows = fitting_rows(len(rows), sum(map(len, rows)))

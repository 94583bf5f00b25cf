"""The check that precedes a load into an existing table.

A failed load drops the tables that it created, but rows that have replaced others stay. So if any of its tables exists,
a restore or import first reads all of its input, through the same readers as for the load, and writes nothing unless
that succeeds. A pipe can be read only once, and is copied to an unnamed file for that.
"""

import shutil
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from typing import IO, Final

from rewinddb.dump.projection import decode_row
from rewinddb.model.errors import ReqlError, ToolFailed, UnfitArchive
from rewinddb.model.values.datum import canonical
from rewinddb.model.values.keys import primary_key_bytes

KEY_HINT: Final = "Correct that row, or load the rows into a new table that has another primary key (--pkey FIELD)."
_COPY_BYTES: Final = 1 << 20


@contextmanager
def buffered_pipe(pipe: IO[bytes], name: str, temp_dir: str | None, hint: str) -> Iterator[IO[bytes]]:
    """Yields an unnamed file with the content of a pipe. Raises ToolFailed, with `hint`."""
    with ExitStack() as stack:
        try:
            copy = stack.enter_context(tempfile.TemporaryFile(dir=temp_dir))
            shutil.copyfileobj(pipe, copy, _COPY_BYTES)
            copy.flush()
        except OSError as error:
            raise ToolFailed(f"Cannot buffer {name}: {error.strerror or error}.", hint) from error
        yield copy


def check_rows(name: str, key: str, rows: Iterable[bytes]) -> None:
    """Raises UnfitArchive for a row of the file `name` that no table with the primary key `key` can hold."""
    for row in rows:
        document = decode_row(row)
        try:
            if b"$reql_type$" in row:
                document = canonical(document)
        except ReqlError as error:
            raise UnfitArchive(f"A row of {name} has a value that no server accepts: {error.message}") from error
        try:
            if key in document:
                primary_key_bytes(document[key])
        except ReqlError as error:
            raise UnfitArchive(f"A row of {name} has an invalid {key!r}: {error.message}", KEY_HINT) from error

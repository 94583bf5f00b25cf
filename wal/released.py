"""Disposes of released WAL segments: hands them over for retention, recycles a few and deletes the rest.

A file is recycled only under a new name, and only if it was not handed over.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path

from rewinddb.wal.files import Files
from rewinddb.wal.segment import Segment, spare_name

TakeFile = Callable[[Segment], bool]
"""Moves a released segment's file elsewhere, or returns False to decline. Called on the writer thread."""


def not_wanted(segment: Segment) -> bool:
    """The default `TakeFile`: retains no segment."""
    return False


class ReleasedFiles:
    """The pool of spare files kept for reuse. Only `keep_none` may be called from outside the writer thread."""

    def __init__(self, files: Files, folder: Path, spares: Sequence[Path], most_spares: int, take: TakeFile) -> None:
        self._files = files
        self._folder = folder
        self._spares = list(spares)
        self._most_spares = most_spares
        self._take = take

    def keep_none(self) -> None:
        """Stops keeping spares. The next `trim` deletes the existing ones."""
        self._most_spares = 0

    def trim(self) -> None:
        while len(self._spares) > self._most_spares:
            self._files.remove(self._spares.pop())

    def use_again(self, path: Path) -> bool:
        """Renames a spare file to `path`. Returns False if there is none."""
        if not self._spares:
            return False
        self._files.rename(self._spares.pop(), path)
        return True

    def add(self, segment: Segment, has_usual_size: bool) -> None:
        """Hands over, recycles or deletes the file of a released segment. The caller syncs the directory."""
        if self._take(segment):
            return
        if len(self._spares) < self._most_spares and has_usual_size:
            spare = self._folder / spare_name(segment.number)
            self._files.rename(segment.path, spare)
            self._spares.append(spare)
        else:
            self._files.remove(segment.path)

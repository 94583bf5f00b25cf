"""Disposes of WAL segments that are no longer needed for crash recovery.

Each is offered to a retention callback, and otherwise recycled under a new name or deleted. These files are not
needed, so it is no error if somebody else has deleted one.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path

from rewinddb.wal.files import Files
from rewinddb.wal.segment import Segment, spare_name

RetainSegment = Callable[[Segment], bool]
"""Moves a released segment's file elsewhere, or returns False to decline. Called on the writer thread."""


def retain_none(segment: Segment) -> bool:
    """The default `RetainSegment`: retains no segment."""
    return False


class SegmentRecycler:
    """The pool of spare files kept for reuse. Other threads may only stop and resume recycling."""

    def __init__(
        self, files: Files, directory: Path, spares: Sequence[Path], max_spares: int, take: RetainSegment
    ) -> None:
        self._files = files
        self._directory = directory
        self._spares = list(spares)
        self._max_spares = self._usual_spares = max_spares
        self._take = take

    def stop_recycling(self) -> None:
        """Stops keeping spares. The next `trim` deletes the existing ones."""
        self._max_spares = 0

    def resume_recycling(self) -> None:
        self._max_spares = self._usual_spares

    def trim(self) -> None:
        while len(self._spares) > self._max_spares:
            with suppress(FileNotFoundError):
                self._files.remove(self._spares.pop())

    def reuse(self, path: Path) -> bool:
        """Renames a spare file to `path`. Returns False if there is none."""
        while self._spares:
            with suppress(FileNotFoundError):
                self._files.rename(self._spares.pop(), path)
                return True
        return False

    def add(self, segment: Segment, has_usual_size: bool) -> None:
        """Hands over, recycles or deletes the file of a released segment. The caller syncs the directory."""
        if self._take(segment):
            return
        with suppress(FileNotFoundError):
            if len(self._spares) < self._max_spares and has_usual_size:
                spare = self._directory / spare_name(segment.number)
                self._files.rename(segment.path, spare)
                self._spares.append(spare)
            else:
                self._files.remove(segment.path)

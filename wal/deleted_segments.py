"""Finds segment files that were deleted under a running writer, and makes the remaining log usable."""

from collections.abc import Sequence
from pathlib import Path
from typing import Final

from rewinddb.operating_system.paths import exists
from rewinddb.wal.files import Files, write_all
from rewinddb.wal.segment import Segment, page_end, spare_name

COPY_BYTES: Final = 1 << 20


def deleted_segments(directory: Path, segments: Sequence[Segment], first_index: int) -> list[Segment]:
    """Ignores the segments before the entry `first_index`, which the writer may be releasing."""
    try:
        listed = {path.name for path in directory.iterdir()}
    except OSError:  # for example without a free descriptor, which `exists` does not need
        listed = set()
    begin = max((at for at, segment in enumerate(segments) if segment.first_index <= first_index), default=0)
    return [segment for segment in segments[begin:] if segment.path.name not in listed and not exists(segment.path)]


def recreate_segment(files: Files, handle: int, segment: Segment) -> None:
    """Writes the file of a segment again from its open descriptor, unless it exists. Raises OSError."""
    directory = segment.path.parent
    files.make_directory(directory)
    if segment.path.name in files.names(directory):
        return
    partial, end = directory / spare_name(segment.number), page_end(segment.end)
    copy = files.open(partial, writable=True, create=True)
    try:
        for offset in range(0, end, COPY_BYTES):
            write_all(files, copy, files.pread(handle, min(COPY_BYTES, end - offset), offset), offset)
        files.datasync(copy)
    except OSError:
        files.remove(partial)  # the disk may be full
        raise
    finally:
        files.close(copy)
    files.rename(partial, segment.path)
    files.sync_directory(directory)
    files.sync_directory(directory.parent)


def remove_before_gap(files: Files, segments: Sequence[Segment], flushed_index: int) -> None:
    """Removes the segments before the last missing one, if their entries are flushed: a log with a gap is refused."""
    names = files.names(segments[0].path.parent)
    after = max((at + 1 for at, segment in enumerate(segments) if segment.path.name not in names), default=0)
    if after < len(segments) and segments[after].first_index <= flushed_index + 1:
        for segment in segments[:after]:
            if segment.path.name in names:
                files.remove(segment.path)
        files.sync_directory(segments[0].path.parent)

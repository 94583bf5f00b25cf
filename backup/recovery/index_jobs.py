"""The worker job that computes index entries for a running server."""

from __future__ import annotations

import sys
from pathlib import Path

from rewinddb.backup.images.image_loading import max_worker_count
from rewinddb.backup.recovery import index_files
from rewinddb.server.host.event_loop import RECURSION_LIMIT
from rewinddb.server.jobs.messages import SimpleRequest
from rewinddb.server.jobs.pipe import SimplePipe
from rewinddb.storage.sindex_bulk import IndexFiles


class WriteIndexFiles(SimpleRequest[IndexFiles], tag="write_index_files", frozen=True, kw_only=True):
    """Reads the checkpoint `rows` in the directory `scratch`, and writes the files next to it."""

    index_ids: list[int]
    scratch: Path


def write_index_files(request: WriteIndexFiles, pipe: SimplePipe) -> IndexFiles:
    sys.setrecursionlimit(max(sys.getrecursionlimit(), RECURSION_LIMIT))
    rows, files = request.scratch / "rows", request.scratch / "files"
    return index_files.write_index_files(rows, request.index_ids, files, pipe.step, max_worker_count())

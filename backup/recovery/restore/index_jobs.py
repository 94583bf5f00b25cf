"""The worker job that computes index entries for a running server."""

import sys
from pathlib import Path

from rewinddb.backup.images.image_loading import max_worker_count
from rewinddb.backup.recovery.restore import index_files
from rewinddb.backup.recovery.restore.entry_staging import StagedTable
from rewinddb.backup.recovery.restore.index_reuse import staged_ids, write_reused_files
from rewinddb.server.host.event_loop import RECURSION_LIMIT
from rewinddb.server.jobs.messages import SimpleRequest
from rewinddb.server.jobs.pipe import SimplePipe
from rewinddb.storage.checkpoint_reader import CheckpointReader
from rewinddb.storage.sindex_bulk import IndexFiles


class WriteIndexFiles(SimpleRequest[IndexFiles], tag="write_index_files", frozen=True, kw_only=True):
    """Reads the checkpoint `rows` in the directory `scratch`, and writes the files next to it.

    The indexes in `staged` reuse stored entries.
    """

    index_ids: list[int]
    scratch: Path
    staged: list[StagedTable] = []


def write_index_files(request: WriteIndexFiles, pipe: SimplePipe) -> IndexFiles:
    sys.setrecursionlimit(max(sys.getrecursionlimit(), RECURSION_LIMIT))
    rows, files = request.scratch / "rows", request.scratch / "files"
    with CheckpointReader(rows) as reader:
        reused = write_reused_files(reader, request.staged, request.scratch / "reused", pipe.step, max_worker_count())
        others = set(request.index_ids).difference(staged_ids(reader.catalog, request.staged))
    if not others:
        return reused
    built = index_files.write_index_files(rows, others, files, pipe.step, max_worker_count())
    return IndexFiles(reused.paths + built.paths, reused.with_long_keys + built.with_long_keys, request.index_ids)

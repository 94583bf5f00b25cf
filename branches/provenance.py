"""Where a branch's data came from, and the checkpoint at which its own history starts.

Invariant: that checkpoint is taken after masking, and the branch has nothing older. So no query on its history can
return a value that masking removed.
"""

import secrets
from pathlib import Path
from typing import Final

import msgspec

from rewinddb.backup.recovery.reading.checkpoints import CHECKPOINTS_DIR, Checkpoint
from rewinddb.backup.recovery.reading.image_rows import CheckpointRows
from rewinddb.model.errors import Corrupt
from rewinddb.operating_system.os_calls import sync_path, write_atomically
from rewinddb.storage.checkpoint_reader import CheckpointReader

PROVENANCE_FILE: Final = "lineage.json"
SERVER: Final = ""  # the ID of the server's own history


class Provenance(msgspec.Struct, frozen=True, kw_only=True):
    """The origin of a branch's data. A reset starts a new history, with a new provenance.

    Attributes:
        history_id: identifies the branch's log.
        start: the branch's first checkpoint.
        source_id: the `history_id` that it was copied from, or SERVER.
        source: the position in that history.
        masking_id: the `history_id` of the nearest branch, itself or an ancestor, that ran `prepare`; "" if none.
    """

    history_id: str
    start: Checkpoint
    source_id: str
    source: Checkpoint
    masking_id: str

    @property
    def is_exact_copy(self) -> bool:
        """Whether the rows at `start` are those at `source`."""
        return self.masking_id != self.history_id


def new_provenance(start: Checkpoint, source: Checkpoint, parent: Provenance | None, may_be_masked: bool) -> Provenance:
    """Returns the provenance of a copy of the branch `parent`, or of the server if that is None."""
    history_id = secrets.token_hex(8)
    return Provenance(
        history_id=history_id,
        start=start,
        source_id=SERVER if parent is None else parent.history_id,
        source=source,
        masking_id=history_id if may_be_masked else "" if parent is None else parent.masking_id,
    )


def write_provenance(folder: Path, provenance: Provenance) -> None:
    """Raises OSError."""
    write_atomically(folder / PROVENANCE_FILE, msgspec.json.encode(provenance), mode=0o600)


def read_provenance(folder: Path) -> Provenance | None:
    """Returns None for a branch that an earlier release created. Raises Corrupt."""
    try:
        return msgspec.json.decode((folder / PROVENANCE_FILE).read_bytes(), type=Provenance)
    except FileNotFoundError:
        return None
    except (OSError, msgspec.MsgspecError) as error:
        raise Corrupt(f"{folder / PROVENANCE_FILE} cannot be read: {error}.", "Reset the branch.") from error


def create_first_checkpoint(rows: Path, raft_term: int, now_ms: int) -> Checkpoint:
    """Hard-links a closed storage directory as a checkpoint of its data directory. Blocks. Raises OSError."""
    with CheckpointReader(rows) as reader:
        checkpoint = Checkpoint(reader.applied_index, raft_term, now_ms)
    folder = rows.with_name(CHECKPOINTS_DIR) / checkpoint.name
    folder.parent.mkdir(mode=0o700)
    CheckpointRows(rows).load_into(folder, None, 0, lambda *progress: None)
    copied = [path for path in folder.iterdir() if path.stat().st_nlink == 1]
    for path in (*copied, folder, folder.parent, rows.parent):
        sync_path(path)
    return checkpoint

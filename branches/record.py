"""What is kept of a branch, in a folder of its own.

    branches/<name>/branch.json   the record
    branches/<name>/data/         an ordinary data folder
    branches/<name>/server.log    what its process has to say
    branches/<name>/used          an empty file, created at the first login

One rule: a folder without a dot in its name is a whole branch. While one is made or deleted, its folder has another
name.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final

import msgspec

from rewinddb.model.errors import Corrupt
from rewinddb.os_calls import sync_path, write_atomically

RECORD_FILE: Final = "branch.json"
DATA_DIR: Final = "data"
LOG_FILE: Final = "server.log"
CREATING_SUFFIX: Final = ".making"
DROPPED_SUFFIX: Final = ".dropped"
REPLACED_SUFFIX: Final = ".replaced"  # the previous folder during a reset, until the new one has its name
USED_FILE: Final = "used"


class BranchRequest(msgspec.Struct, frozen=True, kw_only=True):
    """What was asked for, so that a reset makes the same again.

    at: words for a moment; "" for now. source: another branch to begin with. keep_ms: 0 for ever. credential: of all
    users who have a password; None: they keep theirs. prepare: see `preparing.statements`. read_only: drivers cannot
    write.
    """

    name: str
    at: str = ""
    source: str = ""
    keep_ms: int = 0
    allow: tuple[str, ...] = ()
    credential: dict[str, Any] | None = None
    prepare: str = ""
    read_only: bool = False


class BranchRecord(msgspec.Struct, frozen=True, kw_only=True):
    """A branch that was made. log_index: the entry of the server's log that it is as of. Times are the log's."""

    request: BranchRequest
    port: int
    log_index: int
    moment_ms: int
    made_ms: int
    ends_ms: int

    @property
    def name(self) -> str:
        return self.request.name


def write_record(folder: Path, record: BranchRecord) -> None:
    """Keeps it durably. Raises OSError."""
    write_atomically(folder / RECORD_FILE, msgspec.json.encode(record), mode=0o600)
    sync_path(folder)


def read_record(folder: Path) -> BranchRecord:
    """Raises Corrupt."""
    try:
        return msgspec.json.decode((folder / RECORD_FILE).read_bytes(), type=BranchRecord)
    except (OSError, msgspec.MsgspecError) as error:
        raise Corrupt(
            f"{folder / RECORD_FILE} cannot be read: {error}.",
            f"Nothing serves that branch. Delete the folder {folder} if you do not need it.",
        ) from error

"""A branch's stored record and directory layout.

    branches/<name>/branch.json   the record
    branches/<name>/lineage.json  see `provenance`
    branches/<name>/data/         an ordinary data directory
    branches/<name>/server.log    the output of its process
    branches/<name>/used          an empty file, touched each second while a client is logged in

Invariant: a directory without a suffix is a complete branch. It has a suffix while it is created or deleted.
"""

from pathlib import Path
from typing import Final

import msgspec

from rewinddb.model.errors import Corrupt
from rewinddb.model.users import StoredCredential
from rewinddb.operating_system.os_calls import sync_path, write_atomically

RECORD_FILE: Final = "branch.json"
DATA_DIR: Final = "data"
LOG_FILE: Final = "server.log"
CREATING_SUFFIX: Final = ".making"
DROPPED_SUFFIX: Final = ".dropped"
REPLACED_SUFFIX: Final = ".replaced"  # the previous directory during a reset, until the new one has its name
USED_FILE: Final = "used"
LOGIN_REFUSED_FILE: Final = "login_refused"


class BranchRequest(msgspec.Struct, frozen=True, kw_only=True):
    """The parameters of a branch, stored so that a reset can repeat them.

    Attributes:
        at: the recovery target; "" for the current state.
        source: the branch to copy; "" for the server.
        keep_ms: its lifetime; 0 for unlimited.
        allow: see `settings.OPTIONAL_FEATURES`.
        credential: the password of `admin`, from which the others are derived; None keeps the server's.
        prepare: see `prepare.statements`.
    """

    name: str
    at: str = ""
    source: str = ""
    keep_ms: int = 0
    allow: tuple[str, ...] = ()
    credential: StoredCredential | None = None
    prepare: str = ""
    read_only: bool = False


class BranchRecord(msgspec.Struct, frozen=True, kw_only=True):
    """An existing branch. `log_index` and `moment_ms` are its position in the server's log. Times are log time."""

    request: BranchRequest
    port: int
    log_index: int
    moment_ms: int
    made_ms: int
    ends_ms: int

    @property
    def name(self) -> str:
        return self.request.name

    def with_lifetime(self, keep_ms: int, now_ms: int) -> BranchRecord:
        """Returns the record with a lifetime that counts from now and from each later reset; 0 for unlimited."""
        request = msgspec.structs.replace(self.request, keep_ms=keep_ms)
        return msgspec.structs.replace(self, request=request, ends_ms=now_ms + keep_ms if keep_ms else 0)


def write_record(folder: Path, record: BranchRecord) -> None:
    """Writes the record atomically and durably. Raises OSError."""
    write_atomically(folder / RECORD_FILE, msgspec.json.encode(record), mode=0o600)
    sync_path(folder)


def read_record(folder: Path) -> BranchRecord:
    """Reads the record. Raises Corrupt."""
    try:
        return msgspec.json.decode((folder / RECORD_FILE).read_bytes(), type=BranchRecord)
    except (OSError, msgspec.MsgspecError) as error:
        raise Corrupt(
            f"{folder / RECORD_FILE} cannot be read: {error}.",
            f"The branch is not served. Delete the directory {folder} if you do not need it.",
        ) from error

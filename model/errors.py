"""Every error that crosses a folder, on one page.

There are two families. `ReqlError` and its children are what a driver receives: RethinkDB's classes, numbers and
messages, with the path (backtrace) of the term that failed. `RewindError` and its children are errors inside; only
`proxy/fibers` turns them into ReQL errors.

    ReqlError
    ├── ReqlClientError            16: the driver broke the protocol
    ├── ReqlCompileError           17: the query does not make sense before it runs
    └── ReqlRuntimeError           18
        ├── ReqlInternalError              1000000
        ├── ReqlResourceLimitError         2000000
        ├── ReqlQueryLogicError            3000000
        │   └── ReqlNonExistenceError      3100000: the one that `default` catches
        ├── ReqlOpFailedError              4100000: surely not done
        ├── ReqlOpIndeterminateError       4200000: may have been done
        ├── ReqlUserError                  5000000
        └── ReqlPermissionError            6000000
"""

from __future__ import annotations

from typing import ClassVar, Final

Frame = int | str
Path = tuple[Frame, ...]


THE_TERM: Final = -1
NO_LEADER: Final = "No server leads at the moment: a majority cannot be reached."
MAX_REQL_MESSAGE: Final = (1 << 20) + 4096  # characters: one value of 1 MiB, and the text around it
MAX_MESSAGE: Final = 64 << 10  # characters of any other error
_KEPT_CHARACTERS: Final = 300


def shortened(message: str, limit: int) -> str:
    """Returns only the start and the end of a message over the limit, which echoes some very long input."""
    if len(message) <= limit:
        return message
    left_out = len(message) - 2 * _KEPT_CHARACTERS
    return f"{message[:_KEPT_CHARACTERS]} [{left_out:,} characters left out] {message[-_KEPT_CHARACTERS:]}"


class ReqlError(Exception):
    """What a driver is told. `path` is None until the failing term's place is known.

    `at` names the argument (index) or optarg (name) of the running term that is to blame; the compiler turns
    it into a path. Without it the term itself is to blame, and with THE_TERM, too, whichever argument it looked at.
    """

    response_type: ClassVar[int] = 18
    error_type: ClassVar[int | None] = None

    def __init__(self, message: str, path: Path | None = None, at: Frame | None = None) -> None:
        if len(message) > MAX_REQL_MESSAGE and not isinstance(self, ReqlUserError):  # `r.error` gives its own text
            message = shortened(message, MAX_REQL_MESSAGE)
        super().__init__(message)
        self.message = message
        self.path = path
        self.at = at

    def reworded(self, message: str, path: Path | None = None, at: Frame | None = None) -> ReqlError:
        """The same error in other words, and perhaps of another place."""
        return type(self)(message, path, at)


class ReqlClientError(ReqlError):
    response_type = 16


class ReqlCompileError(ReqlError):
    response_type = 17


class ReqlRuntimeError(ReqlError):
    response_type = 18


class ReqlInternalError(ReqlRuntimeError):
    error_type = 1_000_000


class ReqlResourceLimitError(ReqlRuntimeError):
    error_type = 2_000_000


class ReqlQueryLogicError(ReqlRuntimeError):
    error_type = 3_000_000


class ReqlNonExistenceError(ReqlQueryLogicError):
    error_type = 3_100_000


class ReqlOpFailedError(ReqlRuntimeError):
    error_type = 4_100_000


class ReqlOpIndeterminateError(ReqlRuntimeError):
    error_type = 4_200_000


class ReqlUserError(ReqlRuntimeError):
    error_type = 5_000_000


class ReqlEmptyUserError(ReqlQueryLogicError):
    """`r.error()` without a message: rethrows inside `default`, a logic error when it escapes."""


class ReqlPermissionError(ReqlRuntimeError):
    error_type = 6_000_000


class RewindError(Exception):
    """Something inside failed. `hint` is the operator's next step, in one sentence.

    is_of_source: the vault, archive or log that was read is the reason, so another one that has the same may do.
    """

    is_of_source = False

    def __init__(self, message: str, hint: str = "") -> None:
        self.message = shortened(message, MAX_MESSAGE)
        self.hint = shortened(hint, MAX_MESSAGE)
        super().__init__(self.message)

    def __str__(self) -> str:
        return f"{self.message} {self.hint}".strip()

    def as_plain(self) -> dict[str, str | bool]:
        """For another process."""
        kind, is_of_source = type(self).__name__, self.is_of_source
        return {"kind": kind, "message": self.message, "hint": self.hint, "is_of_source": is_of_source}


class BadSetting(RewindError):
    """A setting has a wrong key, type or value; the message holds its path."""


class FolderInUse(RewindError):
    """Another process holds the data folder."""


class FolderGone(RewindError):
    """The data folder of a server that runs is not there any more."""


class Corrupt(RewindError):
    """Stored bytes do not match their checksum or format; nothing is skipped, the server stops."""

    is_of_source = True


class DiskFull(RewindError):
    """The disk, a quota or a read-only folder refuses writes."""


class NoSpace(DiskFull):
    """The stored rows have no free space to grow into. Whoever can wait may write the same again later."""


class SyncFailed(RewindError):
    """fsync failed: what is on disk is unknown, so the process must stop and recover from the log."""


class Overloaded(RewindError):
    """A bounded queue is full; the caller may try again later. Surely not done."""


class Unfinished(Overloaded):
    """Much is to be done, and others shall have their turn before it goes on. The caller calls again soon."""


class NotLeader(RewindError):
    """This server does not lead, so the proposal was not made. Surely not done."""


class LeadershipLost(RewindError):
    """The proposal was made but its fate is unknown. May have been done."""


class UnfitArchive(RewindError):
    """A dump, image or log slice is damaged, hostile, or of a format that this version does not read."""

    is_of_source = True


class ToolFailed(RewindError):
    """A command such as dump or restore could not do what was asked; nothing is wrong with the server's data."""

"""The exception classes shared between packages.

There are two hierarchies. `ReqlError` and its subclasses are sent to drivers, with RethinkDB's classes, codes and
messages and the path (backtrace) of the failing term. `RewindError` and its subclasses are internal; only
`reql/context/failures` converts them to ReQL errors.

    ReqlError
    ├── ReqlClientError            16: the driver violated the protocol
    ├── ReqlCompileError           17: the query is invalid before it runs
    └── ReqlRuntimeError           18
        ├── ReqlInternalError              1000000
        ├── ReqlResourceLimitError         2000000
        ├── ReqlQueryLogicError            3000000
        │   └── ReqlNonExistenceError      3100000: caught by `default`
        ├── ReqlOpFailedError              4100000: the operation was not performed
        ├── ReqlOpIndeterminateError       4200000: may have been performed
        ├── ReqlUserError                  5000000
        └── ReqlPermissionError            6000000
"""

from collections.abc import Callable
from enum import Enum, StrEnum, auto
from typing import Any, ClassVar, Final, Self

Frame = int | str
Path = tuple[Frame, ...]


THE_TERM: Final = -1
STREAM_LOST: Final = "Lost the connection to the server that held this stream."
NO_LEADER: Final = "The cluster has no leader: a majority of the servers cannot be reached."
MAX_REQL_MESSAGE: Final = (1 << 20) + 4096  # characters: one value of 1 MiB, and the text around it
MAX_MESSAGE: Final = 64 << 10  # characters of any other error
_KEPT_CHARACTERS: Final = 300


def shorten(message: str, limit: int) -> str:
    """Returns only the start and the end of a message over the limit, which echoes some very long input."""
    if len(message) <= limit:
        return message
    left_out = len(message) - 2 * _KEPT_CHARACTERS
    return f"{message[:_KEPT_CHARACTERS]} [{left_out:,} characters left out] {message[-_KEPT_CHARACTERS:]}"


class Cause(Enum):
    """What an error is due to."""

    QUERY = auto()  # its terms, its data or its user's permissions
    SERVER = auto()  # a state that lasts until somebody acts, such as a full disk
    TRANSIENT = auto()  # an event that passes by itself, such as a failover


class ErrorCode(StrEnum):
    """Names the errors of idempotency keys for programs. See docs/retries.md."""

    KEYS_UNAVAILABLE = auto()
    KEY_REUSED = auto()
    KEY_EXPIRED = auto()
    PARTLY_APPLIED = auto()
    RESULT_NOT_KEPT = auto()


class ReqlError(Exception):
    """An error sent to the driver.

    Attributes:
        path: The backtrace of the failing term, or None until it is known.
        at: The argument index or optarg name of the running term that caused the error; the compiler turns it into a
            path. None blames the term itself. THE_TERM does too, whichever argument was being examined.
        written: Whether its query has written. None if that is unknown.
        query_id: That of its query, if that has written.
    """

    response_type: ClassVar[int] = 18
    error_type: ClassVar[int | None] = None
    cause = Cause.QUERY
    written: bool | None = False
    code: ErrorCode | None = None
    query_id: str | None = None

    def __init__(self, message: str, path: Path | None = None, at: Frame | None = None) -> None:
        if len(message) > MAX_REQL_MESSAGE and not isinstance(self, ReqlUserError):  # `r.error` gives its own text
            message = shorten(message, MAX_REQL_MESSAGE)
        super().__init__(message)
        self.message = message
        self.path = path
        self.at = at

    def format_message(self, pace: Callable[[], object]) -> str:
        """Returns `message`. An error that prints rows only on demand does so now, with this yield point."""
        return self.message

    def reworded(self, message: str, path: Path | None = None, at: Frame | None = None) -> ReqlError:
        """An error of the same class with a new message and location."""
        return type(self)(message, path, at).caused_by(self.cause)

    def caused_by(self, cause: Cause) -> Self:
        """Sets the cause, where it is not the usual one of the class."""
        self.cause = cause
        return self

    def with_outcome(self, *, written: bool | None, code: ErrorCode | None = None, query_id: str | None = None) -> Self:
        self.written, self.code, self.query_id = written, code, query_id
        return self


class ReqlClientError(ReqlError):
    response_type = 16


class ReqlCompileError(ReqlError):
    response_type = 17


class ReqlRuntimeError(ReqlError):
    response_type = 18


class ReqlInternalError(ReqlRuntimeError):
    error_type = 1_000_000
    cause = Cause.SERVER


class ReqlResourceLimitError(ReqlRuntimeError):
    error_type = 2_000_000


class ReqlQueryLogicError(ReqlRuntimeError):
    error_type = 3_000_000


class ReqlNonExistenceError(ReqlQueryLogicError):
    error_type = 3_100_000


class ReqlOpFailedError(ReqlRuntimeError):
    error_type = 4_100_000
    cause = Cause.SERVER


class ReqlOpIndeterminateError(ReqlRuntimeError):
    error_type = 4_200_000
    cause = Cause.TRANSIENT
    written = None


class ReqlUserError(ReqlRuntimeError):
    error_type = 5_000_000


class ReqlEmptyUserError(ReqlQueryLogicError):
    """`r.error()` without a message: rethrows inside `default`, a logic error when it escapes."""


class ReqlPermissionError(ReqlRuntimeError):
    error_type = 6_000_000


def encode_reql_error(error: ReqlError) -> tuple[str, str, list[Frame] | None]:
    """Returns the class name, message and path of an error. The class is the nearest one that this module defines."""
    name = next(kind.__name__ for kind in type(error).__mro__ if globals().get(kind.__name__) is kind)
    return name, error.message, None if error.path is None else list(error.path)


def decode_reql_error(name: str, message: str, path: list[Any] | None) -> ReqlError:
    kind = globals().get(name)
    if isinstance(kind, type) and issubclass(kind, ReqlError):
        return kind(message, None if path is None else tuple(path))
    return ReqlInternalError(message)


def wrong_name(message: str) -> ReqlOpFailedError:
    """The error for an object that a query names, and that does not exist, or exists already."""
    return ReqlOpFailedError(message).caused_by(Cause.QUERY)


def transient_failure(message: str, path: Path | None = None) -> ReqlOpFailedError:
    """The error for an operation that was not performed, and that may succeed at the next attempt."""
    return ReqlOpFailedError(message, path).caused_by(Cause.TRANSIENT)


class RewindError(Exception):
    """An internal error. `hint` is the operator's next step, in one sentence.

    `is_of_source` means that the vault, archive or log being read is at fault, so another copy may work.
    `object_name` is the object of a vault whose reading failed, if any.
    `unknown_name` is the table or database that a command was given and that the server does not know, if any.
    """

    is_of_source = False
    object_name = ""
    unknown_name = ""

    def __init__(self, message: str, hint: str = "") -> None:
        self.message = shorten(message, MAX_MESSAGE)
        self.hint = shorten(hint, MAX_MESSAGE)
        super().__init__(self.message)

    def __str__(self) -> str:
        return f"{self.message} {self.hint}".strip()

    def as_plain(self) -> dict[str, str | bool]:
        """Serializes the error for another process."""
        kind, is_of_source = type(self).__name__, self.is_of_source
        return {"kind": kind, "message": self.message, "hint": self.hint, "is_of_source": is_of_source}


class BadSetting(RewindError):
    """A setting has a wrong key, type or value; the message holds its path."""


class FolderInUse(RewindError):
    """Another process has locked the data directory."""


class FolderGone(RewindError):
    """The data directory of a running server has disappeared."""


class Corrupt(RewindError):
    """Stored bytes do not match their checksum or format. Nothing is skipped."""

    is_of_source = True


class StorageDamaged(Corrupt):
    """A file of the storage engine is missing or damaged. `file` is its name, or "" if that is unknown."""

    def __init__(self, message: str, hint: str = "", file: str = "") -> None:
        super().__init__(message, hint)
        self.file = file


class DiskFull(RewindError):
    """A write failed because of a full disk, a quota or a read-only directory."""


class NoSpace(DiskFull):
    """The storage engine is out of disk space. The write can be retried later."""


class NoScratchSpace(DiskFull):
    """A job's scratch files would take disk space that the server needs."""


class SyncFailed(RewindError):
    """fsync failed: what is on disk is unknown, so the process must stop and recover from the log."""


class Overloaded(RewindError):
    """A bounded queue is full. The operation was not performed and can be retried."""


class Unfinished(Overloaded):
    """A long operation yielded to the event loop. The caller must call it again soon."""


class NotLeader(RewindError):
    """This server is not the leader. The operation was not performed."""


class LeadershipLost(RewindError):
    """The proposal was made but its outcome is unknown."""


class UnfitArchive(RewindError):
    """A dump, base backup or archived segment is damaged, malicious, or in an unsupported format."""

    is_of_source = True


class ToolFailed(RewindError):
    """A command such as dump or restore failed. The server's data is not at fault."""

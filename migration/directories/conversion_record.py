"""Records the state of RethinkDB's files at a conversion, so that a server notices when RethinkDB has run since.

The record is a file in the converted directory. It has the counter and checksum of each file's last commit.
"""

import shlex
from itertools import count
from pathlib import Path

import msgspec

from rewinddb.migration.directories.block_file import CommittedFile
from rewinddb.migration.directories.findings import Damaged, UnsupportedFormat
from rewinddb.model.errors import Corrupt, RewindError
from rewinddb.model.text.formatting import format_time
from rewinddb.operating_system.os_calls import write_atomically
from rewinddb.operating_system.paths import exists
from rewinddb.server.host.rethinkdb_files import CONVERSION_RECORD, rethinkdb_files

Commits = dict[str, tuple[int, int] | None]
"""By file name. None stands for a file without a readable commit."""


class ConversionRecord(msgspec.Struct, frozen=True):
    """`converted` is the time in ISO 8601."""

    converted: str
    commits: Commits


class Diverged(RewindError):
    """Both RethinkDB's files and their conversion may have writes that the other lacks."""


def read_commits(directory: Path) -> Commits:
    """Raises ToolFailed."""
    commits: Commits = {}
    for path in rethinkdb_files(directory):
        try:
            with CommittedFile(path) as file:
                commits[path.name] = file.commit.counter, file.commit.checksum
        except Damaged, UnsupportedFormat:
            commits[path.name] = None
    return commits


def write_record(directory: Path, converted: Path, now_ms: int) -> None:
    """Records that `converted` continues the data of `directory`, where RethinkDB must not be running."""
    record = ConversionRecord(format_time(now_ms), read_commits(directory))
    write_atomically(converted / CONVERSION_RECORD, msgspec.json.encode(record), mode=0o600)


def check_unchanged(directory: Path, converted: Path) -> None:
    """Raises Diverged if RethinkDB has written since the conversion. Its files may have been deleted.

    A directory without a record was not made by a conversion, but for example by `restore --data-dir`.
    """
    try:
        record = msgspec.json.decode((converted / CONVERSION_RECORD).read_bytes(), type=ConversionRecord)
    except FileNotFoundError:
        return
    except (OSError, msgspec.MsgspecError) as error:
        raise Corrupt(
            f"{converted / CONVERSION_RECORD} cannot be read: {error}.",
            "Delete it if RethinkDB has not run since the conversion.",
        ) from error
    if any(record.commits.get(name) != commit for name, commit in read_commits(directory).items()):
        names = (f"{converted}.old{number or ''}" for number in count())  # an earlier return may have left one
        ours, aside = shlex.quote(str(converted)), shlex.quote(next(one for one in names if not exists(Path(one))))
        raise Diverged(
            f"RethinkDB's files in {directory} have changed since they were converted at {record.converted}, so each "
            "side may have writes that the other lacks.",
            f"\nTo continue with RethinkDB's data, run `mv -T {ours} {aside}`; the next start converts them again.\n"
            f"To continue with RewindDB's data, run `rm {shlex.quote(str(converted / CONVERSION_RECORD))}`, or "
            f"start with `--data-dir {ours}`.",
        )

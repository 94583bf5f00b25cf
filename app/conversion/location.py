"""Decides where a server's data come from, before any file is created.

Invariant: a server starts empty, or from older data, only after it has looked for those that the operator probably
means. It never switches to another directory by itself.
"""

import os
import shlex
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from rewinddb.conf.settings import (
    CONVERTED_DIR,
    RETHINKDB_DIRECTORY,
    REWINDDB_DIRECTORY,
    Settings,
    is_data_dir,
    resolve_data_dir,
)
from rewinddb.model.errors import BadSetting, Corrupt, DiskFull
from rewinddb.model.issue import Issue
from rewinddb.operating_system.paths import is_dir
from rewinddb.server.cluster.data_loss_guard import check_data_expected
from rewinddb.server.host.data_directory import refuse_foreign_files
from rewinddb.server.host.rethinkdb_files import CONVERSION_RECORD, excluding_rethinkdb, is_rethinkdb_directory

DEFAULT_NAMES: Final = (REWINDDB_DIRECTORY, CONVERTED_DIR, RETHINKDB_DIRECTORY)


@dataclass(frozen=True, slots=True)
class Location:
    """The decision for a configured directory.

    Attributes:
        data_dir: where RewindDB's files are or will be: that directory, or its subdirectory if it is RethinkDB's.
        has_data: they exist. Otherwise such a subdirectory comes from `bootstrap.vault`, or else from a conversion.
        unused: an issue about a RethinkDB directory nearby, which lasts while the server has no table.
    """

    data_dir: Path
    has_data: bool
    warnings: tuple[str, ...] = ()
    unused: Issue | None = None


def locate(settings: Settings, own_files: Collection[Path] = (), *, expects_directory: bool = False) -> Location:
    """Changes nothing. Raises RewindError if the server must not start.

    Args:
        own_files: the server's log and PID files, which a new directory may contain.
        expects_directory: RethinkDB would not have created a directory for this command line.
    """
    directory = Path(settings.server.data_dir)
    try:
        if is_data_dir(directory):
            data_dir = resolve_data_dir(directory)
            nearby = _nearby_directory(directory, data_dir)
            if nearby is None:
                return Location(data_dir, has_data=True)
            unused = _unused(nearby, data_dir)
            return Location(
                data_dir, has_data=True, warnings=() if _is_converted(nearby) else (unused.description,), unused=unused
            )
        if is_rethinkdb_directory(directory):
            _check_alone(settings)
            return Location(directory / CONVERTED_DIR, has_data=False)
        _check_may_start_empty(settings, _normalized(directory), own_files)
        nearby = _nearby_directory(directory, directory)
    except OSError as error:
        raise DiskFull(
            f"Cannot use the data directory {directory.absolute()}: {error.strerror}.",
            "It must be a directory that this user can read and write.",
        ) from error
    if nearby is not None and not _has_other_source(settings):
        raise Corrupt(
            f"{directory.absolute()} has no data, but the RethinkDB data directory {nearby} is next to it.",
            f"To serve that, start with `{_flag(nearby)}`. To start empty, give --data-dir another name, such as "
            f"`{_flag(directory.absolute().with_name('empty_data'))}`.",
        )
    if expects_directory and not _has_other_source(settings):
        raise Corrupt(
            f"{directory.absolute()} has no data, and RethinkDB's `serve` does not create any. Is its disk mounted?",
            f"To start empty, run `rewinddb create --directory {shlex.quote(str(directory.absolute()))}` first.",
        )
    issue = None if nearby is None else _unused(nearby, directory)
    return Location(directory, has_data=False, warnings=() if issue is None else (issue.description,), unused=issue)


@contextmanager
def located_data(settings: Settings, location: Location, say: Callable[[str], None]) -> Iterator[Settings]:
    """Carries out the decision, and yields settings that name RewindDB's data. Raises RewindError.

    RethinkDB cannot start in the directory until the block ends.
    """
    directory = Path(settings.server.data_dir)
    if location.data_dir == directory:
        yield settings
        return
    with excluding_rethinkdb(directory):
        if not location.has_data:
            from rewinddb.app.conversion.startup import convert_at_startup

            convert_at_startup(settings, directory.absolute(), say)
        yield _converted(settings)


def preview_location(settings: Settings, location: Location) -> Settings:
    """Like `located_data`, but changes nothing, and reads neither a vault nor the rows of RethinkDB's files."""
    directory = Path(settings.server.data_dir)
    if location.data_dir == directory:
        return settings
    with excluding_rethinkdb(directory):
        if location.has_data:
            return _converted(settings)
    may_have_password = True
    if not settings.bootstrap.vault:
        from rewinddb.migration.directories.conversion import check_convertible
        from rewinddb.migration.directories.source import open_source

        with open_source([directory]) as source:
            check_convertible(source)
        may_have_password = source.users["admin"].has_password
    admin = replace(settings.admin, require_password=False) if may_have_password else settings.admin
    server = replace(settings.server, data_dir=str(location.data_dir), expect_data=False)
    return replace(settings, server=server, admin=admin)


def _has_other_source(settings: Settings) -> bool:
    return bool(settings.cluster.join or settings.cluster.peers or settings.bootstrap.vault)


def _check_may_start_empty(settings: Settings, directory: Path, own_files: Collection[Path]) -> None:
    if directory.name == CONVERTED_DIR and is_rethinkdb_directory(directory.parent) and not _has_other_source(settings):
        raise Corrupt(
            f"{directory} has no data, and is where the RethinkDB data directory {directory.parent} is converted to. "
            "An empty database there would hide RethinkDB's data.",
            f"To serve them, start with `{_flag(directory.parent)}`. To start empty, choose another directory.",
        )
    if is_dir(inner := directory / RETHINKDB_DIRECTORY):
        raise Corrupt(
            f"{directory} is not a data directory, but contains {RETHINKDB_DIRECTORY}.",
            f"To serve that, start with `{_flag(inner)}`. To start empty, choose an empty directory.",
        )
    check_data_expected(settings)
    if is_dir(directory):
        refuse_foreign_files(directory, own_files)


def _nearby_directory(directory: Path, data_dir: Path) -> Path | None:
    """Returns a RethinkDB directory next to one with a default name, unless `data_dir` continues its data."""
    parents = [path.parent for path in map(_normalized, (data_dir, directory)) if path.name in DEFAULT_NAMES]
    for nearby in (path for parent in dict.fromkeys(parents) for path in (parent, parent / RETHINKDB_DIRECTORY)):
        if _is_converted(nearby):
            if (nearby / CONVERTED_DIR).resolve() != data_dir.resolve():
                return nearby
        elif nearby.resolve() != data_dir.resolve() and (is_rethinkdb_directory(nearby) or _is_unreadable(nearby)):
            return nearby
    return None


def _is_converted(directory: Path) -> bool:
    return os.access(directory / CONVERTED_DIR / CONVERSION_RECORD, os.F_OK)


def _is_unreadable(directory: Path) -> bool:
    """Whether only its name can tell that a directory is RethinkDB's."""
    return directory.name == RETHINKDB_DIRECTORY and is_dir(directory) and not os.access(directory, os.R_OK | os.X_OK)


def _unused(nearby: Path, data_dir: Path) -> Issue:
    own, occupied = _normalized(data_dir), nearby / CONVERTED_DIR
    is_hidden = not _is_converted(nearby) and (own == occupied or resolve_data_dir(nearby) != nearby)
    first = f"move {occupied} away and " if is_hidden else ""
    description = (
        f"This server uses {own}, and not the RethinkDB data directory {nearby}. To serve that instead, stop it, then "
        f"{first}run `rewinddb serve {_flag(nearby)}`."
    )
    return Issue.warning("unused_rethinkdb_data", str(nearby), description, {"directory": str(nearby)})


def _normalized(path: Path) -> Path:
    """Keeps the name of a symbolic link, since that is what the operator chose."""
    path = path.absolute()
    return path.resolve() if path.name == ".." else path.parent.resolve() / path.name


def _flag(directory: Path) -> str:
    return f"--data-dir {shlex.quote(str(directory))}"


def _converted(settings: Settings) -> Settings:
    from rewinddb.migration.directories.conversion_record import check_unchanged

    directory = Path(settings.server.data_dir)
    check_unchanged(directory.absolute(), directory.absolute() / CONVERTED_DIR)
    return replace(settings, server=replace(settings.server, data_dir=str(directory / CONVERTED_DIR)))


def _check_alone(settings: Settings) -> None:
    """Each server of a cluster would otherwise convert its own directory, and found a cluster of its own."""
    cluster = settings.cluster
    if cluster.join or cluster.peers or settings.bootstrap.standby:
        raise BadSetting(
            f"{settings.server.data_dir} is a RethinkDB data directory, which only a single server can convert, but "
            "--join, --peers or --standby is set.",
            "Start once without that option, and add members afterwards. For a RethinkDB cluster, give each server an "
            "empty directory, and load the old ones with `rewinddb restore DIRECTORY...`.",
        )

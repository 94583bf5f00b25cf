"""Finds a server's data: in the configured directory or, if that is RethinkDB's, in its converted subdirectory."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from rewinddb.conf.settings import CONVERTED_DIR, Settings, is_data_dir, resolve_data_dir
from rewinddb.model.errors import BadSetting
from rewinddb.server.host.rethinkdb_files import excluding_rethinkdb, is_rethinkdb_directory


@contextmanager
def located_data(settings: Settings, say: Callable[[str], None]) -> Iterator[Settings]:
    """Converts RethinkDB's files if necessary, and yields settings that name RewindDB's data. Raises RewindError.

    RethinkDB cannot start in the directory until the block ends.
    """
    directory = Path(settings.server.data_dir)
    if not _has_subdirectory(directory):
        yield settings
        return
    with excluding_rethinkdb(directory):
        if not is_data_dir(directory):
            from rewinddb.app.conversion.startup import convert_at_startup

            _check_alone(settings)
            convert_at_startup(settings, directory.absolute(), say)
        yield _converted(settings)


def preview_location(settings: Settings) -> Settings:
    """Like `located_data`, but changes nothing, and does not read the rows of a directory that is not converted yet."""
    directory = Path(settings.server.data_dir)
    if not _has_subdirectory(directory):
        return settings
    if is_data_dir(directory):
        with excluding_rethinkdb(directory):
            return _converted(settings)
    from rewinddb.migration.directories.conversion import check_convertible
    from rewinddb.migration.directories.source import open_source

    _check_alone(settings)
    with open_source([directory]) as source:
        check_convertible(source)
    admin = replace(settings.admin, require_password=False) if source.users["admin"].has_password else settings.admin
    server = replace(settings.server, data_dir=str(directory / CONVERTED_DIR), expect_data=False)
    return replace(settings, server=server, admin=admin)


def _has_subdirectory(directory: Path) -> bool:
    """Whether the data are, or will be, in the subdirectory CONVERTED_DIR."""
    return resolve_data_dir(directory) != directory if is_data_dir(directory) else is_rethinkdb_directory(directory)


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

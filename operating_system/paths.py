"""Checks of paths that tell "absent" from "unknown".

`Path.exists`, `is_dir`, `is_file`, `glob` and their relatives answer False or nothing after any error, so a directory
that may not be read looks empty or missing. Here a path is absent only if the operating system says that there is no
such name, and every other error is raised. `make lint` refuses the forgiving calls in the source.
"""

import stat
from collections.abc import Iterator
from contextlib import contextmanager
from fnmatch import fnmatchcase
from pathlib import Path

from rewinddb.model.errors import ToolFailed

_ABSENT = (FileNotFoundError, NotADirectoryError)  # the second says that a parent is a file


def _mode(path: Path, *, follow_symlinks: bool = True) -> int | None:
    try:
        return path.stat(follow_symlinks=follow_symlinks).st_mode
    except _ABSENT:
        return None


def exists(path: Path, *, follow_symlinks: bool = True) -> bool:
    return _mode(path, follow_symlinks=follow_symlinks) is not None


def is_dir(path: Path) -> bool:
    return stat.S_ISDIR(_mode(path) or 0)


def is_file(path: Path) -> bool:
    return stat.S_ISREG(_mode(path) or 0)


def is_symlink(path: Path) -> bool:
    return stat.S_ISLNK(_mode(path, follow_symlinks=False) or 0)


def entries(directory: Path, pattern: str = "*") -> list[Path]:
    """Returns the entries of `directory` whose names match the shell pattern. An absent directory has none."""
    try:
        return [path for path in directory.iterdir() if fnmatchcase(path.name, pattern)]
    except _ABSENT:
        return []


def walk(directory: Path) -> Iterator[tuple[Path, list[str], list[str]]]:
    """Yields what `Path.walk` does. A directory that is deleted meanwhile is skipped, and an unreadable one raises."""
    return directory.walk(on_error=_raise_unless_absent)


def descendants(directory: Path) -> list[Path]:
    """Returns everything below `directory`, without following symbolic links."""
    return [parent / name for parent, directories, files in walk(directory) for name in (*directories, *files)]


def _raise_unless_absent(error: OSError) -> None:
    if not isinstance(error, _ABSENT):
        raise error


@contextmanager
def naming_inaccessible_files() -> Iterator[None]:
    """Turns an OSError about a file into a ToolFailed that names the file."""
    try:
        yield
    except OSError as error:
        if error.filename is None:
            raise
        hint = "Run the command as an OS user who has access to it." if isinstance(error, PermissionError) else ""
        raise ToolFailed(f"Cannot access {error.filename}: {error.strerror}.", hint) from error

"""Serializes the errors of forwarded queries between servers.

An error class that is private to a package is sent as its nearest base class in `model.errors`.
"""

from __future__ import annotations

from typing import Any

from rewinddb.model import errors
from rewinddb.model.errors import NotLeader, ReqlError, ReqlInternalError


def encode_error(error: BaseException) -> tuple[str, str, list[Any] | None]:
    """Returns the (class name, message, path) of an error."""
    if isinstance(error, ReqlError):
        return _public_class_name(error), error.message, None if error.path is None else list(error.path)
    return type(error).__name__, str(error), None


def _public_class_name(error: ReqlError) -> str:
    """Returns the name of the nearest class that `model.errors` defines."""
    names: list[str] = [kind.__name__ for kind in type(error).__mro__]
    known = [name for name, kind in zip(names, type(error).__mro__, strict=True) if getattr(errors, name, None) is kind]
    return known[0]


def decode_error(name: str, message: str, path: list[Any] | None) -> Exception:
    """Reconstructs the error raised on another server. NotLeader means that the query had no effect."""
    if name == "NotLeader":
        return NotLeader(message)
    kind = getattr(errors, name, None)
    if isinstance(kind, type) and issubclass(kind, ReqlError):
        return kind(message, None if path is None else tuple(path))
    return ReqlInternalError(message)

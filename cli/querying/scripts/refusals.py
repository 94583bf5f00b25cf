"""How a script is stopped."""

import sys
from dataclasses import dataclass
from traceback import walk_stack
from typing import Final

from rewinddb.model.errors import BadSetting, RewindError

SOURCE_NAME: Final = "<query>"


@dataclass
class ScriptStopped(BaseException):
    """Ends a script. It reports a mistake in the script, so an `except Exception` there must not catch it."""

    error: RewindError
    line: int


def current_line() -> int:
    """Returns the line of the script that is being executed, or 0."""
    return next((line for frame, line in walk_stack(sys._getframe()) if frame.f_code.co_filename == SOURCE_NAME), 0)


def refuse(message: str, hint: str, line: int | None = None) -> ScriptStopped:
    return ScriptStopped(BadSetting(message, hint), current_line() if line is None else line)

"""How a script is stopped, and the refusals that are reported both before it runs and while it runs."""

from __future__ import annotations

import sys
from dataclasses import dataclass
from traceback import walk_stack
from typing import Final

from rewinddb.model.errors import BadSetting, RewindError

SOURCE_NAME: Final = "<query>"
NO_TRUTH_VALUE: Final = (
    "A ReQL term has no truth value, so `if`, `and`, `or`, `not`, `in` and `a < b < c` cannot be applied to it.",
    "In a query, use r.branch, &, |, ~ and r.expr([...]).contains(...). To test a result, call .run() first. "
    "To test whether a variable is set, use `is None`.",
)
FOREIGN_WRITE: Final = (
    "This call returns a write that may belong to other code, as in a dry run.",
    "Add .run() to run it, or assign it to a variable to skip it.",
)
TEXT_HINT: Final = 'Call .run() first, or use .coerce_to("string") and +. repr() shows the source text.'


@dataclass
class ScriptStopped(BaseException):
    """Ends a script. It reports a mistake in the script, so an `except Exception` there must not catch it."""

    error: RewindError
    line: int


def current_line() -> int:
    """Returns the line of the script that is being executed, or 0."""
    return next((line for frame, line in walk_stack(sys._getframe()) if frame.f_code.co_filename == SOURCE_NAME), 0)


def refuse(message: str, hint: str, line: int | None = None) -> ScriptStopped:
    return ScriptStopped(BadSetting(message, hint), line or current_line())


def refuse_operation(operation: str, line: int | None = None) -> ScriptStopped:
    if operation in ("str", "format"):
        return refuse("Python would convert this term to its source text, not to its result.", TEXT_HINT, line)
    hint = "In a query, use ==, !=, .type_of() or .has_fields(...). To test a result, call .run() first."
    return refuse(f"`{operation}` would test the ReQL term, not its result.", hint, line)

"""When a job is incomplete: it ran to its end, but left a part of its work undone.

Such a job fails, yet keeps its report. The server and the command line both recognize it here.
"""

from collections.abc import Iterable
from typing import Final

_INCOMPLETE: Final = "The job is incomplete."


def describe_incomplete(omissions: Iterable[str]) -> str:
    """Returns the `error` of an incomplete job."""
    return " ".join([_INCOMPLETE, *omissions])


def is_incomplete(error: str | None) -> bool:
    """Whether the job with this `error` is incomplete. One that has stopped early is not, whatever it has omitted."""
    return error is not None and error.startswith(_INCOMPLETE)

"""Ends idle cursors whose states keep replaced storage files, when the disk or a purge needs those gone."""

import logging
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from rewinddb.model.errors import ReqlOpFailedError, ReqlResourceLimitError
from rewinddb.model.text.formatting import plural
from rewinddb.reql.context.data import NewError
from rewinddb.reql.context.idle_cursors import IDLE_CURSORS
from rewinddb.server.data.disk_space import Space
from rewinddb.storage.read_states import ReadStates

log = logging.getLogger("rewinddb.server")

PURGE_GRACE_S: Final = 5.0  # for which a purge lets cursors finish

_ADVICE: Final = "Run the query again, and read its rows without long pauses."


def release_disk_space(states: ReadStates[Any], space: Space) -> None:
    """Ends cursors until the files that they keep are within their allowance."""
    if pinned_bytes := states.pinned_bytes().disk:
        allowed = space.cursor_bytes(pinned_bytes)
        release_until(states, lambda: states.pinned_bytes().disk <= allowed, "the server is short of disk space")


def release_until(states: ReadStates[Any], is_enough: Callable[[], bool], shortage: str) -> None:
    """Ends the cursors that keep replaced files, beginning with the one that has been idle longest."""
    _end(states, None, is_enough, ReqlResourceLimitError, shortage)


def release_for_purge(states: ReadStates[Any], files_version: int) -> None:
    """Ends the idle cursors that keep files from before a version of the live engine."""
    _end(states, files_version, lambda: False, ReqlOpFailedError, "a purge has to delete the files that it reads")


def _end(
    states: ReadStates[Any],
    files_version: int | None,
    is_enough: Callable[[], bool],
    kind: type[ReqlOpFailedError | ReqlResourceLimitError],
    reason: str,
) -> None:
    error: NewError = partial(kind, f"The cursor was closed because {reason}.  {_ADVICE}")
    count = 0
    for cursor in list(IDLE_CURSORS):
        if any(states.is_outdated(state, files_version) for state in cursor.states):
            if is_enough():
                break
            cursor.fail(error)
            count += 1
    if count:
        log.warning("closed %s, because %s", plural(count, "idle cursor"), reason)

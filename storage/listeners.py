"""Callbacks through which the state machine reports row changes, catalog changes and finished indexes."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from rewinddb.model.effect import Effect


class AppliedChange(NamedTuple):
    """A change to one row of a watched table. None means that the row is absent."""

    table_id: int
    key: bytes
    old: bytes | None
    new: bytes | None


class MachineListeners(NamedTuple):
    """All callbacks run on the state machine's thread."""

    on_changes: Callable[[int, int, list[AppliedChange]], None] | None = None  # (log_index, time_ms, changes)
    on_catalog: Callable[[Effect], None] | None = None
    before_catalog: Callable[[int, int, Effect], None] | None = None  # (log_index, time_ms, effect)
    on_index_ready: Callable[[int], None] | None = None

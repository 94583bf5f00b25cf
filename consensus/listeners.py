"""Callbacks for the events of a Raft node."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from rewinddb.consensus.core import SoftState
from rewinddb.consensus.messages import ConfChange, ConfState
from rewinddb.model.errors import RewindError


class NodeListeners(NamedTuple):
    """All callbacks run on the reactor thread."""

    on_applied: Callable[[int], None] | None = None  # gets the applied index, before the entries' waiters run
    on_leadership: Callable[[SoftState], None] | None = None  # the leader or this member's role changed
    on_conf_change: Callable[[ConfChange, ConfState], None] | None = None
    on_fatal: Callable[[RewindError], None] | None = None  # called once, when the node has failed

"""A log entry as a segment stores it, and as readers see it."""

from __future__ import annotations

from typing import NamedTuple


class StoredEntry(NamedTuple):
    """`kind` is an `EntryKind`. The data of a NORMAL entry is a batch of effects, or empty."""

    log_index: int
    raft_term: int
    kind: int
    data: bytes


class LogEntry(NamedTuple):
    """Raft's own entries have an empty payload, and the time 0."""

    log_index: int
    raft_term: int
    time_ms: int
    payload: bytes

"""A log entry as a segment stores it, and as readers see it."""

from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple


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


as_log_entry: Final[Callable[[tuple[int, int, int, bytes]], LogEntry]] = partial(tuple.__new__, LogEntry)
"""For loops over a whole log: the constructor of a named tuple is Python code, which this skips."""

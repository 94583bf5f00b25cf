"""Finds the log entries by which two branches differ: on each side, those since their last common state. No I/O."""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from typing import NamedTuple

from rewinddb.backup.recovery.reading.checkpoints import Checkpoint
from rewinddb.branches.provenance import Provenance


class Position(NamedTuple):
    """A state in the history of the server or of a branch."""

    history_id: str
    at: Checkpoint


class Span(NamedTuple):
    """The entries of one history after `start`, up to `end`."""

    history_id: str
    start: Checkpoint
    end: Checkpoint


def spans_between(one: Position, other: Position, provenances: Mapping[str, Provenance]) -> list[Span] | None:
    """Returns None if no logs connect the two, because of masking, or because an ancestor was dropped or reset.

    `provenances` has those of the existing branches by `history_id`.
    """
    ours, theirs = (list(_ancestors(position, provenances)) for position in (one, other))
    for depth, position in enumerate(ours):
        for other_depth, shared in enumerate(theirs):
            if shared.history_id == position.history_id:
                own = (*ours[:depth], *theirs[:other_depth])
                spans = [Span(history_id, provenances[history_id].start, at) for history_id, at in own]
                return _without_empty([*spans, Span(shared.history_id, *sorted((position.at, shared.at)))])
    return None


def _ancestors(position: Position, provenances: Mapping[str, Provenance]) -> Iterator[Position]:
    """Yields a position, then the one at which its history was copied, and so on."""
    yield position
    while (provenance := provenances.get(position.history_id)) is not None and provenance.is_exact_copy:
        position = Position(provenance.source_id, provenance.source)
        yield position


def _without_empty(spans: Iterable[Span]) -> list[Span]:
    return [span for span in spans if replace(span.start, time_ms=span.end.time_ms) != span.end]

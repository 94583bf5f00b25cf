"""Changefeed positions: the tokens of `include_positions` and `resume_after` (rethinkdb#3471).

A position is `<cluster>:<part>,<part>...[s<stretch>]`, with one part for each feed of the query, so that the feeds of a
union need no common order. A part is `<log index>-<ordinal>[.<copies>]t<table ID>[i<index ID>]`, with all numbers in
hex. The stretch (`model/log/stretches`) is that of the highest log index.
"""

import re
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from rewinddb.model.errors import ReqlError, ReqlOpFailedError, ReqlQueryLogicError

ALL: Final = 0xFFFF_FFFF
REFUSED: Final = "Cannot resume the changefeed"  # clients recognize a refused position by it

_CLUSTER_ID: Final = re.compile(r"[0-9a-f-]+")
_STRETCH_ID: Final = re.compile(r"[0-9a-f]{16}")
_PART: Final = re.compile(r"(N)-(N)(?:\.(N))?t(N)(?:i(N))?".replace("N", "[0-9a-f]{1,16}"))


class Progress(NamedTuple):
    """The change up to which a feed has delivered everything.

    Attributes:
        ordinal: The number of earlier effects on its table in the log entry, or ALL for the end of the entry.
        copies: How many of its elements were delivered. It has several if the feed contains the row several times.
    """

    log_index: int
    ordinal: int = ALL
    copies: int = ALL

    @property
    def next_entry(self) -> int:
        """The first log entry that may have undelivered changes."""
        return self.log_index + (self.ordinal == ALL)


INITIALIZING: Final = Progress(0)  # the feed has not delivered all initial values


class FeedSource(NamedTuple):
    """What a feed selects its rows from. An ID never passes to another table, unlike a name. 0 is the primary index."""

    table_id: int
    index_id: int = 0


class Part(NamedTuple):
    """The progress of one feed."""

    progress: Progress
    source: FeedSource


class Position(NamedTuple):
    """`stretch_id` is empty if the log index precedes the cluster's first stretch."""

    cluster_id: str
    parts: tuple[Part, ...]
    stretch_id: str

    @property
    def log_index(self) -> int:
        return max(part.progress.log_index for part in self.parts)


def refusal(reason: str, error_type: type[ReqlError] = ReqlOpFailedError) -> ReqlError:
    """The error for a position from which no complete feed is possible."""
    return error_type(f"{REFUSED}: {reason}.  Read the rows again, for example with `include_initial`.")


def position_text(cluster_id: str, parts: Iterable[tuple[Progress, FeedSource]], stretch_id: str) -> str:
    return f"{cluster_id}:{','.join(_part_text(*part) for part in parts)}{stretch_id and 's'}{stretch_id}"


def _part_text(progress: Progress, source: FeedSource) -> str:
    copies = "" if progress.copies == ALL else f".{progress.copies:x}"
    index = f"i{source.index_id:x}" if source.index_id else ""
    return f"{progress.log_index:x}-{progress.ordinal:x}{copies}t{source.table_id:x}{index}"


def parse_position(text: str) -> Position:
    """Raises ReqlQueryLogicError if the text is malformed."""
    found, _, rest = text.partition(":")
    rest, has_stretch, stretch_id = rest.partition("s")
    parts = []
    for part in rest.split(","):
        match = _PART.fullmatch(part)
        if match is None or not _CLUSTER_ID.fullmatch(found) or (has_stretch and not _STRETCH_ID.fullmatch(stretch_id)):
            reason = f"`{text[:200]}` is not a changefeed position, as a feed with `include_positions` returns it"
            raise refusal(reason, ReqlQueryLogicError)
        progress = Progress(*(int(number, 16) for number in match.groups()[:3] if number))
        parts.append(Part(progress, FeedSource(int(match[4], 16), int(match[5] or "0", 16))))
    return Position(found, tuple(parts), stretch_id)


def part_for(position: Sequence[Part], sources: Sequence[FeedSource], number: int) -> Part | None:
    """Returns the part from which the feed of `sources[number]` resumes, or None if the position has none for it.

    If the position is from a query with other feeds, this is the earliest part for the same table and index.
    """
    if [part.source for part in position] == list(sources):
        return position[number]
    table_id, index_id = sources[number]
    usable = [
        Part(progress if progress.copies == ALL else progress._replace(copies=0), source)
        for progress, source in position
        if source.table_id == table_id and (not index_id or source.index_id in (0, index_id))
    ]
    return min(usable, key=lambda part: part.progress, default=None)

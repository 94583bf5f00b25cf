"""What a leader knows about its own proposals during one Raft term.

Its successor may discard these entries and reuse their log indexes, so none of this is true once the term has ended.
`Replica` then replaces the whole object. State that refers to an unapplied entry belongs here, and needs no reset.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from typing import Final

from rewinddb.reql.context.responses import DoneCallback
from rewinddb.server.data.write_batch import WriteBatch

NOTHING_PROPOSED: Final = (0, 0)


@dataclass(slots=True, eq=False)
class Leadership:
    """The state of one term as the leader.

    Attributes:
        newest: The (log index, Raft term) of the last proposal.
        newest_soft: That of the last soft write, which later reads must see.
        unapplied: The (log index, payload) of the proposals that are not applied yet.
        unapplied_bytes: The size of these payloads.
        shared: The log indexes of those that hold writes of several queries.
        batch: The writes that will become the next entry.
        unconfirmed: The queries that wait for a quorum to confirm this leadership, in the order of their arrival.
    """

    newest: tuple[int, int] = NOTHING_PROPOSED
    newest_soft: tuple[int, int] = NOTHING_PROPOSED
    unapplied: deque[tuple[int, bytes]] = field(default_factory=deque)
    unapplied_bytes: int = 0
    shared: deque[int] = field(default_factory=deque)
    batch: WriteBatch | None = None
    unconfirmed: dict[DoneCallback, None] = field(default_factory=dict)

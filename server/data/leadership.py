"""What a leader knows about its own proposals during one Raft term.

Its successor may discard these entries and reuse their log indexes, so none of this is true once the term has ended.
`Replica` then replaces the whole object. State that refers to an unapplied entry belongs here, and needs no reset.
"""

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, Protocol

from rewinddb.model.errors import NotLeader
from rewinddb.model.schemas.row_schema import RowSchema
from rewinddb.reql.context.responses import DoneCallback
from rewinddb.server.data.write_batch import WriteBatch

NOTHING_PROPOSED: Final = (0, 0)


@dataclass(slots=True, eq=False)
class SchemaCandidate:
    """A schema whose table is being checked. `noted` has the problems of rows written meanwhile, by primary key."""

    schema: RowSchema
    noted: dict[bytes, str] = field(default_factory=dict)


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
        unique_keys: By table ID, the unique index keys of the unapplied writes, as `unique` tracks them.
        schema_candidates: By table ID. A table stays here until a schema that was proposed for it is applied.
        claims: The idempotency keys that are in use, by receipt ID (`receipts`).
        claimed_entries: The (log index, claims) of the unapplied entries that these have proposed.
        on_end: Called in order, with NotLeader, when the term ends. They end waits for a quorum, and reservations.
    """

    newest: tuple[int, int] = NOTHING_PROPOSED
    newest_soft: tuple[int, int] = NOTHING_PROPOSED
    unapplied: deque[tuple[int, bytes]] = field(default_factory=deque)
    unapplied_bytes: int = 0
    shared: deque[int] = field(default_factory=deque)
    batch: WriteBatch | None = None
    unique_keys: dict[int, Any] = field(default_factory=dict)
    schema_candidates: dict[int, list[SchemaCandidate]] = field(default_factory=dict)
    claims: dict[bytes, Any] = field(default_factory=dict)
    claimed_entries: deque[tuple[int, Sequence[tuple[Any, int]]]] = field(default_factory=deque)
    on_end: dict[DoneCallback, None] = field(default_factory=dict)


class Leader(Protocol):
    """The part of `Replica` that the commit gate, constraints and atomic queries use."""

    leadership: Leadership
    require_feature: Callable[[str], None]

    def prepare_attempt(self) -> None: ...
    def confirm(self) -> None: ...


def not_leader_error() -> NotLeader:
    return NotLeader("this server is not the leader, or has not caught up yet", "Try again shortly.")

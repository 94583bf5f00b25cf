"""Decides whether the replicated tables at a recovery target are known to be complete.

A replica follows a table of another cluster, the source. While replication lags or is interrupted, the replica lacks
writes, and restoring that state over the source would destroy them. The leader therefore logs *proofs* that a replica
has caught up (`migration/replication/table_proofs`). A time that they cover is *proved*, and any other is in a *gap*. A
proof is logged after the writes that it covers, so judging a target means reading the log beyond it.

Invariant: a state that is not proved never overwrites or deletes a row. Every restore and undo asks `judge_target`,
whether it reads a server or a vault. `replication_gaps` describes the documents.

    ── proof ── X ── proof ── Y ── (link lost) ── proof ── Z ── end of the log

X is proved, and Y is in a gap. Z is *pending*: the next proof may still cover it.
"""

import logging
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from typing import Final, NamedTuple

from msgspec import Struct

from rewinddb.backup.vaults.format.log import Log
from rewinddb.backup.vaults.format.manifest import ImageManifest
from rewinddb.backup.vaults.format.row_filter import NO_ROWS
from rewinddb.backup.vaults.planning.replication_gaps import (
    COPY_STATES,
    LOOKAHEAD_MS,
    GapReport,
    ReplicationGap,
    ReplicationGaps,
)
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import replace
from rewinddb.model.errors import RewindError, ToolFailed
from rewinddb.model.log.effect import decode_stored
from rewinddb.model.log.effect_types import PutSystem
from rewinddb.model.text.formatting import format_time

log = logging.getLogger("rewinddb.backup")

MAX_NAMED_TABLES: Final = 5
PROOF_DELAY_MS: Final = 150_000  # an idle table's proof is logged once a minute, and may be some seconds old by then

FollowLog = Callable[[int, int], Iterator[Log]]
"""Waits for the log after an entry and yields it as it arrives, until it has reached a time or stops growing."""


class Verdict(Struct, frozen=True, kw_only=True):
    """Whether one replicated table is proved complete at a recovery target.

    Attributes:
        gap: set unless the state is proved.
        before, after: the nearest proved times around it, if there are any.
        is_pending: the log ends before the proof that decides it.
        last_proof: set if the state is later than this time, and only a drop prevented the next proof.
    """

    table: str
    gap: GapReport | None = None
    before: str | None = None
    after: str | None = None
    is_pending: bool = False
    last_proof: str | None = None

    def notices(self) -> list[str]:
        text = (
            f"{self.table} has every change received until its drop. It was last proved complete at {self.last_proof}."
        )
        return [text] if self.last_proof else []


class UnprovedState(ToolFailed):
    """A state of a replica that may lack writes would overwrite or delete rows."""

    def __init__(self, verdicts: Sequence[Verdict], target: str, hint: str) -> None:
        lines = [_describe(verdict, target) for verdict in verdicts[:MAX_NAMED_TABLES]]
        if more := len(verdicts) - len(lines):
            lines.append(f"Nor are {more} more.")
        super().__init__(" ".join(["Nothing was written.", *lines]), hint)


def require_proved(
    verdicts: Iterable[Verdict | None],
    target: str = "at the recovery target, so it may not overwrite or delete rows",
    hint: str = "Choose a proved time, or restore into a new table with --as.",
) -> None:
    """Raises UnprovedState if any table is in a gap. None stands for a table that was not a replica."""
    if unproved := [verdict for verdict in verdicts if verdict is not None and verdict.gap is not None]:
        raise UnprovedState(unproved, target, hint)


def _describe(verdict: Verdict, target: str) -> str:
    times = " and ".join(filter(None, (verdict.before, verdict.after)))
    nearest = f"The nearest proved {'times are' if verdict.before and verdict.after else 'time is'} {times}."
    return (
        f"The replica of {verdict.table} is not proved complete {target}. "
        f"{nearest if times else 'Its first copy is not complete.'}"
    )


class ReachedTarget(NamedTuple):
    """The state at a recovery target.

    Attributes:
        time_ms: the requested time if `is_time`, and otherwise that of the entry.
        last_written: the last entry with rows of each table, as far as that follows the base state.
    """

    catalog: Catalog
    log_index: int
    time_ms: int
    is_time: bool
    last_written: Mapping[int, int]


def judge_target(
    target: ReachedTarget, later: Log, names: Mapping[int, str], follow: FollowLog | None = None
) -> dict[int, Verdict]:
    """Judges the tables in `names` (ID -> name) that were replicas at a target, and returns the verdicts by ID.

    `later` is the log after the target. If it ends before the deciding proof, `follow` is used to wait for more.
    """
    gaps, states = ReplicationGaps(target.catalog), target.catalog.documents(COPY_STATES)

    def judge(table_id: int) -> Verdict:
        state, name, time_ms = states[str(table_id)], names[table_id], target.time_ms
        if not target.is_time and state.get("in_backup"):
            return Verdict(table=name)
        if (gap := gaps.around(table_id, time_ms)) is not None:
            verdict = _unproved(name, gap, is_pending=False)
            return replace(verdict, after=None) if gap.until_ms == gaps.ended_ms.get(table_id) else verdict
        proved_ms = gaps.proved_until(table_id)
        # An entry can be later than the last proof only because other tables were written. If this table was not, its
        # rows are exactly the proved ones. A time is different: the source may have had more writes by then.
        is_as_proved = not target.is_time and target.last_written.get(table_id, 0) <= state.get("proved_index", -1)
        if proved_ms is not None and proved_ms < time_ms and not is_as_proved:
            return _unproved(name, ReplicationGap(proved_ms + 1), is_pending=True)
        last_ms = gaps.last_proofs.get(table_id, time_ms)
        return Verdict(table=name, last_proof=format_time(last_ms) if last_ms < time_ms else None)

    replicated = [table_id for table_id in names if table_id in gaps.tables]
    for _ in _read_ahead(gaps, later, target.log_index) if replicated else ():
        # For a table in a gap, reading goes on to the gap's end, so that the error can name the next proved time.
        if all(verdict.gap is None or verdict.gap["until"] for verdict in map(judge, replicated)):
            break
    read_index = later.ranges.reach(target.log_index)
    additions = iter(()) if follow is None else follow(read_index, target.time_ms + PROOF_DELAY_MS)
    while any(verdict.is_pending for verdict in map(judge, replicated)) and (added := next(additions, None)):
        deque(_read_ahead(gaps, added, read_index), maxlen=0)
        read_index = added.ranges.reach(read_index)
    return {table_id: judge(table_id) for table_id in replicated}


def _read_ahead(gaps: ReplicationGaps, later: Log, log_index: int) -> Iterator[None]:
    """Adds the log after an entry to `gaps`, and pauses after every LOOKAHEAD_MS of it."""
    pause_ms, collection = 0, COPY_STATES.encode()
    try:
        with closing(later.read(log_index + 1, later.ranges.reach(log_index), only=NO_ROWS)) as entries:
            for _, _, entry_ms, payload in entries:
                if entry_ms > pause_ms:
                    if pause_ms:
                        yield
                    pause_ms = entry_ms + LOOKAHEAD_MS
                if collection in payload:
                    gaps.note(entry_ms, decode_stored(payload).effects)
    except RewindError as error:  # a proof that cannot be read does not count
        log.warning("the proofs after log entry %s cannot all be read: %s", log_index, error)


def _unproved(name: str, gap: ReplicationGap, is_pending: bool) -> Verdict:
    since = format_time(gap.since_ms) if gap.since_ms else None
    until = None if gap.until_ms is None else format_time(gap.until_ms)
    report: GapReport = {"table": name, "since": since, "until": until}
    before = format_time(gap.since_ms - 1) if gap.since_ms else None
    return Verdict(table=name, gap=report, before=before, after=until, is_pending=is_pending)


def unproved_tables(image: ImageManifest) -> set[int]:
    """Returns the IDs of the replicas that were in a gap when a base backup was taken."""
    states = {put.key: put.document for put in PutSystem.among(image.catalog) if put.collection == COPY_STATES}
    return {
        table.table_id
        for table in image.live_tables
        if (state := states.get(str(table.table_id))) and not state["in_step"] and not state.get("in_backup")
    }

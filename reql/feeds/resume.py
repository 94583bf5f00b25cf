"""Replays the changes after a position from the retained log, for `changes(resume_after=position)`.

Invariant: the replay is complete, or it fails. An old row that was erased or cannot be found is reported as such.
"""

from collections.abc import Callable, Iterator, Mapping
from functools import lru_cache
from typing import Final, NamedTuple

from rewinddb.model.catalog import Table
from rewinddb.model.erasure import ERASURE_LIST, HIDDEN_KEY, ErasureList, keyed_digest
from rewinddb.model.errors import ReqlError, ReqlPermissionError, ReqlQueryLogicError
from rewinddb.model.provenance import record_of
from rewinddb.model.users import HISTORY
from rewinddb.model.values import datum as d
from rewinddb.model.values.keys import key_from_bytes
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.historical_permissions import HistoricalTable, require_readable_at
from rewinddb.reql.feeds.hub import hub_of
from rewinddb.reql.feeds.old_rows import UNKNOWN, OldRows
from rewinddb.reql.feeds.positions import ALL, INITIALIZING, Part, Position, Progress, refusal
from rewinddb.reql.feeds.shared_change import SharedChange
from rewinddb.reql.feeds.table_log import RowWrite, check_retained, got_its_name, row_writes

BATCH_BYTES: Final = 4 << 20  # of writes whose old rows are looked up together
BATCH_WORK: Final = 20_000  # writes that one batch may pass over
ENTRY_WORK: Final = 10  # what reading an entry counts in addition
WRITE_BYTES: Final = 1024  # counted for each write, whose old row has an unknown size


class PastChange(NamedTuple):
    """A `RowChange` reconstructed from the log."""

    table_id: int
    key: bytes
    old: bytes | None
    new: bytes | None


class KeyOnlyChange(SharedChange):
    """A change whose old row has only its primary key, because the rest is unknown."""

    __slots__ = ()


class ErasedChange(KeyOnlyChange):
    """The deletion of a row that has been erased."""

    __slots__ = ()


def check_position(env: Env, table: Table, position: Position, part: Part | None, until: int) -> Progress:
    """Returns where a feed resumes. Raises ReqlOpFailedError unless it can be replayed up to the entry `until`."""
    check_cluster(env, position)
    if part is None:
        raise _replaced(table)
    progress = part.progress
    if progress != INITIALIZING:
        database = env.rows.catalog.database_name(table)
        require_past(env, HistoricalTable(table.database, database, table.uuid, table.name), progress.log_index)
    # An undropped table may have its old ID. The feed would miss the changes of any table that had the name meanwhile.
    if progress != INITIALIZING and any(
        progress.log_index <= one.after for one in record_of(env.rows.catalog, table).revivals
    ):
        raise _replaced(table)
    check_replayable(env, position, progress, until, needs_old_rows=True)
    if part.source is None and got_its_name(env, table.table_id, progress.next_entry, until):
        raise _replaced(table)
    return progress


def require_history(env: Env, database: str, table: str | None) -> None:
    """Refuses the position of a user who may read only the present rows of a database or table, given by UUID."""
    try:
        if env.permissions is not None:
            env.permissions.require(HISTORY, database, table)
    except ReqlPermissionError as error:
        raise refusal(error.message.rstrip("."), ReqlPermissionError) from None


def require_past(env: Env, table: HistoricalTable, log_index: int) -> None:
    """Refuses a position from before the user could read a table."""
    try:
        if env.permissions is not None:
            require_readable_at(env.rows.catalog, env.user, table, log_index)
    except ReqlPermissionError as error:
        raise refusal(error.message.rstrip("."), ReqlPermissionError) from None


def _is_listed(env: Env, position: Position) -> bool:
    return bool(position.stretch_id) and hub_of(env).stretches.contains(position.stretch_id, position.log_index)


def check_cluster(env: Env, position: Position) -> None:
    """Raises ReqlQueryLogicError unless a position is of this cluster or of a predecessor."""
    cluster_id = env.world.cluster_id
    if position.cluster_id != cluster_id and not _is_listed(env, position):
        raise refusal(
            f"the position belongs to the history {position.cluster_id}, but this server's is {cluster_id}: it was "
            "restored, or is another cluster",
            ReqlQueryLogicError,
        )


def check_replayable(env: Env, position: Position, progress: Progress, until: int, needs_old_rows: bool) -> bool:
    """Makes the log after `progress` readable, or raises. Returns whether a predecessor wrote its beginning."""
    if progress == INITIALIZING:
        raise refusal("the position is from before the end of the initial values")
    if progress.log_index > until:
        raise refusal(
            f"the position is at log entry {progress.log_index}, which this server has not reached yet "
            f"(it is at {until})"
        )
    is_listed = _is_listed(env, position)
    is_inherited = is_listed and hub_of(env).stretches.is_inherited(progress.log_index)
    if needs_old_rows or progress.next_entry < env.freshness.retained.replay_first_index():
        env.freshness.retained.prepare_replay(progress.next_entry, is_inherited)
    check_retained(env, progress.next_entry)
    # A log index alone cannot show that the server has lost entries and written others:
    #
    #     the subscriber saw    ── 90 ── 100            stretch a
    #     after a rollback      ── 90 ── 100 ── 120     stretch b from entry 91 on
    #
    # Resuming after 100 would keep ten lost changes in the subscriber's copy, and skip ten new ones.
    if not hub_of(env).stretches.contains(position.stretch_id, position.log_index):
        raise refusal(
            f"log entry {position.log_index} of the position is not part of this server's history, which may have been "
            "rolled back"
        )
    return is_inherited


def _replaced(table: Table) -> ReqlError:
    return refusal(
        f"the position is not of table `{table.name}`, or the table or the feed's index has been replaced since, for "
        "example by a restore"
    )


def check_erased_keys(env: Env, names: Mapping[int, str], after: Progress, until: int) -> None:
    """Raises ReqlOpFailedError if a predecessor's log may hide a deletion in one of the tables, given by ID."""
    erased, first = erasure_list(env)(), after.next_entry
    for table_id, name in names.items():
        may_hide = erased.affects(table_id, first - 1) and not _knows_erased_keys(env, table_id, first, until)
        if may_hide and any(_has_hidden_key(writes) for _, writes in row_writes(env, table_id, first, until)):
            raise _hidden_deletion(name)


def _knows_erased_keys(env: Env, table_id: int, first: int, until: int) -> bool:
    """Entries from a vault hide even the keys of erased rows. An erasure's own entry names only those that it found."""
    listed = ERASURE_LIST.all(env.rows.catalog).values()
    erasures = [one for one in listed if one.log_index >= first and table_id in dict(one.tables)]
    #     position ── delete of row 7 ── erasure of row 7
    #
    # The erasure found no row to delete, and the vault hides the key of the earlier delete. No entry can then make the
    # subscriber remove row 7, so the replay has to fail.
    unnamed = {digest for one in erasures for digest in one.keys.digests}
    for one in erasures:
        for _, writes in row_writes(env, table_id, one.log_index, min(one.log_index, until)):
            unnamed -= {keyed_digest(one.keys.secret, write.key) for write in writes}
    return not unnamed


def _has_hidden_key(writes: list[RowWrite]) -> bool:
    return any(write.key == HIDDEN_KEY for write in writes)


def _hidden_deletion(name: str) -> ReqlError:
    return refusal(f"a row of table `{name}` may have been deleted since, and its key has been erased")


def past_changes(
    env: Env, table: Table, after: Progress, until: int, may_contain: Callable[[bytes], bool]
) -> Iterator[SharedChange | Progress]:
    """Yields the changes up to entry `until` that are not completely delivered, of the keys that a feed may contain.

    Of a row that was erased since, only deletions are reported. After each batch of entries it yields their end, so
    that a feed advances even if they have nothing for it. Raises ReqlOpFailedError at an entry that hides a deletion.
    """
    table_id, erased = table.table_id, erasure_list(env)
    old_rows = OldRows(env, table_id, after.next_entry)

    def is_due(log_index: int, ordinal: int) -> bool:
        # A subscriber can stop within an entry, or between the elements of one change. Such a change is still due.
        return (log_index, ordinal, ALL) > after

    def entries() -> Iterator[tuple[int, list[RowWrite]]]:
        may_hide = has_erasures(env, table, after) and not _knows_erased_keys(env, table_id, after.next_entry, until)
        for entry in row_writes(env, table_id, after.next_entry, until):
            if may_hide and _has_hidden_key(entry[1]):
                raise _hidden_deletion(table.name)
            yield entry

    for batch, last_index in _batches(entries(), may_contain):
        if batch:
            old_rows.load([(index, [writes[at] for at in writes if is_due(index, at)]) for index, writes in batch])
        for index, writes in batch:
            olds = old_rows.replaced_by(index, list(writes.values()))
            for (ordinal, (key, new, _)), old in zip(writes.items(), olds, strict=True):
                if not is_due(index, ordinal):
                    continue
                if erased().hides(table_id, key, index - 1):
                    # The live delete of a later erasure may not pass the feed's filter, unlike the subscriber's row.
                    if new is None or erased().hides(table_id, key, until):
                        yield ErasedChange(index, _with_key_only(table, key, None), ordinal)
                elif old is UNKNOWN:
                    yield KeyOnlyChange(index, _with_key_only(table, key, new), ordinal)
                elif old != new:
                    yield SharedChange(index, PastChange(table_id, key, old, new), ordinal)
        yield Progress(last_index)


def has_erasures(env: Env, table: Table, after: Progress) -> bool:
    """Whether a replay may report an erased row."""
    return erasure_list(env)().affects(table.table_id, after.next_entry - 1)


def _batches(
    entries: Iterator[tuple[int, list[RowWrite]]], may_contain: Callable[[bytes], bool]
) -> Iterator[tuple[list[tuple[int, dict[int, RowWrite]]], int]]:
    """Yields lists of (log index, selected writes by ordinal), each with the last log index that it covers."""
    batch, size, work = [], 0, 0
    for log_index, writes in entries:
        selected = {at: write for at, write in enumerate(writes) if write.key != HIDDEN_KEY and may_contain(write.key)}
        if selected:
            batch.append((log_index, selected))
            size += sum(WRITE_BYTES + len(write.new or b"") for write in selected.values())
        work += ENTRY_WORK + len(writes)
        if size >= BATCH_BYTES or work >= BATCH_WORK:
            yield batch, log_index
            batch, size, work = [], 0, 0
    if batch:
        yield batch, log_index


def erasure_list(env: Env) -> Callable[[], ErasureList]:
    """Returns a function that returns the current list, which may grow while a slow client reads."""
    catalog = env.rows.catalog
    # The list only grows, so its length serves as its version.
    of_length = lru_cache(maxsize=1)(lambda length: ErasureList(ERASURE_LIST.all(catalog).values()))
    return lambda: of_length(len(catalog.documents(ERASURE_LIST.name)))


def _with_key_only(table: Table, key: bytes, new: bytes | None) -> PastChange:
    return PastChange(table.table_id, key, d.dumps({table.primary_key: key_from_bytes(key)}), new)

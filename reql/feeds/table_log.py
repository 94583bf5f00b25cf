"""Reads one table's writes from the retained log, for resumed changefeeds."""

from collections.abc import Collection, Iterator
from typing import Final, NamedTuple

from rewinddb.model.log.effect import Effect, decode_for_tables, row_changes
from rewinddb.model.log.effect_types import AlterTable, CreateTable, TableEffect
from rewinddb.model.log.origin import OriginReader
from rewinddb.reql.context.env import Env
from rewinddb.reql.feeds.positions import refusal

CHUNK_ENTRIES: Final = 64
CHUNK_BYTES: Final = 64 << 10


class RowWrite(NamedTuple):
    """A row effect. `new` is None for a delete. `is_insert` is true only if the log shows that there was no row."""

    key: bytes
    new: bytes | None
    is_insert: bool


def check_retained(env: Env, log_index: int) -> None:
    """Raises ReqlOpFailedError if the log begins after an entry."""
    log = env.freshness.retained
    if log_index < log.log_first_index() and log_index < (first := log.replay_first_index()):
        raise refusal(f"it needs log entry {log_index}, but this server keeps the log only from entry {first} on")


def row_writes(env: Env, table_id: int, low: int, high: int) -> Iterator[tuple[int, list[RowWrite]]]:
    """Yields (log index, writes) for the entries from `low` to `high`. Most may have none, but show the progress."""
    for log_index, effects in entry_effects(env, (table_id,), low, high):
        writes = [
            RowWrite(key, row, query.new == len(query.effects))
            for query in OriginReader().read(log_index, effects)
            for _, key, row in row_changes(query.effects, (table_id,))
        ]
        yield log_index, writes


def got_its_name(env: Env, table_id: int, low: int, high: int) -> bool:
    """Whether an entry from `low` to `high` creates, renames or moves the table."""
    return any(
        isinstance(effect, CreateTable)
        or (isinstance(effect, AlterTable) and effect.changes.keys() & {"name", "database"})
        for _, effects in entry_effects(env, (table_id,), low, high)
        for effect in TableEffect.among(effects)
        if effect.table_id == table_id
    )


def entry_effects(env: Env, table_ids: Collection[int], low: int, high: int) -> Iterator[tuple[int, list[Effect]]]:
    """Yields (log index, effects) for the entries from `low` to `high`, without the packed rows of other tables."""
    while low <= high:
        check_retained(env, low)  # the log may be trimmed while a slow client reads
        entries = env.freshness.retained.replay_log(low, high, CHUNK_ENTRIES, CHUNK_BYTES, table_ids)
        for log_index, payload in entries:
            yield log_index, decode_for_tables(payload, table_ids).effects if payload else []
            env.maybe_yield()
        low = entries[-1][0] + 1

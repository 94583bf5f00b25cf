"""Applies an undo as one log entry, in which each atomic query is reverted completely or not at all.

The undo is itself an atomic query (`server/data/transactions`), so it may yield while it checks rows. It has the same
limits, and starts over if one of its rows is written meanwhile.
"""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import partial
from itertools import chain, compress
from typing import Final

from msgspec import UNSET

from rewinddb.history.queries.row_histories import decode_history
from rewinddb.history.queries.undo_targets import TooLarge, too_large_for_one_entry
from rewinddb.history.restore.writing import POLL_S, ReceivedChunk
from rewinddb.history.rules.undo_rules import RowHistory, UndoResult
from rewinddb.history.rules.undo_units import undo_units, units_of
from rewinddb.history.undo.totals import violation_sample
from rewinddb.history.undo.writing import RowUndo, UndoBatch, UndoneTable
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import replace
from rewinddb.model.errors import Overloaded, ReqlResourceLimitError
from rewinddb.model.log.effect import Effect
from rewinddb.model.log.origin import QueryId
from rewinddb.reql.context.data import WritableData
from rewinddb.reql.context.waiting import pause
from rewinddb.server.data.commit import PreviewBatch

HISTORY_FACTOR: Final = 4  # a history holds a row before the query, after it and now, and what others changed
MAX_LISTED: Final = 50  # queries in `kept`


class AtomicUndo(RowUndo):
    """An undo that holds all its rows in memory. Must run in a fiber."""

    _has_taken_all = False

    def _undo_all(self) -> None:
        self._take_all(iter(self.source.take, None), chunks := list[ReceivedChunk]())
        self._undo_atomically(chunks)

    def _undo_atomically(self, chunks: list[ReceivedChunk]) -> None:
        while chunks:
            try:
                for chunk in {chunk.table_id: chunk for chunk in chunks}.values():
                    self._open(chunk)  # only to wait for the table, outside the time limit
                self._catch_up()  # most of the log, outside the time limit
                batch, commit = self.data.run_atomically(partial(self._attempt, chunks), not self.job.row.dry_run)
            except Overloaded:
                pause(self.fibers, POLL_S)
                continue
            if commit is not None:
                self.fibers.wait_for(commit)
            self._finish(batch)
            self.on_rows(self.job.row.rows)
            return

    def _take_all(self, source: Iterable[ReceivedChunk], chunks: list[ReceivedChunk]) -> None:
        """Adds the chunks to `chunks`, including the one with which they exceed the limits."""
        limits = self.data.transactions.limits
        rows = size = 0
        for chunk in source:
            chunks.append(chunk)
            rows += len(chunk.keys)
            size += sum(map(len, chunk.rows))
            if rows > limits.rows:
                raise too_large_for_one_entry(f"{limits.rows:,} rows", "atomic_rows")
            if size > HISTORY_FACTOR * limits.bytes:
                raise too_large_for_one_entry(f"{limits.bytes:,} bytes", "atomic_bytes")
        self._has_taken_all = True

    def _check_size(self, rows: list[tuple[UndoneTable, bytes, bytes | None]], results: list[UndoResult]) -> None:
        """Applies the limit that writing the rows would meet, also in a dry run."""
        size, limit = 0, self.data.transactions.limits.bytes
        for (_, key, now), result in zip(rows, results, strict=True):
            old = now if self.job.row.into is None else None
            if result.row != old:
                size += len(key) + max(len(old or b""), len(result.row or b""))
        if size > limit:
            raise too_large_for_one_entry(f"{limit:,} bytes", "atomic_bytes")

    def _attempt(self, chunks: list[ReceivedChunk], data: WritableData) -> UndoBatch:
        self._catch_up()
        job, batch = self.job.row, UndoBatch(self.job.row)
        rows: list[tuple[UndoneTable, bytes, bytes | None]] = []
        histories: list[RowHistory] = []
        incomplete, unselected = set[str](), set[str]()
        for chunk in chunks:
            table = self._table_of(chunk, batch, len(chunk.keys))
            for key, encoded in zip(chunk.keys, chunk.rows, strict=True):
                if table is None:
                    incomplete |= units_of(decode_history(encoded))
                else:
                    now = data.get_pending(table.live.table_id, key)
                    history = self._history(table, key, encoded, now)
                    if self._selects(batch, chunk.table_id, table, key, history):
                        rows.append((table, key, now))
                        histories.append(history)
                    else:
                        unselected |= units_of(history)
                self.fibers.maybe_yield()
        divided = unselected & set[str]().union(*map(units_of, histories))
        incomplete |= divided
        refuse = partial(self._find_violations, rows, batch)
        results, kept = undo_units(
            histories, job.overwrite, job.delta, incomplete, self.fibers.maybe_yield, refuse, self._fields
        )
        self._check_size(rows, results)
        # The record of what was reverted is in the order of the entry, which begins with the new rows.
        outcomes = zip(rows, histories, results, strict=True)
        for (table, key, _), history, result in sorted(outcomes, key=lambda one: one[0][2] is not None):
            table_id = table.written_id
            written = PreviewBatch(table_id, None) if job.dry_run else data.writing(table_id, self.query)
            batch.add(data, written, table, key, history, result)
            written.commit(job=partial(self._last_effects, batch))
            self.fibers.maybe_yield()
        listed = sorted(kept, key=QueryId.parse)[:MAX_LISTED]
        self.check(None)
        self.job.row = replace(
            self.job.row, kept=listed, more_kept=len(kept) - len(listed), divided_queries=len(divided) or UNSET
        )
        batch.done = max(job.done or (0, ""), (chunks[-1].table_id, chunks[-1].keys[-1].hex()))
        return batch

    def _last_effects(self, batch: UndoBatch, catalog: Catalog) -> list[Effect]:
        effects = self._job_effects(batch, catalog)
        self.job.disable_cancel()
        return effects

    def _find_violations(
        self, rows: list[tuple[UndoneTable, bytes, bytes | None]], batch: UndoBatch, results: list[UndoResult]
    ) -> list[int]:
        """Returns the positions of the results that are overdue or that constraints refuse, and records them."""
        changed: dict[int, dict[bytes, int]] = {}  # positions by table ID and key
        refused = []
        for at, (table, key, now) in enumerate(rows):
            if results[at].row != now and self._is_overdue(table, results[at].row):
                batch.totals.count_overdue(table.name, key)
                refused.append(at)
            elif results[at].row != now and self.job.row.into is None:
                changed.setdefault(table.live.table_id, {})[key] = at
        for table_id, positions in changed.items():
            new_rows = {key: results[at].row for key, at in positions.items()}
            for key, error in self.data.previewing(table_id).refusals(new_rows, self.fibers.maybe_yield).items():
                table, row = rows[positions[key]][0], new_rows[key]
                assert row is not None  # a deletion violates nothing
                batch.add_conflict(table, violation_sample(table.name, row, error))
                refused.append(positions[key])
        return refused


class PreferablyAtomicUndo(AtomicUndo):
    """An undo that is atomic if it fits, so that its rows can exchange unique keys.

    Beyond the limits, it writes batches, and then in one entry the rows that atomic queries wrote.
    """

    def _undo_all(self) -> None:
        taken: list[ReceivedChunk] = []
        if self.job.row.done is None:
            with suppress(TooLarge, ReqlResourceLimitError):
                self._take_all(iter(self.source.take, None), taken)
                return self._undo_atomically(taken)
        self.job.row = replace(self.job.row, holds_rows=True)
        rest = chain(taken, () if self._has_taken_all else iter(self.source.take, None))
        self._take_all(self._undo_plain_rows(rest), held := list[ReceivedChunk]())
        self.job.row = replace(self.job.row, holds_rows=UNSET)
        self._undo_atomically(held)

    def _pending_keys(self) -> dict[int, bytes]:
        return dict.fromkeys(super()._pending_keys(), b"")  # a held row may precede `done`

    def _undo_plain_rows(self, chunks: Iterable[ReceivedChunk]) -> Iterator[ReceivedChunk]:
        """Undoes the rows that no atomic query wrote, and yields the others."""
        done = self.job.row.done or (0, "")  # a resumed undo receives all rows again
        for chunk in chunks:
            has_units = [bool(units_of(decode_history(row))) for row in chunk.rows]
            is_pending = [
                not one and (chunk.table_id, key.hex()) > done for key, one in zip(chunk.keys, has_units, strict=True)
            ]
            self._undo_in_batches([_part(chunk, is_pending)])
            if any(has_units):
                yield _part(chunk, has_units)


def _part(chunk: ReceivedChunk, selected: list[bool]) -> ReceivedChunk:
    return chunk._replace(keys=list(compress(chunk.keys, selected)), rows=list(compress(chunk.rows, selected)))

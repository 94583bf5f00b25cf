"""Decides which dropped tables keep their rows in storage (`model/kept_tables`), and releases them again.

Only the leader decides, and all members follow its log. So one member that is short of space makes the whole cluster
release its kept tables, and a drop frees the disk as soon as anybody needs that.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from rewinddb.backup.service.checkpoints.lifecycle import CheckpointManager
from rewinddb.model.catalog import Catalog, KeptTable, Table
from rewinddb.model.effect import Effect
from rewinddb.model.effect_types import CreateTable, DropTable, ReviveTable, TableEffect
from rewinddb.model.features import KEPT_TABLES
from rewinddb.model.formatting import format_size
from rewinddb.model.kept_tables import KEEPING, KEEPING_KEY, KeepingRecord, release_effects
from rewinddb.model.pacing import MaybeYield, paced
from rewinddb.model.scratch_databases import is_scratch
from rewinddb.server.context import ServerContext
from rewinddb.server.host.background_task import document_update_task
from rewinddb.storage.table_sizes import estimate_row_bytes

log = logging.getLogger("rewinddb.backup")

MIN_ROWS: Final = 100_000  # a smaller table is copied in seconds, and older releases can still read the data
MIN_BYTES: Final = 64_000_000
MIN_SAMPLED_ROWS: Final = 20  # a test suite drops thousands of smaller tables, which are not worth measuring
SUBJECT: Final = "kept_tables"  # of `SharedStatus`: the member's `_own_period_ms`

Obstacle = Callable[[Catalog], str]
"""Returns why the cluster must keep no tables at present, or ""."""


class KeptTables:
    """Call `tick` once per second. `needs_space` returns whether this member is waiting for disk space."""

    def __init__(
        self,
        server: ServerContext,
        checkpoints: CheckpointManager,
        obstacles: Sequence[Obstacle],
        needs_space: Callable[[], bool],
    ) -> None:
        self._server = server
        self._checkpoints = checkpoints
        self._obstacles = obstacles
        self._needs_space = needs_space
        self._releasing = document_update_task("the release of dropped tables")
        self._last_release: tuple[KeepingRecord, int] | None = None  # a log index after the last effect on them
        server.shared_status.publish(SUBJECT, self._own_period_ms)
        server.replica.keep_dropped_tables = self._keep_dropped

    # -- dropping

    def _keep_dropped(self, effects: list[Effect], maybe_yield: MaybeYield) -> list[Effect]:
        """Turns the drops of large tables into `KeepTable`. The result must become the next entry."""
        server, catalog = self._server, self._server.machine.catalog
        if catalog.kept:
            # A backup's directories are named by UUID, so two stored tables must never share one.
            uuids = {made.uuid for made in CreateTable.among(effects) if not ReviveTable.includes(made)}
            outdated = [table_id for table_id, kept in catalog.kept.items() if kept.table.uuid in uuids]
            effects = [*release_effects(catalog, outdated), *effects]
        sizes = {}
        for drop in paced(DropTable.among(effects), maybe_yield):
            if (table := catalog.tables.get(drop.table_id)) and (row_bytes := self._size_if_large(table)):
                sizes[table.table_id] = row_bytes
        if not sizes:
            return effects
        # The record has a table as the entry finds it, which is wrong if the entry first drops one of its indexes.
        altered = {one.table_id for one in TableEffect.among(effects) if not DropTable.includes(one)}
        period_ms, reason = self._period_ms(catalog)
        if not period_ms:
            log.info("the rows of dropped tables are deleted at once, because %s", reason)
            return effects
        log_index, now_ms = server.replica.next_index(), server.log_time.retention_ms()
        record = KEEPING.put(catalog, KEEPING_KEY, KeepingRecord(log_index=log_index))

        def keeping(effect: Effect) -> Effect:
            drop = DropTable.of(effect)
            if drop is None or drop.table_id not in sizes or drop.table_id in altered:
                return effect
            table = catalog.tables[drop.table_id]
            return KeptTable(
                table, catalog.database_name(table), log_index, now_ms, sizes[table.table_id]
            ).keep_effect()

        return [record, *map(keeping, effects)]

    def _size_if_large(self, table: Table) -> int:
        """Estimates the bytes of a table's rows. Returns 0 for a table that is not worth keeping."""
        machine = self._server.machine
        rows = machine.store.count(table.table_id)
        if rows < min(MIN_ROWS, MIN_SAMPLED_ROWS) or is_scratch(machine.catalog.databases_by_uuid[table.database]):
            return 0
        row_bytes = estimate_row_bytes(machine.engine, table.table_id, rows)
        return max(row_bytes, 1) if rows >= MIN_ROWS or row_bytes >= MIN_BYTES else 0

    # -- the conditions

    def _own_period_ms(self) -> int:
        """How long this member can keep a dropped table; 0 if it cannot keep any."""
        return 0 if self._needs_space() else self._checkpoints.protection_ms

    def _period_ms(self, catalog: Catalog) -> tuple[int, str]:
        """Returns how long the cluster can keep a dropped table, or 0 and the reason why it cannot."""
        for obstacle in self._obstacles:
            if reason := obstacle(catalog):
                return 0, reason
        cluster = self._server.cluster
        periods = {cluster.name: self._own_period_ms()}
        for member in cluster.members.values():
            if member.member_id == cluster.member_id:
                continue
            if KEPT_TABLES not in member.features:
                return 0, f"{member.name} has an older version"
            # A member that is down has the rows on its disk either way. It can object when it returns.
            if (period_ms := self._server.shared_status.of(member.member_id, SUBJECT)) is not None:
                periods[member.name] = period_ms
        name = min(periods, key=periods.__getitem__)
        return periods[name], "" if periods[name] else f"{name} is short of space, is damaged or keeps no history"

    # -- releasing

    def tick(self) -> None:
        documents = self._server.documents
        catalog = documents.catalog()
        if not documents.is_leader():
            self._last_release = None
        elif catalog.kept:
            if self._due(catalog):
                self._releasing.start(self._release)
        elif self._has_left_log(catalog):
            self._releasing.start(documents.change, self._forget)

    def _due(self, catalog: Catalog) -> dict[int, str]:
        """Returns the tables to release now, with the reason."""
        (period_ms, reason), now_ms = self._period_ms(catalog), self._server.log_time.retention_ms()
        return {
            table_id: reason or "the time for which they are kept has passed"
            for table_id, kept in catalog.kept.items()
            if not period_ms or now_ms - kept.time_ms >= period_ms
        }

    async def _release(self) -> None:
        """Logs a release only once it is applied, because a damaged or deposed leader cannot commit it."""
        released: list[tuple[KeptTable, str]] = []

        def make_effects(catalog: Catalog) -> list[Effect]:
            due = self._due(catalog)
            released.extend((catalog.kept[table_id], reason) for table_id, reason in due.items())
            return release_effects(catalog, due)

        await self._server.documents.change(make_effects)
        for kept, reason in released:
            log.info(
                "deleting the rows of the dropped table %s (%s): %s", kept.name, format_size(kept.row_bytes), reason
            )

    def _has_left_log(self, catalog: Catalog) -> bool:
        """Whether the log has lost all effects on kept tables, so that an older server could join by a snapshot."""
        record = KEEPING.get(catalog, KEEPING_KEY)
        if record is None or catalog.kept:
            return False
        if self._last_release is None or self._last_release[0] != record:
            self._last_release = record, self._server.machine.applied_index
        return self._server.log_store.first_index() > self._last_release[1]

    def _forget(self, catalog: Catalog) -> Iterator[Effect]:
        if self._has_left_log(catalog):
            yield KEEPING.delete(KEEPING_KEY)

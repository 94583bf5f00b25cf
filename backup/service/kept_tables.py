"""Decides which dropped tables keep their rows in storage (`model/kept_tables`), and releases them again.

Only the leader decides, and all members follow its log. So the whole cluster releases a table for which one member has
no room (`kept_space`).
"""

import logging
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

import msgspec

from rewinddb.backup.service.checkpoints.lifecycle import CheckpointManager
from rewinddb.backup.service.kept_space import KeptSpace, Release
from rewinddb.model.catalog import Catalog, KeptTable, Table
from rewinddb.model.kept_tables import release_effects
from rewinddb.model.log.effect import Effect
from rewinddb.model.log.effect_types import CreateTable, DropTable, ReviveTable, TableEffect
from rewinddb.model.pacing import MaybeYield, paced
from rewinddb.model.scratch_databases import is_scratch
from rewinddb.model.text.formatting import format_size
from rewinddb.server.cluster.members import KEEPS_NO_HISTORY
from rewinddb.server.context import ServerContext
from rewinddb.server.data.destructive_queries import is_accident
from rewinddb.server.data.disk_space import Disk
from rewinddb.server.host.background_task import document_update_task
from rewinddb.storage.table_sizes import estimate_row_bytes

log = logging.getLogger("rewinddb.backup")

MIN_ROWS: Final = 100_000  # a smaller table is copied in seconds
MIN_BYTES: Final = 64_000_000
MIN_SAMPLED_ROWS: Final = 20  # a test suite drops thousands of smaller tables, which are not worth measuring
SNAPSHOT_WAIT_MS: Final = 60_000  # between releases for a member that has no room for a snapshot
SUBJECT: Final = "keeping"

Obstacle = Callable[[Catalog], str]
"""Returns why the cluster must keep no tables at present, or ""."""


class Keeping(msgspec.Struct, frozen=True):
    """What one member can keep.

    Attributes:
        period_ms: For how long. It is 0 for the `reason`, which follows the member's name.
        is_short: It has no room for another table.
        needs_snapshot: It has no room for a snapshot, and cannot know which tables that contains.
    """

    period_ms: int
    reason: str = ""
    is_short: bool = False
    needs_snapshot: bool = False
    releases: Sequence[Release] = ()


@dataclass(eq=False, repr=False)
class KeptTables:
    """Call `tick` once per second. `needs_snapshot` returns whether this member has no room for a snapshot."""

    server: ServerContext
    disk: Disk
    checkpoints: CheckpointManager
    obstacles: Sequence[Obstacle]
    needs_snapshot: Callable[[], bool]

    def __post_init__(self) -> None:
        self._space = KeptSpace(
            self.server.machine, self.disk, self.checkpoints, lambda: self.server.cluster.is_out_of_space()
        )
        self._releasing = document_update_task("the release of dropped tables")
        self._released_ms = 0
        self.server.shared_status.publish(SUBJECT, self._own_keeping)
        self.server.replica.keep_dropped_tables = self._keep_dropped

    # -- dropping

    def _keep_dropped(self, effects: list[Effect], maybe_yield: MaybeYield) -> list[Effect]:
        """Turns the drops of large tables into `KeepTable`. The result must become the next entry."""
        server, catalog = self.server, self.server.machine.catalog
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
        members = self._members()
        short = (f"{name} is short of disk space" for name, keeping in members.items() if keeping.is_short)
        if reason := self._obstacle(catalog, members) or next(short, ""):
            log.info("the rows of dropped tables are deleted at once, because %s", reason)
            return effects
        log_index, now_ms = server.replica.next_index(), server.log_time.retention_ms()

        def keeping(effect: Effect) -> Effect:
            drop = DropTable.of(effect)
            if drop is None or drop.table_id not in sizes or drop.table_id in altered:
                return effect
            table = catalog.tables[drop.table_id]
            return KeptTable(
                table, catalog.database_name(table), log_index, now_ms, sizes[table.table_id]
            ).keep_effect()

        return list(map(keeping, effects))

    def _size_if_large(self, table: Table) -> int:
        """Estimates the bytes of a table's rows. Returns 0 for a table that is not worth keeping."""
        machine = self.server.machine
        rows = machine.store.count(table.table_id)
        if rows < min(MIN_ROWS, MIN_SAMPLED_ROWS) or is_scratch(machine.catalog.databases_by_uuid[table.database]):
            return 0
        row_bytes = estimate_row_bytes(machine.engine, table.table_id, rows)
        return max(row_bytes, 1) if rows >= MIN_ROWS or row_bytes >= MIN_BYTES else 0

    # -- the conditions

    def _own_keeping(self) -> Keeping:
        if not (period_ms := self.checkpoints.protection_ms):
            return Keeping(0, KEEPS_NO_HISTORY)
        if self.checkpoints.is_frozen:
            return Keeping(0, "is damaged")
        needs_snapshot = self.needs_snapshot()
        is_short = needs_snapshot or self.disk.is_nearly_full or self.server.cluster.is_out_of_space()
        return Keeping(period_ms, "", is_short, needs_snapshot, self._space.releases)

    def _members(self) -> dict[str, Keeping]:
        """By name. A member that is down has the rows on its disk either way, so only its document can object."""
        cluster, shared = self.server.cluster, self.server.shared_status
        members = {cluster.name: self._own_keeping()}
        for member in cluster.members.values():
            if member.member_id == cluster.member_id:
                continue
            if (keeping := shared.of(member.member_id, SUBJECT)) is not None:
                members[member.name] = msgspec.convert(keeping, Keeping)
            elif KEEPS_NO_HISTORY in member.features:
                members[member.name] = Keeping(0, KEEPS_NO_HISTORY)
        return members

    def _obstacle(self, catalog: Catalog, members: Mapping[str, Keeping]) -> str:
        """Returns why the cluster can keep no table at all, or ""."""
        reasons = [obstacle(catalog) for obstacle in self.obstacles]
        reasons += [f"{name} {keeping.reason}" for name, keeping in members.items() if not keeping.period_ms]
        return next(filter(None, reasons), "")

    # -- releasing

    def tick(self) -> None:
        documents = self.server.documents
        catalog = documents.catalog()
        self._space.tick(self.server.cluster.name, self.server.log_time.retention_ms())
        if documents.is_leader() and catalog.kept and self._due(catalog):
            self._releasing.start(self._release)

    def _due(self, catalog: Catalog) -> dict[int, str]:
        """Returns the tables to release now, with the reason."""
        members, now_ms = self._members(), self.server.log_time.retention_ms()
        if reason := self._obstacle(catalog, members):
            return dict.fromkeys(catalog.kept, reason)
        period_ms, due = min(keeping.period_ms for keeping in members.values()), dict[int, str]()
        for name, keeping in members.items():
            due |= {one.table_id: one.reason for one in keeping.releases if self._may_release(catalog, one)}
            if keeping.needs_snapshot and catalog.kept and now_ms - self._released_ms >= SNAPSHOT_WAIT_MS:
                first = min(catalog.kept.values(), key=lambda kept: (is_accident(catalog, kept), kept.log_index))
                due[first.table.table_id] = f"{name} has no room for a snapshot"
        expired = (table_id for table_id, kept in catalog.kept.items() if now_ms - kept.time_ms >= period_ms)
        return due | dict.fromkeys(expired, "the time for which they are kept has passed")

    def _may_release(self, catalog: Catalog, request: Release) -> bool:
        kept, node = catalog.kept.get(request.table_id), self.server.node
        if kept is None or kept.log_index != request.log_index:
            return False
        may_get_finding = node.applied_index <= kept.log_index < node.last_index  # as on a slow disk
        return not request.is_routine or not (may_get_finding or is_accident(catalog, kept))

    async def _release(self) -> None:
        """Logs a release only once it is applied, because a damaged or deposed leader cannot commit it."""
        released: list[tuple[KeptTable, str]] = []

        def make_effects(catalog: Catalog) -> list[Effect]:
            due = self._due(catalog)
            released.extend((catalog.kept[table_id], reason) for table_id, reason in due.items())
            return release_effects(catalog, due)

        await self.server.documents.change(make_effects)
        self._released_ms = self.server.log_time.retention_ms()
        for kept, reason in released:
            log.info(
                "deleting the rows of the dropped table %s (%s): %s", kept.name, format_size(kept.row_bytes), reason
            )

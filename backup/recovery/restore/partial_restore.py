"""Restores a recovery target from partial backups, for a vault that has none of the whole server.

Each backup and the log after it supply the tables that it holds and those created since. A table is restored completely
or not at all, and missing tables are reported if any backup names them.
"""

from collections.abc import Collection, Iterator, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.recovery.reading import restore_plan
from rewinddb.backup.recovery.reading.target_scan import TargetScan, scan_to_target, select_tables
from rewinddb.backup.recovery.restore.rebuild import RebuildResult, TableSubset, rebuild, scratch_directory
from rewinddb.backup.vaults.format.manifest import ImageManifest
from rewinddb.backup.vaults.format.plan import NoBaseImage
from rewinddb.backup.vaults.format.vault import Vault
from rewinddb.backup.vaults.planning.recovery_target import RecoveryTarget
from rewinddb.model.catalog import Catalog, Table
from rewinddb.model.log.effect import Effect
from rewinddb.model.log.effect_types import CreateDatabase, DatabaseEffect, TableEffect
from rewinddb.model.users import USERS
from rewinddb.storage.bulk_load import BulkLoad
from rewinddb.storage.catalog_documents import creation_effects
from rewinddb.storage.checkpoint_reader import CheckpointReader


@dataclass(frozen=True, slots=True)
class PartialRestorePlan:
    """The plans for one recovery target, one per backup, newest first."""

    planned: tuple[restore_plan.RestorePlan, ...]

    @property
    def base(self) -> restore_plan.RestorePlan:
        """The plan that reads the most log."""
        return self.planned[-1]

    @property
    def stored_bytes(self) -> int:
        return sum(planned.stored_bytes for planned in self.planned)

    def describe(self) -> list[str]:
        """Describes the plans, one line per step."""
        return [line for planned in self.planned for line in planned.describe()]

    def as_plain(self) -> dict[str, Any]:
        """Returns the newest backup's plan as JSON, with all plans in `parts`."""
        plans = [planned.as_plain() for planned in self.planned]
        return {**plans[0], "parts": plans}


@dataclass(frozen=True, slots=True)
class MissingData:
    """What a restore from partial backups lacks.

    Attributes:
        tables: names of the missing tables.
        others: number of further tables that were written later and that no backup names.
    """

    tables: tuple[str, ...]
    others: int
    has_users: bool

    def in_words(self) -> Iterator[str]:
        yield "The vault has no backup of the whole server, only of databases or tables."
        if self.tables:
            yield f"Not restored, because no backup contains them: {', '.join(self.tables)}"
        if self.others:
            yield f"Not restored: {self.others} more tables that were written later and that no backup names"
        if not self.has_users:
            yield "Not restored: users, permissions and passwords. Set a password for `admin` before serving clients"


def plan_full_restore(
    vault: Vault, target: RecoveryTarget, image: str | None, history: str | None, without: Collection[str]
) -> restore_plan.RestorePlan | PartialRestorePlan:
    """Plans a restore of everything that a vault has of a target. Raises the errors of `plan_restore`."""
    try:
        return restore_plan.plan_from_vault(vault, target, image, history=history, without=without)
    except NoBaseImage:
        parts = None if image else plan_partial_restore(vault, target, history, without)
        if parts is None:
            raise
        return parts


def plan_partial_restore(
    vault: Vault, target: RecoveryTarget, history: str | None = None, without: Collection[str] = ()
) -> PartialRestorePlan | None:
    """Plans one restore per selection. Returns None if no backup precedes the target. Raises as `plan_restore`."""
    known = restore_plan.history_for(vault, target, None, history, without)
    found: dict[str, restore_plan.RestorePlan] = {}
    for selection in dict.fromkeys(image.selection for image in known.contents.images):
        with suppress(NoBaseImage):  # taken after the target
            planned = restore_plan.plan_from_history(known, target, selection)
            found.setdefault(planned.plan.image.image, planned)
    newest_first = sorted(found.values(), key=lambda planned: -planned.plan.image.log_index)
    return PartialRestorePlan(tuple(newest_first)) if newest_first else None


def rebuild_from_partial_backups(
    parts: PartialRestorePlan, folder: Path, progress: Progress
) -> tuple[RebuildResult, MissingData]:
    """Creates `folder` with the tables that the backups have. Raises the errors of `rebuild`."""
    catalog = Catalog()
    tables: dict[int, CheckpointReader] = {}
    surveys: list[TargetScan] = []
    load = BulkLoad(folder)
    try:
        with ExitStack() as images:
            for number, planned in enumerate(parts.planned):
                with restore_plan.suggesting_workarounds(planned):
                    source = _with_other_databases(planned).source
                    surveys.append(found := scan_to_target(source))
                    chosen = [table for table in select_tables(found, ()) if table.table_id not in tables]
                    scratch = images.enter_context(scratch_directory(folder.with_name(f"{folder.name}.part{number}")))
                    rebuild(source, scratch, progress, TableSubset(found, chosen))
                image = images.enter_context(CheckpointReader(scratch))
                tables.update((table.table_id, image) for table in chosen)
                for effect in _effects(found.state.catalog, chosen, dict(planned.plan.image.other_databases)):
                    catalog.apply(effect)
                catalog.next_id = max(catalog.next_id, found.state.catalog.next_id)
            for table_id in sorted(tables):
                load.add(table_id, (), ())
                for block in tables[table_id].blocks(table_id):
                    load.add(table_id, block.keys, block.rows)
            reached = surveys[0].state
            load.finish(catalog, reached.log_index)
    except BaseException:
        load.cancel()
        raise
    entries = reached.log_index - parts.planned[-1].plan.image.log_index
    rebuilt = RebuildResult(reached.log_index, reached.raft_term, reached.time_ms, entries, catalog, load.counts)
    return rebuilt, _missing_data(parts, surveys, catalog)


def _with_other_databases(planned: restore_plan.RestorePlan) -> restore_plan.RestorePlan:
    """A replay ignores the creation of a table in a database that it does not know, and a move into one."""
    if not isinstance(image := planned.plan.image, ImageManifest):
        return planned
    catalog = (*(CreateDatabase(uuid, name) for uuid, name in image.other_databases), *image.catalog)
    return replace(planned, plan=replace(planned.plan, image=replace(image, catalog=catalog)))


def _effects(catalog: Catalog, tables: Sequence[Table], other_databases: Collection[str]) -> Iterator[Effect]:
    """Yields the effects that create the given tables, the system documents, and all but the empty other databases."""
    ids = {table.table_id for table in tables}
    unused = set(other_databases) - {table.database for table in tables}
    for effect in creation_effects(catalog):
        if (of_database := DatabaseEffect.of(effect)) is not None and of_database.uuid in unused:
            continue
        if (of_table := TableEffect.of(effect)) is None or of_table.table_id in ids:
            yield effect


def _missing_data(parts: PartialRestorePlan, surveys: Sequence[TargetScan], catalog: Catalog) -> MissingData:
    dropped = {table_id for found in surveys for table_id in found.dropped}
    named = dict(item for planned in reversed(parts.planned) for item in planned.plan.image.left_out)
    named |= {table_id: name for found in surveys for table_id, name in found.unreachable_tables().items()}
    missing = {table_id: name for table_id, name in named.items() if table_id not in {*catalog.tables, *dropped}}
    touched = {table_id for found in surveys for table_id in found.touched}
    others = touched - {*catalog.tables, *dropped, *missing}
    return MissingData(tuple(sorted(missing.values())), len(others), bool(catalog.documents(USERS.name)))

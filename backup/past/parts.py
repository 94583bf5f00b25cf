"""Restores a recovery target from partial backups, for a vault that has no full backup.

Each backup and the log after it supply the tables that it holds and those created since. A table is restored completely
or not at all, and missing tables are reported if any backup names them.
"""

from __future__ import annotations

import shutil
from collections.abc import Collection, Iterator, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.past.rebuild import Chosen, Rebuilt, rebuild
from rewinddb.backup.past.restore_plan import Planned, hinting_at_other_images, plan_from
from rewinddb.backup.past.sources import past_of
from rewinddb.backup.past.survey import Survey, choose, survey
from rewinddb.backup.vaults.history_choice import history_at
from rewinddb.backup.vaults.plan import NoBaseImage
from rewinddb.backup.vaults.timeline import Moment, plan_moment
from rewinddb.backup.vaults.vault import Vault
from rewinddb.backup.vaults.vault_contents import look
from rewinddb.model.catalog import Catalog, Table
from rewinddb.model.effect import Effect, Kind
from rewinddb.storage.bulk import BulkLoad
from rewinddb.storage.documents import creation_effects
from rewinddb.storage.image import Image

USERS = "users"


@dataclass(frozen=True, slots=True)
class Parts:
    """The plans for one recovery target, one per backup, newest first."""

    planned: tuple[Planned, ...]

    @property
    def base(self) -> Planned:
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
class NotBack:
    """What a restore from partial backups lacks.

    Attributes:
        tables: names of the missing tables.
        others: number of further tables that were written later and that no backup names.
    """

    tables: tuple[str, ...]
    others: int
    has_users: bool

    def in_words(self) -> Iterator[str]:
        yield "The vault holds no backup of the whole server, only of databases or tables."
        if self.tables:
            yield f"Not back, since no backup has them: {', '.join(self.tables)}"
        if self.others:
            yield f"Not back, and not named by any backup: {self.others} more that changed since"
        if not self.has_users:
            yield "Not back: users, permissions and passwords. Set one for `admin` before others reach the server"


def plan_folder(
    vault: Vault, moment: Moment, image: str | None, history: str | None, without: Collection[str]
) -> Planned | Parts:
    """Plans a restore of everything that a vault has of a target. Raises the errors of `plan_restore`."""
    try:
        return plan_from(vault, moment, image, history=history, without=without)
    except NoBaseImage:
        parts = None if image else plan_parts(vault, moment, history, without)
        if parts is None:
            raise
        return parts


def plan_parts(vault: Vault, moment: Moment, history: str | None = None, without: Collection[str] = ()) -> Parts | None:
    """Plans one restore per selection. Returns None if no backup precedes the target. Raises as `plan_restore`."""
    contents = history_at(look(vault), moment, None, history).without(without)
    known = past_of(vault, contents)
    found: dict[str, Planned] = {}
    for selection in dict.fromkeys(image.selection for image in contents.images):
        with suppress(NoBaseImage):  # taken after the target
            plan = plan_moment(contents, moment, known.read, selection)
            found.setdefault(plan.image.image, Planned(moment, known, plan))
    newest_first = sorted(found.values(), key=lambda planned: -planned.plan.image.log_index)
    return Parts(tuple(newest_first)) if newest_first else None


def rebuild_parts(parts: Parts, folder: Path, progress: Progress) -> tuple[Rebuilt, NotBack]:
    """Creates `folder` with the tables that the backups have. Raises the errors of `rebuild`."""
    catalog = Catalog()
    tables: dict[int, Image] = {}
    surveys: list[Survey] = []
    load = BulkLoad(folder)
    try:
        with ExitStack() as images:
            for number, planned in enumerate(parts.planned):
                with hinting_at_other_images(planned):
                    source = planned.source
                    surveys.append(found := survey(source))
                    chosen = [table for table in choose(found, ()) if table.table_id not in tables]
                    scratch = folder.with_name(f"{folder.name}.part{number}")
                    images.callback(shutil.rmtree, scratch, ignore_errors=True)
                    rebuild(source, scratch, progress, Chosen(found, chosen))
                image = images.enter_context(Image(scratch))
                tables.update((table.table_id, image) for table in chosen)
                for effect in _effects(found.reached.catalog, chosen):
                    catalog.apply(effect)
                catalog.next_id = max(catalog.next_id, found.reached.catalog.next_id)
            for table_id in sorted(tables):
                load.add(table_id, (), ())
                for block in tables[table_id].blocks(table_id):
                    load.add(table_id, block.keys, block.rows)
            reached = surveys[0].reached
            load.finish(catalog, reached.log_index)
    except BaseException:
        load.cancel()
        raise
    entries = reached.log_index - parts.planned[-1].plan.image.log_index
    rebuilt = Rebuilt(reached.log_index, reached.raft_term, reached.time_ms, entries, catalog, load.counts)
    return rebuilt, _not_back(parts, surveys, catalog)


def _effects(catalog: Catalog, tables: Sequence[Table]) -> Iterator[Effect]:
    """Yields the effects that create a catalog's databases and system documents, and the given tables."""
    ids = {table.table_id for table in tables}
    for effect in creation_effects(catalog):
        is_of_table = effect[0] in (Kind.CREATE_TABLE, Kind.SET_WRITE_HOOK, Kind.CREATE_INDEX)
        if not is_of_table or effect[1] in ids:
            yield effect


def _not_back(parts: Parts, surveys: Sequence[Survey], catalog: Catalog) -> NotBack:
    dropped = {table_id for found in surveys for table_id in found.dropped}
    named = dict(item for planned in reversed(parts.planned) for item in planned.plan.image.left_out)
    missing = {table_id: name for table_id, name in named.items() if table_id not in {*catalog.tables, *dropped}}
    touched = {table_id for found in surveys for table_id in found.touched}
    others = touched - {*catalog.tables, *dropped, *missing}
    return NotBack(tuple(sorted(missing.values())), len(others), bool(catalog.documents(USERS)))

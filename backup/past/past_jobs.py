"""The child process job that reads the catalog at a recovery target, as the first step of a time-travel query."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from rewinddb.backup.past.out_of_step import as_plain, looked_at
from rewinddb.backup.past.restore_jobs import find_source
from rewinddb.backup.past.restore_plan import hinting_at_other_images
from rewinddb.backup.past.survey import Survey, choose, survey
from rewinddb.backup.server_pipe import ServerPipe
from rewinddb.backup.vaults.copy_gaps import Gap
from rewinddb.model.effect import Effect, Kind
from rewinddb.model.scratch import is_scratch
from rewinddb.storage.documents import creation_effects

_ABOUT_TABLES: Final = (Kind.CREATE_TABLE, Kind.SET_WRITE_HOOK, Kind.CREATE_INDEX)


def survey_moment(job: Mapping[str, Any], line: ServerPipe) -> dict[str, Any]:
    """Job: returns the catalog at a target. Fields: to, now_ms, vault or log.

    Returns:
        log_index, time_ms: of the last entry.
        effects: create the databases, tables and indexes. A replicated table that was out of sync gets the option
            `not_in_step`, which `info` shows.
        unchanged_since: pairs of a table ID and a log index since which its rows have not changed.
        has_copies: whether any table is replicated from another server.
    """
    planned, source = find_source({**job, "names": []})
    with hinting_at_other_images(planned):
        found = survey(source)
        time_ms = looked_at(planned, found.reached, source.read)
    effects = _visible_effects(found)
    tables = [effect[1] for effect in effects if effect[0] == Kind.CREATE_TABLE]
    gaps = [
        (table_id, gap) for table_id in tables for gap in found.reached.copy_gaps.between(table_id, time_ms, time_ms)
    ]
    return {
        "log_index": found.reached.log_index,
        "time_ms": found.reached.time_ms,
        "effects": [*effects, *(_marked(table_id, gap) for table_id, gap in gaps)],
        "unchanged_since": [(key, found.last_written.get(key, planned.plan.image.log_index)) for key in tables],
        "has_copies": bool(found.reached.copy_gaps.tables),
    }


def _marked(table_id: int, gap: Gap) -> Effect:
    return (int(Kind.ALTER_TABLE), table_id, {"not_in_step": as_plain(gap)})


def _visible_effects(found: Survey) -> list[Effect]:
    """Returns the catalog's effects without system documents and unfinished restores."""
    catalog = found.reached.catalog
    tables = {table.table_id for table in choose(found, ())}
    hidden = {database.uuid for database in catalog.databases.values() if is_scratch(database)}
    return [
        effect
        for effect in creation_effects(catalog)
        if (effect[0] == Kind.CREATE_DATABASE and effect[1] not in hidden)
        or (effect[0] in _ABOUT_TABLES and effect[1] in tables)
    ]

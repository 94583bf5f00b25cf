"""Child process jobs for restores into a running server, document history and diffs.

Past data is read and validated here. The server receives plain JSON and files of rows that were either checked or
written by this cluster.

A job names its source: `vault` (see `vaults.access`), with `own_images` (name -> manifest hash) for the backups that
the server wrote itself, or its local `log` with checkpoints (`own_log.LogPlace.parse`). Read-only jobs may name both.
"""

from __future__ import annotations

import time
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.past.diff import Page, compare
from rewinddb.backup.past.handover import hand_over
from rewinddb.backup.past.history import NotKnown, all_spans, documents_at, lacks_tables, versions
from rewinddb.backup.past.joined_log import check_same, joined, mended
from rewinddb.backup.past.out_of_step import as_plain, looked_at, told_of
from rewinddb.backup.past.own_log import LogPlace, own_past
from rewinddb.backup.past.restore_plan import (
    Planned,
    hinting_at_other_images,
    naming_damaged_images,
    naming_damaged_manifests,
    plan_from,
    plan_in,
)
from rewinddb.backup.past.row_checks import check_rows
from rewinddb.backup.past.row_chunks import chunks_of
from rewinddb.backup.past.sources import KnownPast, Source, vault_past
from rewinddb.backup.past.survey import NotThen, Survey, choose, survey
from rewinddb.backup.selection import TableName, parse_name
from rewinddb.backup.server_pipe import ServerPipe
from rewinddb.backup.vaults.access import vault_of
from rewinddb.backup.vaults.copy_gaps import Gap, continue_gaps, noted
from rewinddb.backup.vaults.manifest import ImageManifest
from rewinddb.backup.vaults.plan import NoBaseImage, Plan, ReadEntries
from rewinddb.backup.vaults.timeline import (
    LAST_MS,
    Moment,
    Walk,
    format_time,
    parse_moment,
    stop_of,
)
from rewinddb.backup.vaults.vault_contents import is_stored_as
from rewinddb.model.catalog import Table
from rewinddb.model.clock_steps import right_ms, wrong_times
from rewinddb.model.keys import primary_key_bytes

SIGN_OF_LIFE_S: Final = 5.0


def bring_back(job: Mapping[str, Any], line: ServerPipe) -> dict[str, Any]:
    """Job: sends the selected tables' rows at a target through `scratch`, or looks up the documents under `keys`.

    Fields: to, image, names ("db" or "db.table"), keys (or None), dry_run.

    It first sends {"event": "surveyed", "plan", "tables"}, so that the server can abort, then {"event": "counted",
    "rows"} and the events of `handover`. It returns {"log_index", "time_ms"} with "tables" or, for keys, "documents":
    [{"key", "row" (JSON text or None)}]. For `not_in_step`, see `vaults.copy_gaps`.
    """
    planned, source = find_source(job)
    source = replace(source, read=_with_signs_of_life(source.read, line))
    with hinting_at_other_images(planned):
        return _bring_back(job, line, planned, source)


def _bring_back(job: Mapping[str, Any], line: ServerPipe, planned: Planned, source: Source) -> dict[str, Any]:
    surveyed = survey(source)
    with _knowing_tables_since(planned.plan.image):
        tables = choose(surveyed, [parse_name(name) for name in job["names"]])
    if not tables:
        raise NotThen("There were no tables at that moment.")
    plain = [_definition(surveyed.named(table), table) for table in tables]
    line.send_event("surveyed", plan=planned.as_plain(), lines=planned.describe(), tables=plain)
    reached = surveyed.reached
    names = {table.table_id: str(surveyed.named(table)) for table in tables}
    result: dict[str, Any] = {"log_index": reached.log_index, "time_ms": reached.time_ms}
    result |= noted(told_of(reached.copy_gaps, names, looked_at(planned, reached, source.read)))
    if job.get("keys") is not None:
        return {**result, "documents": _documents(source, surveyed, tables, job["keys"])}
    if job.get("dry_run"):
        return result
    scratch = Path(job["scratch"])
    total, chunks = chunks_of(source, surveyed, tables, scratch / "rebuilt", progress_events(line))
    line.send_event("counted", rows=total)
    sums = hand_over(line, scratch, chunks)
    return {
        **result,
        "tables": [{"table_id": table_id, "rows": rows, "bytes": size} for table_id, (rows, size) in sums.items()],
    }


@contextmanager
def _knowing_tables_since(image: ImageManifest) -> Iterator[None]:
    """Turns NotThen into NoBaseImage if the table may simply be older than the local log."""
    try:
        yield
    except NotThen as error:
        if not lacks_tables(image):
            raise
        raise NoBaseImage(f"{error.message} This server's log does not tell of older tables.", error.hint) from error


def progress_events(line: ServerPipe) -> Progress:
    """Returns a callback that sends a rebuild's progress to the server."""

    def tell(what: str, done: int, total: int) -> None:
        line.progress(f"{what} {done}/{total}", done, 0)

    return tell


def _with_signs_of_life(read: ReadEntries, line: ServerPipe) -> ReadEntries:
    """Sends periodic events while reading, so that a long log is not mistaken for a stalled vault."""

    def reading(plan: Plan) -> Iterator[tuple[int, int, int, bytes]]:
        told_s = time.monotonic()
        for entry in read(plan):
            if time.monotonic() - told_s >= SIGN_OF_LIFE_S:
                line.send_event("reading", log_index=entry[0])
                told_s = time.monotonic()
            yield entry

    return reading


def find_source(job: Mapping[str, Any]) -> tuple[Planned, Source]:
    """Plans the job's target `to` and returns the plan and its source.

    The job's `is_chosen` means that the user named the vault, which may then hold another history than the local log.
    """
    moment = parse_moment(job["to"], int(job["now_ms"]))
    own = LogPlace.parse(job["log"]) if job.get("log") else None
    without = job.get("without", ())
    if job.get("vault"):
        vault = vault_of(job)
        planned = plan_from(vault, moment, job.get("image"), job["names"], job.get("history"), without, own)
        sha256 = job.get("own_images", {}).get(planned.plan.image.image)
        is_own = sha256 is not None and is_stored_as(vault, planned.plan.image, sha256)
        planned = replace(planned, is_own=is_own)
        if own is not None and not job.get("is_chosen"):
            check_same(planned.known, own_past(own), planned.plan.last_index)
    else:
        assert own is not None
        planned = _plan_here(own_past(own, without), own, moment, [parse_name(name) for name in job["names"]])
    return planned, planned.source


def _plan_here(known: KnownPast, place: LogPlace, moment: Moment, names: Sequence[TableName]) -> Planned:
    """Plans a target from the local history. Raises NoBaseImage, saying how far back that reaches.

    A log that starts after the data knows only the tables created since. That suffices for single tables, but a
    database or a full restore would be silently incomplete.
    """
    with suppress(NoBaseImage):
        planned = plan_in(known, moment)
        image = planned.plan.image
        if not lacks_tables(image) or (names and all(name.table for name in names)):
            return planned
    if place.checkpoints:
        oldest = place.checkpoints[0]
        raise NoBaseImage(
            f"This server can go back to any moment since {format_time(oldest.time_ms)}, which is entry "
            f"{oldest.log_index} of its log, and not further.",
            "`rewinddb backups` lists what vaults hold.",
        )
    raise NoBaseImage(
        f"This server's log begins with entry {place.first_index} and lacks the tables that are older.",
        "Restore from a vault, or name the tables that are wanted (DB.TABLE), if they were made since.",
    )


def _definition(name: TableName, table: Table) -> dict[str, Any]:
    return {
        "table_id": table.table_id,
        "uuid": table.uuid,
        "db": name.database,
        "db_uuid": table.database,
        "table": table.name,
        "primary_key": table.primary_key,
        "options": table.options,
        "write_hook": table.write_hook,
        "indexes": [{"name": index.name, "definition": index.definition} for index in table.indexes.values()],
    }


def _documents(source: Source, surveyed: Survey, tables: Sequence[Table], keys: Sequence[Any]) -> list[dict[str, Any]]:
    [table] = tables
    encoded = [primary_key_bytes(key) for key in keys]
    rows = documents_at(source, surveyed, table, set(encoded))
    for key, row in rows.items():
        if row is not None:
            check_rows(surveyed.named(table), table.primary_key, (key,), (row,))
    texts = [rows[key] for key in encoded]
    return [{"key": key, "row": None if text is None else text.decode()} for key, text in zip(keys, texts, strict=True)]


def find_versions(job: Mapping[str, Any], line: ServerPipe) -> dict[str, Any]:
    """Job: lists the versions of a document. Fields: table ("db.table"), key, vault or None, log or None."""
    name, key = parse_name(job["table"]), primary_key_bytes(job["key"])
    place = LogPlace.parse(job["log"]) if job.get("log") else None
    own = None if place is None else own_past(place)
    vault = mended(vault_past(job), place)
    spans = all_spans(vault, own)
    wrong = [] if own is None else wrong_times(own.contents.clock_steps)
    known = spans[0].plan if spans else None
    gaps: dict[int, list[Gap]] = {}

    def walked(walk: Walk, bearers: Collection[int]) -> None:
        for table_id in bearers:
            continue_gaps(gaps.setdefault(table_id, []), walk.copy_gaps.between(table_id, 0, LAST_MS))

    with naming_damaged_images(), naming_damaged_manifests(vault, (NoBaseImage, NotKnown)):
        found = versions(spans, name, key, walked)
    found = [replace(one, time_ms=right_ms(wrong, one.log_index, one.time_ms)) for one in found]
    return {
        "table": str(name),
        "key": job["key"],
        "known_since": None if known is None or not known.image.time_ms else format_time(known.image.time_ms),
        "known_since_log_index": None if known is None else known.image.log_index,
        "versions": [version.as_plain() for version in found],
        **noted([{"table": str(name), **as_plain(gap)} for _, known in sorted(gaps.items()) for gap in known]),
    }


def compare_moments(job: Mapping[str, Any], line: ServerPipe) -> dict[str, Any]:
    """Job: compares two targets.

    Fields: from, to, names, now_ms, vault or log; most_keys (or None), skip and rows, as in `diff.Page`.
    """
    first, second = (parse_moment(job[end], int(job["now_ms"])) for end in ("from", "to"))
    known, own = vault_past(job), None
    if known is None:
        known = own_past(LogPlace.parse(job["log"]), job.get("without", ()))
    elif job.get("log"):
        place = LogPlace.parse(job["log"])
        known, own = joined(known, place, first, second), own_past(place)
    page = Page(job.get("skip", 0), job.get("most_keys"), job.get("rows", False))
    with naming_damaged_images(), naming_damaged_manifests(known):
        stops = [stop_of(known.contents, moment, known.read) for moment in (first, second)]
        if own is not None:
            check_same(known, own, known.plan(stops[1]).last_index)
        with _knowing_tables_since(known.plan(stops[0]).image):
            found = compare(known, stops[0], stops[1], [parse_name(name) for name in job["names"]], page)
    return found.as_plain(page)

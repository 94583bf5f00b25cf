"""Formats what `rewinddb undo` prints for an undo or its preview.

The input is the job's row of `rethinkdb.undos`. The report lists the queries, the fields that change and the conflicts,
and suggests the flags that would resolve those.
"""

import json
import shlex
from collections.abc import Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Literal

from rewinddb.cli.options import same_server
from rewinddb.cli.output import format_disk_estimate, format_left_rows, format_table
from rewinddb.cli.wrapping import wrap_hanging, wrap_indented, wrap_prose
from rewinddb.model.text.formatting import plural
from rewinddb.model.text.shortening import is_shortened_sample, shorten_compared, truncate

if TYPE_CHECKING:
    from rewinddb.cli.rows import EquivalentRestore, FieldSample, UndoJob, UndoneQuery

MAX_LISTED_QUERIES: Final = 10
MAX_LISTED_CONFLICTS: Final = 20
MAX_CONFLICTS_PER_FIELD: Final = 3
MAX_VALUE_CHARACTERS: Final = 30
MAX_KEY_CHARACTERS: Final = 40  # enough for a UUID
CHANGE_COLUMNS: Final = ("FIELD", "ROWS", "EXAMPLE", "NOW", "AFTER UNDO")
LABELS: Final = {"": "(the row)", "...": "(other fields)"}
CONFLICT_COLUMNS: Final = ("FIELD", "ROWS", "ROW", "BEFORE", "QUERY", "NOW")
UNIQUE_FIELD: Final = "(unique index "  # the start of the field of a conflict with a unique index
SIDES: Final = ("before", "after", "now")  # a conflicting value before the query, after it, and at present
VALUE_COLUMNS: Final = ("FIELD", "MOST OFTEN WRITTEN", "ROWS", "ANOTHER VALUE")
MAX_SUGGESTED_VALUES: Final = 3
DOMINANCE_FACTOR: Final = 3  # by which a value of a minority of the rows must outnumber the next one
SKIP_REASONS: Final = {
    "inserted": "that the queries inserted. `--field` keeps the values with which a row was inserted",
    "deleted": "that the queries deleted. `--field` does not restore rows",
    "other_value": "in which the queries wrote another value to the field",
    "moved_item": "whose array gained, lost or replaced items. Name the whole array, without a position",
}

type Side = Literal["before", "after", "now", "then"]

_count = partial(plural, grouped=True)


def format_undo(row: UndoJob, width: int | None = None) -> Iterator[str]:
    """Describes a finished row of the system table `undos`."""
    queries = row["taken_back"]
    if not queries:
        if row.get("unknown_origin"):
            yield "No write is known to match, so nothing was undone."
        elif row.get("moved"):
            yield from ("Nothing was undone.", *format_left_rows(row))
        else:
            yield "No matching writes were found, so there is nothing to undo."
        return
    for query in queries[:MAX_LISTED_QUERIES]:
        if "source" in row:
            period = _format_period(query)
            yield f"{_count(query['rows'], 'write')} to {row['tables'][0]} {period}, in the cluster {row['source']}"
            continue
        yield from wrap_prose([_format_origin(query)], width)
        yield from wrap_indented(query["text"], width)
    if omitted := row["more_queries"] + sum(query["queries"] for query in queries[MAX_LISTED_QUERIES:]):
        yield f"and {_count(omitted, 'more query', 'more queries')}"
    yield from wrap_prose(("", _format_counts(row)), width)
    yield from (f"    {table}: {_count(rows, 'row')}" for table, rows in sorted(row.get("changed_tables", {}).items()))
    yield from wrap_prose([*_format_omissions(row), *format_disk_estimate(row)], width)
    yield from format_left_rows(row)
    if kept := row.get("kept"):
        yield _format_kept(kept, row["more_kept"])
    for field, rows in row.get("counters", {}).items():
        yield f"{_count(rows, 'row')} not reverted in `{field}`, because later writes returned it to its old value."
        yield f"If it is a counter, `--delta {shlex.quote(field)}` subtracts the query's change."
    if row["fields"]:
        yield ""
        yield from _fitted_table(
            width, CHANGE_COLUMNS, _sample_cells(row["fields"], row["returned"], ("now", "then"), 1)
        )
        yield from _format_written_values(row)
    duplicates = {field: rows for field, rows in row["in_conflict"].items() if field.startswith(UNIQUE_FIELD)}
    if changed := {field: rows for field, rows in row["in_conflict"].items() if field not in duplicates}:
        yield from ("", "Conflicts (changed by later writes, and not reverted):", "")
        yield from _fitted_table(
            width, CONFLICT_COLUMNS, _sample_cells(changed, row["conflicts"], SIDES, _max_examples(changed))
        )
        yield ""
        yield from wrap_prose(_conflict_hints({**row, "in_conflict": changed}), width)
    if row["dry_run"] and (hint := _selection_hint(row)):
        yield from [hint] if changed else ["", hint]
    if duplicates:
        yield from _format_duplicates(duplicates, row["conflicts"])
    if row["into"] and not row["dry_run"]:
        yield from ("", f"{row['into']} has the reverted rows. Nothing else was changed.")
    elif row["undo"] and any(_rows_by_outcome(row).values()):
        yield from ("", f"To reverse this: {same_server('undo', row['undo'])}")


def _fitted_table(width: int | None, header: Sequence[str], rows: Iterator[Sequence[str]]) -> list[str]:
    return [part for line in format_table(header, rows) for part in wrap_hanging(line, width)]


def format_equivalent_restore(restore: EquivalentRestore) -> list[str]:
    """Describes the field `equivalent_restore`, which is known long before a large preview ends."""
    return [
        f"This undo covers most of {restore['table']}, and nobody has written to the table since.",
        "A restore gives the same rows, often sooner, but discards any write from now on:",
        f"    {same_server('restore', '--to', restore['to'], '--table', restore['table'], '--replace')}",
        "",
    ]


def _format_omissions(row: UndoJob) -> Iterator[str]:
    """Yields a line for each kind of row or write that is not reverted."""
    if blocked := row.get("blocked"):
        yield f"{_count(blocked, 'unchanged row')} cannot be reverted, for the reasons below."
    for label, skipped in (("Skipped", row.get("skipped", {})), ("Among the reverted", row.get("partly_skipped", {}))):
        for reason, rows in skipped.items():
            yield f"{label}: {_count(rows, 'row')} {SKIP_REASONS.get(reason, reason)}."
    for side, writes in (("before", row.get("writes_before")), ("after", row.get("writes_after"))):
        if not writes:
            continue
        if "source" in row and writes.get("rows"):
            yield f"Not selected: {_count(writes['rows'], 'write')} to the table {side} this period."
        elif writes.get("searched_to") and not writes["rows"]:
            yield f"The log {side} {writes['searched_to']} was not fully searched for other writes of this shape."


def _format_written_values(row: UndoJob) -> Iterator[str]:
    """Lists the written value that dominates each field, and suggests `--value` where it would narrow the undo."""
    cells, hints = [], []
    totals = dict(row["fields"])
    for name in row.get("only_fields") or ():  # a part of an array has the rows of that array
        totals.setdefault(name, sum(rows for field, rows in row["fields"].items() if name.startswith(f"{field}.")))
    for field in _by_rows(totals):
        values, rows = [one for one in row.get("written_values", ()) if one["field"] == field], totals[field]
        if not values or not _dominates([one["rows"] for one in values], rows):
            continue
        top, texts = values[0], shorten_compared([one["value_json"] for one in values], MAX_VALUE_CHARACTERS)
        count = f"{'' if top['is_exact'] else 'at least '}{top['rows']:,} of {rows:,}"
        cells.append((field, texts[0], count, *texts[1:]))
        if 1 < top["rows"] < rows and top["is_whole"] and "value_json" not in row:
            hints.append((top["rows"], shlex.join(["--field", field, "--value", top["value_json"]])))
    if cells:
        yield from ("", *format_table(VALUE_COLUMNS, cells), *([""] if hints else []))
    for _, flags in sorted(hints, reverse=True)[:MAX_SUGGESTED_VALUES]:
        yield f"`{flags}` selects only the writes that set this value."


def _dominates(counts: list[int], rows: int) -> bool:
    """Whether the most frequent value stands out: 47 of 60 does, as do 47 nulls among 5,000 distinct values."""
    top, second = [*counts, 1][:2]
    return top > 1 and (2 * top >= rows or top >= DOMINANCE_FACTOR * second)


def _format_duplicates(counts: dict[str, int], conflicts: list[FieldSample]) -> Iterator[str]:
    for field, rows in counts.items():
        yield from ("", f"{_count(rows, 'row')} not reverted, because another row has the same key {field}:")
        for one in [conflict for conflict in conflicts if conflict["field"] == field][:MAX_LISTED_QUERIES]:
            yield f"    {one['table']} {_format_key(one['key'])} conflicts with {_format_key(one['holder'])}"
    yield "Change or delete those rows, and run the undo again. If they belong to the same undo, use --atomic."


def _format_kept(kept: list[str], more: int) -> str:
    total = len(kept) + more
    names = ", ".join(kept[:MAX_LISTED_QUERIES]) + (", ..." if total > MAX_LISTED_QUERIES else "")
    return f"{_count(total, 'atomic query', 'atomic queries')} kept whole, because a part cannot be reverted: {names}."


def _format_origin(query: UndoneQuery) -> str:
    origin = " from ".join(filter(None, (query["user"], query["address"]))) or "An unknown user"
    label = f"query {query['query']}" if query["queries"] == 1 else f"{query['queries']:,} queries"
    if "addresses" in query:
        label += f", {query['addresses']:,} addresses"
    period = _format_period(query)
    if query["queries"] == 1 and query["time"] == query["until"]:
        period = f"at {query['time']}"
    return f"{origin} wrote {_count(query['rows'], 'row')} {period} ({label})"


def _format_period(query: UndoneQuery) -> str:
    return f"from {query['time']} to {query['until']}"


def _rows_by_outcome(row: UndoJob) -> dict[str, int]:
    return {"reverted": row["changed"], "restored": row["inserted"], "deleted": row["deleted"]}


def _format_counts(row: UndoJob) -> str:
    auxiliary = "would be " if row["dry_run"] or row["into"] else ""
    partly = row.get("partly_reverted", 0)
    totals = _rows_by_outcome(row) | {"partly reverted": partly}
    totals["reverted"] -= partly
    if not (counts := [(rows, outcome) for outcome, rows in totals.items() if rows]):
        return f"No row {auxiliary or 'was '}changed."
    (rows, outcome), *others = counts
    if skipped := sum(row.get("skipped", {}).values()):
        others.append((skipped, "skipped"))
    if row["unchanged"]:
        others.append((row["unchanged"], "unchanged"))
    return ", ".join([f"{_count(rows, 'row')} {auxiliary}{outcome}", *(f"{n:,} {word}" for n, word in others)]) + "."


def _max_examples(conflicts: dict[str, int]) -> int:
    return min(max(MAX_LISTED_CONFLICTS // len(conflicts), 1), MAX_CONFLICTS_PER_FIELD)


def _by_rows(counts: dict[str, int]) -> list[str]:
    return sorted(counts, key=lambda field: (-counts[field], field))


def _sample_cells(
    counts: dict[str, int], samples: list[FieldSample], sides: Sequence[Side], max_examples: int
) -> Iterator[tuple[str, ...]]:
    for field in _by_rows(counts):
        examples = [sample for sample in samples if sample["field"] == field][:max_examples]
        heading = (LABELS.get(field, field), f"{counts[field]:,}")
        if not examples:
            yield heading
        for sample in examples:
            values = shorten_compared([_format_side(sample, side) for side in sides], MAX_VALUE_CHARACTERS)
            yield (*heading, f"{sample['table']} {_format_key(sample['key'])}", *values)
            heading = ("", "")


def _format_side(sample: FieldSample, side: Side) -> str:
    if side not in sample:
        return "-"
    if not sample["field"]:
        return "a row"
    value = sample[side]
    return str(value) if is_shortened_sample(value) else json.dumps(value, ensure_ascii=False, separators=(",", ":"))


def _format_key(key: Any) -> str:
    return truncate(json.dumps(key, ensure_ascii=False), MAX_KEY_CHARACTERS)


def _selection_hint(row: UndoJob) -> str:
    """Suggests `--field` or `--ignore`. Returns "" if neither would help, or if one is in use already."""
    if row.get("only_fields") or row.get("ignore_fields"):
        return ""
    conflicting = [name for name in _by_rows(row["in_conflict"]) if name not in LABELS and not name.startswith("(")]
    ignored = shlex.quote(conflicting[0]) if conflicting else "NAME"
    if len({*row["fields"], *conflicting}) > 1 or (row.get("kept") and conflicting):
        return f"`--field NAME` reverts only that field. `--ignore {ignored}` leaves it out."
    if any(not one["field"] and "before" not in one for one in row["conflicts"]):
        return "With `--ignore NAME`, later changes to that field do not keep an inserted row."
    return ""


def _conflict_hints(row: UndoJob) -> Iterator[str]:
    conflicts = row["conflicts"]
    refused = {name for name in row["in_conflict"] if name.startswith("(") and name.endswith(")")}
    if refused:
        yield "A constraint, shown in parentheses, refuses the old row. `--into` writes such rows to a new table."
        if refused == row["in_conflict"].keys():
            return
    if any(one["field"] not in ("", *refused) and one.get("after") == one.get("now") for one in conflicts):
        yield "Where NOW equals QUERY, later writes changed the value and changed it back."
    field = next((name for name in row["in_conflict"] if name not in ("", "...", *refused)), "*")
    if field == "*" and row.get("only_fields") and any(not one["field"] and "now" not in one for one in conflicts):
        yield "With `--field`, rows that later writes deleted stay deleted."
    else:
        yield f"`--overwrite {shlex.quote(field)}` reverts it anyway."
    for conflict in conflicts:
        if all(type(conflict.get(side)) in (int, float) for side in SIDES):
            if conflict["field"] not in row.get("delta", ()):
                yield f"If it is a counter, `--delta {shlex.quote(conflict['field'])}` subtracts the query's change."
            break
    if max(row["in_conflict"].values()) > _max_examples(row["in_conflict"]) and not row.get("keep_conflicts"):
        yield "`--conflicts FILE` exports all conflicts."

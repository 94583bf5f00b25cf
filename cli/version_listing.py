"""Formats the versions of a document for `rewinddb history`, and the fields in which two rows differ."""

import json
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any, Final

from rewinddb.backup.vaults.planning.replication_gaps import format_gap_lines
from rewinddb.cli.admin_client import Row, times_to_iso
from rewinddb.cli.output import format_table
from rewinddb.cli.time_text import localize_times
from rewinddb.cli.wrapping import INDENT, fill, wrap
from rewinddb.model.tags import format_tags, label_of
from rewinddb.model.text.escaping import escape_line
from rewinddb.model.text.formatting import plural
from rewinddb.model.text.shortening import shorten_compared, truncate

if TYPE_CHECKING:
    from rewinddb.cli.rows import DocumentHistory, VersionRow

    class ListedVersion(VersionRow):
        is_target: bool  # no later write of its log entry has replaced it


MAX_ROW_CHARACTERS: Final = 200
MAX_VALUE_CHARACTERS: Final = 60
MAX_FIELDS: Final = 20  # listed per version
DEFAULT_WIDTH: Final = 100  # to which a whole row is shortened if there is no terminal
MIN_CHANGE_WIDTH: Final = 30
RESTRICTED: Final = "Not shown: tables, or earlier names of a table, on which this user lacks `read` or `history`."


def format_history(result: DocumentHistory, limit: int | None, width: int | None) -> list[str]:
    """Formats a row of the system table `history`. Versions beyond `limit` only serve for comparison."""
    if result["known_since_log_index"] is None:
        return ["No history is available."]
    step = -1 if "more" in result else 1  # a limited list has the newest first
    versions = list(_with_previous_rows(result["versions"][::step]))[::step][:limit]
    summary = plural(len(versions), "version")
    if result.get("more") or len(versions) < len(result["versions"]):
        summary += "; a higher --limit lists older ones"
    elif result["known_since"]:
        summary += f" since {result['known_since']}, where the known history begins"
    elif result["known_since_log_index"]:
        summary += f" since log index {result['known_since_log_index']}, where the known history begins"
    lines = _format_versions(versions, result["table"], width) if versions else ()
    notes = [summary, *([RESTRICTED] if result.get("restricted") else []), *format_gap_lines(result)]
    return [*lines, *map(localize_times, notes)]


def _with_previous_rows(oldest_first: Sequence[VersionRow]) -> Iterator[tuple[ListedVersion, Row | None]]:
    """Pairs each version with the row before it in the same table, since several tables may have had the name."""
    rows: dict[str, Row | None] = {}
    last_of_entry = {(version["log_index"], version["table_id"]): version for version in oldest_first}
    for version in oldest_first:
        table_id = version["table_id"]
        is_target = last_of_entry[version["log_index"], table_id] is version
        yield {**version, "is_target": is_target}, rows.get(table_id)
        rows[table_id] = version["row"]


def _format_versions(
    versions: Sequence[tuple[ListedVersion, Row | None]], table: str, width: int | None
) -> Iterator[str]:
    columns = ("TIME", "USER", "QUERY", "CHANGE")
    cells = ((one["time"], one["user"] or "-", one["query"] or "-", "-") for one, _ in versions)
    header, *starts = format_table(columns, cells)
    margin = header.index("CHANGE")
    if is_narrow := width is not None and width - margin < MIN_CHANGE_WIDTH:
        margin = len(INDENT)
    room = max((width or DEFAULT_WIDTH) - margin, MIN_CHANGE_WIDTH)
    # A time selects the last version of its millisecond, so an earlier one needs its log index.
    last_indexes = {one["time"]: one["log_index"] for one, _ in sorted(versions, key=lambda pair: pair[0]["log_index"])}
    yield header
    for start, (version, previous) in zip(starts, versions, strict=True):
        parts = _describe(version, previous, room)
        parts += [f"in {version['table']}"] if version["table"] != table else []
        if not version["is_target"]:
            parts.append("overwritten in the same log entry")
        elif version["log_index"] < last_indexes[version["time"]]:
            parts.append(f"as of index:{version['log_index']}")
        parts += ["the log before this is missing"] if version["gap"] else []
        parts = [*(f"{one}," for one in parts[:-1]), parts[-1], *_format_label_and_tags(version)]
        parts = list(map(escape_line, parts))
        lines = [piece for line in fill(parts, room) for piece in wrap(line, room)] if width else [" ".join(parts)]
        yield (start.removesuffix("-") + ("" if is_narrow else lines.pop(0))).rstrip()
        yield from (" " * margin + line.strip() for line in lines)


def _format_label_and_tags(version: VersionRow) -> list[str]:
    """Returns words such as `[checkout]` and `[request=9f31]`."""
    return [f"[{word}]" for word in (label_of(version.get("text", "")), *format_tags(version.get("tags", {}))) if word]


def _describe(version: VersionRow, previous: Row | None, room: int) -> list[str]:
    """Returns the changed fields, or else the kind of change with as much of the row as fits, short values first."""
    row, change = version["row"], "existed" if version["change"] == "stood" else version["change"]
    if row is None:
        return [change]
    if previous is not None and (fields := format_changed_fields(previous, row)):
        return fields
    short_first = dict(sorted(row.items(), key=lambda field: len(_format_value(field[1]))))
    return [truncate(f"{change} {_format_value(short_first)}", room - len("...,"))]


def _format_value(value: Any) -> str:
    return json.dumps(times_to_iso(value), ensure_ascii=False)


def format_field_path(path: Sequence[str]) -> str:
    return json.dumps(".".join(path), ensure_ascii=False)[1:-1]


def format_change(old: str, new: str) -> str:
    return " -> ".join(shorten_compared([old, new], MAX_VALUE_CHARACTERS))


def format_changed_fields(old: Row, new: Row) -> list[str]:
    """Describes each field that differs. A time is one value, and is unquoted, unlike a string that spells it."""
    from rewinddb.history.queries.diff import changed_fields

    def values(path: tuple[str, ...]) -> list[Any]:
        sides: list[Any] = [old, new]
        for name in path:
            sides = [side.get(name, ...) for side in sides]
        return sides

    def describe(path: tuple[str, ...]) -> str:
        sides = values(path)
        was, now = (
            "(missing)" if one is ... else times_to_iso(one) if _is_time(one) else _format_value(one) for one in sides
        )
        if all(map(_is_time, sides)) and "T" in was:
            now = now.removeprefix(was[: was.index("T") + 1])
        return f"{format_field_path(path)}: {format_change(was, now)}"

    found = changed_fields(old, new)
    paths = list(dict.fromkeys(path[:-1] if any(map(_is_time, values(path[:-1]))) else path for path in found))
    lines = list(map(describe, paths[:MAX_FIELDS]))
    if len(paths) > MAX_FIELDS:
        lines.append(f"and {plural(len(paths) - MAX_FIELDS, 'more field')}")
    return lines


def _is_time(value: Any) -> bool:
    return isinstance(value, dict) and value.get("$reql_type$") == "TIME"

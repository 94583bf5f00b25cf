"""Reads and prints a row of the system table `branch_diffs`, for `rewinddb branch diff` and `branch run --diff`."""

import json
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, Final

from rewinddb.cli.admin_client import AdminClient
from rewinddb.cli.system_tables import BRANCH_DIFFS
from rewinddb.cli.version_listing import MAX_ROW_CHARACTERS, format_change, format_changed_fields, format_field_path
from rewinddb.model.text.formatting import plural
from rewinddb.model.text.shortening import truncate

if TYPE_CHECKING:
    from rewinddb.cli.rows import BranchDiff, HookChange, IndexChange, KeyChange, Renaming, TableChanges

MAX_LISTED_FIELDS: Final = 20
INDENT: Final = " " * 4
FIELD_CHANGES: Final = ("added", "removed", "changed")

type Change = Renaming | TableChanges | IndexChange | HookChange


def read_branch_diff(
    client: AdminClient, name: str, other: str | None = None, samples: int | None = None, *, quiet: bool
) -> BranchDiff:
    return client.search(BRANCH_DIFFS, [name, other, {"samples": samples}], quiet=quiet, title="comparing")


def format_branch_diff(result: BranchDiff) -> Iterator[str]:
    first, second = result["from"], result["to"]
    if first["is_at_creation"]:
        yield f"{first['branch']} since its creation"
    else:
        yield f"from {first['branch']} to {second['branch']}"
    for database in result["databases"]:
        yield f"database {_name(database)}: {_format_renaming(database)}"
    for table in result["tables"]:
        yield _format_table(table)
        yield from (INDENT + line for line in _format_details(table))
    if not result["has_changes"]:
        yield "no difference"
    elif result["samples_withheld"]:
        yield "no rows are shown, because one branch may have values that were masked in the other"


def _name(change: Change) -> str:
    return str(change["after"] or change["before"])


def _format_renaming(change: Change) -> str:
    """Returns "" for an object that has the same name on both sides."""
    before, after = change["before"], change["after"]
    if before is None or after is None:
        return "created" if before is None else "dropped"
    return "" if before == after else f"renamed from {before}"


def _format_table(table: TableChanges) -> str:
    parts = [_format_renaming(table)]
    if table["before"] is None or table["after"] is None:
        parts.append(plural(table["inserted"] + table["deleted"], "row"))
    elif table["inserted"] or table["deleted"] or table["changed"]:
        parts += [f"{table[change]:,} {change}" for change in ("inserted", "deleted", "changed")]
        parts[-1] += f" ({table['rows_before']:,} -> {table['rows_after']:,} rows)"
    return f"{_name(table)}: {', '.join(filter(None, parts)) or 'no rows changed'}"


def _format_details(table: TableChanges) -> Iterator[str]:
    for index in table["indexes"]:
        yield f"index {_name(index)} {_format_renaming(index) or 'changed'}: {_format_query(index['query'])}"
    if hook := table["write_hook"]:
        change = "created" if hook["before"] is None else "dropped" if hook["after"] is None else "changed"
        yield f"write hook {change}: {_format_query(_name(hook))}"
    for setting in table["settings"]:
        before, after = (json.dumps(setting[side], ensure_ascii=False) for side in ("before", "after"))
        yield f"setting {setting['setting']}: {format_change(before, after)}"
    for field in table["fields"][:MAX_LISTED_FIELDS]:
        counts = ", ".join(f"{change} in {plural(field[change], 'row')}" for change in FIELD_CHANGES if field[change])
        yield f"field {format_field_path(field['field'])}: {counts}"
    unlisted = sum(field[change] for field in table["fields"][MAX_LISTED_FIELDS:] for change in FIELD_CHANGES)
    if others := unlisted + table["other_field_changes"]:
        yield f"and {plural(others, 'change')} in other fields"
    for sample in table["samples"]:
        yield from _format_sample(sample)


def _format_sample(sample: KeyChange) -> Iterator[str]:
    line = f"{sample['change']:<8} {_format_value(sample['key'], MAX_ROW_CHARACTERS)}"
    old, new = sample.get("old_val"), sample.get("new_val")
    if old and new:
        yield line
        yield from (INDENT + field for field in format_changed_fields(old, new))
    else:
        yield f"{line}  {_format_value(old or new, MAX_ROW_CHARACTERS) if old or new else '(too large to show)'}"


def _format_value(value: Any, max_characters: int) -> str:
    return truncate(json.dumps(value, ensure_ascii=False), max_characters)


def _format_query(text: str) -> str:
    return truncate(" ".join(line.strip() for line in text.splitlines()), MAX_ROW_CHARACTERS)

"""`rewinddb restore DIR...`: reports what RethinkDB's data directories hold and lack, and loads them."""

from collections.abc import Sequence
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any, NoReturn

import msgspec

from rewinddb.backup.stores.store import LABEL
from rewinddb.cli.options import same_server
from rewinddb.cli.output import EXIT_FAILED, EXIT_INCOMPLETE, EXIT_OK, Output
from rewinddb.conf.settings import RETHINKDB_DIRECTORY, is_data_dir, resolve_data_dir
from rewinddb.dump.restore_archive import RestoreOptions
from rewinddb.migration.directories.findings import summarize
from rewinddb.migration.directories.restore import Inspection, inspect_directories, restore_directories
from rewinddb.model.errors import BadSetting
from rewinddb.model.text.formatting import plural
from rewinddb.operating_system.paths import is_dir, is_file
from rewinddb.server.host.rethinkdb_files import is_rethinkdb_directory, rethinkdb_files


def restore_from_directories(
    output: Output, paths: Sequence[Path], options: RestoreOptions, *, salvage: bool, dry_run: bool
) -> NoReturn:
    """Raises RewindError."""
    for path in paths:
        _check_directory(path)
        if (converted := resolve_data_dir(path)) != path:
            output.notice(f"NOTE: only RethinkDB's files are read, without the later writes in {converted}.")
    with inspect_directories(paths, options) as inspection:
        findings, options = inspection.findings, replace(options, renames=inspection.renames)
        document: dict[str, Any] = {
            "directories": list(map(str, paths)),
            "findings": msgspec.to_builtins(findings),
            "notices": inspection.notices,
        }
        output.data_notices(inspection.notices)
        if findings and not salvage and not dry_run:
            message = f"Nothing was restored, because the result would be incomplete or in doubt:{summarize(findings)}"
            hint = "Run the command with --salvage to load what is readable, or with --dry-run to list every loss."
            output.failed(f"{message}\n{hint}", {"error": message, "hint": hint, "warnings": [], **document})
        for finding in findings:
            output.warn("\n".join(finding.lines()))
        if dry_run:
            _preview(output, inspection, options, document)
        summary = restore_directories(inspection, options, output.notice, output.warn)
    document |= {**asdict(summary), "warnings": output.warnings}
    if findings:
        output.result(f"  {summary.line()}")
        output.failed(f"What is readable was restored, but {_total_loss(inspection)}; see the warnings.", document)
    output.done([f"  {summary.line()}"], document, EXIT_INCOMPLETE if output.warnings else EXIT_OK)


def _check_directory(path: Path) -> None:
    if not is_dir(path):
        raise BadSetting(f"{path} is not a directory.", "Give one archive, or only data directories of RethinkDB.")
    if rethinkdb_files(path):
        return
    if is_rethinkdb_directory(path / RETHINKDB_DIRECTORY):
        hint = f"Restore {path / RETHINKDB_DIRECTORY} instead."
    elif is_data_dir(path):
        hint = "It is one of RewindDB: start a server in it, and use `rewinddb dump`."
    elif is_file(path / LABEL):
        command = same_server("restore", "--to", "latest", "--vault", path.absolute().as_uri())
        hint = f"It is a vault: `{command}` restores from it."
    else:
        hint = f"If it is an export, load it with `{same_server('import', '-d', path)}`."
    raise BadSetting(f"{path} is a directory, but not a data directory of RethinkDB.", hint)


def _preview(output: Output, inspection: Inspection, options: RestoreOptions, document: dict[str, Any]) -> NoReturn:
    lines, rows = [], {}
    for inspected in inspection.tables:
        table = inspected.table
        name = str(options.renames.table(table.name))
        rows[name] = inspected.rows
        parts = [plural(inspected.rows, "row"), f"primary key {table.primary_key}"]
        parts += [plural(len(table.indexes), "index", "indexes")] if table.indexes and options.with_indexes else []
        parts += ["a write hook"] if table.hook else []
        lines.append(f"would restore {name}: {', '.join(parts)}")
    users = sorted(inspection.source.users.keys() - {"admin"})
    if users and options.with_users and options.selection.is_everything:
        lines.append(f"would restore the users {', '.join(users)}")
    output.notice("NOTE: a dry run does not connect to the server, so it does not check which names exist there.")
    if inspection.findings:
        lines.append(f"The restore needs --salvage: {_total_loss(inspection)}.")
    document |= {"rows_by_table": rows, "warnings": output.warnings}
    output.done(lines, document, EXIT_FAILED if inspection.findings else EXIT_OK)


def _total_loss(inspection: Inspection) -> str:
    counts = [finding.lost_rows for finding in inspection.findings]
    known = sum(count or 0 for count in counts)
    lost = f"{plural(known, 'row')} {'is' if known == 1 else 'are'} lost"
    if None in counts:
        return f"at least {lost}" if known else "an unknown number of rows is lost"
    return lost if known else "it may differ from what RethinkDB had"

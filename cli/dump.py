"""The commands `rewinddb dump`, `restore`, `export`, `import` and `index-rebuild`.

The options, and the output lines that scripts look for, match RethinkDB's tools. Messages go to standard error, and
summaries to standard output unless the archive goes there.

Exit codes: 0 on success; 1 on failure; 2 for a usage error, or if the rows were restored but something else was not.
"""

import sys
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Any, Literal, NoReturn

import click

from rewinddb.cli.click_classes import PathArgument, SectionedCommand
from rewinddb.cli.options import (
    archive_options,
    client_options,
    export_option,
    import_option,
    load_options,
    parse_delimiter,
    parse_field_names,
    parse_table_option,
    pop_connection_params,
    pop_load_options,
    read_options,
    rename_option,
    same_server,
    table_option,
)
from rewinddb.cli.output import EXIT_INCOMPLETE, EXIT_OK, Output
from rewinddb.model.errors import BadSetting
from rewinddb.model.selection import Renames, Selection
from rewinddb.operating_system.paths import is_dir, is_file
from rewinddb.server.host.rethinkdb_files import is_rethinkdb_file

_EXIT_CODES = "Exit codes: 0 success, 1 failure, 2 usage error, or the rows were copied but something else was not."


def _finish(output: Output, lines: Sequence[str], **document: Any) -> NoReturn:
    output.data_notices(document.get("notices", ()))
    output.done(lines, {**document, "warnings": output.warnings}, EXIT_INCOMPLETE if output.warnings else EXIT_OK)


@click.command(cls=SectionedCommand, epilog=_EXIT_CODES)
@archive_options
@click.option("--temp-dir", type=PathArgument(file_okay=False), help="With -f -: buffer directory.")
@read_options
@client_options
def dump(
    file: str | None,
    selected: tuple[str, ...],
    overwrite_file: bool,
    compress: str | None,
    level: int | None,
    threads: int,
    temp_dir: str | None,
    clients: int,
    read_outdated: bool,
    **flags: Any,
) -> None:
    """Write tables with their indexes and write hooks to an archive. A full dump includes users and permissions.

    On RewindDB, all tables are read from one snapshot. `rethinkdb restore` accepts the archive unless it is zst.
    """
    from rewinddb.dump.dump import DumpOptions, default_top_directory
    from rewinddb.dump.dump import dump as run
    from rewinddb.dump.formats.codec import codec_for_file, get_codec

    top = default_top_directory()
    codec = compress or codec_for_file(file or "")
    path = None if file == "-" else Path(file or f"{top}.tar{get_codec(codec).suffix}").absolute()
    output = Output(flags, to_stderr=path is None)
    with output.errors(name_options=False):
        if temp_dir is not None:
            Path(temp_dir).mkdir(parents=True, exist_ok=True)
        if codec == "gz" and level is not None and level > 9:
            raise BadSetting("--level must be from 0 to 9 for gz")
        options = DumpOptions(
            target=pop_connection_params(flags),
            file=path,
            overwrite=overwrite_file,
            top=top,
            selection=Selection.parse(selected),
            clients=clients,
            outdated=read_outdated,
            codec=codec,
            level=level,
            threads=threads,
            temp_dir=temp_dir,
            show_progress=not output.quiet,
        )
        summary = run(options, output.notice, output.warn)
    done = f"Done ({summary.seconds:.2f} seconds): {path or '<stdout>'}"
    _finish(output, [f"    {summary.line()}", done], file=str(path) if path else None, **asdict(summary))


@click.command(cls=SectionedCommand, epilog=_EXIT_CODES)
@click.argument("file", type=PathArgument(allow_dash=True), nargs=-1, required=True, metavar="FILE | DIR [DIR ...]")
@import_option()
@rename_option
@click.option("--no-users", is_flag=True, help="Do not restore users and permissions.")
@click.option("--temp-dir", type=PathArgument(exists=True, file_okay=False), help="With FILE -: buffer directory.")
@click.option("--salvage", is_flag=True, help="With DIR: load what is readable, list each loss, and exit with 1.")
@click.option("--dry-run", is_flag=True, help="With DIR: only show what would be loaded, and what is lost.")
@load_options
@client_options
def restore(
    file: tuple[str, ...],
    selected: tuple[str, ...],
    renames: tuple[str, ...],
    no_users: bool,
    temp_dir: str | None,
    salvage: bool,
    dry_run: bool,
    **flags: Any,
) -> None:
    """Load an archive made by `rewinddb dump` or `rethinkdb dump`; FILE may be - for standard input.

    DIR is the data directory of a stopped RethinkDB server. For a cluster, give those of all its servers.
    """
    from rewinddb.dump.restore_archive import RestoreOptions
    from rewinddb.dump.restore_archive import restore as load

    output = Output(flags)
    path = None if file[0] == "-" else Path(file[0])
    with output.errors(name_options=False):
        has_directories = len(file) > 1 or (path is not None and is_dir(path))
        for given in filter(is_rethinkdb_file, map(Path, file)):
            command = same_server("restore", given.absolute().parent, "--salvage")
            raise BadSetting(
                f"{given} is a file of a RethinkDB data directory, not an archive.",
                f"Under its original name, `{command}` loads it, even without the other files.",
            )
        if not has_directories and path is not None and not is_file(path):
            raise BadSetting(
                f"Archive file does not exist: {file[0]}",
                "" if ".tar" in path.name else "(To restore a past state, give --to TARGET and --table DB.TABLE.)",
            )
        if not has_directories and (salvage or dry_run):
            raise BadSetting("--salvage and --dry-run need a data directory of RethinkDB, not an archive.")
        options = RestoreOptions(
            target=pop_connection_params(flags),
            file=path,
            selection=Selection.parse(selected),
            renames=Renames.parse(renames, Selection.parse(selected)),
            with_users=not no_users,
            temp_dir=temp_dir,
            show_progress=not output.quiet,
            **pop_load_options(flags),
        )
        if has_directories:
            from rewinddb.cli.restore_directories import restore_from_directories

            restore_from_directories(output, list(map(Path, file)), options, salvage=salvage, dry_run=dry_run)
        summary = load(options, output.notice, output.warn)
    _finish(output, [f"  {summary.line()}"], file=file[0], **asdict(summary))


@click.command(cls=SectionedCommand, epilog=_EXIT_CODES)
@click.option(
    "-d", "--directory", type=PathArgument(path_type=Path), help="Directory to create. [rethinkdb_export_DATE]"
)
@export_option()
@click.option(
    "--format",
    "file_format",
    type=click.Choice(["json", "csv", "ndjson"]),
    default="json",
    help="Format of the files. [json]",
)
@click.option("--fields", metavar="FIELD,...", help="Only these fields; required for CSV.")
@click.option("--delimiter", metavar="CHARACTER", help="CSV field delimiter; '\\t' is a tab. [,]")
@click.option("--spreadsheet", is_flag=True, help="Escape CSV values that a spreadsheet would run as formulas.")
@read_options
@client_options
def export(
    directory: Path | None,
    selected: tuple[str, ...],
    file_format: str,
    fields: str | None,
    delimiter: str | None,
    spreadsheet: bool,
    clients: int,
    read_outdated: bool,
    **flags: Any,
) -> None:
    """Write tables to a directory, one file per table."""
    from rewinddb.dump.exports import ExportOptions, default_export_directory
    from rewinddb.dump.exports import export as run

    output = Output(flags)
    with output.errors(name_options=False):
        destination = (directory or default_export_directory()).absolute()
        selection = Selection.parse(selected)
        if fields and (len(selection.names) != 1 or selection.names[0].table is None):
            raise BadSetting("The --fields option can only be used when exporting a single table")
        if file_format == "csv" and not fields:
            raise BadSetting("CSV files require the '--fields' option to be specified.")
        if file_format != "csv" and delimiter:
            raise BadSetting("--delimiter option is only valid for CSV file formats")
        if file_format != "csv" and spreadsheet:
            raise BadSetting("--spreadsheet option is only valid for CSV file formats")
        options = ExportOptions(
            target=pop_connection_params(flags),
            directory=destination,
            selection=selection,
            file_format=file_format,
            fields=parse_field_names(fields),
            delimiter=parse_delimiter(delimiter),
            for_spreadsheet=spreadsheet,
            clients=clients,
            outdated=read_outdated,
            show_progress=not output.quiet,
        )
        summary = run(options, output.notice, output.warn)
    lines = [f"    {summary.line()}", f"  Done ({summary.seconds:.2f} seconds)"]
    _finish(output, lines, directory=str(destination), **asdict(summary))


@click.command("import", cls=SectionedCommand, epilog=_EXIT_CODES)
@click.option(
    "-d", "--directory", type=PathArgument(exists=True, file_okay=False, path_type=Path), help="Written by `export`."
)
@click.option("-f", "--file", type=PathArgument(exists=True, dir_okay=False, path_type=Path), help="File to load.")
@click.option(
    "--table",
    "tables",
    multiple=True,
    metavar="DB[.TABLE]",
    help="The table to load --file into. With --directory: only this table or database; may be repeated.",
)
@click.option("-i", "--import", "selected", multiple=True, metavar="DB[.TABLE]", help="With --directory: as --table.")
@click.option(
    "--format", "file_format", type=click.Choice(["json", "csv", "tsv", "ndjson"]), help="Format of --file. [by name]"
)
@click.option("--encoding", metavar="NAME", help="Such as windows-1252, latin-1 or utf-16. [detected]")
@click.option("--fields", metavar="FIELD,...", help="Only these fields of --file.")
@click.option("--pkey", metavar="PRIMARY_KEY", help="Primary key of the created table.")
@click.option("--delimiter", metavar="CHARACTER", help="CSV field delimiter; '\\t' is a tab. [detected]")
@click.option("--skip-lines", metavar="COUNT", type=click.IntRange(0), help="Lines above the CSV header. [detected]")
@click.option("--quoting", type=click.Choice(["csv", "none"]), help="Whether quotes enclose CSV fields. [detected]")
@click.option("--rows-in", metavar="FIELD.FIELD", help="Where the rows are in a JSON file that is one object.")
@click.option("--big-numbers-as-strings", "as_strings", is_flag=True, help="Store integers beyond 2^53 as strings.")
@click.option("--no-header", is_flag=True, help="The CSV file has no header line.")
@click.option("--custom-header", metavar="FIELD,...", help="Field names to use for the CSV file.")
@load_options
@client_options
def import_(
    directory: Path | None,
    file: Path | None,
    tables: tuple[str, ...],
    selected: tuple[str, ...],
    file_format: str | None,
    encoding: str | None,
    fields: str | None,
    pkey: str | None,
    delimiter: str | None,
    skip_lines: int | None,
    quoting: Literal["csv", "none"] | None,
    rows_in: str | None,
    as_strings: bool,
    no_header: bool,
    custom_header: str | None,
    **flags: Any,
) -> None:
    """Load a directory written by `export`, or one file into one table."""
    from rewinddb.cli.encoding_prompt import ask_for_reading
    from rewinddb.dump.formats.text_decoder import parse_encoding
    from rewinddb.dump.imports import ImportOptions, import_files

    output = Output(flags)
    can_ask = sys.stdin.isatty() and sys.stderr.isatty()
    table = tables[-1] if tables and directory is None else None
    if directory is not None:
        selected += tables
    only_for_file = {
        "--table": table,
        "--format": file_format,
        "--fields": fields,
        "--pkey": pkey,
        "--skip-lines": skip_lines,
        "--quoting": quoting,
        "--rows-in": rows_in,
        "--no-header": no_header,
        "--custom-header": custom_header,
    }
    with output.errors(name_options=False):
        _check_import(directory, file, selected, only_for_file)
        loading = pop_load_options(flags)
        if pkey:
            loading["create"]["primary_key"] = pkey
        options = ImportOptions(
            target=pop_connection_params(flags),
            directory=directory,
            file=file,
            table=parse_table_option(table) if table else None,
            selection=Selection.parse(selected),
            file_format=file_format,
            fields=parse_field_names(fields),
            encoding=parse_encoding(encoding) if encoding else None,
            delimiter=parse_delimiter(delimiter) if delimiter else None,
            header=tuple(map(str.strip, parse_field_names(custom_header) or ())) or None,
            skip_lines=skip_lines,
            quoting=quoting,
            rows_in=rows_in,
            as_strings=as_strings,
            has_header=not no_header,
            choose_reading=ask_for_reading if can_ask and not output.as_json else None,
            show_progress=not output.quiet,
            **loading,
        )
        summary = import_files(options, output.warn, output.notice)
    _finish(output, [f"  {summary.line()}", f"  Done ({summary.seconds:.0f} seconds)"], **asdict(summary))


def _check_import(
    directory: Path | None, file: Path | None, selected: tuple[str, ...], only_for_file: dict[str, Any]
) -> None:
    """Raises BadSetting for conflicting options."""
    if (directory is None) == (file is None):
        raise BadSetting("Either -f/--file or -d/--directory is required, and only one of them")
    if directory is not None:
        for flag, value in only_for_file.items():
            if value:
                raise BadSetting(f"{flag} option is not valid when importing a directory")
    elif selected:
        raise BadSetting("-i/--import can only be used when importing a directory")
    elif not only_for_file["--table"]:
        raise BadSetting("A value is required for --table when importing from a file")
    elif only_for_file["--no-header"] and not only_for_file["--custom-header"]:
        raise BadSetting("--custom-header is required if --no-header is specified")


@click.command("index-rebuild", cls=SectionedCommand, epilog=_EXIT_CODES)
@table_option("-r", "--rebuild")
@click.option("-n", "concurrent", type=click.IntRange(1), default=1, help="Indexes to build in parallel. [1]")
@click.option("--force", is_flag=True, help="Also rebuild indexes that are not outdated.")
@client_options
def index_rebuild(selected: tuple[str, ...], concurrent: int, force: bool, **flags: Any) -> None:
    """Rebuild outdated indexes. The old index is used until the new one is ready."""
    import time

    from rewinddb.dump.index_rebuild import RebuildOptions, rebuild

    output = Output(flags)
    started_s = time.monotonic()
    with output.errors(name_options=False):
        options = RebuildOptions(
            pop_connection_params(flags), Selection.parse(selected), concurrent, force, show_progress=not output.quiet
        )
        count = rebuild(options, output.result)
    seconds = time.monotonic() - started_s
    _finish(output, [f"Done ({seconds:.0f} seconds)"], indexes=count, seconds=seconds)

"""The commands `rewinddb dump`, `restore`, `export`, `import` and `index-rebuild`.

The options, and the output lines that scripts look for, match RethinkDB's tools. Messages go to standard error, and
summaries to standard output unless the archive goes there.

Exit codes: 0 on success; 1 on failure; 2 for a usage error, or if the rows were restored but something else was not.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import asdict
from pathlib import Path
from typing import Any, NoReturn

import click

from rewinddb.cli.click_classes import PathArgument, SectionedCommand
from rewinddb.cli.options import (
    archive_options,
    client_options,
    clients_option,
    export_option,
    import_option,
    load_options,
    outdated_option,
    parse_delimiter,
    parse_field_names,
    parse_table_option,
    pop_connection_params,
    pop_load_options,
)
from rewinddb.model.errors import BadSetting, RewindError
from rewinddb.model.escaping import escape_indented, escape_line
from rewinddb.model.selection import Renames, Selection

DONE, FAILED, WARNED = 0, 1, 2
_EXIT_CODES = "Exit codes: 0 done, 1 failed, 2 rows are there but something else is not, or wrong flags."


class _Output:
    """A command's output: notices and warnings go to standard error, the summary normally to standard output.

    With --json, one JSON document replaces the summary, even on failure.
    """

    def __init__(self, flags: dict[str, Any], to_stderr: bool = False) -> None:
        self.quiet = flags.pop("quiet")
        self.debug = flags.pop("debug")
        self.as_json = flags.pop("as_json")
        self.to_stderr = to_stderr
        self.warnings: list[str] = []

    def notice(self, line: str) -> None:
        if not self.quiet and not self.as_json:
            click.echo(escape_line(line), err=True)

    def warn(self, line: str) -> None:
        self.warnings.append(line)
        click.echo(f"Warning: {escape_indented(line)}", err=True)

    def summary(self, line: str) -> None:
        if not self.quiet and not self.as_json:
            click.echo(escape_line(line), err=self.to_stderr)

    def done(self, lines: Sequence[str], **document: Any) -> NoReturn:
        """Prints the summary and exits."""
        for line in lines:
            self.summary(line)
        self._document({**document, "warnings": self.warnings})
        sys.exit(WARNED if self.warnings else DONE)

    @contextmanager
    def errors(self) -> Iterator[None]:
        """Turns errors into a message and an exit code. With --debug they propagate."""
        try:
            yield
        except BadSetting as error:
            raise click.UsageError(escape_indented(str(error))) from error
        except RewindError as error:
            if self.debug:
                raise
            text = escape_indented(str(error))
            click.echo(text if text.startswith("Error:") else f"Error: {text}", err=True)
            self._document({"error": error.message, "hint": error.hint, "warnings": self.warnings})
            sys.exit(FAILED)
        except KeyboardInterrupt:
            click.echo("\nInterrupted", err=True)
            sys.exit(FAILED)

    def _document(self, document: dict[str, Any]) -> None:
        if self.as_json:
            click.echo(json.dumps(document), err=self.to_stderr)


@click.command(cls=SectionedCommand, epilog=_EXIT_CODES)
@archive_options
@click.option("--temp-dir", type=PathArgument(file_okay=False), help="With -f -: folder for big tables.")
@clients_option(3, "Tables read at the same time.")
@outdated_option
@client_options
def dump(
    file: str | None,
    wanted: tuple[str, ...],
    overwrite_file: bool,
    compress: str | None,
    level: int | None,
    threads: int,
    temp_dir: str | None,
    clients: int,
    read_outdated: bool,
    **flags: Any,
) -> None:
    """Write tables, with indexes and write hooks, and if all are dumped users and permissions, into an archive.

    On RewindDB all tables are of one point in time. RethinkDB's restore takes the archive unless it is zst.
    """
    from rewinddb.dump.codec import codec_for_file, get_codec
    from rewinddb.dump.dump import DumpOptions, default_top_directory
    from rewinddb.dump.dump import dump as make

    top = default_top_directory()
    codec = compress or codec_for_file(file or "")
    path = None if file == "-" else Path(file or f"{top}.tar{get_codec(codec).suffix}").absolute()
    output = _Output(flags, to_stderr=path is None)
    with output.errors():
        if path is not None and path.exists() and not (overwrite_file and path.is_file()):
            raise BadSetting(f"Output file already exists: {path}")
        if temp_dir is not None:
            Path(temp_dir).mkdir(parents=True, exist_ok=True)
        if codec == "gz" and level is not None and level > 9:
            raise BadSetting("--level of gz is 0 to 9")
        options = DumpOptions(
            target=pop_connection_params(flags),
            file=path,
            top=top,
            selection=Selection.parse(wanted),
            clients=clients,
            outdated=read_outdated,
            codec=codec,
            level=level,
            threads=threads,
            temp_dir=temp_dir,
            show_progress=not output.quiet,
        )
        summary = make(options, output.notice)
    done = f"Done ({summary.seconds:.2f} seconds): {path or '<stdout>'}"
    output.done([f"    {summary.line()}", done], file=str(path) if path else None, **asdict(summary))


@click.command(cls=SectionedCommand, epilog=_EXIT_CODES)
@click.argument("file", type=PathArgument(allow_dash=True))
@import_option
@click.option("--as", "renames", multiple=True, metavar="FROM=TO", help="Under another name: db=db or db.t=db.t.")
@click.option("--no-users", is_flag=True, help="Leave users and permissions as they are.")
@click.option(
    "--temp-dir", type=PathArgument(exists=True, file_okay=False), help="With FILE -: folder for the archive."
)
@load_options
@client_options
def restore(
    file: str,
    wanted: tuple[str, ...],
    renames: tuple[str, ...],
    no_users: bool,
    temp_dir: str | None,
    **flags: Any,
) -> None:
    """Load an archive made by `rewinddb dump` or `rethinkdb dump`; FILE may be - for standard input."""
    from rewinddb.dump.restore_archive import RestoreOptions
    from rewinddb.dump.restore_archive import restore as load

    output = _Output(flags)
    path = None if file == "-" else Path(file)
    with output.errors():
        if path is not None and path.is_dir():
            raise BadSetting(f"{file} is a folder.", f"Load it with `rewinddb import -d {file}`.")
        if path is not None and not path.is_file():
            raise BadSetting(f"Archive file does not exist: {file}")
        options = RestoreOptions(
            target=pop_connection_params(flags),
            file=path,
            selection=Selection.parse(wanted),
            renames=Renames.parse(renames),
            with_users=not no_users,
            temp_dir=temp_dir,
            show_progress=not output.quiet,
            **pop_load_options(flags),
        )
        summary = load(options, output.notice, output.warn)
    output.done([f"  {summary.line()}"], file=file, **asdict(summary))


@click.command(cls=SectionedCommand, epilog=_EXIT_CODES)
@click.option("-d", "--directory", type=PathArgument(path_type=Path), help="Folder to make. [rethinkdb_export_DATE]")
@export_option
@click.option(
    "--format", "form", type=click.Choice(["json", "csv", "ndjson"]), default="json", help="Format of the files. [json]"
)
@click.option("--fields", metavar="FIELD,...", help="Only these fields; needed for csv.")
@click.option("--delimiter", metavar="CHARACTER", help="Between csv fields; '\\t' is a tab. [,]")
@click.option("--spreadsheet", is_flag=True, help="The csv is for a spreadsheet: no text in it becomes a formula.")
@clients_option(3, "Tables read at the same time.")
@outdated_option
@client_options
def export(
    directory: Path | None,
    wanted: tuple[str, ...],
    form: str,
    fields: str | None,
    delimiter: str | None,
    spreadsheet: bool,
    clients: int,
    read_outdated: bool,
    **flags: Any,
) -> None:
    """Write tables into a folder of files."""
    from rewinddb.dump.exports import ExportOptions, default_export_directory
    from rewinddb.dump.exports import export as make

    output = _Output(flags)
    with output.errors():
        folder = (directory or default_export_directory()).absolute()
        if folder.exists():
            raise BadSetting(f"--directory value already exists: {folder}")
        selection = Selection.parse(wanted)
        if fields and (len(selection.wanted) != 1 or selection.wanted[0].table is None):
            raise BadSetting("The --fields option can only be used when exporting a single table")
        if form == "csv" and not fields:
            raise BadSetting("CSV files require the '--fields' option to be specified.")
        if form != "csv" and delimiter:
            raise BadSetting("--delimiter option is only valid for CSV file formats")
        if form != "csv" and spreadsheet:
            raise BadSetting("--spreadsheet option is only valid for CSV file formats")
        options = ExportOptions(
            target=pop_connection_params(flags),
            folder=folder,
            selection=selection,
            form=form,
            fields=parse_field_names(fields),
            delimiter=parse_delimiter(delimiter),
            for_spreadsheet=spreadsheet,
            clients=clients,
            outdated=read_outdated,
            show_progress=not output.quiet,
        )
        summary = make(options, output.notice)
    lines = [f"    {summary.line()}", f"  Done ({summary.seconds:.2f} seconds)"]
    output.done(lines, directory=str(folder), **asdict(summary))


@click.command("import", cls=SectionedCommand, epilog=_EXIT_CODES)
@click.option(
    "-d", "--directory", type=PathArgument(exists=True, file_okay=False, path_type=Path), help="Made by `export`."
)
@click.option("-f", "--file", type=PathArgument(exists=True, dir_okay=False, path_type=Path), help="For --table.")
@click.option("--table", metavar="DB.TABLE", help="Where --file goes.")
@import_option
@click.option("--format", "form", type=click.Choice(["json", "csv", "tsv", "ndjson"]), help="Of --file. [by its name]")
@click.option("--encoding", metavar="NAME", help="Such as windows-1252, latin-1 or utf-16. [detected]")
@click.option("--fields", metavar="FIELD,...", help="Only these fields of --file.")
@click.option("--pkey", metavar="PRIMARY_KEY", help="Primary key of the created table.")
@click.option("--delimiter", metavar="CHARACTER", help="Between csv fields; '\\t' is a tab. [detected]")
@click.option("--skip-lines", metavar="COUNT", type=click.IntRange(0), help="Above the csv's field names. [detected]")
@click.option("--no-header", is_flag=True, help="The csv has no line with field names.")
@click.option("--custom-header", metavar="FIELD,...", help="Field names to use for the csv.")
@load_options
@client_options
def import_(
    directory: Path | None,
    file: Path | None,
    table: str | None,
    wanted: tuple[str, ...],
    form: str | None,
    encoding: str | None,
    fields: str | None,
    pkey: str | None,
    delimiter: str | None,
    skip_lines: int | None,
    no_header: bool,
    custom_header: str | None,
    **flags: Any,
) -> None:
    """Load a folder made by export, or one file into one table."""
    from rewinddb.dump.imports import ImportOptions, import_files
    from rewinddb.dump.text_decoder import parse_encoding

    output = _Output(flags)
    only_for_file = {
        "--table": table,
        "--format": form,
        "--fields": fields,
        "--pkey": pkey,
        "--skip-lines": skip_lines,
        "--no-header": no_header,
        "--custom-header": custom_header,
    }
    with output.errors():
        _check_import(directory, file, wanted, only_for_file)
        loading = pop_load_options(flags)
        if pkey:
            loading["create"]["primary_key"] = pkey
        options = ImportOptions(
            target=pop_connection_params(flags),
            folder=directory,
            file=file,
            table=parse_table_option(table) if table else None,
            selection=Selection.parse(wanted),
            form=form,
            fields=parse_field_names(fields),
            encoding=parse_encoding(encoding) if encoding else None,
            delimiter=parse_delimiter(delimiter) if delimiter else None,
            header=tuple(map(str.strip, parse_field_names(custom_header) or ())) or None,
            skip_lines=skip_lines,
            has_header=not no_header,
            show_progress=not output.quiet,
            **loading,
        )
        summary = import_files(options, output.warn, output.notice)
    output.done([f"  {summary.line()}", f"  Done ({summary.seconds:.0f} seconds)"], **asdict(summary))


def _check_import(
    directory: Path | None, file: Path | None, wanted: tuple[str, ...], only_for_file: dict[str, Any]
) -> None:
    """Raises BadSetting for conflicting options."""
    if (directory is None) == (file is None):
        raise BadSetting("Either -f/--file or -d/--directory is required, and only one of them")
    if directory is not None:
        for flag, value in only_for_file.items():
            if value:
                raise BadSetting(f"{flag} option is not valid when importing a directory")
    elif wanted:
        raise BadSetting("-i/--import can only be used when importing a directory")
    elif not only_for_file["--table"]:
        raise BadSetting("A value is required for --table when importing from a file")
    elif only_for_file["--no-header"] and not only_for_file["--custom-header"]:
        raise BadSetting("--custom-header is required if --no-header is specified")


@click.command("index-rebuild", cls=SectionedCommand, epilog=_EXIT_CODES)
@click.option(
    "-r",
    "--rebuild",
    "wanted",
    multiple=True,
    metavar="DB|DB.TABLE",
    help="Only this database or table; may be repeated.",
)
@click.option("-n", "concurrent", type=click.IntRange(1), default=1, help="Indexes built at the same time. [1]")
@click.option("--force", is_flag=True, help="Also indexes that are not outdated.")
@client_options
def index_rebuild(wanted: tuple[str, ...], concurrent: int, force: bool, **flags: Any) -> None:
    """Rebuild outdated indexes. The old index is used until the new one is ready."""
    import time

    from rewinddb.dump.index_rebuild import RebuildOptions, rebuild

    output = _Output(flags)
    began = time.monotonic()
    with output.errors():
        options = RebuildOptions(
            pop_connection_params(flags), Selection.parse(wanted), concurrent, force, show_progress=not output.quiet
        )
        count = rebuild(options, output.summary)
    seconds = time.monotonic() - began
    output.done([f"Done ({seconds:.0f} seconds)"], indexes=count, seconds=seconds)

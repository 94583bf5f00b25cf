"""Output and exit codes of all subcommands.

Results go to standard output; notices, warnings and errors go to standard error. With --json, standard output is one
JSON document, on failure too. Its times are in UTC, and all others in the local zone (`time_text`).
"""

import json
import shutil
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import zip_longest
from typing import Any, Final, NoReturn

import click
import msgspec

from rewinddb.cli.click_classes import fields_to_options
from rewinddb.cli.suggested_commands import complete_commands, login_hint
from rewinddb.cli.time_text import localize_times
from rewinddb.dump.progress import ProgressBar
from rewinddb.model.errors import BadSetting, RewindError
from rewinddb.model.row_conditions import SimilarValue, describe_similar, parse_conditions
from rewinddb.model.text.escaping import escape_indented, escape_line
from rewinddb.model.text.formatting import format_size
from rewinddb.operating_system.paths import naming_inaccessible_files

EXIT_OK: Final = 0
EXIT_FAILED: Final = 1
EXIT_USAGE: Final = 2
EXIT_INCOMPLETE: Final = 2  # of a dump or restore: the rows were copied, but something else was not
EXIT_CODES: Final = "Exit codes: 0 success, 1 failure, 2 usage error."
_NOTABLE_BYTES: Final = 1 << 20
_MAX_ALIGNED_WIDTH: Final = 200


def print_message(text: str) -> None:
    """A progress bar replaces `sys.stderr` to keep messages out of its line, and `err=True` would bypass that."""
    click.echo(localize_times(text), file=sys.stderr)


class Output:
    """Prints a command's messages and result, according to --quiet, --json and --debug.

    Args:
        flags: the command's parameters; those three are removed.
        to_stderr: print the result to standard error, because standard output carries data.
        json_indent: as for `json.dumps`.
    """

    def __init__(self, flags: dict[str, Any], *, to_stderr: bool = False, json_indent: int | None = None) -> None:
        self.quiet = flags.pop("quiet")
        self.as_json = flags.pop("as_json")
        self.warnings: list[str] = []
        self._debug = flags.pop("debug", False)
        self._to_stderr = to_stderr
        self._json_indent = json_indent

    def progress_bar(self, title: str, total_parts: int | None = None) -> ProgressBar:
        return ProgressBar(title, total_parts, not self.quiet)

    def notice(self, *lines: str) -> None:
        for line in () if self.quiet or self.as_json else lines:
            print_message(escape_line(line))

    def data_notices(self, notices: Iterable[str]) -> None:
        """Says how a copy differs from its source, even with --quiet. With --json, the document has them instead."""
        for notice in () if self.as_json else notices:
            print_message(f"NOTE: {escape_line(notice)}")

    def warn(self, *lines: str) -> None:
        for line in lines:
            self.warnings.append(line)
            print_message(f"Warning: {escape_indented(complete_commands(line))}")

    def result(self, line: str, *, has_rows: bool = False) -> None:
        """Prints one line of the result, unless --quiet or --json is given. The values of rows keep their zones."""
        if not self.quiet and not self.as_json:
            click.echo(escape_line(line if has_rows else localize_times(line)), err=self._to_stderr)

    def done(self, lines: Iterable[str], document: Any, code: int = EXIT_OK, *, has_rows: bool = False) -> NoReturn:
        """Prints the result as `lines` or, with --json, as `document`, and exits.

        What the document lists as `incomplete` is printed last, and fails the command unless it is a dry run.
        """
        for line in lines:
            self.result(line, has_rows=has_rows)
        if omissions := omissions_of(document):
            is_preview = document.get("dry_run") or document.get("state") == "planned"
            print_message("Warning: The job would be incomplete:" if is_preview else "Error: The job is incomplete:")
            for omission in omissions:
                print_message(f"  - {escape_line(complete_commands(omission))}")
            code = code if is_preview else code or EXIT_FAILED
        if self.as_json:
            click.echo(json.dumps(document, default=str, indent=self._json_indent), err=self._to_stderr)
        sys.exit(code)

    def failed(self, message: str, document: Any, code: int = EXIT_FAILED) -> NoReturn:
        """Prints an error and, with --json, `document`, and exits."""
        message += login_hint(message)
        print_message(f"Error: {escape_indented(complete_commands(message.removeprefix('Error: ')))}")
        self.done([], document, code)

    @contextmanager
    def errors(self, *, name_options: bool = True) -> Iterator[None]:
        """Turns errors and Ctrl-C into a message and an exit code. With --debug, errors propagate.

        `name_options` rewrites the fields of system tables that an error names as this command's options.
        """
        try:
            with naming_inaccessible_files():
                yield
        except RewindError as error:
            if self._debug:
                raise
            unknown = {"unknown_name": error.unknown_name} if error.unknown_name else {}
            self.failed(
                fields_to_options(str(error)) if name_options else str(error),
                {"error": error.message, "hint": error.hint, "warnings": self.warnings, **unknown},
                EXIT_USAGE if isinstance(error, BadSetting) else EXIT_FAILED,
            )
        except KeyboardInterrupt:
            click.echo("Interrupted", err=True)
            sys.exit(EXIT_FAILED)


class RestoreProgressBar:
    """Adapts a bar to a `Progress` callback, (phase, done, total). The bar restarts with each phase."""

    TITLES: Final = {"log": "replaying the log", "files": "reading files", "indexes": "building indexes"}
    """Any other phase is a table's name."""

    def __init__(self, bar: ProgressBar) -> None:
        self._bar = bar
        self._title = ""
        self._done = 0

    def __call__(self, phase: str, done: int, total: int) -> None:
        title = self.TITLES.get(phase, "loading rows")
        if title != self._title or done < self._done:
            self._title, self._done = title, 0
            self._bar.start_phase(title, None)
            self._bar.measure_by_rows(total)
            self._bar.rows = 0
        self._bar.add(rows=done - self._done)
        self._done = done


def format_table(header: Sequence[str], rows: Iterable[Sequence[str]], *, has_rows: bool = False) -> list[str]:
    """Aligns cells in columns, one line per row. Cells are plain text, and are neither wrapped nor truncated.

    A very wide cell shifts the rest of its own line, so that the other lines are not padded to its width.
    Times are converted as in `Output.result`.
    """
    from rich.cells import cell_len  # slow to import

    rows = rows if has_rows else (list(map(localize_times, row)) for row in rows)
    lines = [[(cell, cell_len(cell)) for cell in map(escape_line, row)] for row in (header, *rows)]
    widths = [
        max((width for _, width in column if width <= _MAX_ALIGNED_WIDTH), default=0)
        for column in zip_longest(*lines, fillvalue=("", 0))
    ]
    return [
        "  ".join(cell + " " * (widths[at] - width) for at, (cell, width) in enumerate(line)).rstrip() for line in lines
    ]


def terminal_width() -> int | None:
    """Returns None if standard output is not a terminal."""
    return shutil.get_terminal_size().columns if sys.stdout.isatty() else None


def format_rate(rows: int, seconds: float) -> str:
    return f"{rows / max(seconds, 0.001):,.0f} rows/s"


def parse_key(text: str) -> Any:
    """Parses a primary key on the command line as JSON or, failing that, as a string."""
    try:
        json.dumps(key := json.loads(text, parse_int=_exact_integer), allow_nan=False)  # Python also parses `NaN`
    except ValueError, OverflowError:
        return text
    return key


def _exact_integer(digits: str) -> int:
    if float(value := int(digits)) != value:
        raise ValueError("as a number, it would be rounded to the key of another row")
    return value


def omissions_of(document: Any) -> list[str]:
    """What a restore, an undo or an erasure was asked to do, and has not done. A backup has no such list."""
    listed = document.get("incomplete") if isinstance(document, dict) else None
    return listed if isinstance(listed, list) else []


def outcome_fields(incomplete: list[str], *, is_preview: bool = False) -> dict[str, Any]:
    """The fields of a job's row that state its outcome, for a restore that the command carries out itself."""
    state = "planned" if is_preview else "failed" if incomplete else "successful"
    return {"state": state, **({"incomplete": incomplete} if incomplete else {})}


def last_line(document: Mapping[str, Any]) -> list[str]:
    return ["restore successful"] if document["state"] == "successful" and not omissions_of(document) else []


def warnings_of(row: Mapping[str, Any], where: Iterable[str]) -> list[str]:
    """Returns the warnings of a job or a search. Only the client has the values, so it adds the similar ones."""
    warnings = row.get("warnings", [])
    if not row.get("similar"):
        return list(warnings)
    similar, conditions = msgspec.convert(row["similar"], list[SimilarValue]), parse_conditions(where)
    without_values = describe_similar(similar, conditions)
    others = [warning for warning in warnings if warning not in without_values]
    return [*others, *describe_similar(similar, conditions, shows_values=True)]


def format_left_rows(row: Mapping[str, Any]) -> Iterator[str]:
    """Lists the rows that a job with `where` leaves alone."""
    reasons = {
        "moved": "moved between the value and another one, or shared",
        "refused": "refused by a constraint",
        "overdue": "past their expiry",
    }
    for field, why in reasons.items():
        if listed := row.get(field):
            yield f"Left alone, because {why}:"
            for one in listed:
                constraint = f" ({one['constraint']})" if "constraint" in one else ""
                yield f"    {one['table']} {json.dumps(one['key'], ensure_ascii=False)}{constraint}"
            if more := row[f"{field}_rows"] - len(listed):
                yield f"    and {more:,} more"


def format_disk_estimate(row: Mapping[str, Any]) -> list[str]:
    """Describes the field `disk_bytes` of a dry run, unless it is negligible."""
    size = row.get("disk_bytes", 0)
    if size < _NOTABLE_BYTES:
        return []
    return [f"The rows and their log need up to about {format_size(size)} of disk space."]


def format_missing_keys(keys: Iterable[Any]) -> Iterator[str]:
    return (f"there was no document {json.dumps(key)} at that time" for key in keys)

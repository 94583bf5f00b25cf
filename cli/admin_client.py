"""A client for a server's system tables, through which commands change settings and run jobs.

A job is a row that the client inserts and then polls. It keeps running if the connection is lost, and is found again by
its ID. Ctrl-C cancels it.
"""

import sys
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from datetime import datetime
from typing import TYPE_CHECKING, Any, Final, TypedDict, cast
from uuid import uuid4

from rethinkdb.errors import ReqlError

from rewinddb.cli.options import pop_connection_params
from rewinddb.cli.output import Output
from rewinddb.cli.system_tables import SystemTable
from rewinddb.cli.table_hints import KnownNames, explain_unknown_table
from rewinddb.dump.driver_client import (
    CONNECTION_ERRORS,
    RAW_FORMATS,
    ConnectionParams,
    DriverSession,
    ServerUnreachable,
    r,
)
from rewinddb.dump.progress import ProgressBar
from rewinddb.model.documents import Row as Row  # a request, or a user's row
from rewinddb.model.errors import RewindError, ToolFailed
from rewinddb.model.job_outcomes import is_incomplete
from rewinddb.model.text.suggestions import did_you_mean

if TYPE_CHECKING:
    from rewinddb.cli.rows import SearchProgress

POLL_INTERVAL_S: Final = 0.05
SEARCH_POLL_S: Final = 0.5
PROGRESS_STEPS: Final = 1000
SUCCESSFUL: Final = "successful"
FAILED: Final = "failed"


class JobRow(TypedDict):
    """The fields that the client needs in the row of any job."""

    state: str
    error: str | None
    rows: int
    percent: float


class JobFailed(ToolFailed):
    """A job has failed on the server. `row` is its final state."""

    def __init__(self, row: JobRow) -> None:
        super().__init__(str(row["error"]))
        self.row = row


class AdminClient(AbstractContextManager["AdminClient"]):
    """One connection to a server's system tables, closed on leaving the `with` block. Methods raise ToolFailed.

    `options` are run options for every query, such as `read_mode`.
    """

    def __init__(self, server: ConnectionParams, **options: str) -> None:
        self._server = server
        self._session = DriverSession(server, {**RAW_FORMATS, **options})

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        """Adds a suggestion to an error about an unknown table, whichever command has raised it."""
        if isinstance(error, RewindError) and not _ends_contact(error):
            explain_unknown_table(error, KnownNames(self.run))
        self._session.close()

    @property
    def server_id(self) -> str:
        return str(self._session.connection.server()["id"])

    @property
    def server_name(self) -> str:
        return str(self._session.connection.server()["name"])

    def run(self, query: Any, action: str = "") -> Any:
        """Runs an idempotent query and returns its result, with times in raw format. `action` prefixes errors."""
        return self._session.run(action, query)

    def rows[RowT](self, table: SystemTable[RowT]) -> list[RowT]:
        """Returns all rows of a table, sorted by name."""
        rows = self.run(system_table(table).coerce_to("array"), f"read {table}")
        return [decode_row(table, row) for row in sorted(rows, key=lambda row: str(row.get("name", "")))]

    def row[RowT](self, table: SystemTable[RowT], key: Any) -> RowT | None:
        row = self.run(system_table(table).get(r.expr(key)), f"read {table}")
        return None if row is None else decode_row(table, row)

    def row_by_name[RowT](self, table: SystemTable[RowT], name: str) -> RowT:
        listed: list[Any] = self.rows(table)
        rows: dict[str, RowT] = {str(row["name"]): row for row in listed}
        if name not in rows:
            raise ToolFailed(f"There is no `{name}` in `{table}`.", did_you_mean(name, rows))
        return rows[name]

    def lookup[RowT](self, table: SystemTable[RowT], key: Any) -> RowT:
        """Reads a table that computes its rows on demand, such as `history`, where the key is the request.

        No times are converted: those of the report are text already, and the others are in the user's rows.
        """
        row: RowT = self.run(system_table(table).get(r.expr(key)).without("id"))
        return row

    def search[RowT](
        self, table: SystemTable[RowT], key: list[Any], *, quiet: bool, title: str = "reading the log"
    ) -> RowT:
        """Like `lookup`, with a progress bar, for a table that reads the log. Closing the connection cancels that."""
        if quiet or not sys.stderr.isatty():
            return self.lookup(table, key)
        is_done = threading.Event()
        progress: SystemTable[SearchProgress] = SystemTable(str(table))

        def show_progress(bar: ProgressBar) -> None:
            with suppress(ToolFailed), AdminClient(self._server) as client:  # the search itself reports errors
                while not is_done.wait(SEARCH_POLL_S):
                    if (percent := client.lookup(progress, ["progress", key])["percent"]) is not None:
                        bar.add(parts=int(percent * PROGRESS_STEPS / 100) - bar.parts)

        with ProgressBar(title, PROGRESS_STEPS, has_rows=False) as bar:
            threading.Thread(target=show_progress, args=(bar,), daemon=True).start()
            try:
                return self.lookup(table, key)
            finally:
                is_done.set()

    def write(self, action: str, query: Any) -> Row:
        """Runs an idempotent write and returns its result."""
        result: Row = self.run(query, action)
        if result.get("errors"):
            raise ToolFailed(str(result["first_error"]))
        return result

    def write_once(self, action: str, query: Any) -> None:
        """Runs a write that must not be repeated after a lost connection."""
        try:
            result = query.run(self._session.connection)
        except ReqlError as error:
            raise ToolFailed(f"{action}: {error.message}") from error
        if result.get("errors"):
            raise ToolFailed(f"{action}: {result['first_error']}")

    def insert(self, table: SystemTable[Any], row: Mapping[str, Any]) -> None:
        """Inserts a row with a new, unique ID. A duplicate key means that an earlier attempt has succeeded."""
        try:
            self.write(f"insert into {table}", system_table(table).insert(r.expr(dict(row))))
        except ToolFailed as error:
            if "Duplicate primary key" not in error.message:
                raise

    def update(self, table: SystemTable[Any], key: str, changes: Mapping[str, Any]) -> None:
        self.write(f"update {table}", system_table(table).get(key).update(dict(changes)))

    def delete(self, table: SystemTable[Any], key: str) -> None:
        self.write(f"delete from {table}", system_table(table).get(key).delete())

    def run_job[RowT: JobRow](
        self,
        table: SystemTable[RowT],
        request: Mapping[str, Any],
        title: str,
        *,
        quiet: bool,
        cancellation_hint: Callable[[RowT], str] = lambda row: "",
        announcement: Callable[[RowT], Sequence[str]] = lambda row: (),
    ) -> RowT:
        """Starts a job, waits for it and returns its row. Raises JobFailed, or ToolFailed if it is cancelled.

        The row of an incomplete job is returned too. It has a report, for which `Output.done` sets the exit code.

        Args:
            title: the label of the progress bar.
            quiet: show no progress bar.
            cancellation_hint: describes what a cancelled job has left behind, given its last row.
            announcement: returns, for each row that is polled, the lines to print at once.
        """
        job_id = str(uuid4())
        self.insert(table, {**request, "id": job_id})
        try:
            row = self._wait_for_job(table, job_id, title, quiet, announcement)
        except KeyboardInterrupt:
            last = self.row(table, job_id)
            if self._cancel(table, job_id):
                raise ToolFailed("Cancelled.", "" if last is None else cancellation_hint(last)) from None
            row = self._wait_for_job(table, job_id, title, quiet, announcement)
        if row["state"] != SUCCESSFUL and not is_incomplete(row["error"]):
            raise JobFailed(row)
        return row

    def _cancel(self, table: SystemTable[Any], job_id: str) -> bool:
        """Returns whether the job is gone. It stays if it is too far on to be cancelled."""
        # A finished job keeps its row. The server refuses to delete that of a job past its point of no return.
        is_active = r.row["finished"].default(None).eq(None)
        result = self.run(system_table(table).get(job_id).replace(r.branch(is_active, None, r.row)), "cancel the job")
        return bool(result["deleted"] or result["skipped"])

    def _wait_for_job[RowT: JobRow](
        self,
        table: SystemTable[RowT],
        job_id: str,
        title: str,
        quiet: bool,
        announcement: Callable[[RowT], Sequence[str]],
    ) -> RowT:
        phase = None
        with ProgressBar(title, PROGRESS_STEPS, not quiet) as bar:
            while True:
                row = self.row(table, job_id)
                if row is None:
                    raise ToolFailed("The job was cancelled.")
                if lines := announcement(row):
                    bar.print_above(lines)
                if row.get("phase") not in (None, phase):
                    phase = row.get("phase")
                    bar.start_phase(f"{title}: {phase}", PROGRESS_STEPS)
                bar.add(
                    rows=max(int(row["rows"]) - bar.rows, 0),
                    parts=max(int(row["percent"] * PROGRESS_STEPS / 100) - bar.parts, 0),
                )
                if row["state"] in (SUCCESSFUL, FAILED):
                    return row
                time.sleep(POLL_INTERVAL_S)


@contextmanager
def connect_command(flags: dict[str, Any]) -> Iterator[tuple[Output, AdminClient]]:
    """Yields the output and the client that a command's `client_options` select, within `Output.errors`."""
    output = Output(flags)
    with output.errors(), AdminClient(pop_connection_params(flags)) as client:
        yield output, client


def _ends_contact(error: RewindError) -> bool:
    """Whether the server is out of reach, or the user does not want to wait for it."""
    is_cancelled = isinstance(error.__context__, KeyboardInterrupt)
    return is_cancelled or isinstance(error, ServerUnreachable) or isinstance(error.__cause__, CONNECTION_ERRORS)


def system_table(table: SystemTable[Any] | str, **options: str) -> Any:
    return r.db("rethinkdb").table(str(table), **options)


def decode_row[RowT](table: SystemTable[RowT], raw: Row) -> RowT:
    """Returns a row with its times in the form that the table's type declares."""
    return cast(RowT, raw if table.has_raw_times else times_to_iso(raw))


def without_none(fields: Mapping[str, Any]) -> Row:
    """Omits the fields of options that were not given, so that the server's defaults apply."""
    return {name: value for name, value in fields.items() if value is not None}


def times_to_iso(value: Any) -> Any:
    """Replaces each time in a raw datum by its ISO 8601 text, in its own zone and with milliseconds."""
    if isinstance(value, list):
        return list(map(times_to_iso, value))
    if not isinstance(value, dict):
        return value
    if value.get("$reql_type$") != "TIME":
        return {name: times_to_iso(item) for name, item in value.items()}
    zone = datetime.fromisoformat(f"1970-01-01T00:00{value.get('timezone', 'Z')}").tzinfo
    try:
        timestamp = datetime.fromtimestamp(value["epoch_time"], zone)
    except ValueError, OverflowError, OSError:  # outside the years 1 to 9999
        return f"r.epoch_time({value['epoch_time']})"
    return timestamp.isoformat(timespec="milliseconds").replace("+00:00", "Z")

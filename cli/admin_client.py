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
from typing import Any, Final, cast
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
from rewinddb.model.documents import Row as Row  # a request, or a row that has no type in `rows`
from rewinddb.model.errors import RewindError, ToolFailed
from rewinddb.model.job_outcomes import is_incomplete
from rewinddb.model.text.suggestions import did_you_mean

POLL_INTERVAL_S: Final = 0.05
SEARCH_POLL_S: Final = 0.5
PROGRESS_STEPS: Final = 1000
SUCCESSFUL: Final = "successful"
FAILED: Final = "failed"

type Table[RowT] = SystemTable[RowT] | str
"""A table that is given by its name has untyped rows."""


class JobFailed(ToolFailed):
    """A job has failed on the server. `row` is its final state."""

    def __init__(self, row: Row) -> None:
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

    def rows[RowT = Row](self, table: Table[RowT]) -> list[RowT]:
        """Returns all rows of a table, sorted by name, with times in ISO 8601."""
        rows = self.run(system_table(table).coerce_to("array"), f"read {table}")
        return sorted(map(times_to_iso, rows), key=lambda row: str(row.get("name", "")))

    def row[RowT = Row](self, table: Table[RowT], key: Any) -> RowT | None:
        """Returns one row, with times in ISO 8601."""
        row: RowT | None = times_to_iso(self.run(system_table(table).get(r.expr(key)), f"read {table}"))
        return row

    def row_by_name[RowT = Row](self, table: Table[RowT], name: str) -> RowT:
        listed: list[Any] = self.rows(table)
        rows: dict[str, RowT] = {str(row["name"]): row for row in listed}
        if name not in rows:
            raise ToolFailed(f"There is no `{name}` in `{table}`.", did_you_mean(name, rows))
        return rows[name]

    def lookup(self, table: str, key: Any) -> Any:
        """Reads a table that computes its rows on demand, such as `history`, where the key is the request."""
        return self.run(system_table(table).get(r.expr(key)).without("id"))

    def search(self, table: str, key: list[Any], *, quiet: bool, title: str = "reading the log") -> Any:
        """Like `lookup`, with a progress bar, for a table that reads the log. Closing the connection cancels that."""
        if quiet or not sys.stderr.isatty():
            return self.lookup(table, key)
        is_done = threading.Event()

        def show_progress(bar: ProgressBar) -> None:
            with suppress(ToolFailed), AdminClient(self._server) as client:  # the search itself reports errors
                while not is_done.wait(SEARCH_POLL_S):
                    if (percent := client.lookup(table, ["progress", key])["percent"]) is not None:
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

    def insert(self, table: Table[Any], row: Mapping[str, Any]) -> None:
        """Inserts a row with a new, unique ID. A duplicate key means that an earlier attempt has succeeded."""
        try:
            self.write(f"insert into {table}", system_table(table).insert(r.expr(dict(row))))
        except ToolFailed as error:
            if "Duplicate primary key" not in error.message:
                raise

    def update(self, table: Table[Any], key: str, changes: Mapping[str, Any]) -> None:
        self.write(f"update {table}", system_table(table).get(key).update(dict(changes)))

    def delete(self, table: Table[Any], key: str) -> None:
        self.write(f"delete from {table}", system_table(table).get(key).delete())

    def run_job[RowT = Row](
        self,
        table: Table[RowT],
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
        job_id, name = str(uuid4()), str(table)
        self.insert(table, {**request, "id": job_id})
        try:
            row = self._wait_for_job(name, job_id, title, quiet, announcement)
        except KeyboardInterrupt:
            if (last := self._cancel(name, job_id)) is not None:
                raise ToolFailed("Cancelled.", cancellation_hint(cast(RowT, last)) if last else "") from None
            row = self._wait_for_job(name, job_id, title, quiet, announcement)
        if row["state"] != SUCCESSFUL and not is_incomplete(row["error"]):
            raise JobFailed(row)
        return cast(RowT, row)

    def _cancel(self, table: str, job_id: str) -> Row | None:
        """Returns the job's last row, which is empty if it was gone. None if the job is too far on to be cancelled."""
        last: Row = self.row(table, job_id) or {}
        # A finished job keeps its row. The server refuses to delete that of a job past its point of no return.
        is_active = r.row["finished"].default(None).eq(None)
        result = self.run(system_table(table).get(job_id).replace(r.branch(is_active, None, r.row)), "cancel the job")
        return last if result["deleted"] or result["skipped"] else None

    def _wait_for_job(
        self, table: str, job_id: str, title: str, quiet: bool, announcement: Callable[[Any], Sequence[str]]
    ) -> Row:
        phase = None
        with ProgressBar(title, PROGRESS_STEPS, not quiet) as bar:
            while True:
                row = self.row(table, job_id)
                if row is None:
                    raise ToolFailed("The job was cancelled.")
                if lines := announcement(row):
                    bar.print_above(lines)
                if row.get("phase") not in (None, phase):
                    phase = row["phase"]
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


def system_table(table: Table[Any], **options: str) -> Any:
    return r.db("rethinkdb").table(str(table), **options)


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

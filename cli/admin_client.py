"""Asks a server for a job and follows it to its end: what `backup`, `restore -c`, `verify`, `drill` and others do.

One rule: the server does the work. If the connection is lost, it goes on, and is found again by its id; Ctrl-C
cancels it.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from datetime import UTC, datetime, timedelta, timezone
from typing import Any, Final
from uuid import uuid4

from rewinddb.backup.vaults.recovery_target import RecoveryTarget
from rewinddb.dump.driver_client import RAW_FORMATS, ConnectionParams, DriverSession, r
from rewinddb.dump.progress import ProgressBar
from rewinddb.model.errors import ToolFailed
from rewinddb.model.suggestions import did_you_mean

POLL_INTERVAL_S: Final = 0.05
ARCHIVING_STATES: Final = ("ok", "starting")  # states of a vault that will have the newest changes soon
ARCHIVE_TIMEOUT_S: Final = 10.0
PROGRESS_STEPS: Final = 1000
SUCCESSFUL: Final = "successful"
FAILED: Final = "failed"
OFFSET_LENGTH: Final = 6  # of "+01:00"


class JobFailed(ToolFailed):
    """A job on the server has failed. row: its row there."""

    def __init__(self, row: dict[str, Any]) -> None:
        super().__init__(str(row["error"]))
        self.row = row


class AdminClient:
    """A server's tables of jobs and settings, over one connection. As a context manager it is closed at the end."""

    def __init__(self, target: ConnectionParams, **options: str) -> None:
        """options: of every query, such as `read_mode`."""
        self._session = DriverSession(target, {**RAW_FORMATS, **options})

    def __enter__(self) -> AdminClient:
        return self

    def __exit__(self, *error: object) -> None:
        self._session.close()

    def rows(self, table: str) -> list[dict[str, Any]]:
        """All rows of a table of `rethinkdb` by name, times as text."""
        found = self._session.run(f"read {table}", _table(table).coerce_to("array"))
        return sorted((times_to_iso(row) for row in found), key=lambda row: str(row.get("name", "")))

    def row(self, table: str, key: Any) -> dict[str, Any] | None:
        """One row, times as text."""
        found = self._session.run(f"read {table}", _table(table).get(r.expr(key)))
        return None if found is None else dict(times_to_iso(found))

    def row_by_name(self, table: str, name: str) -> dict[str, Any]:
        """The row with that `name`. Raises ToolFailed if there is none."""
        rows = {str(row["name"]): row for row in self.rows(table)}
        if name not in rows:
            raise ToolFailed(f"There is no `{name}` in `{table}`.", did_you_mean(name, rows))
        return rows[name]

    def write(self, what: str, query: Any) -> dict[str, Any]:
        """Runs a write on one of the tables. Raises ToolFailed if the server refuses it."""
        answer = self._session.run(what, query)
        if answer.get("errors"):
            raise ToolFailed(str(answer["first_error"]))
        return dict(answer)

    def insert(self, table: str, row: Mapping[str, Any]) -> None:
        """Inserts a row whose id is given. If the connection was lost, the row may exist already."""
        try:
            self.write(f"insert into {table}", _table(table).insert(r.expr(dict(row))))
        except ToolFailed as error:
            if "Duplicate primary key" not in error.message:
                raise

    def update(self, table: str, key: str, changes: Mapping[str, Any]) -> None:
        self.write(f"update {table}", _table(table).get(key).update(dict(changes)))

    def delete(self, table: str, key: str) -> None:
        self.write(f"delete from {table}", _table(table).get(key).delete())

    def run_job(
        self,
        table: str,
        asked: Mapping[str, Any],
        title: str,
        show_progress: bool,
        cancellation_hint: Callable[[dict[str, Any]], str] = lambda row: "",
    ) -> dict[str, Any]:
        """Starts a job and waits for its end; its row. Raises JobFailed, or ToolFailed if it was cancelled.

        left_by: says of the row of a cancelled job what it has left.
        """
        job_id = str(uuid4())
        self.insert(table, {**asked, "id": job_id})
        try:
            row = self._wait_for_job(table, job_id, title, show_progress)
        except KeyboardInterrupt:
            cancelled = self.row(table, job_id)
            self.delete(table, job_id)
            raise ToolFailed("Cancelled.", "" if cancelled is None else cancellation_hint(cancelled)) from None
        if row["state"] != SUCCESSFUL:
            raise JobFailed(row)
        return row

    def _wait_for_job(self, table: str, job_id: str, title: str, show_progress: bool) -> dict[str, Any]:
        phase = None
        with ProgressBar(title, PROGRESS_STEPS, show_progress) as bar:
            while True:
                row = self.row(table, job_id)
                if row is None:
                    raise ToolFailed("The job was cancelled.")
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


def wait_for_vault(target: ConnectionParams, name: str, moment: RecoveryTarget) -> dict[str, Any]:
    """The row of a server's vault, once that has all changes up to the moment. Raises ToolFailed if it does not get
    them, since it would give an older state."""
    if moment.index is not None or moment.time_ms is not None or moment.image is not None:  # the vault itself tells
        with AdminClient(target) as client:
            return client.row_by_name("vaults", name)
    began_s = time.monotonic()
    with AdminClient(target) as client:
        while True:
            row = client.row_by_name("vaults", name)
            waited_s = time.monotonic() - began_s
            if row["gap"] is not None and row["gap"] <= waited_s:
                return row
            if row["state"] not in ARCHIVING_STATES or waited_s > ARCHIVE_TIMEOUT_S:
                break
            time.sleep(POLL_INTERVAL_S)
    lacks = "some changes" if row["gap"] is None else f"the changes of the last {row['gap']:.0f} seconds"
    index = row["shipped_index"]
    raise ToolFailed(
        f"The vault {name} ({row['state']}) lacks {lacks}, so the moment {moment.text!r} cannot be read from it.",
        "Let the vault get them (`rewinddb vault resume NAME` if it is paused), or restore into the running server,"
        " which has them." + ("" if index is None else f" What the vault has is `--to index:{index}`."),
    )


def _table(name: str) -> Any:
    return r.db("rethinkdb").table(name)


def system_table(name: str) -> Any:
    """A table of the database `rethinkdb`, for queries."""
    return _table(name)


def times_to_iso(value: Any) -> Any:
    """A datum in raw format with its times as ISO 8601."""
    if isinstance(value, dict):
        if value.get("$reql_type$") == "TIME":
            return format_iso_time(value["epoch_time"], str(value.get("timezone", "+00:00")))
        return {name: times_to_iso(item) for name, item in value.items()}
    return [times_to_iso(item) for item in value] if isinstance(value, list) else value


def format_iso_time(epoch_s: float, zone: str = "+00:00") -> str:
    """A time as ISO 8601, to the millisecond; UTC as Z."""
    place: Any = UTC
    if zone not in ("+00:00", "Z") and len(zone) == OFFSET_LENGTH:
        sign = -1 if zone[0] == "-" else 1
        place = timezone(sign * timedelta(hours=int(zone[1:3]), minutes=int(zone[4:])))
    return datetime.fromtimestamp(epoch_s, place).isoformat(timespec="milliseconds").replace("+00:00", "Z")

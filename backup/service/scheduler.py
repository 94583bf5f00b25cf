"""Creates jobs for the backup schedules that are due.

Invariant: `last_due_ms` advances in the same log entry that creates the job. So no run is repeated, whatever the clock
or leadership does, and runs missed without a leader are made up once. It moves backwards only when the log's clock is
stepped back, or if it is more than a day in the future.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final
from uuid import uuid4

from rewinddb.backup.service.cron import next_due_ms
from rewinddb.backup.service.untyped_rows import (
    ACTIVE,
    BACKUPS,
    SCHEDULES,
    TASKS,
    VAULTS,
    Row,
    default_name,
    job_fields,
    new_task,
    time_at,
)
from rewinddb.model.effect import Effect
from rewinddb.model.errors import BadSetting
from rewinddb.model.formatting import format_time
from rewinddb.server.jobs.documents import SystemDocuments, put_effect

SCHEDULER: Final = "schedule"
MAX_AHEAD_MS: Final = 86_400_000  # a last run further in the future than this is reset to now
NEVER_MS: Final = 1 << 62


class BackupScheduler:
    """Runs the schedules. The leader calls `tick` once per second."""

    def __init__(self, records: SystemDocuments) -> None:
        self._records = records
        self._next: dict[str, tuple[Row, int]] = {}  # cache: ID -> (document, next due time)
        self._in_flight = False

    def tick(self) -> None:
        if self._in_flight:
            return
        now_ms = self._records.now_ms()
        for schedule_id, document in self._records.documents(SCHEDULES).items():
            if document["last_due_ms"] > now_ms + MAX_AHEAD_MS:
                self._set_back(schedule_id, document, now_ms)
                return
            if document["enabled"] and self.due_ms(schedule_id, document) <= now_ms:
                self._run(schedule_id, document, now_ms)
                return

    def due_ms(self, schedule_id: str, document: Row) -> int:
        """Returns a schedule's next due time."""
        known = self._next.get(schedule_id)
        if known is None or known[0] is not document:
            known = (document, _due(document))
            self._next[schedule_id] = known
        return known[1]

    def _run(self, schedule_id: str, document: Row, now_ms: int) -> None:
        # Several missed runs are made up only once: the next one is after now.
        later = {**document, "last_due_ms": max(now_ms, document["last_due_ms"])}
        if not self._is_still_running(document):
            collection, job = self.job_of(document, now_ms)
            later["runs"] += 1
            effects = [put_effect(collection, job["id"], job)]
        else:
            message = f"schedule {document['name']} was due, but its last job is still running"
            effects = self._records.log_event("schedule skipped", message, {"schedule": document["name"]})
        self._commit([put_effect(SCHEDULES, schedule_id, later), *effects])

    def _set_back(self, schedule_id: str, document: Row, now_ms: int) -> None:
        """Resets a last run that a wrong clock dated in the future, which would suspend the schedule until then."""
        message = (
            f"schedule {document['name']} last ran on {format_time(document['last_due_ms'])}, which is yet to come"
        )
        effects = self._records.log_event(
            "schedule set back", f"{message}: it goes on from now", {"schedule": document["name"]}
        )
        self._commit([put_effect(SCHEDULES, schedule_id, {**document, "last_due_ms": now_ms}), *effects])

    def _commit(self, effects: list[Effect]) -> None:
        self._in_flight = True

        def on_done(_: Any) -> None:
            self._in_flight = False

        self._records.commit(effects).addBoth(on_done)

    def _is_still_running(self, document: Row) -> bool:
        collection = BACKUPS if document["action"] == "backup" else TASKS
        rows = self._records.documents(collection).values()
        return any(row["state"] in ACTIVE and row.get("schedule") == document["name"] for row in rows)

    def job_of(self, document: Row, now_ms: int) -> tuple[str, Row]:
        """Returns (collection, document) of a schedule's next job."""
        vaults = document["vaults"] or sorted(vault["name"] for vault in self._records.documents(VAULTS).values())
        action = document["action"]
        if action == "backup":
            name = default_name(document["databases"], document["tables"], now_ms)
            job = {**job_fields(str(uuid4()), name, now_ms, SCHEDULER), "schedule": document["name"], "vaults": vaults}
            job |= {"databases": document["databases"], "tables": document["tables"]}
            return BACKUPS, {**job, "max_bytes_per_s": 0, "hold": False, "server": None, "images": []}
        parts = document["parts"]
        part = [document["runs"] % parts + 1, parts] if parts > 1 else None
        job = {**new_task(action, vaults, now_ms, SCHEDULER), "schedule": document["name"], "part": part}
        return TASKS, {**job, "depth": document["depth"], "to": document["to"]}

    def moved(self, by_ms: int) -> list[Effect]:
        """Returns the effects that accompany a step of the log's clock.

        A last run that is now in the future was dated by a clock that was ahead, and is shifted too.
        """
        now_ms = self._records.now_ms()
        return [
            put_effect(SCHEDULES, key, {**document, "last_due_ms": document["last_due_ms"] + by_ms})
            for key, document in self._records.documents(SCHEDULES).items()
            if by_ms < 0 and document["last_due_ms"] > now_ms
        ]

    def rows(self) -> list[Row]:
        """The rows of `rethinkdb.backup_schedules`."""
        return [self._shown(key, document) for key, document in self._records.documents(SCHEDULES).items()]

    def _shown(self, schedule_id: str, document: Mapping[str, Any]) -> Row:
        row = {name: value for name, value in document.items() if name != "last_due_ms"}
        due_ms = self.due_ms(schedule_id, dict(document) if not isinstance(document, dict) else document)
        row["next_run"] = time_at(due_ms) if document["enabled"] and due_ms != NEVER_MS else None
        return row


def _due(document: Row) -> int:
    try:
        return next_due_ms(document["cron"], document["timezone"], document["last_due_ms"])
    except BadSetting:  # a time zone that this machine does not know
        return NEVER_MS

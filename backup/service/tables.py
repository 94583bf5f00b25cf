"""The system tables through which any driver starts and monitors backups.

    backups  backup_tasks  restores  undos   jobs: insert to start, watch with `changes()`, delete to cancel or forget
    vaults  backup_schedules                 settings: insert, update, delete
    backup_log                               events; read only

A user may insert a row only with the permissions for the operation that it requests.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any, Final

from rewinddb.backup.service.archiver import HIDDEN_FIELDS
from rewinddb.backup.service.history_tables import history_tables
from rewinddb.backup.service.recovery_window import restorable_table
from rewinddb.backup.service.restore.request import restore_fields
from rewinddb.backup.service.service import BackupService
from rewinddb.backup.service.undo.request import restrict_to_user, undo_fields, undo_name
from rewinddb.backup.service.undo.totals import INITIAL_FIELDS
from rewinddb.backup.service.undo.undo_runner import without_record
from rewinddb.backup.service.untyped_rows import (
    BACKUPS,
    LOG,
    RESTORES,
    SCHEDULES,
    TASKS,
    UNDOS,
    VAULT_FIELDS,
    VAULTS,
    Row,
    backup_document,
    checked,
    refuse,
    restore_document,
    schedule_document,
    task_document,
    time_at,
    vault_document,
)
from rewinddb.backup.vaults.access import FILE_FIELDS, check_no_secrets, stored_access
from rewinddb.backup.vaults.locations import directory_creation_error, location_conflict
from rewinddb.reql.env import Env
from rewinddb.reql.historical_permissions import current_grants
from rewinddb.reql.permissions import ADMIN
from rewinddb.reql.responses import WaitTimeout
from rewinddb.server.jobs.documents import delete_effect, put_effect
from rewinddb.server.jobs.untyped_table import MakeJob, job_table
from rewinddb.server.system_tables import RowChange, SystemTable
from rewinddb.server.system_tables.table import ListRows

FAILURE_PREFIXES: Final = {
    BACKUPS: "backup failed",
    TASKS: "task failed",
    RESTORES: "restore failed",
    UNDOS: "undo failed",
}
SCHEDULE_FIELDS: Final = ("id", "name", "cron", "timezone", "action", "enabled", "databases", "tables", "vaults")
SCHEDULE_FIELDS_TOO: Final = ("depth", "parts", "to")

LOCATION_CHECK_TIMEOUT_S: Final = 3.0  # timeout for checking a vault's directory
CHECK_PLACE: Final = "check_place"  # field of a new vault: verify that its directory can be created


def backup_tables(service: BackupService, takes_vaults: bool = True) -> list[SystemTable]:
    """Returns the service's system tables. Unless `takes_vaults`, vaults and schedules are refused."""
    records = service.records

    def backup(change: RowChange) -> tuple[Row, bool]:
        return backup_document(change.key, _new(change), change.catalog, records.now_ms(), change.env.user)

    def task(change: RowChange) -> tuple[Row, bool]:
        return task_document(change.key, _new(change), change.catalog, records.now_ms(), change.env.user)

    def restore(change: RowChange) -> tuple[Row, bool]:
        if change.env.permissions is not None:  # a restore would bypass the user's permissions
            raise change.env.permissions.refusal(ADMIN)
        now_ms, vaults = records.now_ms(), [vault["name"] for vault in records.documents(VAULTS).values()]
        document, waits = restore_document(
            change.key, _new(change), lambda asked: restore_fields(asked, vaults, now_ms), now_ms, change.env.user
        )
        return {**document, "requested_from": change.env.query.client[1]}, waits

    def undo(change: RowChange) -> tuple[Row, bool]:
        if change.document(UNDOS) is not None:
            raise refuse(f"There is an undo `{change.key}` already.")  # another user's, hidden from this one
        now_ms, user = records.now_ms(), change.env.user
        document, waits = restore_document(
            change.key, _new(change), lambda asked: undo_fields(asked, now_ms), now_ms, user, UNDOS, undo_name
        )
        if change.env.permissions is not None:
            document = restrict_to_user(document, user, records.documents(UNDOS).values())
        return {**document, **INITIAL_FIELDS, "requested_from": change.env.query.client[1]}, waits

    return [
        _job_table(service, BACKUPS, backup),
        _job_table(service, TASKS, task),
        _job_table(service, RESTORES, restore),
        _job_table(service, UNDOS, undo, is_open=True),
        service.undos.conflicts.table(lambda: records.documents(UNDOS)),
        *history_tables(service.restores.past),
        restorable_table(service.reach, records.now_ms),
        _table(VAULTS, service.vault_rows, partial(_write_vault, service) if takes_vaults else _reject_write),
        _table(SCHEDULES, service.schedules.rows, partial(_write_schedule, service) if takes_vaults else _reject_write),
        SystemTable(LOG, lambda env, form: records.documents(LOG).values(), admin_only=False),
    ]


def _is_visible(row: Row, env: Env) -> bool:
    """Whether the querying user may see a job."""
    return env.permissions is None or row["requested_by"] == env.user


def _redact_undo(row: Row, env: Env) -> Row:
    """Returns an undo's row without the values from tables that the user can no longer read."""
    row = without_record(row)
    if env.permissions is None or not (row["conflicts"] or row["returned"]):
        return row
    rights, databases = current_grants(env.data.catalog, env.user), env.data.catalog.databases

    def may_read(value: Row) -> bool:
        database, _, name = value["table"].partition(".")
        table = databases[database].tables.get(name) if database in databases else None
        return table is not None and rights.has("read", table.database, table.uuid)

    return {**row, **{field: list(filter(may_read, row[field])) for field in ("conflicts", "returned")}}


def _table(name: str, rows: Callable[[], Iterable[Row]], write: Callable[[RowChange], Row | None]) -> SystemTable:
    return SystemTable(name, lambda env, form: rows(), write=write, changes_catalog=True)


def _reject_write(change: RowChange) -> Row | None:
    raise refuse(
        "This server takes neither vaults nor schedules, since `backup.enabled` is false in its settings, as for every "
        "branch. Back up the server that the branch was made of."
    )


def _new(change: RowChange) -> Row:
    assert change.new is not None
    return change.new


# -- jobs


def _job_table(service: BackupService, collection: str, make: MakeJob, is_open: bool = False) -> SystemTable:
    """Builds a job table. With `is_open`, every user may create jobs and sees only their own."""
    job_queue = service.job_queues[collection]
    rows: ListRows | None = None
    if collection == BACKUPS:
        rows = lambda env, form: service.backup_rows()  # noqa: E731
    elif is_open:
        rows = lambda env, form: (_redact_undo(row, env) for row in job_queue.rows() if _is_visible(row, env))  # noqa: E731
    return job_table(job_queue, service.records, make, FAILURE_PREFIXES[collection], rows, is_open)


# -- vaults


def _write_vault(service: BackupService, change: RowChange) -> Row | None:
    old = change.document(VAULTS)
    if change.new is None:
        if old is not None:
            service.backup_issues.note_removal(change.key)
            change.effects.append(delete_effect(VAULTS, change.key))
        return None
    given = dict(change.new)
    must_be_possible = old is None and given.pop(CHECK_PLACE, False) is True
    if old is not None:
        given, place = _settable_fields(change, VAULT_FIELDS), stored_access(old).as_plain()
        given |= {name: place[name] for name in ("url", *FILE_FIELDS) if given.get(name) == old[name]}
    for name in ("key_file", "passphrase_file"):
        if given.get(name) == "" and (old is None or old[name]):
            raise refuse(f"`{name}` is empty, as if from a variable that is not set. For no encryption leave it out.")
    document = vault_document(change.key, given, service.state.archivable_index)
    changed = {name: document[name] for name in ("url", "options") if old is None or document[name] != old[name]}
    checked(lambda: check_no_secrets(changed))
    _check_unique(service, VAULTS, change.key, document["name"])
    if old is None or place["url"] != document["url"]:
        _check_location(service, change, document["url"], must_be_possible)
    document["added"] = time_at(service.records.now_ms())
    if old is not None and place["url"] == document["url"]:
        document |= {name: old[name] for name in ("claimed", "missing", "since_index", "noted_index")}
        document["label"] = old.get("label")
        document["added"] = old.get("added")
        status = service.archiver.statuses.get(change.key)
        if document["pause"] and status is not None and status.shipped_index is not None:
            document["noted_index"] = status.shipped_index  # the next leader cannot query a paused vault
    change.effects.append(put_effect(VAULTS, change.key, document))
    return {name: value for name, value in document.items() if name not in HIDDEN_FIELDS}


def _check_location(service: BackupService, change: RowChange, url: str, must_be_possible: bool) -> None:
    """Rejects a location that overlaps another vault or the data directory.

    One that does not respond in time is accepted, since `backup.vaults.ship_job` checks it before writing.
    """
    vaults = service.records.documents(VAULTS).items()
    others = {document["name"]: stored_access(document).url for key, document in vaults if key != change.key}
    with suppress(WaitTimeout):
        looking = service.in_thread(location_conflict, url, others, service.data_dir)
        if why := change.env.fibers.wait(looking, LOCATION_CHECK_TIMEOUT_S):
            raise refuse(why)
        if must_be_possible and (
            why := change.env.fibers.wait(service.in_thread(directory_creation_error, url), LOCATION_CHECK_TIMEOUT_S)
        ):
            raise refuse(why)


# -- schedules


def _write_schedule(service: BackupService, change: RowChange) -> Row | None:
    old = change.document(SCHEDULES)
    if change.new is None:
        if old is not None:
            change.effects.append(delete_effect(SCHEDULES, change.key))
        return None
    known = (*SCHEDULE_FIELDS, *SCHEDULE_FIELDS_TOO)
    given = _settable_fields(change, known) if old is not None else change.new
    document = schedule_document(change.key, given, change.catalog, service.records.now_ms())
    _check_unique(service, SCHEDULES, change.key, document["name"])
    if old is not None:
        document["runs"] = old["runs"]
        if (old["cron"], old["timezone"], old["enabled"]) == tuple(
            document[name] for name in ("cron", "timezone", "enabled")
        ):
            document["last_due_ms"] = old["last_due_ms"]
    change.effects.append(put_effect(SCHEDULES, change.key, document))
    return {name: value for name, value in document.items() if name != "last_due_ms"}


def _settable_fields(change: RowChange, settable: Iterable[str]) -> Row:
    """Returns the settable fields of an updated row, and rejects changes to read-only ones."""
    new, old = _new(change), change.old or {}
    fields = {"id", *settable}
    for name in {**new, **old}:
        if name not in fields and new.get(name) != old.get(name):
            raise refuse(f"`{name}` cannot be set; what can be set is: {', '.join(sorted(fields - {'id'}))}.")
    return {name: value for name, value in new.items() if name in fields}


def _check_unique(service: BackupService, collection: str, key: Any, name: str) -> None:
    for other, document in service.records.documents(collection).items():
        if other != key and document["name"] == name:
            raise refuse(f"`{name}` exists already in `{collection}`.")

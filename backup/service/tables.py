"""The system tables through which any driver starts and monitors backups.

    backups  backup_tasks      jobs: insert to start, watch with `changes()`, delete to cancel or forget
    vaults  backup_schedules   settings: insert, update, delete
    backup_log                 events; read only

A user may insert a row only with the permissions for the operation that it requests.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from typing import Final

from rewinddb.backup.service.documents import (
    SCHEDULES,
    VAULTS,
    BackupJob,
    ScheduleDocument,
    TaskJob,
    VaultDocument,
    parse_backup,
    parse_schedule,
    parse_task,
    parse_vault,
)
from rewinddb.backup.service.promised_images import record_images
from rewinddb.backup.service.recovery_window import restorable_table
from rewinddb.backup.service.service import BackupService
from rewinddb.backup.vaults.format.access import ACCESS_FIELDS, check_no_secrets
from rewinddb.backup.vaults.format.locations import directory_creation_error, location_conflict
from rewinddb.model.documents import Row, replace, to_datum
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.responses import WaitTimeout
from rewinddb.server.jobs.documents import EVENT_LOG, Timestamp
from rewinddb.server.jobs.table import job_table
from rewinddb.server.system_tables import RowChange, SystemTable
from rewinddb.server.system_tables.row_parser import checked, refuse

VAULT_FIELDS: Final = (*ACCESS_FIELDS, "required", "retention", "pause")  # those that users can set
SCHEDULE_FIELDS: Final = frozenset(ScheduleDocument.__struct_fields__) - {"last_due_ms", "runs"}
HIDDEN_FIELDS: Final = ("claimed", "label", "expected", "since_index", "noted_index", "last_due_ms")

LOCATION_CHECK_TIMEOUT_S: Final = 3.0  # timeout for checking a vault's directory
CHECK_PLACE: Final = "check_place"  # field of a new vault: verify that its directory can be created


def backup_tables(service: BackupService, is_enabled: bool = True) -> list[SystemTable]:
    """Returns the service's system tables. Unless `is_enabled`, vaults and schedules are refused."""
    documents = service.documents

    def backup(change: RowChange) -> tuple[BackupJob, bool]:
        return parse_backup(change.key, _new(change), change.catalog, documents.now_ms(), change.env.user)

    def task(change: RowChange) -> tuple[TaskJob, bool]:
        return parse_task(change.key, _new(change), change.catalog, documents.now_ms(), change.env.user)

    def backup_rows(env: Env, identifier_format: str) -> Iterator[Row]:
        return service.inventory.mark_lost(service.backup_queue.rows())

    def vault_rows() -> Iterator[Row]:
        for key, stored in documents.catalog().documents(VAULTS.name).items():
            yield {**_visible_fields(VAULTS.upgrade(stored)), **to_datum(service.vault_status(key))}

    def event_rows(env: Env, identifier_format: str) -> Iterable[Row]:
        return documents.catalog().documents(EVENT_LOG).values()

    write_vault = partial(_write_vault, service) if is_enabled else _reject_write
    write_schedule = partial(_write_schedule, service) if is_enabled else _reject_write
    return [
        job_table(service.backup_queue, backup, failed="backup failed", rows=backup_rows),
        job_table(service.task_queue, task, failed="task failed"),
        restorable_table(service.recovery_window, documents.now_ms, service.replication_gaps),
        _table(VAULTS.name, vault_rows, write_vault, is_leader_only=True),
        _table(SCHEDULES.name, service.scheduler.rows, write_schedule),
        SystemTable(EVENT_LOG, event_rows, admin_only=False),
    ]


def _table(
    name: str, rows: Callable[[], Iterable[Row]], write: Callable[[RowChange], Row | None], is_leader_only: bool = False
) -> SystemTable:
    return SystemTable(
        name, lambda env, identifier_format: rows(), write=write, changes_catalog=True, is_leader_only=is_leader_only
    )


def _reject_write(change: RowChange) -> Row | None:
    raise refuse(
        "This server accepts neither vaults nor schedules, because `backup.enabled` is false in its settings, as it is "
        "on every branch. Back up the server from which the branch was created."
    )


def _new(change: RowChange) -> Row:
    assert change.new is not None
    return change.new


def _visible_fields(stored: Row) -> Row:
    return {name: value for name, value in stored.items() if name not in HIDDEN_FIELDS}


def _write_vault(service: BackupService, change: RowChange) -> Row | None:
    old = VAULTS.get(change.catalog, change.key) if isinstance(change.key, str) else None
    if change.new is None:
        if old is not None:
            service.backup_issues.note_removal(change.key)
            change.effects.extend([VAULTS.delete(change.key), *record_images(old, (), (), change.catalog)])
        return None
    given = dict(change.new)
    must_be_creatable = old is None and given.pop(CHECK_PLACE, False) is True
    if old is not None:
        given = _settable_fields(change, VAULT_FIELDS)
    check_key_names(given, old)
    vault = parse_vault(change.key, given, service.state.archivable_index)
    changed = [name for name in ("url", "options") if old is None or getattr(vault, name) != getattr(old, name)]
    checked(lambda: check_no_secrets({name: getattr(vault, name) for name in changed}))
    _check_unique(VAULTS.name, VAULTS.all(change.catalog), vault)
    if old is None or old.access.url != vault.url:
        _check_location(service, change, vault.url, must_be_creatable)
        vault = replace(vault, added=Timestamp.at(service.documents.now_ms()))
    else:
        vault = replace(vault, claimed=old.claimed, label=old.label, missing=old.missing, added=old.added)
        vault = replace(vault, since_index=old.since_index, noted_index=old.noted_index, expected=old.expected)
        if old.pause and not vault.pause and service.check_resume is not None:
            service.check_resume(change.env, vault)
        status = service.archiver.statuses.get(change.key)
        if vault.pause and status is not None and status.shipped_index is not None:
            vault = replace(vault, noted_index=status.shipped_index)  # the next leader cannot query a paused vault
    change.effects.append(VAULTS.put(change.catalog, change.key, vault))
    return _visible_fields(VAULTS.upgrade(VAULTS.row(change.catalog, change.key, vault)))


def check_key_names(given: Row, old: VaultDocument | None) -> None:
    """Rejects an empty file name, which would turn encryption off unnoticed."""
    for name in ("key_file", "passphrase_file"):
        if given.get(name) == "" and (old is None or getattr(old, name)):
            raise refuse(f"`{name}` is empty, perhaps because a variable is not set. For no encryption, leave it out.")


def _check_location(service: BackupService, change: RowChange, url: str, must_be_creatable: bool) -> None:
    """Rejects a location that overlaps another vault or the data directory.

    One that does not respond in time is accepted, since `backup.vaults.archiving.archive_job` checks it before writing.
    """

    def check(find_error: Callable[..., str], *arguments: object) -> None:
        pending = service.context.in_thread(find_error, url, *arguments)
        if error := change.env.fibers.wait(pending, LOCATION_CHECK_TIMEOUT_S):
            raise refuse(error)

    others = {vault.name: vault.access.url for key, vault in VAULTS.all(change.catalog).items() if key != change.key}
    with suppress(WaitTimeout):
        check(location_conflict, others, service.context.data_dir)
        if must_be_creatable:
            check(directory_creation_error)


def _write_schedule(service: BackupService, change: RowChange) -> Row | None:
    old = SCHEDULES.get(change.catalog, change.key) if isinstance(change.key, str) else None
    if change.new is None:
        if old is not None:
            change.effects.append(SCHEDULES.delete(change.key))
        return None
    given = change.new if old is None else _settable_fields(change, SCHEDULE_FIELDS)
    schedule = parse_schedule(change.key, given, change.catalog, service.documents.now_ms())
    _check_unique(SCHEDULES.name, SCHEDULES.all(change.catalog), schedule)
    if old is not None:
        schedule = replace(schedule, runs=old.runs)
        if (old.cron, old.timezone, old.enabled) == (schedule.cron, schedule.timezone, schedule.enabled):
            schedule = replace(schedule, last_due_ms=old.last_due_ms)
    change.effects.append(SCHEDULES.put(change.catalog, change.key, schedule))
    return _visible_fields(SCHEDULES.row(change.catalog, change.key, schedule))


def _settable_fields(change: RowChange, settable: Iterable[str]) -> Row:
    """Returns the settable fields of an updated row, and rejects changes to read-only ones."""
    new, old = _new(change), change.old or {}
    fields = {"id", *settable}
    for name in {**new, **old}:
        if name not in fields and new.get(name) != old.get(name):
            raise refuse(f"`{name}` cannot be set. The writable fields are: {', '.join(sorted(fields - {'id'}))}.")
    return {name: value for name, value in new.items() if name in fields}


def _check_unique(
    table: str, existing: Mapping[str, VaultDocument | ScheduleDocument], new: VaultDocument | ScheduleDocument
) -> None:
    if any(other.name == new.name and other.id != new.id for other in existing.values()):
        hint = " To change its retention, see `rewinddb vault update --help`." if table == VAULTS.name else ""
        raise refuse(f"`{new.name}` exists already in `{table}`.{hint}")

"""Validates rows written to the backup system tables and converts them to system documents.

Unknown fields are errors, and each message says what is allowed. Documents are plain JSON with ReQL times.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, Final
from uuid import uuid4

from rewinddb.backup.service.cron import check_cron
from rewinddb.backup.vaults.access import ACCESS_FIELDS, NAME, VaultAccess, parse_access, stored_access
from rewinddb.backup.vaults.retention import POLICY_FIELDS, parse_policy
from rewinddb.backup.vaults.vault import check_new_url
from rewinddb.model.catalog import Catalog
from rewinddb.model.suggestions import did_you_mean
from rewinddb.server.jobs.documents import time_at as time_at
from rewinddb.server.system_tables.row_parser import RowParser as RowParser
from rewinddb.server.system_tables.row_parser import checked as checked
from rewinddb.server.system_tables.row_parser import refuse as refuse

Row = dict[str, Any]

QUEUED: Final = "queued"
RUNNING: Final = "running"
SUCCESSFUL: Final = "successful"
FAILED: Final = "failed"
ACTIVE: Final = (QUEUED, RUNNING)
INITIAL_JOB_FIELDS: Final[Mapping[str, Any]] = {"server": None, "images": [], "phase": None, "result": None}
"""Initial values of a job's fields, in addition to `job_fields`."""

BACKUPS: Final = "backups"
RESTORES: Final = "restores"
UNDOS: Final = "undos"
TASKS: Final = "backup_tasks"
VAULTS: Final = "vaults"
SCHEDULES: Final = "backup_schedules"
LOG: Final = "backup_log"

SCHEDULED_TASKS: Final = ("verify", "drill", "expire", "synthesise", "sync", "look")
IMAGE_TASKS: Final = ("hold", "release", "delete")  # tasks on named base backups
TASK_KINDS: Final = (*SCHEDULED_TASKS, *IMAGE_TASKS)
DEPTHS: Final = ("manifest", "files", "rows")
ACTIONS: Final = ("backup", *SCHEDULED_TASKS)
MAX_VERIFY_PARTS: Final = 10_000


# -- vaults


VAULT_FIELDS: Final = (*ACCESS_FIELDS, "required", "retention", "pause")


def vault_document(key: Any, row: Mapping[str, Any], since_index: int) -> Row:
    """Validates a vault's row and returns its document."""
    fields = RowParser(VAULTS, row)
    fields.any("id")
    if not isinstance(key, str):
        raise refuse("The `id` of a row of `vaults` must be a string.")
    given = {name: fields.any(name) for name in ACCESS_FIELDS}
    given["name"] = given["name"] or key
    access: VaultAccess = checked(lambda: parse_access(given))
    checked(lambda: check_new_url(access.url))
    retention = fields.any("retention")
    document = {
        "id": key,
        **access.as_plain(),
        "required": fields.flag("required", True),
        "pause": fields.flag("pause", False),
        "retention": None if retention is None else retention_document(retention),
        "since_index": since_index,
        "noted_index": since_index,
        "claimed": False,
        "label": None,
        "missing": None,
    }
    fields.end()
    document["environment"], document["options"] = dict(access.environment), dict(access.options)
    return document


def vault_job_fields(vault: Row) -> Row:
    """Returns the job fields with which `backup.vaults.access.vault_of` opens a vault."""
    return {"vault": stored_access(vault).as_plain(), "is_known": vault["claimed"]}


def retention_document(retention: Any) -> Row:
    """Validates a retention policy: any of `keep_images`, `keep_days`, `window_days` and `minimum_images`."""
    if not isinstance(retention, dict):
        raise refuse(f"`retention` is an object with any of: {', '.join(POLICY_FIELDS)}.")
    checked(lambda: parse_policy(retention))
    return dict(retention)


def check_vault_names(catalog: Catalog, names: Iterable[str]) -> None:
    """Rejects unknown vault names, and any request if there is no vault."""
    known = {document["name"] for document in catalog.documents(VAULTS).values()}
    if not known:
        raise refuse(
            "There is no vault to keep a backup in. Add one: `rewinddb vault add main file:///var/backups/rewinddb` or "
            "r.db('rethinkdb').table('vaults').insert({name: 'main', url: 'file:///var/backups/rewinddb'})"
        )
    for name in names:
        if name not in known:
            near = did_you_mean(name, known) or f"There are: {', '.join(sorted(known))}."
            raise refuse(f"Vault `{name}` does not exist. {near}")


# -- backups


def backup_document(key: Any, row: Mapping[str, Any], catalog: Catalog, now_ms: int, user: str) -> tuple[Row, bool]:
    """Returns a requested backup's document, and whether the insert waits for it."""
    fields = RowParser(BACKUPS, row)
    fields.any("id")
    databases, tables = fields.names("databases", "database"), fields.names("tables", "table")
    vaults = fields.names("vaults", "vault")
    name = fields.text("name") or default_name(databases, tables, now_ms)
    limit = fields.number("max_bytes_per_s", 0, 0, 1 << 40)
    hold = fields.flag("hold", False)
    wait = fields.flag("wait", False)
    fields.end()
    _check_key_and_name(BACKUPS, key, name)
    check_selection(catalog, databases, tables)
    check_vault_names(catalog, vaults)
    document = {
        **job_fields(key, name, now_ms, user),
        "databases": databases,
        "tables": tables,
        "vaults": vaults or sorted(document["name"] for document in catalog.documents(VAULTS).values()),
        "max_bytes_per_s": limit,
        "hold": hold,
        "server": None,
        "images": [],
    }
    return document, wait


def default_name(databases: Sequence[str], tables: Sequence[str], now_ms: int) -> str:
    """Returns a name such as `mydb-20260301T120000Z`, `all-...` or `several-...`."""
    named = [*databases, *(table.replace(".", "-") for table in tables)]
    stamp = datetime.fromtimestamp(now_ms / 1000, UTC).strftime("%Y%m%dT%H%M%SZ")
    return f"{named[0] if len(named) == 1 else 'several' if named else 'all'}-{stamp}"


def check_selection(catalog: Catalog, databases: Sequence[str], tables: Sequence[str]) -> None:
    """Rejects unknown databases and tables."""
    for name in databases:
        if name not in catalog.databases:
            raise refuse(f"Database `{name}` does not exist. {did_you_mean(name, catalog.databases)}".rstrip())
    for name in tables:
        database, dot, table = name.partition(".")
        if not dot or not table:
            raise refuse(f"`{name}` in `tables` is not of the form DATABASE.TABLE.")
        if database not in catalog.databases:
            raise refuse(f"Database `{database}` does not exist. {did_you_mean(database, catalog.databases)}".rstrip())
        if table not in catalog.databases[database].tables:
            known = (f"{database}.{other}" for other in catalog.databases[database].tables)
            raise refuse(f"Table `{name}` does not exist. {did_you_mean(name, known)}".rstrip())


def _check_key_and_name(table: str, key: Any, name: str) -> None:
    if not isinstance(key, str):
        raise refuse(f"The `id` of a row of `{table}` must be a string.")
    if not name or len(name) > 200:
        raise refuse(f"The `name` of a row of `{table}` must be a string of up to 200 characters.")


def job_fields(key: str, name: str, now_ms: int, user: str) -> Row:
    return {
        "id": key,
        "name": name,
        "state": QUEUED,
        "percent": 0,
        "rows": 0,
        "bytes": 0,
        "rows_per_s": 0,
        "requested": time_at(now_ms),
        "requested_by": user,
        "started": None,
        "finished": None,
        "seconds": None,
        "log_index": None,
        "error": None,
    }


# -- restores and undos


def restore_document(
    key: Any,
    row: Mapping[str, Any],
    check: Callable[[Row], Row],
    now_ms: int,
    user: str,
    collection: str = RESTORES,
    name_of: Callable[[Row], str] | None = None,
) -> tuple[Row, bool]:
    """Returns the document of a restore or undo, and whether the insert waits. `check` validates its own fields."""
    fields = RowParser(collection, {name: row[name] for name in row if name in ("id", "wait", "name")})
    fields.any("id")
    wait = fields.flag("wait", False)
    asked = {field: value for field, value in row.items() if field not in ("id", "wait", "name")}
    found = checked(lambda: check(asked))
    name = fields.text("name") or (f"restore-{now_ms}" if name_of is None else name_of(found))
    _check_key_and_name(collection, key, name)
    return {**job_fields(key, name, now_ms, user), **found}, wait


# -- tasks


def task_document(key: Any, row: Mapping[str, Any], catalog: Catalog, now_ms: int, user: str) -> tuple[Row, bool]:
    """Returns a vault task's document, and whether the insert waits for it."""
    fields = RowParser(TASKS, row)
    fields.any("id")
    task = fields.text("task", "", TASK_KINDS)
    if not task:
        raise refuse(f"A row of `{TASKS}` needs a `task`: one of {', '.join(TASK_KINDS)}.")
    vaults = fields.names("vaults", "vault")
    document = {
        **job_fields(key, fields.text("name") or f"{task}-{now_ms}", now_ms, user),
        "task": task,
        "vaults": vaults,
        "depth": fields.text("depth", "files", DEPTHS),
        "part": _part(fields.any("part")),
        "dry_run": fields.flag("dry_run", False),
        "to": fields.text("to"),
        "images": fields.names("images", "image"),
        "phase": None,
        "result": None,
    }
    wait = fields.flag("wait", False)
    fields.end()
    _check_key_and_name(TASKS, key, document["name"])
    check_vault_names(catalog, [*vaults, *([document["to"]] if document["to"] else [])])
    document["vaults"] = vaults or sorted(vault["name"] for vault in catalog.documents(VAULTS).values())
    if task == "sync" and (not document["to"] or len(document["vaults"]) != 1 or document["to"] in vaults):
        raise refuse("The task `sync` copies from one `vault` to another one, `to`.")
    if bool(document["images"]) != (task in IMAGE_TASKS):
        raise refuse(f"`images` go with the tasks {', '.join(IMAGE_TASKS)}, and with no other.")
    return document, wait


def new_task(task: str, vaults: list[str], now_ms: int, user: str) -> Row:
    """Returns the document of a task that the server starts itself."""
    job = job_fields(str(uuid4()), f"{task}-{now_ms}", now_ms, user)
    asked = {"task": task, "vaults": vaults, "depth": "files", "part": None, "dry_run": False, "to": None, "images": []}
    return {**job, **asked, "phase": None, "result": None}


def _part(part: Any) -> list[int] | None:
    """Validates [k, n], the k-th of n parts of the data, counted from 1."""
    if part is None:
        return None
    is_pair = isinstance(part, list) and len(part) == 2 and all(type(number) is int for number in part)
    if not is_pair or not 1 <= part[0] <= part[1] <= MAX_VERIFY_PARTS:
        raise refuse(f"`part` is [k, n]: the k-th of n parts, 1 <= k <= n <= {MAX_VERIFY_PARTS}.")
    return [part[0], part[1]]


# -- schedules


def schedule_document(key: Any, row: Mapping[str, Any], catalog: Catalog, now_ms: int) -> Row:
    """Validates a schedule's row and returns its document. For `last_due_ms`, see `schedules`."""
    fields = RowParser(SCHEDULES, row)
    fields.any("id")
    name = fields.text("name") or key
    document = {
        "id": key,
        "name": name,
        "cron": fields.text("cron"),
        "timezone": fields.text("timezone", "UTC"),
        "action": fields.text("action", "backup", ACTIONS),
        "enabled": fields.flag("enabled", True),
        "databases": fields.names("databases", "database"),
        "tables": fields.names("tables", "table"),
        "vaults": fields.names("vaults", "vault"),
        "depth": fields.text("depth", "files", DEPTHS),
        "parts": fields.number("parts", 1, 1, MAX_VERIFY_PARTS),
        "to": fields.text("to"),
        "last_due_ms": now_ms,
        "runs": 0,
    }
    fields.end()
    _check_key_and_name(SCHEDULES, key, name)
    if not NAME.match(name):
        raise refuse(f"{name!r} cannot be a schedule's name: use up to 64 letters, digits, - and _.")
    if document["cron"] is None:
        raise refuse("A schedule needs a `cron` expression, such as '0 3 * * *' for every day at three.")
    checked(lambda: check_cron(document["cron"], document["timezone"]))
    check_selection(catalog, document["databases"], document["tables"])
    check_vault_names(catalog, [*document["vaults"], *([document["to"]] if document["to"] else [])])
    return document

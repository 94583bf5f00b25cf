"""Defines and validates the system table rows of vaults (backup repositories), schedules, backups and tasks.

Each is parsed from a row that a user wrote. Unknown fields are errors, and each message says what is allowed.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final, Self
from uuid import uuid4

from msgspec import UNSET, UnsetType, structs

from rewinddb.backup.service.cron import check_cron
from rewinddb.backup.vaults.format.access import ACCESS_FIELDS, FILE_FIELDS, NAME, VaultAccess, VaultRef, parse_access
from rewinddb.backup.vaults.format.locations import local_directory
from rewinddb.backup.vaults.format.manifest import FULL
from rewinddb.backup.vaults.format.sealing import DEFAULT_LEVEL
from rewinddb.backup.vaults.format.vault import Label, check_new_url
from rewinddb.backup.vaults.lifecycle.retention import POLICY_FIELDS, parse_policy
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import Collection, Document, Row, replace
from rewinddb.model.errors import RewindError
from rewinddb.model.log.effect import Effect
from rewinddb.model.text.suggestions import did_you_mean
from rewinddb.model.text.user_paths import expand_home
from rewinddb.server.jobs.documents import Timestamp
from rewinddb.server.jobs.queue import JobDocument
from rewinddb.server.system_tables.row_parser import RowParser, checked, refuse

SCHEDULED_TASKS: Final = ("verify", "drill", "expire", "consolidate", "synthesise", "sync", "look")
IMAGE_TASKS: Final = ("hold", "release", "delete")  # tasks on named base backups
READING_TASKS: Final = ("verify", "drill", "look")  # they neither add nor delete history
TASK_KINDS: Final = (*SCHEDULED_TASKS, *IMAGE_TASKS)
ACTIONS: Final = ("backup", *SCHEDULED_TASKS)
DEPTHS: Final = ("manifest", "files", "rows")
MAX_VERIFY_PARTS: Final = 10_000
ARCHIVER_USER: Final = "archiver"  # `requested_by` of the base backups that the server takes by itself
MAX_NAME_LENGTH: Final = 200


class ExpectedLabel(Document, frozen=True, kw_only=True):
    """The label of a predecessor, by which its successor tells their vault from an empty mount point.

    Attributes:
        is_absent: the cluster archives to a place that lacks it.
        is_waived: an operator has confirmed that place with `rewinddb promote`.
    """

    label: Label
    is_absent: bool = False
    is_waived: bool = False


class VaultDocument(Document, frozen=True, kw_only=True):
    """A vault's settings (see `VaultAccess`), and what the leader has learned about its location.

    Attributes:
        required: whether the WAL is retained until this vault has it, and whether a backup fails without it.
        since_index: the entry after which archiving to this location started.
        noted_index: the vault has the log at least up to this entry.
        claimed: whether this cluster has written its label there.
        missing: the first and last entry that were released before they were archived.
        added: when it got its current location; None if an earlier version added it.
        expected: set from a recovery until the label has been found.
    """

    id: str
    name: str
    url: str
    level: int = DEFAULT_LEVEL
    key_file: str = ""
    passphrase_file: str = ""
    options_file: str = ""
    environment: dict[str, str] = {}
    options: dict[str, Any] = {}
    index_entries: bool = True
    required: bool = True
    pause: bool = False
    retention: dict[str, Any] | None = None
    since_index: int = 0
    noted_index: int = 0
    claimed: bool = False
    label: Label | None = None
    missing: list[int] | None = None
    added: Timestamp | None = None
    expected: ExpectedLabel | UnsetType = UNSET

    @property
    def place_problem(self) -> str:
        """Says why the URL may not lead to the place that the operator has named, or is ""."""
        if self.expected is UNSET or not self.expected.is_absent or self.expected.is_waived:
            return ""
        return (
            f"Vault {self.name} lacks the files of the cluster {self.expected.label['cluster_id']}, so {self.url} may "
            "be on an empty mount point or in another store. Mount its volume, and the backups continue there. If that "
            "volume is lost and this cluster replaces that one for good, confirm the new place with `rewinddb promote`."
        )

    @property
    def access(self) -> VaultAccess:
        return parse_access(structs.asdict(self))

    @property
    def ref(self) -> VaultRef:
        return VaultRef(self.access, self.claimed)

    @property
    def added_s(self) -> float:
        return 0.0 if self.added is None else self.added.epoch_time


class StoredImage(Document, frozen=True, kw_only=True):
    """A base backup that a job wrote to one vault.

    Attributes:
        bytes: the size of the objects that it added.
        depends_on: the parent of an incremental backup.
        full_because: why it is full, unless that was requested.
        held: whether it is held, if that differs from the job's `hold`.
    """

    vault: str
    url: str
    image: str
    bytes: int = 0
    manifest_sha256: str | None = None
    kind: str = FULL
    depends_on: str | None = None
    full_because: str | None = None
    expired: bool | UnsetType = UNSET
    held: bool | UnsetType = UNSET


class BackupJob(JobDocument, frozen=True, kw_only=True):
    """A row of `rethinkdb.backups`. `server` is the member that takes the backup; `full` forbids increments.

    `incomplete` has the replicated tables that may lack acknowledged writes, each with the reason.
    """

    databases: list[str] = []
    tables: list[str] = []
    vaults: list[str]
    max_bytes_per_s: int = 0
    hold: bool = False
    full: bool = False
    server: str | None = None
    images: list[StoredImage] = []
    warnings: list[str] | UnsetType = UNSET
    tables_done: list[str] | UnsetType = UNSET
    incomplete: dict[str, str] | UnsetType = UNSET

    @property
    def is_whole_server(self) -> bool:
        return not self.databases and not self.tables

    def holds(self, image: StoredImage) -> bool:
        """Whether one of its base backups was held when the server last saw it."""
        return self.hold if image.held is UNSET else image.held

    def without_progress(self) -> Self:
        return replace(super().without_progress(), server=None, images=[], incomplete=UNSET)

    def describe_failure(self, reason: str) -> str:
        subject = "The other tables are" if self.incomplete else "It is"
        note = (
            f" ({subject} complete in vault {', '.join(image.vault for image in self.images)}.)" if self.images else ""
        )
        return reason.removesuffix(note) + note


class TaskJob(JobDocument, frozen=True, kw_only=True):
    """A row of `rethinkdb.backup_tasks`.

    Attributes:
        part: [k, n] to verify only the k-th of n parts.
        to: the destination vault of `sync`.
        result: vault name -> the result of its worker (see `vault_requests`).
    """

    task: str
    vaults: list[str]
    depth: str = "files"
    part: list[int] | None = None
    dry_run: bool = False
    to: str | None = None
    images: list[str] = []
    phase: str | None = None
    result: dict[str, dict[str, Any]] | None = None

    def without_progress(self) -> Self:
        return replace(super().without_progress(), phase=None, result=None)

    @property
    def changes_vaults(self) -> bool:
        return not self.dry_run and self.task not in READING_TASKS

    def describe_interruption(self, reason: str) -> str:
        if not self.changes_vaults:
            return reason
        return f"{reason} What it had done in the vaults by then is not undone; see `rewinddb backups`."


class ScheduleDocument(Document, frozen=True, kw_only=True):
    """A row of `rethinkdb.backup_schedules`. For `last_due_ms`, see `scheduler`."""

    id: str
    name: str
    cron: str
    timezone: str = "UTC"
    action: str = "backup"
    enabled: bool = True
    databases: list[str] = []
    tables: list[str] = []
    vaults: list[str] = []
    depth: str = "files"
    full: bool = False
    parts: int = 1
    to: str | None = None
    last_due_ms: int
    runs: int = 0


def _with_resolved_paths(stored: Row) -> Row:
    """Release 0.1.0 stored paths as they were typed, and resolved them against the server's working directory."""
    url, directory = stored["url"], local_directory(stored["url"])
    if directory is not None and directory.startswith("/"):
        url = url.replace(":///~", ":///./~", 1)
    elif directory is not None:
        absolute = expand_home(directory) if directory.startswith("~") else Path(directory).absolute()
        url = f"{url.partition('://')[0]}://{absolute}"
    files = {name: f"./{file}" for name in FILE_FIELDS if (file := stored.get(name) or "").startswith("~")}
    return stored | files | {"url": url}


VAULTS: Final = Collection("vaults", VaultDocument, _with_resolved_paths)
BACKUPS: Final = Collection("backups", BackupJob)
TASKS: Final = Collection("backup_tasks", TaskJob)
SCHEDULES: Final = Collection("backup_schedules", ScheduleDocument)


def find_vault(catalog: Catalog, name: str) -> VaultDocument:
    """Returns the vault that a job names. Raises RewindError if it has been removed."""
    for vault in VAULTS.all(catalog).values():
        if vault.name == name:
            return vault
    raise RewindError(f"Vault `{name}` no longer exists.")


def vault_names(catalog: Catalog) -> list[str]:
    return sorted(vault.name for vault in VAULTS.all(catalog).values())


def change_images(
    vault_name: str, change: Callable[[BackupJob, StoredImage], StoredImage], catalog: Catalog
) -> Iterator[Effect]:
    """Yields the effects that change what the rows of `backups` say of their base backups in one vault."""
    for key, job in BACKUPS.all(catalog).items():
        images = [change(job, image) if image.vault == vault_name else image for image in job.images]
        if images != job.images:
            yield BACKUPS.put(catalog, key, replace(job, images=images))


def new_backup(vaults: list[str], now_ms: int, user: str) -> BackupJob:
    """Returns a queued full backup of the whole server."""
    name, requested = default_backup_name((), (), now_ms), Timestamp.at(now_ms)
    return BackupJob(id=str(uuid4()), name=name, requested=requested, requested_by=user, vaults=vaults, full=True)


def new_task(task: str, vaults: list[str], now_ms: int, user: str) -> TaskJob:
    """Returns a task that the server starts itself."""
    name, requested = f"{task}-{now_ms}", Timestamp.at(now_ms)
    return TaskJob(id=str(uuid4()), name=name, requested=requested, requested_by=user, task=task, vaults=vaults)


def default_backup_name(databases: Sequence[str], tables: Sequence[str], now_ms: int) -> str:
    """Returns a name such as `mydb-20260301T120000Z`, `all-...` or `several-...`."""
    named = [*databases, *(table.replace(".", "-") for table in tables)]
    stamp = datetime.fromtimestamp(now_ms / 1000, UTC).strftime("%Y%m%dT%H%M%SZ")
    return f"{named[0] if len(named) == 1 else 'several' if named else 'all'}-{stamp}"


# -- parsing rows; all raise ReqlOpFailedError


def parse_vault(key: Any, row: Mapping[str, Any], since_index: int) -> VaultDocument:
    fields = RowParser(VAULTS.name, row)
    fields.any("id")
    _check_key(VAULTS.name, key)
    given = {name: fields.any(name) for name in ACCESS_FIELDS}
    access = checked(lambda: parse_access({**given, "name": given["name"] or key}))
    checked(lambda: check_new_url(access.url))
    vault = VaultDocument(
        id=key,
        **access.as_plain(),
        required=fields.flag("required", default=True),
        pause=fields.flag("pause", default=False),
        retention=_parse_retention(fields.any("retention")),
        since_index=since_index,
        noted_index=since_index,
    )
    fields.end()
    return vault


def parse_backup(key: Any, row: Mapping[str, Any], catalog: Catalog, now_ms: int, user: str) -> tuple[BackupJob, bool]:
    """Returns the job, and whether the insert waits for it."""
    fields = RowParser(BACKUPS.name, row)
    fields.any("id")
    databases, tables = fields.names("databases", "database"), fields.names("tables", "table")
    job = BackupJob(
        id=key,
        requested=Timestamp.at(now_ms),
        requested_by=user,
        databases=databases,
        tables=tables,
        vaults=fields.names("vaults", "vault") or vault_names(catalog),
        name=fields.text("name") or default_backup_name(databases, tables, now_ms),
        max_bytes_per_s=fields.number("max_bytes_per_s", 0, 0, 1 << 40),
        hold=fields.flag("hold", default=False),
        full=fields.flag("full", default=False),
    )
    waits = fields.flag("wait", default=False)
    fields.end()
    check_key_and_name(BACKUPS.name, key, job.name)
    _check_selection(catalog, databases, tables)
    _check_vault_names(catalog, job.vaults)
    return job, waits


def parse_task(key: Any, row: Mapping[str, Any], catalog: Catalog, now_ms: int, user: str) -> tuple[TaskJob, bool]:
    """Returns the job, and whether the insert waits for it."""
    fields = RowParser(TASKS.name, row)
    fields.any("id")
    task = fields.text("task", "", TASK_KINDS)
    if not task:
        raise refuse(f"A row of `{TASKS.name}` needs a `task`: one of {', '.join(TASK_KINDS)}.")
    vaults = fields.names("vaults", "vault")
    job = TaskJob(
        id=key,
        name=fields.text("name") or f"{task}-{now_ms}",
        requested=Timestamp.at(now_ms),
        requested_by=user,
        task=task,
        vaults=vaults or vault_names(catalog),
        depth=fields.text("depth", "files", DEPTHS),
        part=_parse_part(fields.any("part")),
        dry_run=fields.flag("dry_run", default=False),
        to=fields.text("to"),
        images=fields.names("images", "image"),
    )
    waits = fields.flag("wait", default=False)
    fields.end()
    check_key_and_name(TASKS.name, key, job.name)
    _check_vault_names(catalog, [*vaults, *filter(None, [job.to])])
    if task == "sync" and (not job.to or len(job.vaults) != 1 or job.to in job.vaults):
        raise refuse("The task `sync` needs one source `vault` and a different destination `to`.")
    if bool(job.images) != (task in IMAGE_TASKS):
        raise refuse(f"`images` is required by the tasks {', '.join(IMAGE_TASKS)}, and not allowed for others.")
    return job, waits


def parse_schedule(key: Any, row: Mapping[str, Any], catalog: Catalog | None, now_ms: int) -> ScheduleDocument:
    """Without a catalog, the tables and vaults that it names are not checked."""
    fields = RowParser(SCHEDULES.name, row)
    fields.any("id")
    name, cron = fields.text("name") or key, fields.text("cron")
    schedule = ScheduleDocument(
        id=key,
        name=name,
        cron=cron,
        timezone=fields.text("timezone", "UTC"),
        action=fields.text("action", "backup", ACTIONS),
        enabled=fields.flag("enabled", default=True),
        databases=fields.names("databases", "database"),
        tables=fields.names("tables", "table"),
        vaults=fields.names("vaults", "vault"),
        depth=fields.text("depth", "files", DEPTHS),
        full=fields.flag("full", default=False),
        parts=fields.number("parts", 1, 1, MAX_VERIFY_PARTS),
        to=fields.text("to"),
        last_due_ms=now_ms,
    )
    fields.end()
    check_key_and_name(SCHEDULES.name, key, name)
    if not NAME.match(name):
        raise refuse(f"{name!r} is not a valid schedule name: use up to 64 letters, digits, - and _.")
    if cron is None:
        raise refuse("A schedule needs a `cron` expression, such as '0 3 * * *' for every day at 03:00.")
    checked(lambda: check_cron(cron, schedule.timezone))
    if catalog is not None:
        _check_selection(catalog, schedule.databases, schedule.tables)
        _check_vault_names(catalog, [*schedule.vaults, *filter(None, [schedule.to])])
    if schedule.action == "sync" and schedule.enabled and not schedule.to:
        raise refuse("A schedule with the action `sync` needs a destination `to`.")
    if schedule.full and schedule.action != "backup":
        raise refuse("`full` applies only to schedules with the action `backup`.")
    return schedule


def check_key_and_name(table: str, key: Any, name: str) -> None:
    _check_key(table, key)
    if not name or len(name) > MAX_NAME_LENGTH:
        raise refuse(f"The `name` of a row of `{table}` must be a string of up to {MAX_NAME_LENGTH} characters.")


def _check_key(table: str, key: Any) -> None:
    if not isinstance(key, str):
        raise refuse(f"The `id` of a row of `{table}` must be a string.")


def _parse_retention(retention: Any) -> dict[str, Any] | None:
    if retention is None:
        return None
    if not isinstance(retention, dict):
        raise refuse(f"`retention` must be an object with any of: {', '.join(POLICY_FIELDS)}.")
    checked(lambda: parse_policy(retention))
    return dict(retention)


def _parse_part(part: Any) -> list[int] | None:
    if part is None:
        return None
    is_pair = isinstance(part, list) and len(part) == 2 and all(type(number) is int for number in part)
    if not is_pair or not 1 <= part[0] <= part[1] <= MAX_VERIFY_PARTS:
        raise refuse(f"`part` must be [k, n] for the k-th of n parts, with 1 <= k <= n <= {MAX_VERIFY_PARTS}.")
    return list(part)


def _check_vault_names(catalog: Catalog, names: Iterable[str]) -> None:
    """Rejects unknown vault names, and any request if there is no vault."""
    known = vault_names(catalog)
    if not known:
        raise refuse(
            "There is no vault to keep a backup in. Add one: `rewinddb vault add main file:///var/backups/rewinddb` or "
            "r.db('rethinkdb').table('vaults').insert({'name': 'main', 'url': 'file:///var/backups/rewinddb'})"
        )
    for name in names:
        if name not in known:
            hint = did_you_mean(name, known) or f"The vaults are: {', '.join(known)}."
            raise refuse(f"Vault `{name}` does not exist. {hint}")


def _check_selection(catalog: Catalog, databases: Sequence[str], tables: Sequence[str]) -> None:
    """Rejects unknown databases and tables."""

    def check_database(name: str) -> None:
        if name not in catalog.databases:
            raise refuse(f"Database `{name}` does not exist. {did_you_mean(name, catalog.databases)}".rstrip())

    for name in databases:
        check_database(name)
    for name in tables:
        database, _, table = name.partition(".")
        if not table:
            raise refuse(f"`{name}` in `tables` is not of the form DATABASE.TABLE.")
        check_database(database)
        if table not in catalog.databases[database].tables:
            known = (f"{database}.{other}" for other in catalog.databases[database].tables)
            raise refuse(f"Table `{name}` does not exist. {did_you_mean(name, known)}".rstrip())

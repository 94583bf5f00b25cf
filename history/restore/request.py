"""The table `restores`: a restore's document, validation of a new one, and the names of the restored tables.

An invalid request is rejected before anything is read or written.
"""

from collections.abc import Mapping, Sequence
from itertools import product
from typing import Any, Final, NamedTuple

from msgspec import UNSET, Struct, UnsetType

from rewinddb.backup.recovery.reading.target_scan import PastTable
from rewinddb.backup.recovery.restore.definitions import check_definitions
from rewinddb.backup.service.documents import check_key_and_name, vault_names
from rewinddb.backup.vaults.format.access import access_for_url, check_no_secrets, parse_access
from rewinddb.backup.vaults.planning.recovery_target import check_time_range, describe_target, parse_recovery_target
from rewinddb.backup.vaults.planning.replication_gaps import GapReport
from rewinddb.model.catalog import Catalog, Table
from rewinddb.model.documents import Collection, Document, Row
from rewinddb.model.errors import BadSetting
from rewinddb.model.log.origin import WritingQuery
from rewinddb.model.pacing import MaybeYield, never_yield
from rewinddb.model.repair_selection import ResolvedSelection
from rewinddb.model.row_conditions import MovedRow, SimilarValue, parse_conditions
from rewinddb.model.selection import NAME, SYSTEM_DATABASE, Renames, TableName, parse_name
from rewinddb.model.text.formatting import format_time, plural
from rewinddb.model.text.suggestions import did_you_mean
from rewinddb.model.values import datum as d
from rewinddb.model.values.datum_types import TIME
from rewinddb.reql.context.permissions import ADMIN
from rewinddb.server.jobs.documents import Timestamp
from rewinddb.server.jobs.queue import JobQueue, RepairJob
from rewinddb.server.jobs.table import job_table
from rewinddb.server.system_tables import RowChange, SystemTable
from rewinddb.server.system_tables.row_parser import RowParser, checked, refuse

MAX_KEYS: Final = 10_000
SHOWN_TARGETS: Final = 3  # tables named in the query text


class Affixes(NamedTuple):
    """Added to the names of the tables that `as` does not rename."""

    db_prefix: str = ""
    db_suffix: str = ""
    table_prefix: str = ""
    table_suffix: str = ""


class TablePreview(Document, frozen=True, kw_only=True, rename={"source": "from"}):
    """What a restore would do to one table. `rows` is the number of rows that it has at the target."""

    table: str
    source: str
    rows: int
    inserted: int
    changed: int
    deleted: int


class RefusedRow(Struct, frozen=True):
    """A row that a restore with `where` leaves alone, because its earlier version would violate the `constraint`."""

    table: str
    key: Any
    constraint: str


class RestoreJob(RepairJob, frozen=True, kw_only=True, rename={"renames": "as"}):
    """A row of `rethinkdb.restores`.

    Attributes:
        to: the recovery target, with a relative time made absolute.
        vault: the name of one of the server's vaults, or the settings of another (`VaultAccess`).
        keys: restore only these documents of a single table.
        where: restore only the rows that meet one of these conditions.
        rewritten: only the rows that differ are written (`row_rewrite`), by the query with the ID `query`.
        moved, refused, overdue: the first of the rows that `where` leaves alone; `moved_rows` and so on count them.
        similar: the values that nearly meet a condition.
        selected: what it resumes from, until it has succeeded.
        uncovered: the tables for which `where` has no condition on a field of their rows.
        moment: the time of the last entry at the target.
        plan, lines: the restore plan as JSON and, for a dry run, as text.
        into: the URL of the proxied cluster, if tables are restored there.
        effects: the outcome of a dry run, or what is `rewritten` or written to that cluster.
        revived: those of the `restored` tables that were kept, so that no rows were copied.
        unchanged: those that nothing had changed since the target, and that stayed in place.
        disk_bytes: for a dry run, about the most disk space that the rows and their log need.
        not_there: the `keys` that had no document at the target.
    """

    to: str
    vault: str | dict[str, Any] | None = None
    image: str | None = None
    history: str | None = None
    databases: list[str] = []
    tables: list[str] = []
    renames: dict[str, str] = {}
    db_prefix: str = ""
    db_suffix: str = ""
    table_prefix: str = ""
    table_suffix: str = ""
    keys: list[Any] | None = None
    replace: bool = False
    dry_run: bool = False
    requested_from: str = ""
    phase: str | None = None
    plan: dict[str, Any] | None = None
    restored: list[str] = []
    revived: list[str] | UnsetType = UNSET
    unchanged: list[str] | UnsetType = UNSET
    moment: str | UnsetType | None = UNSET
    warnings: list[str] | UnsetType = UNSET
    not_in_step: list[GapReport] | UnsetType = UNSET
    lines: list[str] | UnsetType = UNSET
    effects: list[TablePreview] | UnsetType = UNSET
    not_there: list[Any] | UnsetType = UNSET
    into: str | UnsetType = UNSET
    disk_bytes: int | UnsetType = UNSET
    where: list[str] | UnsetType = UNSET
    rewritten: bool | UnsetType = UNSET
    query: str | UnsetType = UNSET
    moved: list[MovedRow] | UnsetType = UNSET
    moved_rows: int | UnsetType = UNSET
    refused: list[RefusedRow] | UnsetType = UNSET
    refused_rows: int | UnsetType = UNSET
    overdue: list[MovedRow] | UnsetType = UNSET
    overdue_rows: int | UnsetType = UNSET
    uncovered: list[str] | UnsetType = UNSET
    similar: list[SimilarValue] | UnsetType = UNSET
    selected: ResolvedSelection | UnsetType = UNSET

    @property
    def is_resumable(self) -> bool:
        return bool(self.where)

    @property
    def remote_tables(self) -> list[str]:
        """The names at the target of the tables that go `into` the cluster, until the others are restored too."""
        return [effect.source for effect in self.effects or ()] if self.into else []

    def describe_failure(self, reason: str) -> str:
        if self.where and self.query and self.rows:
            return f"{reason} Rows that were already restored: {self.rows}. The same restore completes it."
        note = f" What was written to {self.into} stays. To complete it, repeat the restore with `replace`."
        return reason.removesuffix(note) + note if self.into and not self.dry_run else reason

    @property
    def affixes(self) -> Affixes:
        return Affixes(self.db_prefix, self.db_suffix, self.table_prefix, self.table_suffix)

    def may_overtake(self, earlier: RestoreJob) -> bool:
        """Restores that may write the same table keep their order."""
        pairs = product(self._destinations(), earlier._destinations())
        return not any(one.startswith(other) or other.startswith(one) for one, other in pairs)

    def _destinations(self) -> list[str]:
        """Prefixes of "DB.TABLE." that cover all tables which it may write."""
        if self.dry_run:
            return []
        if any(self.affixes) or not (names := [*self.databases, *self.tables]):
            return [""]
        return [f"{name}." for name in (*self.renames.values(), *(set(names) - self.renames.keys()))]


RESTORES: Final = Collection("restores", RestoreJob)


def restores_table(queue: JobQueue[RestoreJob]) -> SystemTable:
    def make(change: RowChange) -> tuple[RestoreJob, bool]:
        if change.env.permissions is not None:  # a restore would bypass the user's permissions
            raise change.env.permissions.refusal(ADMIN)
        row, vaults, now_ms = change.new or {}, vault_names(change.catalog), queue.documents.now_ms()
        return checked(lambda: parse_restore(change.key, row, vaults, now_ms, change.env.query.client))

    return job_table(queue, make, failed="restore failed")


def parse_restore(
    key: Any, row: Mapping[str, Any], vaults: Sequence[str], now_ms: int, client: tuple[str, str]
) -> tuple[RestoreJob, bool]:
    """Returns the job, and whether the insert waits for it. Raises BadSetting or ReqlOpFailedError.

    `undrop` ("db" or "db.table") is short for `to` and the selection. `client` is the user and their address.
    """
    fields = RowParser(RESTORES.name, row)
    fields.any("id")
    undrop = fields.text("undrop")
    to = _recovery_target(fields.any("to"), undrop, now_ms)
    selection = fields.selection("databases", "tables", "keys", "where", max_keys=MAX_KEYS)
    databases, tables = selection.databases, selection.tables
    if undrop is not None:
        if selection.names:
            raise refuse("`undrop` cannot be combined with `databases` or `tables`.")
        (tables if "." in undrop else databases).append(undrop)
    job = RestoreJob(
        id=key,
        name=fields.text("name") or f"restore-{now_ms}",
        requested=Timestamp.at(now_ms),
        requested_by=client[0],
        requested_from=client[1],
        to=to,
        vault=_vault(fields.any("vault"), vaults),
        image=fields.text("image"),
        history=fields.text("history"),
        databases=databases,
        tables=tables,
        renames=_renames(fields.any("as")),
        keys=list(selection.keys or ()) or None,
        where=list(map(str, selection.where or ())) or UNSET,
        replace=fields.flag("replace", default=False),
        dry_run=fields.flag("dry_run", default=False),
        **{name: fields.text(name, "") for name in Affixes._fields},
    )
    if job.keys is not None and (len(tables) != 1 or databases):
        raise refuse("`keys` requires exactly one table.")
    if job.where and (not job.replace or undrop or job.renames or any(job.affixes)):
        raise refuse("`where` restores rows in place: it requires `replace`, and takes no `undrop`, `as` or affix.")
    waits = fields.flag("wait", default=False)
    fields.end()
    check_key_and_name(RESTORES.name, key, job.name)
    return job, waits


def _vault(given: Any, vaults: Sequence[str]) -> str | Row | None:
    """Resolves `vault`: the name of one of the server's vaults, or another by URL or settings (`VaultAccess`)."""
    if given is None or (isinstance(given, str) and given in vaults):
        return given
    if isinstance(given, str) and "://" in given:
        return access_for_url(given).as_plain()
    if isinstance(given, dict):
        check_no_secrets(given)
        return parse_access({"name": "vault", **given}).as_plain()
    raise refuse(f"Vault `{given}` does not exist. {did_you_mean(str(given), vaults)}".rstrip())


def _recovery_target(to: Any, undrop: str | None, now_ms: int) -> str:
    """Returns the recovery target as text, with a relative time made absolute."""
    if undrop is not None:
        if to is not None:
            raise refuse("`undrop` cannot be combined with `to`.")
        return f"before-drop:{parse_name(undrop)}"
    return target_text(to, now_ms)


def time_to_text(value: Any) -> Any:
    """Converts a ReQL time to text, and returns anything else unchanged."""
    return format_time(check_time_range(round(value["epoch_time"] * 1000))) if d.is_ptype(value, TIME) else value


def target_text(to: Any, now_ms: int, field: str = "to") -> str:
    """Normalizes a target to text with an absolute time. Raises BadSetting or ReqlOpFailedError."""
    if d.is_ptype(to, TIME):
        return str(time_to_text(to))
    if not isinstance(to, str):
        raise refuse(f"`{field}` must be a recovery target: a time, or text such as 'latest' or 'index:1000'.")
    return parse_recovery_target(to, now_ms).absolute_text


def _renames(given: Any) -> dict[str, str]:
    if given is None:
        return {}
    if not isinstance(given, dict) or not all(isinstance(name, str) for name in given.values()):
        raise refuse("`as` must map old names to new ones: {'db': 'db2'} or {'db.table': 'db.table2'}.")
    Renames.parse(f"{old}={new}" for old, new in given.items())
    return given


class TableToRestore(Struct, frozen=True):
    """A table to restore: its definition at the target, and its new name."""

    source: PastTable
    name: TableName


def rename_tables(names: Sequence[TableName], given: Mapping[str, str], affixes: Affixes) -> list[TableName]:
    """Applies `as` and the affixes to the names. Raises BadSetting for an invalid or duplicate result."""
    renames = Renames.parse(f"{old}={new}" for old, new in given.items())
    renames.check_all_match(names)
    renamed: dict[TableName, None] = {}
    for old in names:
        new = renames.table(old)
        if new == old:
            new = TableName(
                f"{affixes.db_prefix}{old.database}{affixes.db_suffix}",
                f"{affixes.table_prefix}{old.table}{affixes.table_suffix}",
            )
        if not NAME.fullmatch(new.database) or not NAME.fullmatch(new.table or "") or new.database == SYSTEM_DATABASE:
            raise BadSetting(f"{old} cannot be renamed to {new}.")
        if new in renamed:
            raise BadSetting(f"Two tables would both become {new}.")
        renamed[new] = None
    return list(renamed)


def validate_tables(
    job: RestoreJob, tables: Sequence[PastTable], catalog: Catalog, maybe_yield: MaybeYield = never_yield
) -> list[TableToRestore]:
    """Validates the definitions, renames the tables, and rejects overwrites that were not requested."""
    for table in tables:
        check_definitions([table])
        maybe_yield()
    names = rename_tables([table.name for table in tables], job.renames, job.affixes)
    remote = set(job.remote_tables)
    targets = [
        target for target in map(TableToRestore, tables, names, strict=True) if str(target.source.name) not in remote
    ]
    if job.keys is None and not job.replace:
        check_names_free(catalog, targets)
    return targets


def check_names_free(catalog: Catalog, targets: Sequence[TableToRestore]) -> None:
    """Raises BadSetting if a name is taken."""
    refuse_taken_names([target for target in targets if find_table(catalog, target.name)])


def refuse_taken_names(taken: Sequence[TableToRestore]) -> None:
    if taken:
        more = f", and {len(taken) - 1} more" if len(taken) > 1 else ""
        source, name = taken[0].source.name, taken[0].name
        raise BadSetting(
            f"Table {name} already exists{more}.",
            f"Restore it under another name with `as` ({source}={name}_old), or overwrite it with `replace`.",
        )


def describe_missing_keys(table: str, count: int) -> list[str]:
    """For `RepairJob.incomplete`. It names no key, since an erasure removes those only from `not_there`."""
    advice = f"Check their spelling and type, or find an earlier version with `rewinddb history {table} KEY`."
    return [f"{table} had no row for {count} of the keys at the recovery target. {advice}"] if count else []


def find_table(catalog: Catalog, name: TableName) -> Table | None:
    database = catalog.databases.get(name.database)
    return None if database is None else database.tables.get(str(name.table))


def restore_origin(job: RestoreJob, targets: Sequence[TableToRestore]) -> WritingQuery:
    """Returns the origin under which a restore's writes are logged."""
    names = ", ".join(str(target.name) for target in targets[:SHOWN_TARGETS])
    more = f" and {len(targets) - SHOWN_TARGETS} more" if len(targets) > SHOWN_TARGETS else ""
    what = names + more if job.keys is None else f"{plural(len(job.keys), 'row', 'rows')} of {names}"
    if job.where:  # the text of a query has no data
        what += f" by {', '.join(dict.fromkeys(one.field for one in parse_conditions(job.where)))}"
    return WritingQuery(job.requested_by, job.requested_from, f"restore of {what} to {describe_target(job.to)}")

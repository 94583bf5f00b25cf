"""The table `undos`: an undo's document, validation of a new one, and its user's permissions.

Users may undo their own queries on tables that they may read and write; `admin` may undo any. As with
`ignore_write_hook`, bypassing a write hook takes `config`.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

import orjson
from msgspec import UNSET, UnsetType

from rewinddb.backup.service.documents import check_key_and_name
from rewinddb.backup.vaults.planning.recovery_target import check_time_range, parse_recovery_target
from rewinddb.history.queries.undo_reports import UndoneQuery, UnselectedWrites
from rewinddb.history.restore.request import find_table
from rewinddb.history.rules.undo_rules import EVERYTHING, WriteSelection
from rewinddb.model.catalog import Catalog, Table
from rewinddb.model.documents import Collection, Document, Row, replace
from rewinddb.model.errors import BadSetting
from rewinddb.model.field_selection import MISSING_TEXT, FieldSelection
from rewinddb.model.provenance import TABLE_RECORDS
from rewinddb.model.repair_selection import ResolvedSelection
from rewinddb.model.row_conditions import MovedRow, SimilarValue, parse_conditions
from rewinddb.model.selection import SYSTEM_DATABASE, TableName, parse_name
from rewinddb.model.tags import Tags
from rewinddb.model.users import HISTORY, current_grants
from rewinddb.model.values import datum as d
from rewinddb.model.values.datum_types import TIME
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.historical_permissions import latest_successor
from rewinddb.reql.context.permissions import ADMIN
from rewinddb.server.jobs.documents import Timestamp
from rewinddb.server.jobs.queue import ACTIVE, JobQueue, RepairJob
from rewinddb.server.jobs.table import job_table
from rewinddb.server.system_tables import RowChange, SystemTable
from rewinddb.server.system_tables.row_parser import RowParser, checked, refuse

MAX_KEYS: Final = 1000
MAX_SELECTED_FIELDS: Final = 200
MAX_FIELD_NAME: Final = 1000  # characters
MAX_VALUE_CHARACTERS: Final = 10_000
MAX_PENDING: Final = 5  # unfinished undos per user
SHOWN_QUERIES: Final = 3
MAX_SHOWN_ID: Final = 50  # characters; the name of a job has up to 200
MAX_TEXT: Final = 300


class FieldSample(Document, frozen=True, kw_only=True):
    """A field of a row, or the whole row if `field` is "". A value that did not exist is unset.

    A conflict has the values `before` and `after` the query, and `now`. A preview has `now` and the future `then`.
    A conflict with a constraint has that in parentheses as its field, the row that it would get as `before`, and the
    primary key of any row that is in its way as `holder`.
    """

    table: str
    key: Any
    field: str
    before: Any = UNSET
    after: Any = UNSET
    now: Any = UNSET
    then: Any = UNSET
    holder: Any = UNSET


class WrittenValue(Document, frozen=True, kw_only=True):
    """A value that the queries wrote to a field in `rows` of the rows that would change, such as that with `key`.

    Unless it `is_whole`, `value_json` is only the beginning. Unless it `is_exact`, there may be more rows.
    """

    table: str
    key: Any
    field: str
    value_json: str
    is_whole: bool
    rows: int
    is_exact: bool


class EquivalentRestore(Document, frozen=True, kw_only=True):
    """The restore of `table` to the recovery target `to` gives the same rows as the undo."""

    table: str
    to: str


class UndoJob(RepairJob, frozen=True, kw_only=True):
    """A row of `rethinkdb.undos`. It selects `queries` or a `user`, and an `address`, `tags` and a period.

    Attributes:
        into: the table that receives the rows instead of the original.
        into_from: the UUID of that original, once it is known.
        overwrite, delta: see `undo_row`.
        only_fields, ignore_fields: see `FieldSelection`.
        value_json: see `WriteSelection`.
        atomic: whether it is one log entry. Unless it is false, each atomic query is reverted whole or not at all.
        kept, more_kept: the first atomic queries that are not reverted, and the number of others.
        undo: its own query ID.
        taken_back, more_queries: the first queries that it reverts, and the number of others.
        table_ids: the tables that those queries wrote to. Releases up to 0.8.0 do not record them.
        unknown_origin: writes of that period that it leaves alone, because the log does not say whose they are.
        writes_before, writes_after: those of the same shapes, or of a proxied table, outside the selection.
        skipped: `RowHistory.skip_reason` -> rows that stay as they are, and do not count as `unchanged`.
        partly_skipped: the same for rows that count as `changed`.
        partly_reverted: the `changed` rows in which a conflict or one of `counters` left another field as it is.
        changed_tables: the rows that it changed, inserted or deleted, by the present name of their table.
        not_written: the positions of the `keys` that none of the selected queries wrote to.
        disk_bytes: for a dry run, about the disk space that the rows and their log need.
        blocked: the `unchanged` rows that a conflict, a kept query or one of `counters` left so.
        equivalent_restore: for a dry run, as long as nobody writes to the table.
        written_values: for a dry run, the most frequent ones of each field.
        left_out: dropped table -> skipped rows.
        fields, returned: for a dry run, field -> rows that would change, and samples.
        in_conflict, conflicts: field -> rows with a conflict, and samples.
        counters: field -> rows in which later writes returned a number to its old value, so that it is not reverted.
        where, moved, moved_rows, overdue, overdue_rows, uncovered, similar, selected: as for a restore.
        divided_queries: the `kept` queries that also wrote rows which `where` does not select.
        holds_rows: whether the rows of atomic queries before `done` are still to be undone.
        done: (table ID, key in hex) of the last row processed.
        source: the URL of the proxied cluster, once an undo `is_of_period` has been accepted for it.
        reverted: see `encode_reverted`. Only the log needs it.
    """

    queries: list[str] = []
    user: str | None = None
    address: str | None = None
    tags: Tags | UnsetType = UNSET
    since: Timestamp | None = None
    until: Timestamp | None = None
    dry_run: bool = False
    into: str | None = None
    into_from: str | UnsetType = UNSET
    overwrite: list[str] = []
    delta: list[str] = []
    only_fields: list[str] = []
    ignore_fields: list[str] = []
    value_json: str | UnsetType = UNSET
    tables: list[str] = []
    keys: list[Any] = []
    keep_conflicts: bool = False
    atomic: bool | None = None
    requested_from: str = ""
    attempt: int = 1
    phase: str | None = None
    undo: str | None = None
    taken_back: list[UndoneQuery] = []
    more_queries: int = 0
    table_ids: list[int] | UnsetType = UNSET
    unknown_origin: int | UnsetType = UNSET
    kept: list[str] = []
    more_kept: int = 0
    changed: int = 0
    inserted: int = 0
    deleted: int = 0
    unchanged: int = 0
    blocked: int = 0
    partly_reverted: int = 0
    changed_tables: dict[str, int] = {}
    not_written: list[int] | UnsetType = UNSET
    disk_bytes: int | UnsetType = UNSET
    skipped: dict[str, int] = {}
    partly_skipped: dict[str, int] = {}
    writes_before: UnselectedWrites | UnsetType = UNSET
    writes_after: UnselectedWrites | UnsetType = UNSET
    equivalent_restore: EquivalentRestore | UnsetType = UNSET
    written_values: list[WrittenValue] = []
    left_out: dict[str, int] = {}
    fields: dict[str, int] = {}
    returned: list[FieldSample] = []
    in_conflict: dict[str, int] = {}
    conflicts: list[FieldSample] = []
    counters: dict[str, int] | UnsetType = UNSET
    warnings: list[str] = []
    where: list[str] | UnsetType = UNSET
    moved: list[MovedRow] | UnsetType = UNSET
    moved_rows: int | UnsetType = UNSET
    overdue: list[MovedRow] | UnsetType = UNSET
    overdue_rows: int | UnsetType = UNSET
    uncovered: list[str] | UnsetType = UNSET
    similar: list[SimilarValue] | UnsetType = UNSET
    selected: ResolvedSelection | UnsetType = UNSET
    divided_queries: int | UnsetType = UNSET
    holds_rows: bool | UnsetType = UNSET
    done: tuple[int, str] | None = None
    reverted: str | UnsetType = UNSET
    source: str | UnsetType = UNSET

    @property
    def is_resumable(self) -> bool:
        return True

    @property
    def is_of_period(self) -> bool:
        """Whether it selects all writes to a table in a period, as only a proxied cluster's table allows."""
        return not (self.queries or self.where or self.tags or self.user or self.address)

    @property
    def field_selection(self) -> FieldSelection:
        return FieldSelection(self.only_fields, self.ignore_fields)

    @property
    def write_selection(self) -> WriteSelection:
        return WriteSelection(tuple(self.only_fields), self.value_json.encode() if self.value_json else None)

    @property
    def narrows_queries(self) -> bool:
        return bool(self.queries and (self.address is not None or self.tags or self.since or self.until))

    def describe_failure(self, reason: str) -> str:
        done = self.changed + self.inserted + self.deleted
        if self.source and self.taken_back and not self.dry_run:
            period = f"--since {self.taken_back[0].time} --until {self.taken_back[0].until}"
            return f"{reason} At least {done} rows were already reverted. The same undo with {period} reverts the rest."
        if self.undo is None or self.into is not None or not done:
            return reason
        return f"{reason} Rows that were already reverted: {done}. The same undo reverts the rest."


UNDOS: Final = Collection("undos", UndoJob)


def undos_table(queue: JobQueue[UndoJob]) -> SystemTable:
    """Builds the table. Every user may insert into it, and all but `admin` see only their own rows."""

    def make(change: RowChange) -> tuple[UndoJob, bool]:
        if change.document(UNDOS.name) is not None:
            raise refuse(f"Undo `{change.key}` already exists.")  # another user's, hidden from this one
        row, now_ms = change.new or {}, queue.documents.now_ms()
        job, waits = checked(lambda: parse_undo(change.key, row, now_ms, change.env.query.client))
        if change.env.permissions is not None:
            job = restrict_to_user(job, UNDOS.all(change.catalog).values())
        return job, waits

    def rows(env: Env, identifier_format: str) -> Iterator[Row]:
        for job in queue.jobs():
            if env.permissions is None or job.requested_by == env.user:
                yield UNDOS.row(queue.documents.catalog(), job.id, _redact(job, env))

    return job_table(queue, make, failed="undo failed", rows=rows, is_open=True)


def _redact(job: UndoJob, env: Env) -> UndoJob:
    """Removes `reverted`, and the values from tables that the user can no longer read."""
    job = replace(job, reverted=UNSET)
    if env.permissions is None or not (job.moved or job.overdue or job.conflicts or job.returned or job.written_values):
        return job
    # Samples are row data, and the job's row outlasts a revoked permission.
    catalog, grants = env.rows.catalog, current_grants(env.rows.catalog, env.user)
    written = (catalog.tables.get(one) or TABLE_RECORDS.get(catalog, str(one)) for one in job.table_ids or ())
    uuids = {latest_successor(catalog, table.uuid) for table in written if table is not None}

    def may_read(sample: FieldSample | WrittenValue | MovedRow) -> bool:
        table = find_table(catalog, TableName(*sample.table.split(".", 1)))
        if table is None or (job.table_ids and table.uuid not in uuids):  # a grant on a namesake opens nothing
            return False
        return all(grants.has(name, table.database, table.uuid) for name in ("read", HISTORY))

    return replace(
        job,
        conflicts=list(filter(may_read, job.conflicts)),
        moved=list(filter(may_read, job.moved or ())) or UNSET,
        overdue=list(filter(may_read, job.overdue or ())) or UNSET,
        returned=list(filter(may_read, job.returned)),
        written_values=list(filter(may_read, job.written_values)),
    )


def parse_undo(key: Any, row: Mapping[str, Any], now_ms: int, client: tuple[str, str]) -> tuple[UndoJob, bool]:
    """Returns the job, and whether the insert waits for it. Raises BadSetting or ReqlOpFailedError."""
    fields = RowParser(UNDOS.name, row)
    fields.any("id")
    is_atomic = fields.flag("atomic", default=False)
    selected = fields.selection("queries", "user", "address", "tables", "keys", "where", "tags", max_keys=MAX_KEYS)
    queries, tables = (list(map(str, names or ())) for names in (selected.queries, selected.names))
    user, address = selected.user, selected.address
    since, until = (_time(fields.any(name), name, now_ms) for name in ("since", "until"))
    if queries:
        if user:
            raise refuse("`queries` cannot be combined with a user, because an ID already determines that.")
    elif not (selected.where or selected.tags or user or address) and (since is None or not tables):
        raise refuse("An undo requires `queries`, a `user`, an `address`, `tags` or `where`.")
    elif since is None:
        raise refuse("An undo without `queries` requires `since`.")
    else:
        # The end is stored, so that an undo which resumes after a crash does not select later writes too.
        until = until or now_ms
    if since is not None and until is not None and since > until:
        raise refuse("`since` is later than `until`.")
    is_dry_run = fields.flag("dry_run", default=False)
    if is_dry_run and until is not None:
        until = min(until, max(now_ms, since or 0))  # so that its times select the same writes later
    job = UndoJob(
        id=key,
        name=fields.text("name"),
        requested=Timestamp.at(now_ms),
        requested_by=client[0],
        requested_from=client[1],
        queries=queries,
        user=user,
        address=address,
        since=None if since is None else Timestamp.at(since),
        until=None if until is None else Timestamp.at(until),
        dry_run=is_dry_run,
        into=_into(fields.text("into")),
        overwrite=_field_names(fields.any("overwrite"), "overwrite"),
        delta=_field_names(fields.any("delta"), "delta"),
        only_fields=_selected_fields(fields, "only_fields"),
        ignore_fields=_selected_fields(fields, "ignore_fields"),
        value_json=_value_json(fields.any("value_json")),
        tables=tables,
        keys=list(selected.keys or ()),
        where=list(map(str, selected.where or ())) or UNSET,
        tags=selected.tags or UNSET,
        keep_conflicts=fields.flag("keep_conflicts", default=False),
        atomic=None if row.get("atomic") is None else is_atomic,
    )
    waits = fields.flag("wait", default=False)
    fields.end()
    if job.is_of_period and (len(tables) > 1 or "." not in tables[0] or job.into or job.atomic):
        raise refuse("Without `queries`, a `user` or an `address`, an undo takes one table, and no `into` or `atomic`.")
    if EVERYTHING in job.delta:
        raise refuse("`delta` takes the names of counters; '*' is not one.")
    # A caller that has computed an empty list means no field, but a job with an empty list reverts all of them.
    if "only_fields" in row and not job.only_fields:
        raise refuse("`only_fields` is empty. Name a field, or leave it out to revert all fields.")
    if job.value_json and len(job.only_fields) != 1:
        raise refuse("`value_json` requires exactly one name in `only_fields`.")
    selection = job.field_selection
    for name in job.only_fields:
        if not selection.includes(tuple(name.split("."))):
            raise refuse(f"The field `{name}` is both selected and ignored.")
    job = replace(job, name=job.name or undo_name(job))
    check_key_and_name(UNDOS.name, key, job.name)
    return job, waits


def restrict_to_user(job: UndoJob, undos: Iterable[UndoJob]) -> UndoJob:
    """Restricts a non-admin's undo to their own queries, and limits their pending `undos`. Raises ReqlOpFailedError."""
    user = job.requested_by
    if sum(undo.state in ACTIVE and undo.requested_by == user for undo in undos) >= MAX_PENDING:
        raise refuse(f"{MAX_PENDING} undos of user `{user}` are not finished; wait for them.")
    # Only the log shows whose queries the IDs name, so the worker checks that (`UndoFilter.owner`).
    if job.queries:
        return job
    if job.user not in (None, user) or job.is_of_period:
        raise refuse(f"Only `{ADMIN}` may undo queries of others.")
    if (job.where or job.tags) and job.user is None:
        raise refuse(f"`where` and `tags` select the writes of all users. Add `--by {user}` to undo only your own.")
    return replace(job, user=user)


def _time(given: Any, field: str, now_ms: int) -> int | None:
    """Parses a ReQL time or a time as text into Unix milliseconds."""
    if given is None:
        return None
    if d.is_ptype(given, TIME):
        return check_time_range(round(given["epoch_time"] * 1000))
    if not isinstance(given, str):
        raise refuse(f"`{field}` must be a time, or text such as '-2h'.")
    target = parse_recovery_target(given, now_ms)
    if target.newest:
        return now_ms
    if target.time_ms is None:
        raise refuse(f"`{field}` must be a time, not {given!r}.")
    return target.time_ms


def _field_names(given: Any, field: str) -> list[str]:
    names = [given] if isinstance(given, str) else [] if given is None else given
    if not isinstance(names, list) or not all(isinstance(name, str) for name in names):
        raise refuse(f"`{field}` must be a list of field names.")
    return names


def _selected_fields(fields: RowParser, field: str) -> list[str]:
    names = _field_names(fields.any(field), field)
    if len(names) > MAX_SELECTED_FIELDS or any(
        name in ("", EVERYTHING) or len(name) > MAX_FIELD_NAME for name in names
    ):
        raise refuse(f"`{field}` takes up to {MAX_SELECTED_FIELDS} field names, such as 'total' or 'address.city'.")
    return names


def _value_json(given: Any) -> str | UnsetType:
    """Returns the text in the form in which rows store the value."""
    if given is None:
        return UNSET
    if given == MISSING_TEXT:
        return MISSING_TEXT
    if isinstance(given, str) and len(given) <= MAX_VALUE_CHARACTERS:
        with suppress(ValueError):
            return d.dumps(d.canonical(orjson.loads(given))).decode()
    raise refuse(
        f"`value_json` must be JSON text of up to {MAX_VALUE_CHARACTERS:,} characters, such as 0, null or '\"paid\"', "
        f"or the word {MISSING_TEXT} for a field that was removed."
    )


def _into(given: str | None) -> str | None:
    if given is None:
        return None
    name = parse_name(given)
    if name.table is None or name.database == SYSTEM_DATABASE:
        raise refuse(f"`into` must be DATABASE.TABLE, not {given!r}.")
    return str(name)


def undo_name(job: UndoJob) -> str:
    queries = job.queries
    if queries:
        more = f" and {len(queries) - SHOWN_QUERIES} more" if len(queries) > SHOWN_QUERIES else ""
        shown = (name if len(name) <= MAX_SHOWN_ID else f"{name[:MAX_SHOWN_ID]}..." for name in queries[:SHOWN_QUERIES])
        return f"undo {', '.join(shown)}{more}"
    if job.is_of_period:
        return f"undo a period of {job.tables[0][: 3 * MAX_SHOWN_ID]}"
    if job.tags:  # not their values, which an erasure could not remove from the log's query texts
        return f"undo by the tag {min(job.tags)}"
    if job.where and not (job.user or job.address):
        return f"undo by {parse_conditions(job.where)[0].field[:MAX_SHOWN_ID]}"
    return f"undo all of {'@'.join(filter(None, (job.user, job.address)))}"


def undo_text(job: UndoJob, queries: Sequence[UndoneQuery]) -> str:
    """Returns the query text logged for the undo's own writes."""
    text = f"{undo_name(job)}: {queries[0].text}" if len(queries) == 1 else undo_name(job)
    return text if len(text) <= MAX_TEXT else f"{text[: MAX_TEXT - 3]}..."


def check_table_permissions(catalog: Catalog, user: str, table: Table, name: str, is_written: bool = True) -> None:
    """Raises BadSetting unless a user may read and write the table, read its past, and bypass a hook if it writes."""
    if user == ADMIN:
        return
    permissions = current_grants(catalog, user)
    for permission in ("read", "write", HISTORY):
        if not permissions.has(permission, table.database, table.uuid):
            raise BadSetting(f"User `{user}` does not have the required `{permission}` permission on {name}.")
    if is_written and table.write_hook is not None and not permissions.has("config", table.database, table.uuid):
        raise BadSetting(
            f"User `{user}` does not have the required `config` permission on {name}.",
            "The table has a write hook, which an undo bypasses. Ask a user with `config` for this undo.",
        )

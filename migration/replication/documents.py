"""The system documents of replication: the source, its tables and users, their sync states and comparisons."""

from typing import Any, Final

from msgspec import UNSET, UnsetType

from rewinddb.backup.vaults.planning.replication_gaps import COPY_STATES
from rewinddb.migration.cutover.worker.layouts import Layout
from rewinddb.model.catalog import Catalog, Table
from rewinddb.model.documents import Collection, Document, Number, replace
from rewinddb.model.log.effect import Effect
from rewinddb.server.jobs.documents import Timestamp


class SourceSettings(Document, frozen=True, kw_only=True):
    """The fields of a source that the settings file can specify. A change restarts replication."""

    url: str
    password_file: str = ""
    tls_ca_file: str = ""
    only: list[str] = []
    max_bytes_per_second: int = 0
    full_speed: bool = False


class ComparisonRequest(Document, frozen=True, kw_only=True):
    names: list[str]
    asked_ms: Number


class SourceDocument(SourceSettings, frozen=True, kw_only=True):
    """The replicated cluster. There is at most one.

    Attributes:
        databases, servers: The IDs of those that it had. Any one of them identifies the cluster.
        configured: The settings at the last start, if they named this source.
        replace: Whether local tables with the source's names become replicas. Reset once applied.
        is_resumed: A promotion has added it. An insert with `replace` takes its place, also under another address.
    """

    id: str
    added: Timestamp | None = None
    databases: list[str] = []
    servers: list[str] = []
    configured: SourceSettings | UnsetType = UNSET
    compare: ComparisonRequest | None = None
    replace: bool = False
    is_resumed: bool = False

    @property
    def settings(self) -> SourceSettings:
        return SourceSettings(**{name: getattr(self, name) for name in SourceSettings.__struct_fields__})


class ReplicaDocument(Document, frozen=True, kw_only=True):
    """Links a table of the source to its local replica.

    Attributes:
        table: The local table's UUID.
        indexes: The digests of the source's index functions, by name. "" marks a local index that is to be dropped.
        write_hook: The same for the write hook.
        faults: Why functions could not be replicated, by index name; "" is the write hook.
        chosen: The name under which the table was selected, so that it stays selected after a rename.
    """

    source: str
    table: str
    indexes: dict[str, str] = {}
    write_hook: str | None = None
    faults: dict[str, str] = {}
    chosen: str | None = None


class ReplicatedUser(Document, frozen=True, kw_only=True):
    source: str


class EndedReplication(Document, frozen=True, kw_only=True):
    """What a predecessor replicated; see `resumption`."""

    source: SourceDocument
    tables: dict[str, ReplicaDocument]
    users: list[str]


class SyncState(Document, frozen=True, kw_only=True):
    """See `backup.vaults.planning.replication_gaps`.

    Attributes:
        unbroken: `since_ms`, and `ReplicatedTable.unbroken_ms` then. An older leader carries the field over into its
            own periods, which the first item reveals.
    """

    in_step: bool
    since_ms: Number
    lost_ms: Number | UnsetType = UNSET
    proved_ms: Number | UnsetType = UNSET
    proved_index: int | UnsetType = UNSET
    in_backup: bool | UnsetType = UNSET
    dropped: bool | UnsetType = UNSET
    unbroken: tuple[Number, Number] | UnsetType = UNSET

    @property
    def unbroken_ms(self) -> Number:
        """The time from which the log has each single change, up to the end of this proved period."""
        return self.unbroken[1] if self.unbroken and self.unbroken[0] == self.since_ms else self.since_ms


class LeaderHeartbeat(Document, frozen=True, kw_only=True):
    """The last time at which a leader was known to be running, and until when all tables in sync are proved."""

    seen_ms: Number
    proved_ms: Number = 0


class PastGaps(Document, frozen=True, kw_only=True):
    """The start and end of a table's closed gaps, oldest first, for listing them without reading the log."""

    gaps: list[tuple[Number, Number]]


UserPermissions = dict[str, dict[str, bool]]
"""The permissions that are set on one database or table, by user."""


class SourceAccounts(Document, frozen=True, kw_only=True):
    """The source's users except `admin`, with their global grants and those on system tables, or None if unknown."""

    users: dict[str, list[tuple[tuple[str, ...], dict[str, bool]]] | None]


class Placement(Document, frozen=True, kw_only=True):
    """Where a table is stored at the source, and who may use it there.

    Attributes:
        id: Its ID at the source.
        servers: The IDs of the servers in `shards`; empty if unknown.
        grants, database_grants: None if the source's permissions could never be read.
        accounts: Added by `placement_of`, since they are stored once for all tables.
    """

    id: str
    shards: Layout = []
    servers: list[str] = []
    grants: UserPermissions | None = None
    database_grants: UserPermissions | None = None
    accounts: SourceAccounts | None = None


class DifferingKey(Document, frozen=True, kw_only=True):
    key: Any
    difference: str


class ComparisonOutcome(Document, frozen=True, kw_only=True):
    """`keys` lists some of the `different` rows. `is_whole` is whether all rows were compared."""

    rows: int
    different: int
    keys: list[DifferingKey]
    is_whole: bool


class ComparisonDocument(ComparisonOutcome, frozen=True, kw_only=True):
    at_ms: Number


SOURCES: Final = Collection("sources", SourceDocument)
REPLICATED_TABLES: Final = Collection("followed_tables", ReplicaDocument)  # by the table's ID at the source
REPLICATED_USERS: Final = Collection("followed_users", ReplicatedUser)  # by name
SYNC_STATES: Final = Collection(COPY_STATES, SyncState)  # by local table ID; also holds the heartbeat, so avoid `all`
HEARTBEATS: Final = Collection(COPY_STATES, LeaderHeartbeat)
COMPARISONS: Final = Collection("copy_comparisons", ComparisonDocument)  # the last one, by local table ID
PAST_GAPS: Final = Collection("copy_gaps", PastGaps)  # by local table ID
PLACEMENTS: Final = Collection("copy_placements", Placement)  # by local table ID
ACCOUNTS: Final = Collection("source_accounts", SourceAccounts)
ENDED_REPLICATION: Final = Collection("ended_replication", EndedReplication)
ONLY_KEY: Final = "source"  # of these two
PER_TABLE: Final = (SYNC_STATES, COMPARISONS, PAST_GAPS, PLACEMENTS)

NEVER_IN_SYNC: Final = SyncState(in_step=False, since_ms=0)


def stored_source(catalog: Catalog, source_id: str) -> SourceDocument:
    """Raises KeyError."""
    source = SOURCES.all(catalog)[source_id]
    if source.servers:
        return source
    # Release 0.6.0 recorded the source's servers only with each table.
    return replace(source, servers=sorted({key for one in PLACEMENTS.all(catalog).values() for key in one.servers}))


def current_source(catalog: Catalog) -> SourceDocument | None:
    return next((stored_source(catalog, key) for key in catalog.documents(SOURCES.name)), None)


def replicas(catalog: Catalog) -> dict[str, Table]:
    """Returns the local replicas by the IDs of their tables at the source."""
    by_uuid = catalog.tables_by_uuid
    return {key: by_uuid[link.table] for key, link in REPLICATED_TABLES.all(catalog).items() if link.table in by_uuid}


def placement_of(catalog: Catalog, table_id: int) -> Placement | None:
    """Returns what a restore needs to create a replicated table again."""
    unknown = SourceAccounts(users=dict.fromkeys(catalog.documents(REPLICATED_USERS.name)))
    placement = PLACEMENTS.get(catalog, str(table_id))
    return placement and replace(placement, accounts=ACCOUNTS.get(catalog, ONLY_KEY) or unknown)


def stop_replication_effects(catalog: Catalog) -> list[Effect]:
    """Returns the effects that end replication. Replicated tables and users become ordinary ones."""
    collections: list[Collection[Any]] = [SOURCES, REPLICATED_TABLES, *PER_TABLE, REPLICATED_USERS, ACCOUNTS]
    if replicas(catalog):  # an attempt that failed has not superseded it
        collections.append(ENDED_REPLICATION)
    return [collection.delete(key) for collection in collections for key in catalog.documents(collection.name)]

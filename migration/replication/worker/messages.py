"""The protocol between the server and the replication worker. Tables are identified by their IDs at the source."""

from typing import ClassVar, Final

from msgspec import Struct, field

from rewinddb.migration.cutover.worker.layouts import Layout
from rewinddb.migration.cutover.worker.messages import RequestResult, RunRequest
from rewinddb.migration.replication.worker.merge import ReadRequest
from rewinddb.model.table_definition import DEFAULT_SETTINGS
from rewinddb.server.jobs.messages import Command, Event, WorkerRequest

RECEIVING_INTERVAL_S: Final = 1.0

# -- the source's catalog


class TableRef(Struct, frozen=True):
    id: str
    db: str
    name: str

    @property
    def full_name(self) -> str:
        return f"{self.db}.{self.name}"


class TableSchema(TableRef, frozen=True):
    """`indexes` (by name) and `write_hook` are functions in base64. `chosen` is the name that selected the table."""

    primary_key: str = "id"
    settings: dict[str, str] = field(default_factory=DEFAULT_SETTINGS.copy)
    indexes: dict[str, str] = {}
    write_hook: str | None = None
    chosen: str | None = None


Grant = tuple[tuple[str, ...], dict[str, bool]]
"""A scope, as (), (database ID) or (database ID, table ID), and the permissions on it."""


class SourceCatalog(Event, tag="catalog", frozen=True, kw_only=True):
    """Sent when the source's catalog has changed.

    Attributes:
        databases: The names of the selected databases, by ID.
        tables: The selected tables.
        unavailable: Selected tables that cannot be described now. They count as neither changed nor dropped.
        missing: Selected names that match nothing, each with a suggestion.
        users: The grants of each user, or None for a user who is unlisted but may still exist. None with `users_error`.
        all_databases: The IDs of all listed databases.
        unlisted_databases: The IDs of databases that are unlisted but may still exist.
        all_tables: The IDs of all tables that exist or may still exist.
        unlisted_tables: Those of them that are not listed.
        layouts, servers: The shards of `tables`, and the IDs of their servers, by table ID.
        connected_servers: The IDs of all that are connected; none without permission.
        refresh: The number of the last `RefreshCatalog` that it reflects.
    """

    databases: dict[str, str] = {}
    tables: list[TableSchema] = []
    unavailable: list[TableRef] = []
    missing: dict[str, str] = {}
    users: dict[str, list[Grant] | None] | None = None
    users_error: str | None = None
    all_databases: list[str] = []
    unlisted_databases: list[str] = []
    all_tables: list[str] = []
    unlisted_tables: list[str] = []
    layouts: dict[str, Layout] = {}
    servers: dict[str, list[str]] = {}
    connected_servers: list[str] = []
    refresh: int = 0


# -- other events


class Heartbeat(Event, tag="heartbeat", frozen=True):
    """The catalog was polled and is unchanged."""


class ThrottleChanged(Event, tag="throttle", frozen=True):
    is_throttled: bool


class Notice(Event, tag="notice", frozen=True):
    """A difference between the source and its replica, for the server log."""

    text: str


class FeedEvent(Event, frozen=True):
    """Base class of the events of one table. `feed` is the number of its feed, which changes when that is reopened."""

    table: str
    feed: int


class FeedOpened(FeedEvent, tag="opened", frozen=True):
    estimated_rows: int


class FeedClosed(FeedEvent, tag="closed", frozen=True):
    reason: str


class BarrierPassed(FeedEvent, tag="barrier", frozen=True):
    number: int


class Receiving(FeedEvent, tag="receiving", frozen=True):
    """Data for the feed or the scan is arriving, but has not added up to an event for RECEIVING_INTERVAL_S."""

    is_scan: bool


class Changes(FeedEvent, tag="changes", frozen=True):
    """`data` is for `outbox.unpack_changes`. `received_s` is on the monotonic clock, which both processes share."""

    received_s: float
    size: int
    data: bytes


class ReadFailed(FeedEvent, tag="read_failed", frozen=True):
    reason: str


class ReadEvent(FeedEvent, frozen=True):
    is_comparison: bool


class RangeEnd(ReadEvent, tag="range_end", frozen=True):
    rows: int
    last: bytes | None


class ReadItems(ReadEvent, tag="items", frozen=True):
    """`data` is for `outbox.unpack_read_items`."""

    size: int
    data: bytes


class RowBlock(ReadEvent, tag="rows", frozen=True):
    """`data` has rows that are sorted and packed as the log stores them."""

    size: int
    data: bytes


class ReadComplete(ReadEvent, tag="read_complete", frozen=True):
    pass


# -- commands


class SetTables(Command, tag="tables", frozen=True):
    """Opens feeds on `tables`, and closes all others except those of `unavailable`."""

    tables: list[TableSchema]
    unavailable: list[str]


class Read(Command, tag="read", frozen=True):
    table: str
    feed: int
    is_comparison: bool
    request: ReadRequest
    full_speed: bool = False


class Acknowledge(Command, tag="acknowledge", frozen=True):
    """The server has processed events of this total `size`."""

    size: int


class RequestBarrier(Command, tag="barrier", frozen=True):
    number: int
    tables: list[str]


class RefreshCatalog(Command, tag="refresh", frozen=True):
    """Reads the catalog now, bypassing the cache of indexes."""

    number: int


ReplicationEvent = (
    SourceCatalog | Heartbeat | ThrottleChanged | Notice | RequestResult | Receiving
    | FeedOpened | FeedClosed | BarrierPassed | Changes | ReadFailed | RangeEnd | ReadItems | RowBlock | ReadComplete
)  # fmt: skip
ReplicationCommand = SetTables | Read | Acknowledge | RequestBarrier | RefreshCatalog | RunRequest


class Delays(Struct, frozen=True, kw_only=True):
    """Replication's long delays, which tests shorten.

    Attributes:
        absence_s: How long an object must be unlisted to count as dropped.
        persistent_error_s: The delay before a table is retried that may not be read or has an oversized document.
        proof_s: How long a job waits for a proof while nothing arrives.
    """

    absence_s: float = 60.0
    persistent_error_s: float = 30.0
    proof_s: float = 30.0


class ReadSource(WorkerRequest[None, ReplicationEvent, ReplicationCommand], tag="follow", frozen=True, kw_only=True):
    """Starts the worker.

    Attributes:
        local_servers: The IDs of this cluster's servers, none of which may be the source.
        tables: The names by which tables were selected earlier, by ID; None if unknown.
        servers: The IDs of the servers that stored them.
        databases: The IDs of the databases that the source had earlier.
        users: The users that were replicated earlier.
    """

    is_long_running: ClassVar[bool] = True
    url: str
    password_file: str = ""
    tls_ca_file: str = ""
    only: list[str] = []
    max_bytes_per_second: int = 0
    full_speed: bool = False
    local_servers: list[str] = []
    tables: dict[str, str | None] = {}
    servers: dict[str, list[str]] = {}
    databases: list[str] = []
    users: list[str] = []
    delays: Delays = Delays()

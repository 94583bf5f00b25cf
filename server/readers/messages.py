"""The message types exchanged between the server and a reader: setup, status and parts of scans.

The server starts its readers itself, so both run the same version and these need no compatibility guarantees.
"""

from typing import Any, Final

import msgspec

from rewinddb.model.values.key_splits import Range
from rewinddb.reql.context.query_stats import ShapeStats
from rewinddb.server.system_tables.server_info import ServerInfo

READER: Final = 0  # the member IDs of the two in `proxy/forward.py`
SERVER: Final = 1

RUNNING: Final = "running"  # subjects of MessageKind.REQUEST
SEND_STATUS: Final = "status"
KILL: Final = "kill"
CONNECTIONS: Final = "connections"
CLOSE: Final = "close"


RaftTerms = tuple[int, list[tuple[int, int]]]
"""(number of term updates sent to readers, [(first entry, raft_term), ...])"""


class ReaderSetup(msgspec.Struct, frozen=True, kw_only=True):
    """The startup configuration of a reader.

    Attributes:
        settings: The server's settings, as nested mappings.
        server_info: The server's identity.
        cluster_id: The ID of the history that its log belongs to.
        rows: The directory of the initial checkpoint.
        log: The directory of the server's WAL.
        memory_bytes: The limit for all `processes` together.
        slot: This process's slot number among them.
        forwards_scans: Whether another reader is dedicated to long scans.
    """

    settings: dict[str, Any]
    server_info: ServerInfo
    cluster_id: str
    login_secret: str
    rows: str
    log: str
    terms: RaftTerms
    cache_bytes: int
    memory_bytes: int
    processes: int
    slot: int
    forwards_scans: bool


class QueryResources(msgspec.Struct, frozen=True):
    """What the queries and jobs of one process hold. All are zero while none is running and no view is open.

    Attributes:
        subscriptions: Of changefeeds.
        snapshots: Of the rows, including views and those of atomic queries.
        reservations: The tables that an atomic query has reserved.
    """

    subscriptions: int = 0
    snapshots: int = 0
    reservations: int = 0


class ReaderStatus(msgspec.Struct, frozen=True, kw_only=True):
    """A reader's periodic status report.

    Attributes:
        connections_received: Total connections received from the server.
        read: Rows read since the previous report, by table ID.
        opened: Connections opened since the previous report.
        durations: Query latencies since the previous report; see `LatencyHistogram.take`.
        is_scan_free: No long scan has run recently.
        users: The number of connections per user.
        query_stats: Those of the queries since the previous report.
        noreply_failures: Their number since the previous report.
    """

    applied_index: int = 0
    connections_received: int = 0
    connections: int = 0
    active: int = 0
    queries_total: int = 0
    memory_bytes: int = 0
    read: dict[int, int] = {}
    opened: int = 0
    durations: tuple[tuple[int, ...], int, float] = ((), 0, 0.0)
    is_scan_free: bool = True
    resources: QueryResources = QueryResources()
    users: dict[str, int] = {}
    query_stats: list[ShapeStats] = []
    noreply_failures: int = 0


class ScanPartRequest(msgspec.Struct, frozen=True, array_like=True):
    """A part of a query's scan: the rows in a range of keys. See `reql.streams.parallel_scan.PartScan`."""

    body: bytes
    user: str
    now_s: float
    scan_id: tuple[int, int]
    before: int
    keys: Range
    log_index: int  # of the state that the query reads


class ScanPartResult(msgspec.Struct, frozen=True, array_like=True):
    """The result of a part. `state` is MessagePack, or None if the part failed. `rest` is the unscanned range."""

    state: bytes | None
    rest: Range | None
    rows_read: int = 0

"""The server's requests to the source, and its protocol with the reverse replication worker."""

from pathlib import Path
from typing import Any, ClassVar

from msgspec import Struct

from rewinddb.migration.cutover.worker.inventory import Inventory
from rewinddb.migration.cutover.worker.layouts import Layout
from rewinddb.model.documents import Document
from rewinddb.server.jobs.messages import Command, Event, WorkerRequest
from rewinddb.wal.log_tail import Known

Hooks = dict[str, str | None]
"""Write hooks by table ID at the source: the function in base64, as `get_write_hook` returns it, or None."""

# -- requests to the source, which both workers can run


class SourceRequest[ResultT](Struct, tag=True, frozen=True):
    result_type: ClassVar[Any] = None


class Connect(SourceRequest[None], frozen=True):
    """Reopens the connection pool, so that no connection has to be opened while clients are held."""


class SourceAdmin(Struct, frozen=True):
    """The user `admin` at the source. `password` is None unless replication logs in as `admin`."""

    salt: str
    password: str | None


class ReadAdmin(SourceRequest[SourceAdmin], frozen=True):
    result_type: ClassVar[Any] = SourceAdmin


class ReadInventory(SourceRequest[Inventory], frozen=True):
    """With `counts_rows`, also counts the rows of every table whose ID is not in `uncounted`."""

    result_type: ClassVar[Any] = Inventory
    counts_rows: bool
    uncounted: list[str] = []


class DirectClient(Struct, frozen=True, order=True):
    address: str
    user: str


class SurveyResult(Struct, frozen=True):
    """`connections` is the number of connections that are not this server's, or None if it is unknown."""

    version: str
    can_block_writes: bool
    clients: list[DirectClient]
    connections: int | None


class Survey(SourceRequest[SurveyResult], frozen=True):
    """Samples the source's clients. `own_ports` are the local ports of the server's connections to it."""

    result_type: ClassVar[Any] = SurveyResult
    own_ports: list[int]
    duration_s: float


class BlockWrites(SourceRequest[None], frozen=True):
    hooks: Hooks
    address: str


class Flush(SourceRequest[None], frozen=True):
    tables: list[str]


class UnblockWrites(SourceRequest[None], frozen=True):
    hooks: Hooks
    restores_missing: bool


AnyRequest = Connect | ReadAdmin | ReadInventory | Survey | BlockWrites | Flush | UnblockWrites


class RunRequest(Command, tag="request", frozen=True):
    number: int
    request: AnyRequest


class RequestResult(Event, tag="result", frozen=True):
    number: int
    result: Any = None
    error: str | None = None


# -- reverse replication


class ReverseState(Document, frozen=True, kw_only=True):
    """The stored state of reverse replication. The worker updates the dicts of its own copy in place.

    It is saved after the changes that it covers, so the next leader may repeat some changes but never skips one.

    Attributes:
        index: The last log entry that the source has.
        databases: IDs at the source, by local UUID.
        tables: IDs at the source, by local ID.
        indexes: Names, by local ID.
        hooks: What replaces each table's write block at a rollback.
        shapes: The numbers of shards and replicas, by table ID at the source.
        layouts: The layouts of dropped tables, by "db.table".
        passwords: For each user, the local salt of the password that the source is known to accept.
        unfenced: The names of tables that were found without their write block, by ID at the source.
        servers: The source's server IDs, as keys.
        problems: Changes that an earlier version skipped because the source refused them.
    """

    index: int
    databases: dict[str, str] = {}
    tables: dict[str, str] = {}
    indexes: dict[str, str] = {}
    hooks: Hooks = {}
    shapes: dict[str, tuple[int, int]] = {}
    layouts: dict[str, Layout] = {}
    passwords: dict[str, str] = {}
    unfenced: dict[str, str] = {}
    servers: dict[str, bool] = {}
    problems: dict[str, str] = {}


class LocalCatalog(Struct):
    """The server's catalog when the worker started.

    Attributes:
        next_id: Greater than all `ids`.
        ids: The IDs of all tables and indexes.
        tables: Table IDs by UUID.
        databases: Names by UUID.
        system: "rethinkdb" and "rethinkdb.TABLE" by UUID, for the system tables that RethinkDB has too.
    """

    next_id: int = 0
    ids: set[int] = set()
    tables: dict[str, int] = {}
    databases: dict[str, str] = {}
    system: dict[str, str] = {}

    def is_dropped(self, local_id: int) -> bool:
        return local_id < self.next_id and local_id not in self.ids


class ApplyLog(Command, tag="apply", frozen=True):
    log: Known


class Audit(Command, tag="audit", frozen=True):
    """Checks the source's tables, and restores missing write blocks."""


class AddPasswords(Command, tag="passwords", frozen=True):
    by_salt: dict[str, str]


class StateSaved(Command, tag="saved", frozen=True):
    """Acknowledges one `Applied.state`."""


class Applied(Event, tag="applied", frozen=True):
    """The source has all entries up to `index` on disk.

    Attributes:
        rows: The number of rows written since the previous event.
        state: The new state, if it has changed.
        audit_error: Set in the response to `Audit`: what is wrong, or "".
    """

    index: int
    rows: int
    state: ReverseState | None = None
    audit_error: str | None = None


ReverseEvent = Applied | RequestResult
ReverseCommand = ApplyLog | Audit | AddPasswords | StateSaved | RunRequest


class ReplicateToSource(WorkerRequest[None, ReverseEvent, ReverseCommand], tag="write_back", frozen=True, kw_only=True):
    """Starts reverse replication. `address` is the HOST:PORT that the error of a write block names."""

    is_long_running: ClassVar[bool] = True
    url: str
    password_file: str = ""
    tls_ca_file: str = ""
    log_directory: Path
    state: ReverseState
    catalog: LocalCatalog
    address: str

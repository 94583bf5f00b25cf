"""The document that says which cluster owns the data during a migration. A new leader recovers from it alone.

(none)        The source owns the data and is replicated.
HOLDING       The source owns the data. Clients are held, and the source may be blocked.
OWNED         This cluster owns the data, and replicates its changes to the source.
ROLLING_BACK  This cluster owns the data. Clients are held until the source has the last change.
UNBLOCKING    The source owns the data. Clients are held until its write block is removed.
FINISHED      This cluster owns the data permanently.
"""

from typing import Final

from rewinddb.migration.cutover.worker.messages import Hooks, ReverseState
from rewinddb.migration.replication.documents import ReplicaDocument, SourceDocument, replicas
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import Collection, Document, Number
from rewinddb.model.errors import RewindError
from rewinddb.model.log.effect import Effect

HOLDING: Final = "holding"
OWNED: Final = "here"
ROLLING_BACK: Final = "returning"
UNBLOCKING: Final = "returned"
FINISHED: Final = "finished"


class Ownership(Document, frozen=True, kw_only=True, omit_defaults=True):
    """Each state stores only the fields that it needs.

    Attributes:
        attempt: The ID of the job that wrote it.
        hooks: The source's own write hooks, while a write block may have to be removed.
        is_rollback: Whether UNBLOCKING ends a rollback rather than an aborted cutover.
        is_closed: Whether the tables reject writes, in the last phase of ROLLING_BACK.
        source: The document of the replaced source.
        copies: The documents of the replicas at the cutover.
        users: The users that came from the source.
        salts: The salts of all local passwords at the cutover, which reveal later changes.
        admin_salt: The same for `admin`, whom the source authenticates while it is unchanged.
        source_admin_salt: The salt of `admin` at the source, which reveals a server with an empty disk.
        since_ms: The time of the cutover.
        url: The former source, once FINISHED.
    """

    state: str
    attempt: str
    hooks: Hooks | None = None
    is_rollback: bool = False
    is_closed: bool = False
    source: SourceDocument | None = None
    copies: dict[str, ReplicaDocument] | None = None
    users: list[str] | None = None
    salts: dict[str, str] | None = None
    admin_salt: str | None = None
    source_admin_salt: str | None = None
    since_ms: Number | None = None
    url: str | None = None

    @property
    def hold_id(self) -> str:
        """Distinguishes one hold of the clients from another."""
        return f"{self.attempt} {self.state}"


OWNERSHIP: Final = Collection("ownership", Ownership)
_OWNERSHIP_KEY: Final = "state"
REVERSE_STATES: Final = Collection(OWNERSHIP.name, ReverseState)
REVERSE_STATE_KEY: Final = "written"


def ownership(catalog: Catalog) -> Ownership | None:
    return OWNERSHIP.get(catalog, _OWNERSHIP_KEY)


def reverse_state(catalog: Catalog) -> ReverseState | None:
    return REVERSE_STATES.get(catalog, REVERSE_STATE_KEY)


def first_unreplicated_index(catalog: Catalog) -> int | None:
    """Returns the first log entry that a replaced source may lack."""
    state = reverse_state(catalog)
    return None if state is None else state.index + 1


def is_in_state(catalog: Catalog, *states: str, attempt: str | None = None) -> bool:
    document = ownership(catalog)
    return document is not None and document.state in states and attempt in (None, document.attempt)


def is_owner(catalog: Catalog) -> bool:
    """Whether this cluster has replaced the source."""
    return is_in_state(catalog, OWNED, ROLLING_BACK, FINISHED)


def is_held(catalog: Catalog) -> bool:
    return is_in_state(catalog, HOLDING, ROLLING_BACK, UNBLOCKING)


def replaced_source(catalog: Catalog) -> SourceDocument | None:
    """Returns the source that this cluster has replaced, for as long as a rollback is possible."""
    document = ownership(catalog)
    return document.source if document is not None and document.state in (OWNED, ROLLING_BACK) else None


def write_refusals(catalog: Catalog) -> dict[int | str, str]:
    """Returns the error for a write to each table (by ID) and database (by UUID) that the migration protects."""
    return read_only_reasons(catalog) | frozen_tables(catalog)


def read_only_reasons(catalog: Catalog) -> dict[int | str, str]:
    """Returns the error for a write to each replica (by ID) and to each database that has one (by UUID)."""
    reasons: dict[int | str, str] = {}
    for table in replicas(catalog).values():
        database = catalog.databases_by_uuid[table.database]
        reasons[table.table_id] = (
            f"Table `{database.name}.{table.name}` is a live copy of another server's table and is read-only here. "
            "Write to that server, or end replication with `rewinddb replicate --stop`."
        )
        reasons[database.uuid] = (
            f"Database `{database.name}` contains a live copy of another server's table and cannot be changed here. "
            "End replication first with `rewinddb replicate --stop`."
        )
    return reasons


def frozen_tables(catalog: Catalog) -> dict[int | str, str]:
    """Returns the error for writes to each table, by ID, while the source receives the last changes of a rollback."""
    document, state = ownership(catalog), reverse_state(catalog)
    if document is None or state is None or not document.is_closed:
        return {}
    return dict.fromkeys(map(int, state.tables), "A rollback to the source is in progress. Try again in a moment.")


def change_ownership(catalog: Catalog, expected: Ownership | None, new: Ownership | None) -> list[Effect]:
    """Returns the effects that replace or delete the document. Raises RewindError unless it equals `expected`."""
    if ownership(catalog) != expected:
        raise RewindError("Another job or server has changed which cluster owns the data.")
    if new is None:
        return [OWNERSHIP.delete(_OWNERSHIP_KEY), REVERSE_STATES.delete(REVERSE_STATE_KEY)]
    return [OWNERSHIP.put(catalog, _OWNERSHIP_KEY, new)]

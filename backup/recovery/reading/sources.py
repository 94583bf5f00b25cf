"""The two views of a `History` that readers get: the way to a recovery target, and a span without gaps."""

from dataclasses import dataclass, replace

from rewinddb.backup.recovery.reading.image_rows import ImageRows
from rewinddb.backup.vaults.format.log import Entries, Log
from rewinddb.backup.vaults.format.manifest import BareState, BaseState
from rewinddb.backup.vaults.format.plan import ReplayPlan
from rewinddb.backup.vaults.format.row_filter import RowFilter
from rewinddb.backup.vaults.planning.proved_states import FollowLog
from rewinddb.model.catalog import Catalog
from rewinddb.model.log.effect_types import CreateDatabase, CreateTable
from rewinddb.storage.catalog_documents import creation_effects


@dataclass(frozen=True, slots=True)
class RestoreSource:
    """A plan, the log, and the rows of the plan's base state.

    Attributes:
        is_own: this cluster is known to have made the base state.
        is_trusted: this server wrote both the base state and the log.
        follow: waits for more of the log, if that comes from a vault.
    """

    plan: ReplayPlan
    log: Log
    rows: ImageRows
    is_own: bool = False
    is_trusted: bool = False
    follow: FollowLog | None = None

    def entries(self, only: RowFilter | None = None) -> Entries:
        plan = self.plan
        return self.log.read(plan.image.log_index + 1, plan.last_index, only=only, until_ms=plan.until_ms)

    def span(self, last_index: int) -> HistorySpan:
        """Returns the base state with the log up to an entry, which may be after the target."""
        return HistorySpan(self.plan.image, last_index, self.log, self.rows, is_contiguous=False)


@dataclass(frozen=True, slots=True)
class HistorySpan:
    """A base state and the log after it. `is_contiguous` means that no gap follows the previous span."""

    base: BaseState
    last_index: int
    log: Log
    rows: ImageRows
    is_contiguous: bool

    def entries(self, only: RowFilter | None = None) -> Entries:
        return self.log.read(self.base.log_index + 1, self.last_index, only=only)

    def with_known_tables(self, known: Catalog) -> HistorySpan:
        """Adds previously known tables to a span that lacks older ones, if their databases still exist.

        They may have been renamed or dropped meanwhile; a version after a gap is flagged as such.
        """
        base = self.base
        if base.knows_tables or not isinstance(base, BareState):
            return self
        databases = {made.uuid for made in CreateDatabase.among(base.catalog)}
        tables = [made for made in CreateTable.among(creation_effects(known)) if made.database in databases]
        return replace(self, base=replace(base, catalog=(*base.catalog, *tables)))

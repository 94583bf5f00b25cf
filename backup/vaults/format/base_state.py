"""The states from which a replay of the log can start."""

from __future__ import annotations

from collections.abc import Container
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from rewinddb.model.effect import Effect

if TYPE_CHECKING:
    from rewinddb.backup.vaults.format.manifest import ImageManifest, TableImage

LOG_START: Final = "own-log"  # what plans call the state before a server's local log


class BaseState:
    """The state after the entry `log_index`: a base backup (`ImageManifest`), a local checkpoint, or a `BareState`.

    Attributes:
        image: its name.
        catalog: effects that recreate the catalog, including users and permissions.
        next_id: the catalog's next unused table or index ID.
        selection: "db" or "db.table" names; empty for the whole server.
        left_out: (table_id, "db.table") of the tables that existed but were not selected.
        ancestors: the base backups that it depends on, oldest first.
    """

    __slots__ = ()
    image: str
    cluster_id: str
    log_index: int
    raft_term: int
    time_ms: int
    catalog: tuple[Effect, ...]
    tables: tuple[TableImage, ...]
    next_id: int
    selection: tuple[str, ...]
    left_out: tuple[tuple[int, str], ...]
    ancestors: tuple[ImageManifest, ...]

    @property
    def knows_tables(self) -> bool:
        """False for the state before a log that starts after the data: only the tables created since are known."""
        return self.image != LOG_START or not self.log_index

    @property
    def is_whole_server(self) -> bool:
        """Whether it covers the whole server, so that the whole log can be replayed on it."""
        return not self.selection

    @property
    def rows(self) -> int:
        return sum(table.rows for table in self.tables)

    @property
    def row_bytes(self) -> int:
        return sum(table.row_bytes for table in self.tables)

    @property
    def restore_bytes(self) -> int:
        """The stored bytes that a restore reads, including those in ancestors."""
        layers = (layer for table in self.tables for layer in (*table.layers, table.base.index_blocks))
        return sum(block.stored_bytes for layer in layers for block in layer)

    def needs(self, images: Container[str]) -> bool:
        """Whether reading this state reads one of the named ones."""
        return any(one.image in images for one in (self, *self.ancestors))


@dataclass(frozen=True, slots=True)
class BareState(BaseState):
    """A base state with no rows to load: the start of a server's log, or the position that a reader has reached."""

    image: str
    cluster_id: str
    log_index: int
    raft_term: int
    time_ms: int
    catalog: tuple[Effect, ...] = ()
    tables = selection = left_out = ancestors = ()
    next_id = 0

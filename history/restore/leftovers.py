"""Drops the hidden tables of restores that a crash or a failover has left unfinished."""

import logging
from collections.abc import Callable
from typing import Final

from twisted.python.failure import Failure

from rewinddb.model.catalog import Catalog, Database
from rewinddb.model.log.effect import Effect
from rewinddb.model.log.origin import WritingQuery
from rewinddb.model.scratch_databases import scratch_databases
from rewinddb.proxy.fibers import FiberPool
from rewinddb.server.data.replica import Replica
from rewinddb.server.system_tables.db_config import drop_effects

log = logging.getLogger("rewinddb.backup")

CLEANUP_QUERY: Final = "cleanup of an unfinished restore"  # the query text in the log


class RestoreLeftovers:
    """Call `tick` once per second. `running_uuid` returns the database of the restore in progress, if any."""

    def __init__(
        self, data: Replica, fibers: FiberPool, is_leader: Callable[[], bool], running_uuid: Callable[[], str | None]
    ) -> None:
        self._data = data
        self._fibers = fibers
        self._is_leader = is_leader
        self._running_uuid = running_uuid
        self._has_cleaned_up = False

    def tick(self) -> None:
        """Looks for leftovers once each time that this server has become the leader."""
        if not self._is_leader():
            self._has_cleaned_up = False
            return
        if self._has_cleaned_up:
            return
        self._has_cleaned_up = True
        if self._leftovers(self._data.catalog):
            self._fibers.run_task(self._clean_up).addErrback(self._on_cleanup_failed)

    def _clean_up(self) -> None:
        self._data.change_catalog(self._cleanup_effects, WritingQuery("", "", CLEANUP_QUERY))

    def _leftovers(self, catalog: Catalog) -> list[Database]:
        return [database for database in scratch_databases(catalog) if database.uuid != self._running_uuid()]

    def _cleanup_effects(self, catalog: Catalog, allocate_id: Callable[[], int]) -> tuple[list[Effect], None]:
        effects = []
        for database in self._leftovers(catalog):
            log.info("dropping %s, left by an unfinished restore", database.name)
            effects += drop_effects(database)
        return effects, None

    def _on_cleanup_failed(self, failure: Failure) -> None:
        self._has_cleaned_up = False
        log.warning("cleanup of an unfinished restore failed: %s", failure.value)

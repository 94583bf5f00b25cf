"""All that the rest of a server knows of migration. Its services are loaded only on a server that has a source.

What protects data does not wait for them: replicas are read-only, and the log that a source lacks is retained, from
the moment at which the catalog says so. Jobs do wait, since a backup or a restore must know about replicas.
"""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from rewinddb.backup.service.service import BackupService
from rewinddb.history.service import HistoryService
from rewinddb.migration import CUTOVERS_TABLE, REPLICA_STATES_TABLE
from rewinddb.migration.replication.documents import REPLICATED_TABLES, SOURCES, SYNC_STATES
from rewinddb.migration.replication.ownership import OWNERSHIP, first_unreplicated_index, write_refusals
from rewinddb.proxy.connection import Connection
from rewinddb.server.context import ServerContext
from rewinddb.server.on_demand import OnDemand
from rewinddb.server.system_tables import SystemTable

if TYPE_CHECKING:
    from rewinddb.migration.replication.status import SourceStatus
    from rewinddb.migration.services import MigrationServices

COLLECTIONS: Final = (SOURCES.name, REPLICATED_TABLES.name, SYNC_STATES.name, OWNERSHIP.name, CUTOVERS_TABLE)
"""A document in any of these puts migration in use."""


class Migration:
    """Call `tick` once per second."""

    def __init__(self, server: ServerContext, backups: BackupService, history: HistoryService) -> None:
        self._server = server
        import_services = partial(_import_services, server, backups, history)
        self._services = services = OnDemand(server, "migration from RethinkDB", import_services, self._is_in_use)
        services.declare(SystemTable(SOURCES.name, changes_catalog=True, is_leader_only=True))
        services.declare(SystemTable(CUTOVERS_TABLE, changes_catalog=True))
        services.declare(SystemTable(REPLICA_STATES_TABLE, is_open=True), has_rows_while_unused=True)
        services.open()
        server.documents.queues.prepare = services.start_if_in_use
        self.issues = services.issues

    def _is_in_use(self) -> bool:
        settings, catalog = self._server.settings, self._server.machine.catalog
        return bool(settings.sources or settings.driver.upstream.servers or any(map(catalog.documents, COLLECTIONS)))

    async def begin(self) -> None:
        """Called when the server has caught up with the log, before it accepts clients. Raises RewindError."""
        await self._services.start_if_in_use()
        self.protect()
        self.ownership_changed()

    def tick(self) -> None:
        self._services.tick()
        if services := self._services.service:
            services.tick()

    def log_proofs(self) -> None:
        """Call before a planned stop."""
        if services := self._services.service:
            services.replication.log_proofs()

    def stop(self) -> None:
        if services := self._services.service:
            services.stop()

    def protect(self) -> None:
        """Makes exactly the replicas read-only. Call it whenever their documents or the ownership may have changed."""
        replica = self._server.replica
        replica.admission.read_only = write_refusals(replica.catalog)
        if services := self._services.service:
            services.replication.stop_if_removed()

    def sources_changed(self) -> None:
        self._services.tick()
        if services := self._services.service:
            services.replication.sources_changed()

    def ownership_changed(self) -> None:
        self._services.tick()
        if services := self._services.service:
            services.cutover.client_hold.sync()

    def keep_from(self) -> int | None:
        """Returns the first log entry that a replaced source may lack. Any member may have to replicate it."""
        return first_unreplicated_index(self._server.documents.catalog())

    def new_connection(self) -> Connection:
        """Creates the protocol for a new driver connection. The services of a proxy have been there from the start."""
        services = self._services.service
        return Connection(self._server.clients) if services is None else services.cutover.new_connection()

    def statuses(self) -> list[SourceStatus]:
        services = self._services.service
        return [] if services is None else services.replication.statuses()


def _import_services(
    server: ServerContext, backups: BackupService, history: HistoryService
) -> Callable[[], MigrationServices]:
    from rewinddb.migration.services import MigrationServices

    return partial(MigrationServices, server, backups, history)

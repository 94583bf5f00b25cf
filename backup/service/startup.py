"""Creates the backup service and registers it with the server."""

from collections.abc import Callable

from rewinddb.backup.service.checkpoints.lifecycle import CheckpointManager
from rewinddb.backup.service.service import BackupService
from rewinddb.backup.service.tables import backup_tables
from rewinddb.server.context import ServerContext


def create_backup_service(
    server: ServerContext, *, checkpoints: CheckpointManager, log_limit: Callable[[], int]
) -> BackupService:
    """Creates the service, connects it to the cluster, and registers its system tables and issues."""
    service = BackupService(server, checkpoints=checkpoints, log_limit=log_limit)
    service.connect(server.cluster, server.shared_status)
    server.system_tables.add(*backup_tables(service, server.settings.backup.enabled))
    server.issues.add(lambda catalog, identifier_format: service.issues())
    return service

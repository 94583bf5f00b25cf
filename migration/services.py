"""Creates the services of a migration, connects them to the server, and passes its events on to them."""

from rewinddb.backup.service.service import BackupService
from rewinddb.history.service import HistoryService
from rewinddb.migration.cutover.service import CutoverService
from rewinddb.migration.replication.service import create_replication
from rewinddb.migration.source_jobs.service import SourceJobs
from rewinddb.server.context import ServerContext


class MigrationServices:
    """Call `tick` once per second."""

    def __init__(self, server: ServerContext, backups: BackupService, history: HistoryService) -> None:
        self.replication = create_replication(server)
        source = SourceJobs(server, backups, self.replication)
        backups.connect_source(source)
        history.connect_source(source)
        self.cutover = CutoverService(server, backups=backups, replication=self.replication)

    def tick(self) -> None:
        self.replication.tick()
        self.cutover.client_hold.sync()  # a hold may have begun while the code was being loaded
        self.cutover.tick()

    def stop(self) -> None:
        self.cutover.stop()
        self.replication.stop()

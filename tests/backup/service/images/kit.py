"""A scripted server that can take base backups."""

from twisted.internet.defer import succeed

from rewinddb.backup.vault_requests import CapturedImage, VaultOpened
from rewinddb.backup.vaults.format.manifest import ImageSummary, TableSummary
from rewinddb.model.errors import Overloaded
from rewinddb.server.jobs.messages import Progress
from tests.backup.service.kit import ScriptedServer

LABEL = {"format": 1, "id": "location", "cluster_id": "c1", "created_ms": 1}


class CaptureServer(ScriptedServer):
    """Also its own `ServerData`. The next `overloads` checkpoints are refused."""

    applied_index = 100
    overloads = 0

    def count(self, table_id):
        return 10 * table_id

    def term(self, log_index):
        return 3

    def checkpoint(self, directory):
        if self.overloads:
            self.overloads -= 1
            raise Overloaded("busy")
        directory.mkdir()
        return succeed(self.applied_index)

    @property
    def checkpoints(self):
        return list(self.context.work_dir.glob("*"))


def open_vault(worker):
    worker.emit(VaultOpened(LABEL))


def report_rows(worker, rows):
    worker.report(Progress("orders", rows, 10 * rows))


def complete(worker, rows):
    tables = [TableSummary("shop", "orders", rows, 10 * rows)]
    summary = ImageSummary(image="i", log_index=100, time_ms=1, rows=rows, bytes=10 * rows, tables=tables)
    worker.done.callback(CapturedImage(summary, "m1"))

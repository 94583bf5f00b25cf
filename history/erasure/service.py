"""Assembles the components of erasure, and registers its system table and issues."""

from collections.abc import Callable, Sequence

from rewinddb.backup.service.service import BackupService
from rewinddb.history.erasure.eraser import Eraser
from rewinddb.history.erasure.local_purge import LocalPurge, PurgePorts
from rewinddb.history.erasure.member import Branches, MemberErasures
from rewinddb.history.erasure.request import ERASURES, erasures_table
from rewinddb.history.erasure.runner import ErasureRunner, describe_erasure
from rewinddb.history.service import HistoryService
from rewinddb.model.erasure import ERASURE_LIST, Erasure
from rewinddb.server.context import ServerContext
from rewinddb.server.jobs.queue import JobQueue
from rewinddb.server.system_tables import SystemTable


class ErasureService:
    """Call `tick` once per second. For `close_snapshots`, see `MemberErasures`."""

    def __init__(
        self,
        server: ServerContext,
        backups: BackupService,
        history: HistoryService,
        *,
        branches: Branches,
        ports: PurgePorts,
        close_snapshots: Callable[[], None],
    ) -> None:
        self.member = MemberErasures(server, LocalPurge(server, backups, ports), branches, close_snapshots)
        self._eraser = Eraser(server, backups, history)
        self._runner = runner = ErasureRunner(server, backups, history, self._eraser, self.member)
        queue = JobQueue(
            ERASURES, server.documents, seconds=server.launcher.seconds, work=runner.run, describe=describe_erasure
        )
        listed = SystemTable(
            ERASURE_LIST.name, lambda env, _: env.rows.catalog.documents(ERASURE_LIST.name).values(), admin_only=True
        )
        server.system_tables.add(erasures_table(queue, runner.selections), listed)
        backups.issue_sources.append(runner.delivery.issues)

    def tick(self) -> None:
        self.member.tick()
        self._runner.delivery.tick()
        self._runner.purges.tick()
        self._runner.forget_selections()

    async def inherit(self, erasures: Sequence[Erasure]) -> None:
        """Applies the erasures of a branch's server to the branch, and to its own branches. Raises RewindError."""
        await self._eraser.inherit(erasures)
        await self.member.erase_in_branches()

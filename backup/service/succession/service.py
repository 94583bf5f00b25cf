"""Assembles this package for a server, and publishes the cluster's role in `rethinkdb.succession` and as issues."""

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import TypedDict

from rewinddb.backup.service.documents import VaultDocument
from rewinddb.backup.service.service import BackupService
from rewinddb.backup.service.succession.claim_delivery import ClaimDelivery
from rewinddb.backup.service.succession.fence import LISTING_TIMEOUT_S, Fence
from rewinddb.backup.service.succession.handover import HandoverRecorder
from rewinddb.backup.service.succession.request import ROLE_CHANGES, describe_role_change, parse_role_change
from rewinddb.backup.service.succession.rivals import Rivals
from rewinddb.backup.service.succession.role_changes import RoleChanger
from rewinddb.backup.service.succession.running_writers import RunningWriters
from rewinddb.backup.service.succession.startup_check import StartupCheck
from rewinddb.model.documents import Row
from rewinddb.model.errors import RewindError
from rewinddb.model.issue import Issue
from rewinddb.model.succession import SUCCESSION, Role, Succession
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.responses import WaitTimeout
from rewinddb.server.context import ServerContext
from rewinddb.server.jobs.queue import JobQueue
from rewinddb.server.jobs.table import job_table
from rewinddb.server.system_tables import SystemTable
from rewinddb.server.system_tables.row_parser import refuse


class SuccessionRow(TypedDict):
    """The one row of `rethinkdb.succession`."""

    id: str
    state: Role
    family: str
    claim: int
    predecessor: str | None
    fork_index: int | None
    replaced_by: str | None


class SuccessionService:
    """Owns and drives the components that track and change the cluster's role.

    Call `tick` once per second. `end_feeds` fails the changefeeds of all the server's processes.
    """

    def __init__(
        self, server: ServerContext, backups: BackupService, writers: RunningWriters, end_feeds: Callable[[], None]
    ) -> None:
        self._server = server
        self._backups = backups
        self._end_feeds = end_feeds
        self.fence = Fence(server, self._on_change)
        self._rivals = Rivals(backups, self.fence, self._driver_address)
        self._delivery = ClaimDelivery(backups, self.fence, self._rivals)
        self._handover = HandoverRecorder(backups, self.fence, self._rivals)
        self.startup_check = StartupCheck(server, self.fence, writers.hold_jobs)
        documents = server.documents
        seconds, changer = server.launcher.seconds, RoleChanger(backups, self.fence, self._rivals, writers)
        queue = JobQueue(ROLE_CHANGES, documents, seconds=seconds, work=changer.run, describe=describe_role_change)
        server.system_tables.add(
            job_table(queue, lambda change: parse_role_change(change, documents.now_ms()), failed="role change failed"),
            SystemTable(SUCCESSION.name, self._rows),
        )
        backups.archiver.on_claim = self.fence.on_claim
        backups.check_resume = self._check_resume
        backups.issue_sources.append(self._issues)

    def tick(self) -> None:
        self.fence.tick()
        self.startup_check.tick()
        self._rivals.tick()
        self._handover.tick()
        self._delivery.tick()

    def _driver_address(self) -> str:
        cluster, port = self._server.cluster, self._server.settings.driver.port
        if (member := cluster.members.get(cluster.member_id)) is None:
            return f"localhost:{port}"
        return f"{member.address.rpartition(':')[0] or 'localhost'}:{member.about.get('driver_port', port)}"

    def _on_change(self, state: Succession) -> None:
        """Holds backups and vault tasks while the cluster is read-only."""
        for queue in (self._backups.backup_queue, self._backups.task_queue):
            queue.holds += -1 if state.is_current else 1

    def on_document(self) -> None:
        """Applies a change of the stored role. A read-only cluster ends its changefeeds, so that clients move on.

        Called while the document is being applied, and after a snapshot has replaced the state.
        """
        self.fence.sync()
        if not self.fence.stored.is_current:  # the feeds have been given every change that precedes it
            self._server.timers.callLater(0, self._end_feeds)

    def _check_resume(self, env: Env, vault: VaultDocument) -> None:
        """Refuses to resume a vault whose claims would fence the cluster. One that cannot be read may be resumed."""
        if self.fence.state.replaced_by is not None:
            return
        claim = None
        with suppress(WaitTimeout, RewindError):
            claim = env.fibers.wait(self.fence.read_fencing_claim(vault), LISTING_TIMEOUT_S)
        if claim is not None and not claim.problem:
            raise refuse(
                f"Resuming vault `{vault.name}` would make this cluster read-only, because the cluster "
                f"{claim.cluster_id} was promoted there.  If this cluster is the current one, first run "
                f"`{self._rivals.suggested_promotion([claim.cluster_id])}`."
            )

    def _rows(self, env: Env, identifier_format: str) -> Iterator[Row]:
        state = self.fence.state
        row = SuccessionRow(
            id=state.cluster_id,
            state=state.role,
            family=state.family,
            claim=state.number,
            predecessor=None if state.ancestry is None else state.ancestry.predecessor,
            fork_index=None if state.ancestry is None else state.ancestry.fork_index,
            replaced_by=None if state.replaced_by is None else state.replaced_by.cluster_id,
        )
        yield dict(row)

    def _issues(self) -> Iterator[Issue]:
        state = self.fence.state
        if state.is_current:
            for source in (self.startup_check, self._rivals, self._delivery, self._handover):
                yield from source.issues()
            return
        successor = None if state.replaced_by is None else state.replaced_by.cluster_id
        command = self._rivals.suggested_promotion({*self._rivals.cluster_ids(), *filter(None, [successor])})
        if successor is None:
            text = (
                "This cluster was demoted, and is read-only. Run `rewinddb standby promote` on its standby, or make "
                f"this cluster current again with `{command}`."
            )
        else:
            text = (
                f"The cluster {successor} has replaced this one, which is read-only. Point the applications there. "
                "`rewinddb restore --since` rescues writes that only this cluster has. If the other cluster was a "
                f"test, make this one current again with `{command}`."
            )
        yield Issue.critical("cluster_not_current", "", text, {"state": state.role, "replaced_by": successor})

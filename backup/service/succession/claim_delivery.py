"""Makes sure that every vault of a promoted cluster gets its claim.

A vault without the claim would not stop the replaced cluster. A standby writes it into only one vault, and others may
be added later or be unreachable for a while. So the leader keeps trying (`inheritance/spreading`), and reports an issue
while that fails. The archivers already watch the claims, so a vault that has the claim costs no request.
"""

import logging
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from rewinddb.backup.service.archiver import OK
from rewinddb.backup.service.documents import VaultDocument
from rewinddb.backup.service.service import BackupService
from rewinddb.backup.service.succession.fence import Fence
from rewinddb.backup.service.succession.rivals import Rivals
from rewinddb.backup.service.succession.vault_jobs import SpreadClaim
from rewinddb.backup.vaults.archiving.writers import ServerJob
from rewinddb.backup.vaults.format.claims import NewestClaim
from rewinddb.backup.vaults.inheritance.spreading import Obstacle
from rewinddb.model.errors import RewindError
from rewinddb.model.issue import Issue
from rewinddb.model.succession import handover_of
from rewinddb.server.host.background_task import BackgroundTask

log = logging.getLogger("rewinddb.backup")

RETRY_S: Final = 30.0


@dataclass(slots=True)
class _Attempt:
    """The delivery to one vault that lacks the claim, and why it has not succeeded yet."""

    vault: VaultDocument
    task: BackgroundTask
    obstacle: Obstacle | None = None
    error: str = ""


class ClaimDelivery:
    """Delivers the claim while this server leads a current cluster. Call `tick` once per second."""

    def __init__(self, backups: BackupService, fence: Fence, rivals: Rivals) -> None:
        self._backups = backups
        self._fence = fence
        self._rivals = rivals
        self._attempts: dict[str, _Attempt] = {}  # by vault ID

    def tick(self) -> None:
        state, before, self._attempts = self._fence.state, self._attempts, {}
        handover = handover_of(self._backups.documents.catalog(), state.cluster_id)
        if handover.claim is None or handover.number != state.number or not state.is_current:
            return
        claim = NewestClaim(handover.number, state.cluster_id, handover.claim)
        for key, status in self._backups.archiver.statuses.items():
            newest, vault = self._fence.claims.get(key, claim), status.document  # an unread vault may have it
            if vault.pause or (newest and newest.cluster_id == claim.cluster_id and newest.number >= claim.number):
                continue
            self._attempts[key] = attempt = before.get(key) or _Attempt(
                vault, BackgroundTask("the delivery of the claim", log, seconds=self._backups.launcher.seconds)
            )
            if vault.claimed and status.state == OK and attempt.task.is_due:
                attempt.vault = vault
                attempt.task.start(self._deliver, attempt, claim)

    def issues(self) -> Iterator[Issue]:
        for key, attempt in self._attempts.items():
            name, obstacle = attempt.vault.name, attempt.obstacle
            text = f"Vault {name} lacks this cluster's claim, so it does not stop a replaced cluster."
            info = {"vault": name, "cluster_id": obstacle and obstacle.cluster_id, "is_writing": False}
            if obstacle is not None and key not in self._fence.problems:
                text += (
                    f" The cluster {obstacle.cluster_id} {obstacle.reason}. If this cluster is a test, run `rewinddb "
                    f"vault remove {name}`. Only if it replaces that one for good, run `rewinddb promote`."
                )
                yield Issue.critical("cluster_has_rival", f"unclaimed {key}", text, info)
            elif attempt.error:
                yield Issue.warning("cluster_has_rival", f"unclaimed {key}", f"{text} {attempt.error}", info)

    async def _deliver(self, attempt: _Attempt, claim: NewestClaim) -> None:
        backups = self._backups
        request = SpreadClaim(vault=attempt.vault.ref, claim=claim, writer=ServerJob(backups.context.data_dir))
        try:
            attempt.obstacle, attempt.error = await backups.tasks.run(request), ""
            if attempt.obstacle is None:
                self._rivals.invalidate()
        except RewindError as error:
            attempt.error = error.message
        finally:
            attempt.task.postpone(RETRY_S)

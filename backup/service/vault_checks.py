"""Periodically checks on each follower whether it could archive the log to the vaults after a failover.

A follower passes if it can write to the location and finds the same `vault.json` as the leader.
"""

import logging
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, Never

from rewinddb.backup.service.documents import VAULTS
from rewinddb.backup.service.summary import VaultSummary
from rewinddb.backup.vault_requests import CheckAccess
from rewinddb.backup.vaults.format.access import VaultRef
from rewinddb.server.host.background_task import BackgroundTask
from rewinddb.server.jobs.documents import SystemDocuments
from rewinddb.server.jobs.launcher import Worker, WorkerLauncher

CHECK_INTERVAL_S: Final = 900.0
RETRY_INTERVAL_S: Final = 20.0
CHECK_TIMEOUT_S: Final = 60.0
NO_ERROR: Final = ""


@dataclass(slots=True)
class _VaultCheck:
    """The check of one vault. `error` is None until there is a result."""

    request: CheckAccess
    task: BackgroundTask
    worker: Worker[None, Never] | None = None
    began_s: float = float("-inf")
    error: str | None = None


class VaultChecks:
    """Runs the checks on the reactor thread."""

    def __init__(self, launcher: WorkerLauncher, documents: SystemDocuments) -> None:
        self._launcher = launcher
        self._documents = documents
        self._checks: dict[str, _VaultCheck] = {}

    def results(self) -> dict[str, str]:
        """Maps each vault ID to the reason why this server cannot write there, or to NO_ERROR."""
        return {vault_id: check.error for vault_id, check in self._checks.items() if check.error is not None}

    def tick(self, summaries: Sequence[VaultSummary]) -> None:
        """Called once per second with the vaults that the leader reports; with none on the leader itself."""
        vaults, now_s = self._documents.all(VAULTS), self._launcher.seconds()
        requests = {
            summary.vault_id: CheckAccess(vault=VaultRef(vaults[summary.vault_id].access), label=summary.label)
            for summary in summaries
            if summary.label and summary.vault_id in vaults
        }
        for vault_id, check in list(self._checks.items()):
            if requests.get(vault_id) != check.request:
                del self._checks[vault_id]
                if check.worker is not None:
                    check.worker.kill("The vault was changed.")
        for vault_id, request in requests.items():
            if vault_id not in self._checks:
                task = BackgroundTask("the check of a vault", level=logging.DEBUG, seconds=self._launcher.seconds)
                self._checks[vault_id] = _VaultCheck(request, task)
            check = self._checks[vault_id]
            if check.worker is not None:
                if now_s - check.began_s > CHECK_TIMEOUT_S:
                    check.worker.kill(f"It did not answer for {CHECK_TIMEOUT_S:.0f} seconds.")
            elif check.task.is_due:
                check.task.start(self._check, check)

    async def _check(self, check: _VaultCheck) -> None:
        check.task.postpone(RETRY_INTERVAL_S)
        check.worker, check.began_s = self._launcher.start(check.request), self._launcher.seconds()
        try:
            await check.worker.done
        except Exception as error:
            check.error = str(error)
            raise
        finally:
            check.worker = None
        check.error = NO_ERROR
        check.task.postpone(CHECK_INTERVAL_S)

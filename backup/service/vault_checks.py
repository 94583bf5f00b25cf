"""Periodically checks on each follower whether it could archive the log to the vaults after a failover.

A follower passes if it can write to the location and finds the same `vault.json` as the leader.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from rewinddb.backup.service.summary import VaultSummary
from rewinddb.backup.service.untyped_rows import Row, vault_job_fields
from rewinddb.backup.vaults.access import stored_access
from rewinddb.server.jobs.launcher import Worker, WorkerLauncher

CHECK_INTERVAL_S: Final = 900.0
RETRY_INTERVAL_S: Final = 20.0
CHECK_TIMEOUT_S: Final = 60.0
NO_ERROR: Final = ""


@dataclass(slots=True)
class _VaultCheck:
    """The check of one vault. `of` is the settings and label checked; `error` is None until there is a result."""

    of: Any
    worker: Worker | None = None
    began_s: float = 0.0
    error: str | None = None


class VaultChecks:
    """Runs the checks on the reactor thread. `documents` returns the configured vaults by ID."""

    def __init__(self, launcher: WorkerLauncher, documents: Callable[[], Mapping[str, Row]]) -> None:
        self._launcher = launcher
        self._documents = documents
        self._checks: dict[str, _VaultCheck] = {}

    def found(self) -> dict[str, str]:
        """Maps each vault ID to the reason why this server cannot write there, or to FINE."""
        return {vault_id: check.error for vault_id, check in self._checks.items() if check.error is not None}

    def tick(self, vaults: Sequence[VaultSummary]) -> None:
        """Called once per second with the vaults that the leader reports; with none on the leader itself."""
        documents = self._documents()
        wanted = {vault.vault_id: vault.label for vault in vaults if vault.label and vault.vault_id in documents}
        for vault_id in [vault_id for vault_id in self._checks if vault_id not in wanted]:
            self._end(self._checks.pop(vault_id), "It is not wanted any more.")
        now_s = self._launcher.seconds()
        for vault_id, label in wanted.items():
            document = documents[vault_id]
            what = (stored_access(document), label)
            check = self._checks.get(vault_id)
            if check is None or check.of != what:
                if check is not None:
                    self._end(check, "The vault was changed.")
                self._checks[vault_id] = check = _VaultCheck(what)
            elif check.worker is not None:
                if now_s - check.began_s > CHECK_TIMEOUT_S:
                    check.worker.kill(f"It did not answer for {CHECK_TIMEOUT_S:.0f} seconds.")
                continue
            elif now_s - check.began_s < (RETRY_INTERVAL_S if check.error else CHECK_INTERVAL_S):
                continue
            self._begin(check, {"job": "see", **vault_job_fields(document), "label": label}, now_s)

    def _begin(self, check: _VaultCheck, job: Row, now_s: float) -> None:
        check.began_s = now_s
        check.worker = worker = self._launcher.start(job, lambda event: None)

        def on_done(outcome: Any) -> None:
            if check.worker is worker:
                check.worker = None
                check.error = NO_ERROR if isinstance(outcome, Mapping) else str(outcome.value)

        worker.done.addBoth(on_done)

    def _end(self, check: _VaultCheck, reason: str) -> None:
        worker, check.worker = check.worker, None
        if worker is not None:
            worker.kill(reason)

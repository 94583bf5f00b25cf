"""Periodically checks on each follower whether it could archive the log to the vaults after a failover.

A follower passes if it can write to the location and finds the same `vault.json` as the leader.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from rewinddb.backup.vaults.access import stored_access
from rewinddb.server.backups.children import Child, Children
from rewinddb.server.backups.rows import Row, place_of
from rewinddb.server.backups.summary import VaultSummary

AGAIN_S: Final = 900.0
AGAIN_AFTER_ERROR_S: Final = 20.0
PATIENCE_S: Final = 60.0
FINE: Final = ""


@dataclass(slots=True)
class _Check:
    """The check of one vault. `of` is the settings and label checked; `error` is None until there is a result."""

    of: Any
    child: Child | None = None
    began_s: float = 0.0
    error: str | None = None


class VaultChecks:
    """Runs the checks on the reactor thread. `documents` returns the configured vaults by ID."""

    def __init__(self, children: Children, documents: Callable[[], Mapping[str, Row]]) -> None:
        self._children = children
        self._documents = documents
        self._checks: dict[str, _Check] = {}

    def found(self) -> dict[str, str]:
        """Maps each vault ID to the reason why this server cannot write there, or to FINE."""
        return {vault_id: check.error for vault_id, check in self._checks.items() if check.error is not None}

    def tick(self, vaults: Sequence[VaultSummary]) -> None:
        """Called once per second with the vaults that the leader reports; with none on the leader itself."""
        documents = self._documents()
        wanted = {vault.vault_id: vault.label for vault in vaults if vault.label and vault.vault_id in documents}
        for vault_id in [vault_id for vault_id in self._checks if vault_id not in wanted]:
            self._end(self._checks.pop(vault_id), "It is not wanted any more.")
        now_s = self._children.seconds()
        for vault_id, label in wanted.items():
            document = documents[vault_id]
            what = (stored_access(document), label)
            check = self._checks.get(vault_id)
            if check is None or check.of != what:
                if check is not None:
                    self._end(check, "The vault was changed.")
                self._checks[vault_id] = check = _Check(what)
            elif check.child is not None:
                if now_s - check.began_s > PATIENCE_S:
                    check.child.kill(f"It did not answer for {PATIENCE_S:.0f} seconds.")
                continue
            elif now_s - check.began_s < (AGAIN_AFTER_ERROR_S if check.error else AGAIN_S):
                continue
            self._begin(check, {"job": "see", **place_of(document), "label": label}, now_s)

    def _begin(self, check: _Check, job: Row, now_s: float) -> None:
        check.began_s = now_s
        check.child = child = self._children.start(job, lambda event: None)

        def on_done(outcome: Any) -> None:
            if check.child is child:
                check.child = None
                check.error = FINE if isinstance(outcome, Mapping) else str(outcome.value)

        child.done.addBoth(on_done)

    def _end(self, check: _Check, why: str) -> None:
        child, check.child = check.child, None
        if child is not None:
            child.kill(why)

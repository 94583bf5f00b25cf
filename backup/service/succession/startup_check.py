"""Checks whether the cluster was replaced while this server was down, before the server accepts a write.

A standby may have been promoted meanwhile, and only its claim in a vault shows that.

Writes wait until every vault has answered or failed. One that does neither in time must not cause an outage, so writes
are then accepted, with an issue.
"""

import logging
from collections.abc import Callable, Iterator
from typing import Final

from twisted.internet.defer import ensureDeferred

from rewinddb.backup.service.documents import VAULTS, VaultDocument
from rewinddb.backup.service.succession.fence import LISTING_TIMEOUT_S, WRITABLE_COLLECTIONS, Fence
from rewinddb.model.errors import RewindError
from rewinddb.model.issue import Issue
from rewinddb.server.context import ServerContext
from rewinddb.server.data.admission import WriteHold
from rewinddb.server.jobs.sleeper import Sleeper

log = logging.getLogger("rewinddb.backup")

ANSWER_TIMEOUT_S: Final = 30.0  # from the request to the vault
LAUNCH_TIMEOUT_S: Final = 120.0  # for the worker that makes it
POLL_S: Final = 0.005


class StartupCheck:
    """Holds writes back while the claims of all vaults are read for the first time.

    Call `tick` once per second. `hold_jobs` gets 1 when jobs that write must wait, and -1 afterwards.
    """

    def __init__(self, server: ServerContext, fence: Fence, hold_jobs: Callable[[int], None]) -> None:
        self._server = server
        self._fence = fence
        self._hold_jobs = hold_jobs
        self._hold: WriteHold | None = None
        self._deadlines_s: dict[str, float] = {}  # by the ID of each vault that has not answered

    async def run(self) -> None:
        """Starts the check. Returns when it is done, or after LISTING_TIMEOUT_S, so that reads can be served."""
        server, seconds = self._server, self._server.launcher.seconds
        vaults = [vault for vault in server.documents.all(VAULTS).values() if not vault.pause]
        if not vaults:
            return
        self._deadlines_s = {vault.id: seconds() + LAUNCH_TIMEOUT_S for vault in vaults}
        self._hold = WriteHold(WRITABLE_COLLECTIONS, lets_writers_finish=False)
        server.replica.admission.add_hold(self._hold)
        self._hold_jobs(1)
        for vault in vaults:
            read = ensureDeferred(self._read(vault))
            read.addErrback(lambda failure: log.error("could not read the claims: %s", failure.getTraceback()))
        until_s = seconds() + LISTING_TIMEOUT_S
        while (self._hold is not None or self._fence.recording.is_running) and seconds() < until_s:
            await Sleeper(server.timers).sleep(POLL_S)
        for vault in self._unread():
            log.warning("writes wait until vault %s shows whether this cluster was replaced", vault.name)

    def tick(self) -> None:
        """Releases the writes once every vault has answered or missed its deadline."""
        now_s = self._server.launcher.seconds()
        if self._hold is not None and all(now_s >= self._deadlines_s[vault.id] for vault in self._unread()):
            self._server.replica.admission.remove_hold(self._hold)
            self._hold = None
            self._hold_jobs(-1)

    def issues(self) -> Iterator[Issue]:
        for vault in self._unread() if self._hold is None else ():
            text = (
                f"Vault {vault.name} has not answered since this server started, so the cluster accepts writes without "
                "knowing whether a standby has replaced it. Repair the vault, or remove it."
            )
            yield Issue.critical("cluster_role_unknown", vault.name, text, {"vault": vault.name})

    def _unread(self) -> list[VaultDocument]:
        keys = (key for key in self._deadlines_s if key not in self._fence.claims)
        return [vault for key in keys if (vault := self._server.documents.get(VAULTS, key)) and not vault.pause]

    async def _read(self, vault: VaultDocument) -> None:
        def on_request() -> None:
            self._deadlines_s[vault.id] = self._server.launcher.seconds() + ANSWER_TIMEOUT_S

        try:
            if (claim := await self._fence.read_fencing_claim(vault, on_request)) is not None:
                self._fence.on_claim(vault.id, claim)
            del self._deadlines_s[vault.id]
        except RewindError as error:
            log.warning("vault %s cannot show yet whether this cluster was replaced: %s", vault.name, error)
            if self._server.launcher.seconds() < self._deadlines_s[vault.id]:  # otherwise its issue stays
                del self._deadlines_s[vault.id]
        self.tick()

"""Makes a demoted or replaced cluster read-only.

Every write passes the commit gate (`server/data/commit`), which the fence closes. It learns the cluster's role from two
sources: the `Succession` document in the log, and the claims that this server reads in the vaults.

Invariant: once this server has read a fencing claim in a vault that is not paused, it accepts no further write. It
closes the commit gate first, and then commits the document that closes it on all members.
"""

import logging
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from twisted.internet.defer import Deferred

from rewinddb.backup.service.documents import VAULTS, VaultDocument
from rewinddb.backup.service.succession.request import ROLE_CHANGES
from rewinddb.backup.service.succession.vault_jobs import ReadClaim, fencing_claim
from rewinddb.backup.vaults.format.claims import NewestClaim
from rewinddb.backup.vaults.format.locations import local_directory
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import replace
from rewinddb.model.errors import RewindError
from rewinddb.model.log.effect import Effect
from rewinddb.model.log.origin import ORIGINS
from rewinddb.model.succession import Replacement, Succession, succession_of
from rewinddb.server.cluster.members import INVITATIONS, MEMBERS
from rewinddb.server.context import ServerContext
from rewinddb.server.host.background_task import document_update_task
from rewinddb.server.host.work_threads import in_daemon_thread
from rewinddb.server.jobs.documents import EVENT_LOG
from rewinddb.server.system_tables.server_info import SERVERS

log = logging.getLogger("rewinddb.backup")

LISTING_TIMEOUT_S: Final = 5.0  # before a server serves reads, and when a vault is resumed
WRITABLE_COLLECTIONS: Final = frozenset(
    {VAULTS.name, MEMBERS, INVITATIONS, SERVERS.name, ROLE_CHANGES.name, EVENT_LOG, ORIGINS}
)
"""What queries may still change. None of it passes to a successor in a way that loses an application's write."""


class Fence:
    """Applies the cluster's role to the commit gate. Call `sync` whenever the document may have changed.

    Args:
        on_change: called with the new state whenever the server stops or resumes accepting writes.

    Attributes:
        claims: by vault ID, the newest claim there, once it has been read.
    """

    def __init__(self, server: ServerContext, on_change: Callable[[Succession], None]) -> None:
        self._server = server
        self._on_change = on_change
        self._seen: Replacement | None = None  # the newest claim of another cluster that this server has read
        self._postponed: dict[str, tuple[str, NewestClaim | None]] = {}  # by paused vault: its URL and late claim
        self._is_demoting = False
        self.recording = document_update_task("recording the cluster's role")
        self._refusal = ""
        self.claims: dict[str, NewestClaim | None] = {}

    @property
    def problems(self) -> dict[str, NewestClaim]:
        """The newest claims that could not be read or validated, by vault ID."""
        return {key: claim for key, claim in self.claims.items() if claim is not None and claim.problem}

    @property
    def stored(self) -> Succession:
        """The state in the applied catalog."""
        return succession_of(self._server.machine.catalog, self._server.directory.identity.cluster_id)

    @property
    def state(self) -> Succession:
        """The state that this server obeys, which includes what it has not committed yet."""
        state, seen = self.stored, self._seen
        if seen is not None and state.is_fenced_by(seen.number, seen.cluster_id):
            newest = max(filter(None, (seen, state.replaced_by)), key=lambda claim: claim.number)
            state = replace(state, replaced_by=newest)
        return replace(state, is_demoted=True) if self._is_demoting else state

    def sync(self) -> None:
        """Refuses or admits writes according to `state`."""
        state = self.state
        if (refusal := state.refusal()) != self._refusal:
            was_current, self._refusal = not self._refusal, refusal
            self._server.replica.admission.set_refusal(self, refusal, WRITABLE_COLLECTIONS)
            log.warning("%s", " ".join(refusal.split()) or "This cluster is current, and accepts writes again.")
            if was_current != state.is_current:
                self._on_change(state)

    def tick(self) -> None:
        """Obeys the postponed claims of vaults that were resumed. Call once per second."""
        postponed, self._postponed = self._postponed, {}
        for vault_id, (url, claim) in postponed.items():
            if (vault := self._server.documents.get(VAULTS, vault_id)) is not None and vault.url == url:
                self.on_claim(vault_id, claim)
        self._start_recording()

    def _start_recording(self) -> None:
        """On the leader, writes a role that only this server knows into the log. A failure is retried."""
        if self._server.documents.is_leader() and self.state != self.stored:
            self.recording.start(self._server.documents.change, self._record)

    # -- claims

    def on_claim(self, vault_id: str, claim: NewestClaim | None) -> None:
        """Records the newest claim in a vault, and stops writes at once if that claim replaces this cluster.

        A read can return after its vault was paused, and find a rehearsal. That claim waits until the vault is resumed.
        """
        if (vault := self._server.documents.get(VAULTS, vault_id)) is None:
            return
        if vault.pause:
            self._postponed[vault_id] = vault.url, claim
            return
        self._postponed.pop(vault_id, None)
        self.claims[vault_id] = claim
        if claim is not None and not claim.problem and self.stored.is_fenced_by(claim.number, claim.cluster_id):
            if self._seen is None or claim.number > self._seen.number:
                self._seen = Replacement(number=claim.number, cluster_id=claim.cluster_id, vault_id=vault_id)
            self.sync()
            self._start_recording()

    def read_fencing_claim(
        self, vault: VaultDocument, on_request: Callable[[], object] = lambda: None
    ) -> Deferred[NewestClaim | None]:
        """Reads a vault's newest claim, if that would replace this cluster. `on_request` is called just before.

        A directory is read in a thread, because a worker would delay every start by half a second.
        """
        server = self._server
        if local_directory(vault.access.url) is None:
            request = ReadClaim(vault=vault.ref, succession=self.stored)
            return server.launcher.start(request, on_progress=lambda _: on_request()).done
        on_request()
        return in_daemon_thread(
            server.reactor.callFromThread, "claims", partial(fencing_claim, vault.access, self.stored)
        )

    # -- changes of role

    async def demote(self) -> None:
        """Makes the cluster read-only. Raises RewindError.

        The gate closes at the moment when the document is proposed, so that no write follows that entry.
        """

        def effects(catalog: Catalog) -> Iterator[Effect]:
            self._is_demoting = True
            self.sync()
            return self._record(catalog)

        try:
            await self._server.documents.change(effects)
        finally:
            self._is_demoting = False
            self.sync()

    def promotion_effects(self, number: int, catalog: Catalog) -> list[Effect]:
        """Returns the effects that make the cluster current. Raises RewindError if a newer claim has replaced it."""
        state = self.state
        if state.replaced_by is not None and state.replaced_by.number > number:
            raise RewindError(f"The cluster {state.replaced_by.cluster_id} was promoted meanwhile.")
        return [Succession(cluster_id=state.cluster_id, ancestry=state.ancestry, number=number).put(catalog)]

    def _record(self, catalog: Catalog) -> Iterator[Effect]:
        if (state := self.state) != self.stored:
            yield replace(state, stop_index=state.stop_index or self._server.node.last_index + 1).put(catalog)

"""Checks that this server's `bootstrap` settings would recover the cluster, for `status` and for drills.

Backups use the rows of `vaults`, but a recovery has only the file. While the two agree, the checks of the row cover
both. Otherwise a worker follows the file into its vault, at growing intervals.
"""

import logging
import shlex
from collections.abc import Collection, Iterator
from typing import Final

from rewinddb.backup.service.declared.bootstrap_access import bootstrap_access, declared_vaults
from rewinddb.backup.service.declared.entries import bootstrap_base_url
from rewinddb.backup.service.declared.vault_jobs import CHECK_TIMEOUT_S, TryBootstrap
from rewinddb.backup.service.documents import VAULTS, VaultDocument
from rewinddb.backup.vaults.format.access import FILE_FIELDS, VaultAccess
from rewinddb.backup.vaults.planning.successors import base_url, cluster_location, is_successor_location
from rewinddb.model.backoff import Backoff
from rewinddb.model.errors import RewindError
from rewinddb.model.issue import Issue
from rewinddb.model.succession import handover_of, succession_of
from rewinddb.server.context import ServerContext
from rewinddb.server.host.background_task import BackgroundTask
from rewinddb.server.jobs.launcher import wait_unless_stalled

log = logging.getLogger("rewinddb.backup")

FIRST_INTERVAL_S: Final = 2.0
MAX_INTERVAL_S: Final = 900.0
FAILING_INTERVAL_S: Final = 30.0


class BootstrapCheck:
    """Implements `RecoveryFile`. Call `tick` once per second on every member."""

    def __init__(self, server: ServerContext) -> None:
        self._server = server
        self._cluster_id = server.directory.identity.cluster_id
        self._settings = server.settings.bootstrap
        self._all_declared = declared_vaults(server.settings.backup)
        self._url = bootstrap_base_url(server.settings.bootstrap)
        self._declared = next((one for one in self._all_declared if base_url(one.url) == self._url), None)
        self._task = BackgroundTask("the check of bootstrap.vault", log, seconds=server.launcher.seconds)
        self._backoff = Backoff(FIRST_INTERVAL_S, MAX_INTERVAL_S)
        self._tried: TryBootstrap | None = None
        self._error = ""

    def tick(self) -> None:
        if (request := self._request()) is not None and (self._task.is_due or request != self._tried):
            self._task.start(self._try, request)

    def access_for(self, vault: VaultDocument) -> VaultAccess | None:
        if base_url(vault.url) != self._url or self._is_staging():
            return None
        return bootstrap_access(self._settings, self._all_declared, log.warning)

    async def find_problem(self, drilled: Collection[str]) -> str:
        concerned = [vault] if (vault := self._vault()) else self._vaults()
        if (request := self._request()) is None or any(one.name not in drilled for one in concerned):
            return ""
        await self._try(request)
        return self._problem()

    def issues(self) -> Iterator[Issue]:
        if problem := self._problem():
            yield Issue.critical("bootstrap_vault_unused", "", problem, {"url": self._url})
        elif self._url and self._vault() is None and not self._is_being_added():
            words = ["rewinddb", "vault", "add", "bootstrap", self._url]
            for name in FILE_FIELDS:
                words += [f"--{name.replace('_', '-')}", file] if (file := getattr(self._settings, name)) else []
            text = (
                f"bootstrap.vault is {self._url}, which is not a vault of this cluster, so a recovery would not find "
                "this cluster's data there. To restore what it holds, start all servers with empty data directories. "
                f"If it is empty, run `{shlex.join(words)}` and `rewinddb backup`."
            )
            yield Issue.warning("bootstrap_vault_unused", "", text, {"url": self._url})

    def _problem(self) -> str:
        if (request := self._request()) is None:
            return ""
        is_moved = self._declared is not None and self._vault() is None
        error = self._error if request == self._tried else "The cluster does not archive there." if is_moved else ""
        vaults = ", ".join(f"{one.name} at {base_url(one.url)}" for one in self._vaults())
        return error and (
            f"The settings would not recover this cluster from bootstrap.vault, {self._url}. {error} Correct them "
            f"and restart the server. The cluster's vaults are: {vaults}."
        )

    async def _try(self, request: TryBootstrap) -> None:
        launcher = self._server.launcher
        try:
            error = await wait_unless_stalled(launcher, launcher.start(request), CHECK_TIMEOUT_S)
        except RewindError as failure:
            error = failure.message
        if request != self._tried:
            if self._tried == self._request():
                return  # a newer check has finished first
            self._backoff.reset()
        self._tried, self._error = request, error
        self._task.postpone(min(self._backoff.next_delay_s(), FAILING_INTERVAL_S if error else MAX_INTERVAL_S))

    def _request(self) -> TryBootstrap | None:
        """Returns what a worker has to try, or None if the rows show enough."""
        if not self._url or not self._vaults() or self._is_staging() or self._is_being_added():
            return None
        succession = succession_of(self._server.documents.catalog(), self._cluster_id)
        if not succession.is_current or ((vault := self._vault()) and (not vault.claimed or self._agrees_with(vault))):
            return None
        vaults = [one.access for one in self._vaults()]
        return TryBootstrap(settings=self._settings, declared=self._all_declared, succession=succession, vaults=vaults)

    def _agrees_with(self, vault: VaultDocument) -> bool:
        section, row = self._settings, vault.access
        keys = section if section.key_file or section.passphrase_file else self._declared or section
        options = None if section.options_file else self._declared
        return (
            not section.cluster
            and base_url(section.vault) == section.vault.rstrip("/")
            and (keys.key_file, keys.passphrase_file) == (row.key_file, row.passphrase_file)
            and (options or section).options_file == row.options_file
            and ((options.options, options.environment) if options else ({}, {})) == (row.options, row.environment)
        )

    def _is_staging(self) -> bool:
        """Whether this cluster comes from another's vault, and keeps its backups apart instead of replacing it."""
        if (vault := self._vault()) is not None:
            return vault.url == cluster_location(self._url, self._cluster_id) != self._settings.vault
        catalog = self._server.documents.catalog()
        return (
            self._declared is None
            and succession_of(catalog, self._cluster_id).ancestry is not None
            and handover_of(catalog, self._cluster_id).claim is None
            and not any(is_successor_location(one.url) for one in self._vaults())
        )

    def _is_being_added(self) -> bool:
        """Whether the bootstrap vault is declared but has no row yet, which has its own issue."""
        names = (one.name for one in self._vaults())
        return self._declared is not None and self._vault() is None and self._declared.name not in names

    def _vaults(self) -> Collection[VaultDocument]:
        return self._server.documents.all(VAULTS).values()

    def _vault(self) -> VaultDocument | None:
        return next((one for one in self._vaults() if base_url(one.url) == self._url), None)

"""Creates the declared rows that a cluster lacks, and reports where the settings and the cluster disagree.

The leader acts on its own file. Every member compares its file with the rows.
"""

import json
import logging
from collections.abc import Iterator
from typing import Final

from rewinddb.backup.service.declared.bootstrap_check import BootstrapCheck
from rewinddb.backup.service.declared.entries import (
    KEY_FIELDS,
    Entry,
    insert_command,
    parse_declarations,
    stored_schedule,
    stored_vault,
    unused_key,
)
from rewinddb.backup.service.declared.vault_jobs import CHECK_TIMEOUT_S, FindOtherOwner
from rewinddb.backup.service.documents import (
    ARCHIVER_USER,
    BACKUPS,
    VAULTS,
    ScheduleDocument,
    VaultDocument,
    new_backup,
)
from rewinddb.backup.service.service import BackupService
from rewinddb.backup.service.tables import CHECK_PLACE
from rewinddb.backup.vaults.format.access import VaultRef
from rewinddb.backup.vaults.format.claims import NewestClaim
from rewinddb.backup.vaults.planning.successors import cluster_location
from rewinddb.model.backoff import Backoff
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import Row, replace
from rewinddb.model.errors import ReqlError, RewindError
from rewinddb.model.issue import Issue
from rewinddb.model.log.effect import Effect
from rewinddb.model.succession import handover_of
from rewinddb.server.cluster.member_queries import insert_row
from rewinddb.server.context import ServerContext
from rewinddb.server.host.background_task import BackgroundTask
from rewinddb.server.jobs.launcher import wait_unless_stalled

log = logging.getLogger("rewinddb.backup")

FIRST_RETRY_S: Final = 2.0
MAX_RETRY_S: Final = 30.0
LEADER_WAIT_S: Final = 60.0  # after which a follower reports a row that the leader has not created
NOT_CREATED: Final = "backup_not_set_up"


class DeclaredBackups:
    """Call `tick` once per second on every member."""

    def __init__(self, server: ServerContext, backups: BackupService) -> None:
        self._server = server
        self._backups = backups
        self._documents = server.documents
        self._seconds = server.launcher.seconds
        self._declared = parse_declarations(server.settings.backup)
        self._bootstrap = backups.tasks.recovery_file = BootstrapCheck(server)
        self._errors: dict[str, str] = {}  # why a row could not be created, by the entry's title
        self._logged: set[str] = set()
        self._creation = BackgroundTask("adding the declared vaults and schedules", log, seconds=self._seconds)
        self._adoption = BackgroundTask("adopting a declared key", log, seconds=self._seconds)
        self._creation_backoff = Backoff(FIRST_RETRY_S, MAX_RETRY_S)
        self._complete_s = self._seconds()  # the last time that no row was missing

    def tick(self) -> None:
        now_s, is_complete = self._seconds(), not self._missing_vaults() and not self._missing_schedules()
        if is_complete:
            self._complete_s = now_s
        if is_complete or not self._may_write:
            self._errors.clear()
            self._creation_backoff.reset()
        elif self._creation.is_due:
            self._creation.start(self._create_rows)
        if self._may_write and any(self._adopt_keys(self._documents.catalog())):
            self._adoption.start(self._documents.change, self._adopt_keys)
        self._bootstrap.tick()
        self.log_new_issues()

    def issues(self) -> Iterator[Issue]:
        """Yields the issues of this server's settings."""
        catalog = self._documents.catalog()
        for vault in self._declared.vaults:
            yield from self._entry_issues(vault, stored_vault(vault, catalog))
        for schedule in self._declared.schedules:
            yield from self._entry_issues(schedule, stored_schedule(schedule, catalog))
        yield from self._key_issues(catalog)
        yield from self._bootstrap.issues()

    def log_new_issues(self) -> None:
        current = {issue.description for issue in self.issues()}
        for description in sorted(current - self._logged):
            log.warning("%s", description)
        self._logged = current

    # -- creating rows

    @property
    def _may_write(self) -> bool:
        return self._documents.is_leader() and self._backups.context.succession.is_current

    def _missing_vaults(self) -> list[Entry[VaultDocument]]:
        return [one for one in self._declared.vaults if stored_vault(one, self._documents.catalog()) is None]

    def _missing_schedules(self) -> list[Entry[ScheduleDocument]]:
        return [one for one in self._declared.schedules if stored_schedule(one, self._documents.catalog()) is None]

    async def _create_rows(self) -> None:
        try:
            for vault in await self._vaults_to_add():
                await self._insert(vault, **{CHECK_PLACE: True})
            if self._documents.all(VAULTS) or not self._declared.vaults:  # otherwise the vault's issue says enough
                for schedule in self._missing_schedules():
                    await self._insert(schedule)
        finally:
            self._creation.postpone(self._creation_backoff.next_delay_s())

    async def _vaults_to_add(self) -> list[Entry[VaultDocument]]:
        """Checks the missing vaults. With another cluster's file, even an empty vault is left to that cluster."""
        usable, is_foreign_file = [], self._is_copy()
        for entry in self._missing_vaults():
            try:
                owner = await self._other_owner(entry.document)
            except RewindError as error:
                self._errors[entry.title] = str(error)
                continue
            if owner:
                self._errors[entry.title] = _describe_owner(entry.document.url, owner)
                is_foreign_file |= not self._documents.all(VAULTS)
            else:
                usable.append(entry)
        if not is_foreign_file:
            return usable
        for entry in usable:
            self._errors[entry.title] = (
                "The file also declares a vault of another cluster, so this one may be meant for that cluster. If it "
                f"is not, run `{insert_command(entry.table, entry.row)}`."
            )
        return []

    def _is_copy(self) -> bool:
        """Whether this cluster archives as a copy into a vault that the file names by the original's URL."""
        urls = {vault.url for vault in self._documents.all(VAULTS).values()}
        cluster_id = self._backups.context.cluster_id
        declared = (entry.document.url for entry in self._declared.vaults)
        return any(url not in urls and cluster_location(url, cluster_id) in urls for url in declared)

    async def _other_owner(self, vault: VaultDocument) -> str:
        launcher, cluster_id = self._server.launcher, self._backups.context.cluster_id
        handover = handover_of(self._documents.catalog(), cluster_id)
        claim = None if handover.claim is None else NewestClaim(handover.number, cluster_id, handover.claim)
        worker = launcher.start(FindOtherOwner(vault=VaultRef(vault.access), cluster_id=cluster_id, claim=claim))
        return await wait_unless_stalled(launcher, worker, CHECK_TIMEOUT_S)

    async def _insert[DeclaredT: (VaultDocument, ScheduleDocument)](
        self, entry: Entry[DeclaredT], **more: bool
    ) -> None:
        """Inserts into the system table, as the commands do."""
        if not self._may_write:
            return
        query = insert_row(entry.table, {**entry.row, **more})
        try:
            await self._server.fibers.run_task(lambda: self._server.cluster.run_query(query))
        except (ReqlError, RewindError) as error:
            self._errors[entry.title] = error.message
        else:
            self._errors.pop(entry.title, None)
            log.info("added the %s, which the settings declare", entry.title)

    def _adopt_keys(self, catalog: Catalog) -> Iterator[Effect]:
        """Gives an unencrypted vault its declared key, which weakens nothing, and a full backup under that key."""
        for entry in self._declared.vaults:
            vault, keys = stored_vault(entry, catalog), {name: getattr(entry.document, name) for name in KEY_FIELDS}
            if vault is not None and any(keys.values()) and not (vault.key_file or vault.passphrase_file):
                yield VAULTS.put(catalog, vault.id, replace(vault, **keys))
                job = new_backup([vault.name], self._documents.now_ms(), ARCHIVER_USER)
                yield from () if vault.pause else [BACKUPS.put(catalog, job.id, job)]

    # -- issues

    def _entry_issues[DeclaredT: (VaultDocument, ScheduleDocument)](
        self, entry: Entry[DeclaredT], stored: DeclaredT | None
    ) -> Iterator[Issue]:
        info = {"table": entry.table, "name": entry.name}
        if stored is not None:
            differences: Row = entry.differences(stored)
            if differences:
                listed = "; ".join(
                    f"{name} is {json.dumps(getattr(stored, name))}, but {json.dumps(value)} in the file"
                    if name != "options"  # an earlier version may have stored a secret there
                    else "the options differ"
                    for name, value in differences.items()
                )
                text = (
                    f"The {entry.title} differs from the settings file, which never changes a row: {listed}. Correct "
                    f"the file and restart, or apply it with `{entry.update_command(stored)}`."
                )
                if "url" in differences:
                    text += " The new location must be empty or this cluster's own."
                keys = [getattr(entry.document, name) for name in KEY_FIELDS if differences.keys() & KEY_FIELDS]
                lacks_key = any(keys) and not any(getattr(stored, name) for name in KEY_FIELDS)
                if lacks_key:
                    text += " Its backups are not encrypted until then, or until the leader has this file."
                elif keys and not any(keys):
                    text += " That command turns encryption off."
                yield Issue("backup_settings_differ", entry.title, any(keys), text, {**info, "fields": [*differences]})
        elif error := self._errors.get(entry.title):
            text = f"The {entry.title} of the settings file could not be added, and is tried again. {error}"
            yield Issue(NOT_CREATED, entry.title, entry.table == VAULTS.name, text, {**info, "error": error})
        elif not self._documents.is_leader() and self._seconds() - self._complete_s > LEADER_WAIT_S:
            text = (
                f"The leader has not added the {entry.title} of this server's settings file. Unless the leader "
                "reports why, restart it with the same file and version."
            )
            yield Issue.warning(NOT_CREATED, entry.title, text, {**info, "error": None})

    def _key_issues(self, catalog: Catalog) -> Iterator[Issue]:
        """Reports an undeclared vault without encryption whose URL has a key in `bootstrap`."""
        declared = {vault.id for one in self._declared.vaults if (vault := stored_vault(one, catalog))}
        for vault in VAULTS.all(catalog).values():
            if vault.id not in declared and (mention := unused_key(vault, {}, self._server.settings.bootstrap)):
                text = (
                    f"The vault {vault.name} is not encrypted, although {mention}. Name its key in backup.vaults, or "
                    "delete that line if it needs none, and restart."
                )
                fields = [name for name in KEY_FIELDS if name in mention]
                info = {"table": VAULTS.name, "name": vault.name, "fields": fields}
                yield Issue.critical("backup_settings_differ", f"key of vault {vault.name}", text, info)


def _describe_owner(url: str, owner: str) -> str:
    return (
        f"{url} belongs to the cluster {owner}. If this cluster is a copy, give it its own vault in backup.vaults. "
        "If it should have that cluster's data, set bootstrap.vault, and start all servers with empty data directories."
    )

"""Supervises the reverse replication worker on the leader, for as long as a rollback is possible."""

import logging
from base64 import b64encode
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

from twisted.internet.defer import Deferred, fail

from rewinddb.backup.service.archiver import LogState
from rewinddb.migration.cutover.inventory import SHARED_SYSTEM_NAMES
from rewinddb.migration.cutover.steps import Deadline
from rewinddb.migration.cutover.worker import messages
from rewinddb.migration.cutover.worker.inventory import Inventory
from rewinddb.migration.cutover.worker.messages import LocalCatalog, ReverseState, SourceRequest
from rewinddb.migration.replication import ownership
from rewinddb.migration.replication.documents import replicas
from rewinddb.migration.replication.logins import delegated_users
from rewinddb.migration.replication.source_requests import SourceRequests
from rewinddb.model.backoff import Backoff
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import replace
from rewinddb.model.errors import RewindError
from rewinddb.model.log.effect import Effect
from rewinddb.model.users import USERS
from rewinddb.proxy.auth import Credential
from rewinddb.server.jobs.documents import SystemDocuments
from rewinddb.server.jobs.launcher import WorkerLauncher
from rewinddb.server.jobs.supervisor import Supervisor
from rewinddb.wal.log_tail import Known

log = logging.getLogger("rewinddb.server")

SAVE_INTERVAL_S: Final = 5.0  # for the position, while rows are written; entries after it may be applied twice
IDLE_SAVE_INTERVAL_S: Final = 300.0
AUDIT_INTERVAL_S: Final = 2.0
SOURCE_TIMEOUT_S: Final = 10.0  # until a source that does not respond is reported
FIRST_RETRY_S: Final = 0.5
MAX_RETRY_S: Final = 5.0
MAX_PASSWORDS: Final = 10_000  # waiting in memory


class ReverseReplicationService:
    """Call `tick` once per second.

    Args:
        address: Returns the HOST:PORT that the error of a write block names.

    Attributes:
        state: The worker's latest state, which the log has or will have shortly.
    """

    def __init__(
        self, *, documents: SystemDocuments, launcher: WorkerLauncher, log_state: LogState, address: Callable[[], str]
    ) -> None:
        self.state = ReverseState(index=0)
        self._documents = documents
        self._seconds = launcher.seconds
        self._log = log_state
        self._address = address
        self._supervisor: Supervisor[messages.ReverseEvent, messages.ReverseCommand] = Supervisor(
            launcher, Backoff(FIRST_RETRY_S, MAX_RETRY_S), on_event=self._on_event, on_failure=self._on_failure
        )
        self._requests = SourceRequests(self._supervisor.send)  # replaced with each worker
        self._announced = 0  # the last entry that the worker may read
        self._limit: int | None = None  # see `run_at`
        self._failed_index = 0  # what had been announced when the last worker failed
        self._passwords: dict[str, str] = {}  # by salt: new ones that the source may not have yet
        self._saved_s = 0.0
        self._unsaved_rows = 0
        self._audited_s = 0.0
        self._is_auditing = False
        self._audit_error = ""

    def tick(self) -> None:
        catalog = self._documents.catalog()
        if not self._documents.is_leader() or ownership.reverse_state(catalog) is None:
            self.stop("Reverse replication has ended on this server.")
            self._passwords.clear()
        elif ownership.replaced_source(catalog) is None:
            pass  # the worker only removes the write block; later entries are the source's own changes
        elif self._supervisor.is_due:
            self._start()
        elif self._supervisor.is_running:
            self._announce()
            if self._seconds() - self._saved_s >= (SAVE_INTERVAL_S if self._unsaved_rows else IDLE_SAVE_INTERVAL_S):
                self._save()
            # Only the server starts an audit, so that a stuck server's worker cannot block writes after a rollback.
            is_audit_due = not self._is_auditing and self._seconds() - self._audited_s >= AUDIT_INTERVAL_S
            if is_audit_due and ownership.is_in_state(catalog, ownership.OWNED):
                self._is_auditing, self._audited_s = True, self._seconds()
                self._supervisor.send(messages.Audit())

    def run[ResultT](self, request: SourceRequest[ResultT]) -> Deferred[ResultT]:
        """Runs a request after the log entries so far, starting a worker if necessary. Fails with RewindError."""
        if not self._supervisor.is_running:
            self._start()
        if not self._supervisor.is_running:
            return fail(RewindError(self._supervisor.failure or "Reverse replication is not running."))
        if ownership.replaced_source(self._documents.catalog()) is not None:
            self._announce()
        return self._requests.run(request)

    def run_at[ResultT](self, index: int, deadline: Deadline, request: SourceRequest[ResultT]) -> Deferred[ResultT]:
        """In a fiber: runs a request when the source has exactly the entries up to `index`, which must be applied."""
        self._limit = index
        try:
            deadline.wait(lambda: self._log.archivable_index >= index, "The log was not written to disk")
            return self.run(request)
        finally:
            self._limit = None

    def note_password(self, credential: Credential, password: str) -> None:
        """Keeps a new password in memory until the source has it."""
        if ownership.replaced_source(self._documents.catalog()) is not None:
            salt = b64encode(credential.salt).decode()
            self._passwords[salt] = password
            if len(self._passwords) > MAX_PASSWORDS:
                del self._passwords[next(iter(self._passwords))]
            self._supervisor.send(messages.AddPasswords({salt: password}))

    def stop(self, reason: str = "The server was stopped.") -> None:
        self._supervisor.reset(reason)
        self._requests.fail(reason)

    def _start(self) -> None:
        catalog = self._documents.catalog()
        source, state = ownership.replaced_source(catalog), ownership.reverse_state(catalog)
        if source is None or state is None:
            return
        if not state.passwords:  # stored by a version that did not replicate users
            users = USERS.all(catalog)
            state = replace(state, passwords={name: users[name].salt for name in delegated_users(catalog)})
        self.state, self._announced = state, 0
        self._is_auditing, self._audited_s, self._audit_error = False, 0.0, ""
        self._requests = SourceRequests(self._supervisor.send)
        request = messages.ReplicateToSource(
            url=source.url,
            password_file=source.password_file,
            tls_ca_file=source.tls_ca_file,
            log_directory=Path(self._log.folder),
            state=state,
            catalog=local_catalog(catalog),
            address=self._address(),
        )
        self._supervisor.start(request)
        if self._passwords:
            self._supervisor.send(messages.AddPasswords(dict(self._passwords)))
        self._announce()

    def _announce(self) -> None:
        first, last = self._log.first_index, self._log.archivable_index
        last = last if self._limit is None else min(last, self._limit)
        if last > self._announced:
            self._announced = last
            terms = self._log.terms(max(first, self.state.index), last)
            self._supervisor.send(messages.ApplyLog(Known(first, last, terms)))

    def _on_failure(self, reason: str, is_new: bool) -> None:
        if is_new:
            log.warning("reverse replication failed and will be retried: %s", reason)
        self._failed_index = self._announced
        self._requests.fail(reason)

    def _on_event(self, event: messages.ReverseEvent) -> None:
        if isinstance(event, messages.RequestResult):
            self._requests.on_result(event)
            return
        before, self.state = self.state, replace(event.state or self.state, index=event.index)
        self._unsaved_rows += event.rows
        if event.index >= self._failed_index:
            self._supervisor.mark_healthy()
        if event.audit_error is not None:
            self._is_auditing, self._audit_error = False, event.audit_error
        if event.state is not None:
            for key in event.state.unfenced.keys() - before.unfenced.keys():
                log.warning(
                    "the write block of %s at the source was missing and has been restored", event.state.unfenced[key]
                )
            self._save(is_awaited=True)

    def _save(self, is_awaited: bool = False) -> None:
        """Stores the state. If `is_awaited`, the worker waits for that before its next catalog change."""
        self._saved_s, self._unsaved_rows = self._seconds(), 0
        state, requests = self.state, self._requests

        def on_done(failure: object) -> None:
            if not is_awaited or requests is not self._requests:  # else it is still the same worker
                return
            if failure is not None:
                self.stop("The state of reverse replication could not be stored.")  # the next tick starts another
                return
            for salt in state.passwords.values():
                self._passwords.pop(salt, None)
            self._supervisor.send(messages.StateSaved())

        self._documents.update(ownership.REVERSE_STATES, ownership.REVERSE_STATE_KEY, lambda stored: state).addBoth(
            on_done
        )

    # -- status

    @property
    def error(self) -> str:
        """Why the source does not accept changes, or ""."""
        silent_s = min(self._supervisor.silent_s, self._seconds() - self._audited_s)
        if self._is_auditing and silent_s > SOURCE_TIMEOUT_S:
            return self._supervisor.failure or f"The source has not responded for {SOURCE_TIMEOUT_S:.0f} seconds."
        return self._supervisor.failure or self._audit_error

    @property
    def problems(self) -> list[str]:
        """Changes that an earlier version skipped because the source refused them."""
        return [f"{subject}: {reason}" for subject, reason in self._stored.problems.items()]

    @property
    def unfenced(self) -> list[str]:
        """The tables that were found without their write block since the cutover."""
        return sorted(self._stored.unfenced.values())

    @property
    def behind(self) -> int:
        """The number of log entries that the source lacks."""
        return max(self._log.archivable_index - max(self.state.index, self._stored.index), 0)

    @property
    def _stored(self) -> ReverseState:
        return ownership.reverse_state(self._documents.catalog()) or ReverseState(index=0)


def begin_reverse_replication(catalog: Catalog, source: Inventory, salts: Mapping[str, str], index: int) -> Effect:
    """Returns the effect that starts reverse replication after entry `index`. `salts` are those of the local users."""
    tables, databases = replicas(catalog), catalog.databases
    state = ReverseState(
        index=index,
        databases={databases[name].uuid: key for name, key in source.databases.items() if name in databases},
        tables={str(table.table_id): key for key, table in tables.items()},
        indexes={str(index.index_id): name for table in tables.values() for name, index in table.indexes.items()},
        hooks={table.id: table.write_hook for table in source.tables.values()},
        shapes={table.id: (table.shards, table.replicas) for table in source.tables.values()},
        passwords=dict(salts),
        servers=dict.fromkeys(source.servers, True),
    )
    return ownership.REVERSE_STATES.put(catalog, ownership.REVERSE_STATE_KEY, state)


def local_catalog(catalog: Catalog) -> LocalCatalog:
    indexes = (index.index_id for table in catalog.tables.values() for index in table.indexes.values())
    return LocalCatalog(
        next_id=catalog.next_id,
        ids={*catalog.tables, *indexes},
        tables={table.uuid: table.table_id for table in catalog.tables.values()},
        databases={database.uuid: name for name, database in catalog.databases.items()},
        system=SHARED_SYSTEM_NAMES,
    )

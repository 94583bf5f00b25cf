"""Runs the child process of reverse replication on the leader, for as long as a rollback is possible.

Every member keeps the log from the first entry that the source may not have, since each may become the leader.
"""

from __future__ import annotations

import logging
from base64 import b64encode
from collections.abc import Callable
from typing import Any, Final

import msgspec
from twisted.internet.defer import Deferred, fail

from rewinddb.backup.service.archiver import LogState
from rewinddb.migration.cutover.inventory import SHARED_SYSTEM_NAMES
from rewinddb.migration.cutover.steps import Deadline
from rewinddb.migration.cutover.worker.local_catalog import LocalCatalog
from rewinddb.migration.replication.logins import delegated_users
from rewinddb.migration.replication.ownership import OWNED, OWNERSHIP, REVERSE_STATE, Row, can_roll_back, ownership
from rewinddb.migration.replication.source_requests import SourceRequests
from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import RewindError
from rewinddb.proxy.auth import Credential
from rewinddb.reql.permissions import USERS
from rewinddb.server.jobs.documents import SystemDocuments
from rewinddb.server.jobs.launcher import Worker, WorkerLauncher

log = logging.getLogger("rewinddb.server")

SAVE_INTERVAL_S: Final = 5.0  # the position, if rows were written; later entries may be written twice
IDLE_SAVE_INTERVAL_S: Final = 300.0
AUDIT_INTERVAL_S: Final = 2.0
SOURCE_TIMEOUT_S: Final = 10.0  # until a source that does not answer is reported
FIRST_RETRY_S: Final = 0.5
MAX_RETRY_S: Final = 5.0
MAX_PASSWORDS: Final = 10_000  # that wait in memory


class ReverseReplicationService:
    """`tick` is to be called once per second. where: see `steps.Ports`."""

    def __init__(
        self,
        catalog: Callable[[], Catalog],
        records: SystemDocuments,
        launcher: WorkerLauncher,
        state: LogState,
        where: Callable[[], str],
    ) -> None:
        self.index = 0  # up to this entry all is written
        self.state: Row = {}  # the document that the log has, or will have soon
        self._failure = ""  # of the last process
        self._trouble = ""  # that the last audit found
        self._questions = SourceRequests(lambda order: None)
        self._catalog = catalog
        self._records = records
        self._launcher = launcher
        self._log = state
        self._where = where
        self._worker: Worker | None = None
        self._announced = 0  # up to this entry the child may read
        self._limit: int | None = None  # no later entry is announced, see `ask_at`
        self._failed_index = 0  # what had been announced to the last process that failed
        self._passwords: dict[str, str] = {}  # by salt: new ones that the source may not have yet
        self._kept_s = 0.0
        self._rows = 0  # written since the position was kept
        self._audited_s = 0.0
        self._is_auditing = False
        self._next_s = 0.0
        self._pause_s = FIRST_RETRY_S

    # -- life

    def tick(self) -> None:
        """Writes what is new."""
        document = ownership(self._catalog())
        if not self._records.is_leader() or REVERSE_STATE not in self._records.documents(OWNERSHIP):
            self.stop("Changes are not written back any more.")
            self._failure, self._next_s, self._pause_s = "", 0.0, FIRST_RETRY_S
            self._passwords.clear()
            return
        if document is None or not can_roll_back(document):
            return  # the child only removes the fence; later entries are the source's own changes
        if self._worker is None:
            if self._launcher.seconds() >= self._next_s:
                self._begin()
            return
        self._announce()
        self._keep()
        if document["state"] == OWNED and self._launcher.seconds() - self._audited_s >= AUDIT_INTERVAL_S:
            self._audit()

    def _announce(self) -> None:
        """Lets the child read the new entries."""
        first, last = self._log.first_index, self._log.archivable_index
        last = last if self._limit is None else min(last, self._limit)
        if self._worker is not None and last > self._announced:
            self._announced = last
            terms = self._log.terms(max(first, self.index), last)
            self._worker.send({"first_index": first, "last_index": last, "terms": terms})

    def _audit(self) -> None:
        """Only the server orders it, so that a child whose server is stuck cannot fence the source after a rollback."""
        if self._worker is not None and not self._is_auditing:
            self._is_auditing, self._audited_s = True, self._launcher.seconds()
            self._worker.send({"audit": True})

    def ask(self, name: str, **fields: Any) -> Deferred[Any]:
        """A request to the source; fails with RewindError. Starts the process if there is none."""
        if self._worker is None:
            self._begin()
        if self._worker is None:
            return fail(RewindError(self._failure or "Changes are not written back at the moment."))
        return self._questions.ask(name, **fields)

    def ask_at(self, index: int, deadline: Deadline, name: str, **fields: Any) -> Deferred[Any]:
        """In a fiber: a request that runs when the source has exactly the entries up to `index`, the applied one."""
        self._limit = index
        try:
            deadline.wait(lambda: self._log.archivable_index >= index, "The log was not written to disk")
            if self._worker is None:
                self._begin()
            self._announce()
            return self.ask(name, **fields)
        finally:
            self._limit = None

    def note_password(self, credential: Credential, password: str) -> None:
        """A password is being set. It stays in memory until the source has it."""
        if not can_roll_back(ownership(self._catalog())):
            return
        salt = b64encode(credential.salt).decode()
        self._passwords[salt] = password
        if len(self._passwords) > MAX_PASSWORDS:
            del self._passwords[next(iter(self._passwords))]
        if self._worker is not None:
            self._worker.send({"passwords": {salt: password}})

    def stop(self, why: str = "The server stops.") -> None:
        worker, self._worker = self._worker, None
        if worker is not None:
            worker.kill(why)
            self._questions.fail(why)

    def _begin(self) -> None:
        catalog = self._catalog()
        document, written = ownership(catalog), self._records.documents(OWNERSHIP).get(REVERSE_STATE)
        if document is None or written is None or not can_roll_back(document):
            return
        if "passwords" not in written:  # of a version that did not replicate users
            users = catalog.documents(USERS)
            written = {**written, "passwords": {name: users[name]["salt"] for name in delegated_users(catalog)}}
        self.state, self.index, self._announced = written, written["index"], 0
        self._is_auditing, self._audited_s, self._trouble = False, 0.0, ""
        place = {name: document["source"][name] for name in ("url", "password_file", "tls_ca_file")}
        job = {"job": "write_back", "log": self._log.folder, "document": written, "where": self._where(), **place}
        job["catalog"] = msgspec.to_builtins(local_catalog(catalog))
        self._worker = worker = self._launcher.start(job, lambda event: self._heard(worker, event))
        self._questions = SourceRequests(worker.send)
        worker.done.addBoth(lambda outcome: self._ended(worker, outcome))
        if self._passwords:
            worker.send({"passwords": dict(self._passwords)})
        self._announce()

    def _ended(self, worker: Worker, outcome: Any) -> None:
        why = str(getattr(outcome, "value", "It has ended."))
        if worker is not self._worker:
            return
        self._worker = None
        if why != self._failure:
            log.warning("changes cannot be written back to the source, and are tried again: %s", why)
        self._failure, self._failed_index = why, self._announced
        self._next_s = self._launcher.seconds() + self._pause_s
        self._pause_s = min(2 * self._pause_s, MAX_RETRY_S)
        self._questions.fail(why)

    def _heard(self, worker: Worker, event: Row) -> None:
        if worker is not self._worker:
            return
        if event["event"] == "answer":
            self._questions.answered(event)
        elif event["event"] == "written":
            self.index = event["index"]
            self._rows += event["rows"]
            if self.index >= self._failed_index:
                self._failure, self._pause_s = "", FIRST_RETRY_S
            if "trouble" in event:
                self._is_auditing, self._trouble = False, event["trouble"]
            if "state" in event:
                self._keep(event["state"])

    # -- position and status

    def _keep(self, state: Row | None = None) -> None:
        """Puts the position into the log: now and then, and whenever the state has changed."""
        now_s = self._launcher.seconds()
        if state is None and now_s - self._kept_s < (SAVE_INTERVAL_S if self._rows else IDLE_SAVE_INTERVAL_S):
            return
        self._kept_s, self._rows = now_s, 0
        unfenced = self.state.get("unfenced", {})
        self.state = {**self.state, **(state or {}), "index": self.index}
        for key in self.state.get("unfenced", {}).keys() - unfenced.keys():
            log.warning("the fence of %s at the source was missing, and is set again", self.state["unfenced"][key])
        worker = self._worker

        def answer(is_kept: bool) -> None:
            """The child waits for this before its next catalog change."""
            if state is None or worker is None or worker is not self._worker:
                return
            if not is_kept:
                self.stop("The log did not take how far changes are written back.")  # the next tick starts another
                return
            for salt in state.get("passwords", {}).values():
                self._passwords.pop(salt, None)
            worker.send({"kept": True})

        kept = self._records.update(OWNERSHIP, REVERSE_STATE, self.state)
        kept.addCallbacks(lambda _: answer(True), lambda failure: answer(False))  # the failure was logged

    def keep_from(self) -> int | None:
        """The first entry of the log that the source may not have."""
        document = self._records.documents(OWNERSHIP).get(REVERSE_STATE)
        return None if document is None else int(document["index"]) + 1

    @property
    def error(self) -> str:
        """Why changes wait, or would; "" if the source takes them."""
        worker = self._worker
        if worker is not None and self._is_auditing:
            silent_s = self._launcher.seconds() - max(worker.last_output_s, self._audited_s)
            if silent_s > SOURCE_TIMEOUT_S:
                return self._failure or f"The source has not answered for more than {SOURCE_TIMEOUT_S:.0f} seconds."
        return self._failure or self._trouble

    @property
    def problems(self) -> list[str]:
        """Changes that an earlier version skipped because the source refused them."""
        document = self._records.documents(OWNERSHIP).get(REVERSE_STATE, {})
        return [f"{about}: {why}" for about, why in document.get("problems", {}).items()]

    @property
    def unfenced(self) -> list[str]:
        """The tables that were found without their fence since the cutover."""
        return sorted(self._records.documents(OWNERSHIP).get(REVERSE_STATE, {}).get("unfenced", {}).values())

    @property
    def behind(self) -> int:
        """The number of log entries that are not written yet."""
        kept = self._records.documents(OWNERSHIP).get(REVERSE_STATE, {}).get("index", 0)
        return max(self._log.archivable_index - max(self.index, int(kept)), 0)


def local_catalog(catalog: Catalog) -> LocalCatalog:
    """What the child process needs to know of the catalog."""
    indexes = (index.index_id for table in catalog.tables.values() for index in table.indexes.values())
    return LocalCatalog(
        next_id=catalog.next_id,
        ids={*catalog.tables, *indexes},
        tables={table.uuid: table.table_id for table in catalog.tables.values()},
        databases={database.uuid: name for name, database in catalog.databases.items()},
        system=SHARED_SYSTEM_NAMES,
    )

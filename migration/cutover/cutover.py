"""The cutover: this cluster takes the place of the source.

1. Both sides are compared.
2. All clients are held, the schemas are compared again, and the source is fenced.
3. Its last change arrives, and both sides are compared once more.
4. One log entry makes this cluster the owner.
5. All clients are released.

Any failure before the entry reverts all steps. After it, this cluster owns the data whatever fails.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import suppress
from functools import partial
from typing import Final

from msgspec.structs import replace

from rewinddb.backup.service.untyped_rows import SUCCESSFUL
from rewinddb.migration.cutover.accounts import Accounts, SourceAdmin, accounts_after_cutover
from rewinddb.migration.cutover.checks import Problem, permission_problems, replica_uuids
from rewinddb.migration.cutover.differences import CUTOVER, ROW_COUNT, compare
from rewinddb.migration.cutover.inventory import local_inventory
from rewinddb.migration.cutover.reverse_state import begin_reverse_replication
from rewinddb.migration.cutover.steps import (
    COUNT_TIMEOUT_S,
    RECHECK_S,
    RELEASE_TIMEOUT_S,
    REQUEST_TIMEOUT_S,
    CutoverContext,
    Deadline,
    as_inventory,
    await_release,
    pause_deadline,
    require_accepted,
    settled_differences,
    tables_to_recount,
)
from rewinddb.migration.cutover.worker.inventory import Inventory
from rewinddb.migration.replication.ownership import (
    CUTOVERS,
    HOLDING,
    OWNED,
    Row,
    begin_cutover,
    begin_unfencing,
    clear_ownership,
    hold_id,
    is_attempt_in,
    ownership,
    put_ownership,
)
from rewinddb.migration.replication.replicator import Replicator
from rewinddb.migration.replication.schema import REPLICATED_TABLES, SOURCES
from rewinddb.migration.replication.service import stop_replication_effects
from rewinddb.migration.replication.source_requests import SourceRequests
from rewinddb.model.catalog import Catalog
from rewinddb.model.effect import Effect
from rewinddb.model.errors import ReqlError, RewindError
from rewinddb.reql.permissions import ADMIN
from rewinddb.server.jobs.documents import put_effect
from rewinddb.server.jobs.untyped_queue import Job

CATCH_UP_TIMEOUT_S: Final = 10.0  # a copy whose changes take longer is not in sync


class Cutover:
    """One attempt, to be used in a fiber: `check`, then `run`."""

    def __init__(self, ports: CutoverContext, job: Job, replicator: Replicator) -> None:
        self._ports = ports
        self._job = job
        self._replicator = replicator
        self._ask = replicator.requests.ask
        self._source = Inventory()  # as it was last read

    def check(self, is_in_sync: bool) -> list[Problem]:
        """The differences between both sides, while clients run. Rows are counted if all copies are in sync."""
        deadline = Deadline(self._ports, REQUEST_TIMEOUT_S, self._job)
        deadline.result(self._ask("connect"))
        admin = SourceAdmin(**deadline.result(self._ask("admin")))
        if not is_in_sync:
            return self._differences_now(admin, are_rows_counted=False)
        return settled_differences(self._ports, self._job, partial(self._differences_now, admin))

    def _differences_now(self, admin: SourceAdmin, are_rows_counted: bool) -> list[Problem]:
        replicator = self._replicator
        Deadline(self._ports, REQUEST_TIMEOUT_S, self._job).wait(
            replicator.refresh(), "The source's catalog was not read"
        )
        changes = {key: table.changes for key, table in replicator.tables.items()}
        deadline = Deadline(self._ports, COUNT_TIMEOUT_S if are_rows_counted else REQUEST_TIMEOUT_S, self._job)
        self._source = as_inventory(deadline.result(self._ask("inventory", counted=None if are_rows_counted else [])))
        until_s = self._ports.seconds() + CATCH_UP_TIMEOUT_S
        while True:
            slack = {table.name: table.changes - changes.get(key, 0) for key, table in replicator.tables.items()}
            found = self._differences(self._accounts(admin), slack)
            if not any(problem.key == ROW_COUNT for problem in found) or self._ports.seconds() > until_s:
                return found
            self._ports.fibers.sleep(RECHECK_S)  # the source has counted rows that are still on their way

    def _accounts(self, admin: SourceAdmin) -> Accounts:
        return accounts_after_cutover(self._ports.data.catalog, self._source, admin, self._ports.system_tables())

    def _source_ids(self) -> dict[int, str]:
        catalog = self._ports.data.catalog
        copies = replica_uuids(catalog, self._replicator.source["id"]).items()
        return {catalog.tables_by_uuid[uuid].table_id: key for key, uuid in copies if uuid in catalog.tables_by_uuid}

    def _differences(self, accounts: Accounts, row_slack: Mapping[str, int] | None = None) -> list[Problem]:
        here = local_inventory(self._ports.data, self._source_ids(), accounts.documents, self._ports.server_count())
        for name in accounts.unshared:
            here.users[name].is_password_shared = False
        return [
            *permission_problems(self._source, self._replicator.source["url"]),
            *compare(self._source, here, CUTOVER, row_slack),
        ]

    def run(self, accepted: Collection[Problem], can_fence: bool) -> Row:
        """The fields for the job's row. Raises RewindError, whose message says who owns the data."""
        ports, job = self._ports, self._job
        hooks = {table.id: table.write_hook for table in self._source.tables.values()}
        counted = tables_to_recount(self._source)
        document: Row = {"state": HOLDING, "attempt": job.id, "hooks": hooks}
        pause, is_fenced = pause_deadline(ports, job), False
        try:
            job.update(phase="clients wait")
            ports.change(partial(begin_cutover, document=document))
            pause.wait(lambda: not ports.clients.missing(hold_id(document)), "Writes that had begun did not end")
            admin = SourceAdmin(**pause.result(self._ask("admin")))
            self._source = as_inventory(pause.result(self._ask("inventory", counted=[])))
            require_accepted(job, self._differences(self._accounts(admin)), accepted)  # a renamed table cannot prove
            job.update(phase="the source refuses writes")
            if can_fence:
                ports.data.prepare_read("single")  # a deposed leader must not fence after its successor has aborted
                if ownership(ports.data.catalog) != document:
                    raise RewindError("Another server has ended the cut-over.")
                is_fenced = True
                pause.result(self._ask("fence", former=hooks, where=ports.where()))
            job.update(phase="the last changes arrive")
            proof = self._replicator.request_barrier()
            pause.wait(
                lambda: self._replicator.has_passed_barrier(proof), "The last changes of the source did not arrive"
            )
            job.update(phase="comparing both sides")
            pause.result(self._ask("flush", tables=list(hooks)))
            self._source = as_inventory(pause.result(self._ask("inventory", counted=counted)))
            self._unmask_hooks(hooks, can_fence)
            ports.change(lambda catalog: self._owning(catalog, document, admin, accepted, pause))
        except Exception as error:
            if not is_attempt_in(
                ownership(ports.data.catalog), job.id, OWNED
            ):  # else the log has it, whatever failed then
                with suppress(ReqlError, RewindError):  # the service retries it
                    if is_fenced:
                        unfence_source(ports, document, self._replicator.requests)
                    ports.change(partial(clear_ownership, attempt=job.id))
                if not isinstance(error, ReqlError | RewindError):
                    raise
                raise RewindError(f"{error} The source owns the data as before.") from error
        await_release(ports, job, "This cluster")
        return {"held_ms": pause.elapsed_ms}

    def _unmask_hooks(self, hooks: Mapping[str, str | None], can_fence: bool) -> None:
        """Puts the tables' own hooks in place of the fence. Raises RewindError if one has lost it."""
        for name, table in self._source.tables.items():
            if can_fence and table.id in hooks and not table.error:
                if not table.is_fenced:
                    raise RewindError(f"The write hook of {name} was changed just now.")
                self._source.tables[name] = replace(table, write_hook=hooks[table.id])

    def _owning(
        self, catalog: Catalog, holding: Row, admin: SourceAdmin, accepted: Collection[Problem], pause: Deadline
    ) -> list[Effect]:
        """The effects that make this cluster the owner. The comparison runs under the catalog's lock with them."""
        job, source_id, source_ids = self._job, self._replicator.source["id"], self._source_ids()
        if ownership(catalog) != holding:
            raise RewindError("Another server has ended the cut-over.")
        accounts = self._accounts(admin)
        require_accepted(job, self._differences(accounts), accepted)
        if {*source_ids.values()} != holding["hooks"].keys():
            raise RewindError("The tables of the source have changed just now.")
        pause.check("The cut-over did not end")
        job.disable_cancel()
        document = {
            "state": OWNED,
            "attempt": job.id,
            "source": dict(catalog.documents(SOURCES)[source_id]),
            "copies": {key: dict(catalog.documents(REPLICATED_TABLES)[key]) for key in source_ids.values()},
            "users": accounts.replicated,
            "salts": {name: user["salt"] for name, user in accounts.documents.items()},
            "admin_salt": accounts.documents[ADMIN]["salt"],
            "source_admin_salt": admin.salt,
            "since_ms": self._ports.now_ms(),
        }
        return [
            *accounts.effects(catalog),
            *stop_replication_effects(catalog, source_id),
            begin_reverse_replication(
                catalog, source_ids, self._source, document["salts"], self._ports.applied_index()
            ),
            put_effect(CUTOVERS, job.id, {**job.row, "state": SUCCESSFUL, "percent": 100}),
            put_ownership(document),
        ]


def unfence_source(ports: CutoverContext, document: Row, questions: SourceRequests) -> None:
    """Removes the fence, after the log says that the source owns the data. Raises RewindError."""
    ports.change(partial(begin_unfencing, attempt=document["attempt"]))
    request = questions.ask("remove fence", former=document["hooks"], restores_missing="is_rollback" in document)
    Deadline(ports, RELEASE_TIMEOUT_S).result(request)

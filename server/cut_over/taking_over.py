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

from rewinddb.backup.cut_over.inventory import Inventory
from rewinddb.model.catalog import Catalog
from rewinddb.model.effect import Effect
from rewinddb.model.errors import ReqlError, RewindError
from rewinddb.proxy.reql.permissions import ADMIN
from rewinddb.server.backups.job_queue import Job
from rewinddb.server.backups.records import put_effect
from rewinddb.server.backups.rows import SUCCESSFUL
from rewinddb.server.cut_over.accounts import Accounts, SourceAdmin, accounts_after_cutover
from rewinddb.server.cut_over.checks import Problem, copied_tables, permission_problems
from rewinddb.server.cut_over.differences import CUTOVER, ROW_COUNT, compare
from rewinddb.server.cut_over.inventory import local_inventory
from rewinddb.server.cut_over.steps import (
    ANSWER_S,
    COUNT_S,
    RECHECK_S,
    RELEASE_S,
    Deadline,
    Ports,
    as_inventory,
    await_release,
    countable,
    pause_of,
    require_accepted,
    settled,
)
from rewinddb.server.cut_over.stream import begun_stream
from rewinddb.server.following.follower import Follower
from rewinddb.server.following.ownership import (
    CUT_OVERS,
    HERE,
    HOLDING,
    Row,
    attempt_of,
    begun,
    given_up,
    is_of,
    own,
    ownership,
    released,
)
from rewinddb.server.following.questions import Questions
from rewinddb.server.following.schema import FOLLOWED, SOURCES
from rewinddb.server.following.service import forget_effects

ARRIVAL_S: Final = 10.0  # a copy whose changes take longer is not in sync


class Cutover:
    """One attempt, to be used in a fiber: `check`, then `run`."""

    def __init__(self, ports: Ports, job: Job, follower: Follower) -> None:
        self._ports = ports
        self._job = job
        self._follower = follower
        self._ask = follower.questions.ask
        self._source = Inventory()  # as it was last read

    def check(self, is_in_sync: bool) -> list[Problem]:
        """The differences between both sides, while clients run. Rows are counted if all copies are in sync."""
        deadline = Deadline(self._ports, ANSWER_S, self._job)
        deadline.result(self._ask("connect"))
        admin = SourceAdmin(**deadline.result(self._ask("admin")))
        if not is_in_sync:
            return self._differences_now(admin, are_rows_counted=False)
        return settled(self._ports, self._job, partial(self._differences_now, admin))

    def _differences_now(self, admin: SourceAdmin, are_rows_counted: bool) -> list[Problem]:
        follower = self._follower
        Deadline(self._ports, ANSWER_S, self._job).wait(follower.refresh(), "The source's catalog was not read")
        changes = {key: table.changes for key, table in follower.tables.items()}
        deadline = Deadline(self._ports, COUNT_S if are_rows_counted else ANSWER_S, self._job)
        self._source = as_inventory(deadline.result(self._ask("inventory", counted=None if are_rows_counted else [])))
        until_s = self._ports.seconds() + ARRIVAL_S
        while True:
            slack = {table.name: table.changes - changes.get(key, 0) for key, table in follower.tables.items()}
            found = self._differences(self._accounts(admin), slack)
            if not any(problem.key == ROW_COUNT for problem in found) or self._ports.seconds() > until_s:
                return found
            self._ports.fibers.rest(RECHECK_S)  # the source has counted rows that are still on their way

    def _accounts(self, admin: SourceAdmin) -> Accounts:
        return accounts_after_cutover(self._ports.data.catalog, self._source, admin, self._ports.system_tables())

    def _source_ids(self) -> dict[int, str]:
        catalog = self._ports.data.catalog
        copies = copied_tables(catalog, self._follower.source["id"]).items()
        return {catalog.tables_by_uuid[uuid].table_id: key for key, uuid in copies if uuid in catalog.tables_by_uuid}

    def _differences(self, accounts: Accounts, row_slack: Mapping[str, int] | None = None) -> list[Problem]:
        here = local_inventory(self._ports.data, self._source_ids(), accounts.documents, self._ports.server_count())
        for name in accounts.unshared:
            here.users[name].is_password_shared = False
        return [
            *permission_problems(self._source, self._follower.source["url"]),
            *compare(self._source, here, CUTOVER, row_slack),
        ]

    def run(self, accepted: Collection[Problem], can_fence: bool) -> Row:
        """The fields for the job's row. Raises RewindError, whose message says who owns the data."""
        ports, job = self._ports, self._job
        hooks = {table.id: table.write_hook for table in self._source.tables.values()}
        counted = countable(self._source)
        document: Row = {"state": HOLDING, "attempt": job.id, "hooks": hooks}
        pause, is_fenced = pause_of(ports, job), False
        try:
            job.update(phase="clients wait")
            ports.change(partial(begun, document=document))
            pause.wait(lambda: not ports.clients.missing(attempt_of(document)), "Writes that had begun did not end")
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
            proof = self._follower.prove()
            pause.wait(lambda: self._follower.has_proved(proof), "The last changes of the source did not arrive")
            job.update(phase="comparing both sides")
            pause.result(self._ask("flush", tables=list(hooks)))
            self._source = as_inventory(pause.result(self._ask("inventory", counted=counted)))
            self._unmask_hooks(hooks, can_fence)
            ports.change(lambda catalog: self._owning(catalog, document, admin, accepted, pause))
        except Exception as error:
            if not is_of(ownership(ports.data.catalog), job.id, HERE):  # else the log has it, whatever failed then
                with suppress(ReqlError, RewindError):  # the service retries it
                    if is_fenced:
                        open_source(ports, document, self._follower.questions)
                    ports.change(partial(released, attempt=job.id))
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
        job, source_id, source_ids = self._job, self._follower.source["id"], self._source_ids()
        if ownership(catalog) != holding:
            raise RewindError("Another server has ended the cut-over.")
        accounts = self._accounts(admin)
        require_accepted(job, self._differences(accounts), accepted)
        if {*source_ids.values()} != holding["hooks"].keys():
            raise RewindError("The tables of the source have changed just now.")
        pause.check("The cut-over did not end")
        job.decide()
        document = {
            "state": HERE,
            "attempt": job.id,
            "source": dict(catalog.documents(SOURCES)[source_id]),
            "copies": {key: dict(catalog.documents(FOLLOWED)[key]) for key in source_ids.values()},
            "users": accounts.replicated,
            "salts": {name: user["salt"] for name, user in accounts.documents.items()},
            "admin_salt": accounts.documents[ADMIN]["salt"],
            "source_admin_salt": admin.salt,
            "since_ms": self._ports.now_ms(),
        }
        return [
            *accounts.effects(catalog),
            *forget_effects(catalog, source_id),
            begun_stream(catalog, source_ids, self._source, document["salts"], self._ports.applied_index()),
            put_effect(CUT_OVERS, job.id, {**job.row, "state": SUCCESSFUL, "percent": 100}),
            own(document),
        ]


def open_source(ports: Ports, document: Row, questions: Questions) -> None:
    """Removes the fence, after the log says that the source owns the data. Raises RewindError."""
    ports.change(partial(given_up, attempt=document["attempt"]))
    request = questions.ask("remove fence", former=document["hooks"], restores_missing="is_rollback" in document)
    Deadline(ports, RELEASE_S).result(request)

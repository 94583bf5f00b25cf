"""The rollback: the source owns the data again.

    1. Both sides are compared.
2. All clients are held, and the last changes are written to the source's disks.
3. Both sides are compared again.
4. One log entry makes the source the owner.
5. The fence is removed and all clients are released; whoever leads retries this until it succeeds.

Any failure before the entry leaves this cluster the owner. The source accepts no writes before it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import suppress
from functools import partial
from typing import Final

from rewinddb.backup.service.untyped_rows import SUCCESSFUL
from rewinddb.backup.vaults.replication_gaps import COPY_STATES
from rewinddb.migration.cutover.accounts import COPIED_SALT
from rewinddb.migration.cutover.checks import Problem, format_names
from rewinddb.migration.cutover.differences import ROLLBACK, compare
from rewinddb.migration.cutover.inventory import local_inventory
from rewinddb.migration.cutover.reverse_replication import ReverseReplicationService
from rewinddb.migration.cutover.steps import (
    COUNT_TIMEOUT_S,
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
from rewinddb.migration.replication.logins import delegated_users
from rewinddb.migration.replication.ownership import (
    CUTOVERS,
    FINISHED,
    OWNED,
    OWNERSHIP,
    REVERSE_STATE,
    ROLLING_BACK,
    UNFENCING,
    Row,
    clear_ownership,
    hold_id,
    is_attempt_in,
    ownership,
    put_ownership,
)
from rewinddb.migration.replication.schema import REPLICATED_TABLES, REPLICATED_USERS, SOURCES, function_digest
from rewinddb.migration.replication.sync_states import NEVER_IN_SYNC
from rewinddb.migration.replication.users import locked_user
from rewinddb.model.catalog import Catalog
from rewinddb.model.effect import Effect
from rewinddb.model.errors import ReqlError, RewindError
from rewinddb.model.scratch_databases import scratch_databases
from rewinddb.proxy.auth import LOCKED
from rewinddb.reql.permissions import ADMIN, USERS
from rewinddb.server.jobs.documents import delete_effect, put_effect
from rewinddb.server.jobs.untyped_queue import Job

MAX_LAG_ENTRIES: Final = 20_000  # entries of the log, which take some seconds


def require_owned(catalog: Catalog) -> Row:
    """The document of the present state. Raises RewindError unless this cluster has taken another one's place."""
    document = ownership(catalog)
    if document is None or document["state"] != OWNED:
        raise RewindError("This cluster has not taken the place of another one that could take over again.")
    return document


class Rollback:
    """One attempt, to be used in a fiber: `check`, then `run`."""

    def __init__(self, ports: CutoverContext, job: Job, written: ReverseReplicationService) -> None:
        self._ports = ports
        self._job = job
        self._written = written
        self._source = Inventory()  # as it was last read

    def check(self) -> list[Problem]:
        """What would be lost or would fail, while clients run."""
        written = self._written
        require_owned(self._ports.data.catalog)
        found = [Problem(False, f"The source refused a change. {why}", "It is lost there.") for why in written.problems]
        if written.behind > MAX_LAG_ENTRIES:
            why = written.error or "Wait a moment."
            return [*found, Problem(True, f"{written.behind} entries of the log are not written back yet.", why)]
        try:
            Deadline(self._ports, REQUEST_TIMEOUT_S, self._job).result(written.ask("connect"))
            return found + settled_differences(self._ports, self._job, self._differences_now)
        except RewindError as error:
            remedy = "They are retried until the source accepts them."
            return [*found, Problem(True, f"Changes cannot be written back: {error}", remedy)]

    def _differences_now(self, are_rows_counted: bool) -> list[Problem]:
        here = _LocalState(self._ports)
        deadline = Deadline(self._ports, COUNT_TIMEOUT_S if are_rows_counted else REQUEST_TIMEOUT_S, self._job)
        self._read_source(deadline, None if are_rows_counted else [])
        return self._differences(here)

    def _read_source(self, deadline: Deadline, counted: list[str] | None) -> None:
        """Reads the source as of the log entry that is applied here now."""
        request = self._written.ask_at(self._ports.applied_index(), deadline, "inventory", counted=counted)
        self._source = as_inventory(deadline.result(request, "The last changes were not written back"))

    def _differences(self, snapshot: _LocalState) -> list[Problem]:
        state, here = self._written.state, snapshot.inventory
        for table in here.tables.values():
            table.id = state["tables"].get(table.id, "")
            table.shards, table.replicas = state.get("shapes", {}).get(table.id, (1, 1))
        for table in self._source.tables.values():
            if table.is_fenced:
                table.write_hook = state["hooks"].get(table.id)  # which replaces the fence
        for name, user in here.users.items():
            document = snapshot.users[name]
            user.is_password_shared = state["passwords"].get(name) == document["salt"]
            if name in self._source.users and (document.get(LOCKED) or (name == ADMIN and user.is_password_shared)):
                user.has_password = self._source.users[name].has_password  # the source checks it
        found = compare(here, self._source, ROLLBACK)
        if snapshot.is_restoring:
            found.append(Problem(True, "A restore is running.", "Wait for its end.", is_transient=True))
        return found

    def run(self, accepted: Collection[Problem]) -> Row:
        """The fields for the job's row. Raises RewindError, whose message says who owns the data."""
        ports, job = self._ports, self._job
        before = require_owned(ports.data.catalog)
        returning = {**before, "state": ROLLING_BACK, "attempt": job.id}
        pause = pause_deadline(ports, job)
        try:
            job.update(phase="clients wait")
            ports.change(lambda catalog: _compare_and_set(catalog, before, returning))
            pause.wait(lambda: not ports.clients.missing(hold_id(returning)), "Writes that had begun did not end")
            job.update(phase="the last changes are written back")
            ports.change(lambda catalog: _compare_and_set(catalog, returning, {**returning, "is_closed": True}))
            ports.data.sync(0)  # writes of the console that were proposed before that entry was applied
            self._read_source(pause, tables_to_recount(self._source))
            job.update(phase="comparing both sides")
            ports.change(lambda catalog: self._returned(catalog, accepted, pause))
        except Exception as error:
            if not is_attempt_in(ownership(ports.data.catalog), job.id, UNFENCING):  # else the log has it
                with suppress(ReqlError, RewindError):  # the service retries it
                    ports.change(abort_rollback)
                if not isinstance(error, ReqlError | RewindError):
                    raise
                raise RewindError(f"{error} This cluster owns the data as before.") from error
        job.update(phase="the source takes writes again")
        try:
            request = self._written.ask("remove fence", former=self._written.state["hooks"], restores_missing=True)
            Deadline(ports, max(RELEASE_TIMEOUT_S, REQUEST_TIMEOUT_S - pause.elapsed_ms / 1000)).result(request)
            ports.change(partial(clear_ownership, attempt=job.id))
        except (ReqlError, RewindError) as error:
            raise RewindError(
                f"The source owns the data now, but may still refuse writes: {error}",
                "Its fence is removed as soon as it can be reached.",
            ) from error
        await_release(ports, job, "The source")
        return {"held_ms": pause.elapsed_ms}

    def _returned(self, catalog: Catalog, accepted: Collection[Problem], pause: Deadline) -> list[Effect]:
        """The effects that make the source the owner, and the tables here its copies. The comparison runs under the
        catalog's lock with them."""
        job, document, state = self._job, ownership(catalog), self._written.state
        if document is None or not is_attempt_in(document, job.id, ROLLING_BACK):
            raise RewindError("Another server has changed who owns the data.")
        require_accepted(job, self._differences(_LocalState(self._ports)), accepted)
        pause.check("The cut-back did not end")
        job.disable_cancel()
        source = {**document["source"], "databases": sorted(self._source.databases.values())}
        done = {**job.row, "state": SUCCESSFUL, "percent": 100}
        logins: Row = {name: document[name] for name in ("admin_salt", "source_admin_salt") if name in document}
        return [
            put_effect(SOURCES, source["id"], source),
            *self._copies(catalog, document),
            *self._replicated_users(catalog, document),
            put_effect(CUTOVERS, job.id, done),
            put_ownership(
                {"state": UNFENCING, "attempt": job.id, "hooks": state["hooks"], "is_rollback": True, **logins}
            ),
        ]

    def _copies(self, catalog: Catalog, document: Row) -> Iterator[Effect]:
        """Records which of the source's indexes and hooks the tables have, so that they are not rebuilt."""
        there = {table.id: table for table in self._source.tables.values()}
        for number, key in self._written.state["tables"].items():
            table, hook = catalog.tables.get(int(number)), self._written.state["hooks"].get(key)
            if table is None:
                continue
            copy = {
                "source": document["source"]["id"],
                "table": table.uuid,
                "indexes": {name: function_digest(there[key].indexes[name].function) for name in table.indexes},
                "write_hook": None if hook is None else function_digest(hook),
                "faults": {},
                "chosen": document["copies"].get(key, {}).get("chosen"),
            }
            yield put_effect(REPLICATED_TABLES, key, copy)
            yield put_effect(COPY_STATES, number, NEVER_IN_SYNC)

    def _replicated_users(self, catalog: Catalog, document: Row) -> Iterator[Effect]:
        """The source checks again the passwords that were set since the cutover, because it may change them unseen."""
        salts = document.get("salts", {})
        for name, user in catalog.documents(USERS).items():
            is_new_password = "salts" in document and salts.get(name) != user["salt"] and name in self._source.users
            if name != ADMIN and (name in document["users"] or (is_new_password and name not in salts)):
                yield put_effect(REPLICATED_USERS, name, {"source": document["source"]["id"]})
                if is_new_password:
                    others = {field: value for field, value in user.items() if field != "latin1"}
                    yield put_effect(USERS, name, {**others, **locked_user()})


class _LocalState:
    """This cluster at one log index. A table's `id` is its number here."""

    def __init__(self, ports: CutoverContext) -> None:
        catalog = ports.data.catalog
        self.users = dict(catalog.documents(USERS))
        self.is_restoring = bool(scratch_databases(catalog))
        numbers = {number: str(number) for number in catalog.tables}
        self.inventory = local_inventory(ports.data, numbers, self.users, ports.server_count())


def finish_problems(catalog: Catalog, written: ReverseReplicationService) -> Iterator[Problem]:
    """Who could not log in without the source, and what only the source may have."""
    require_owned(catalog)
    users = catalog.documents(USERS)
    if lacking := [name for name in delegated_users(catalog) if users[name].get(COPIED_SALT) != users[name]["salt"]]:
        yield Problem(
            False,
            f"Users without a password of their own here: {format_names(lacking)}.",
            'Set them: r.db("rethinkdb").table("users").get(NAME).update({password: "..."}).',
        )
    if written.unfenced:
        yield Problem(
            False,
            f"The source accepted direct writes for a moment, which are not here: {format_names(written.unfenced)}.",
            "`rewinddb follow --cut-back --dry-run` compares the numbers of rows.",
        )


def finish(ports: CutoverContext, job: Job) -> Row:
    """Ends reverse replication, and with it the possibility of a rollback."""
    before = require_owned(ports.data.catalog)
    after = {"state": FINISHED, "attempt": job.id, "url": before["source"]["url"], "since_ms": before["since_ms"]}
    ports.change(lambda catalog: [*_compare_and_set(catalog, before, after), delete_effect(OWNERSHIP, REVERSE_STATE)])
    return {}


def abort_rollback(catalog: Catalog) -> list[Effect]:
    """The effects that abort a rollback. Raises RewindError if this cluster does not own the data any more."""
    document = ownership(catalog)
    if document is None or document["state"] != ROLLING_BACK:
        raise RewindError("The cut-over has ended otherwise.")
    return [put_ownership({name: value for name, value in document.items() if name != "is_closed"} | {"state": OWNED})]


def _compare_and_set(catalog: Catalog, before: Row, after: Row) -> list[Effect]:
    if ownership(catalog) != before:
        raise RewindError("Another server has changed who owns the data.")
    return [put_ownership(after)]

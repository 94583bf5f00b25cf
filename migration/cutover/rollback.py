"""The rollback, which makes the source the owner again, and `finish`, which gives up that possibility.

`steps` describes the sequence. While clients are held, reverse replication writes the last changes to the source's
disks. The write block is removed only after the log entry that changes the owner; every later leader retries that.

Since the cutover, each table of the source has had a *write block*: a hook that refuses all writes but those of reverse
replication. For example, if someone lifts that of `orders` for a minute, the table is *unfenced*, and may have rows
that this cluster lacks. Rows are counted before clients are held. So a table that is unfenced after that count fails
the rollback, unless it is counted again.
"""

from collections.abc import Iterator
from functools import partial
from typing import Final

from rewinddb.migration.cutover import steps
from rewinddb.migration.cutover.checks import SET_PASSWORD, Problem, format_names
from rewinddb.migration.cutover.differences import ROLLBACK, compare
from rewinddb.migration.cutover.inventory import local_inventory
from rewinddb.migration.cutover.reverse_replication import ReverseReplicationService
from rewinddb.migration.cutover.worker.messages import Connect, Flush, ReadInventory, SourceRequest
from rewinddb.migration.replication.documents import (
    NEVER_IN_SYNC,
    REPLICATED_TABLES,
    REPLICATED_USERS,
    SOURCES,
    SYNC_STATES,
    ReplicaDocument,
    ReplicatedUser,
)
from rewinddb.migration.replication.logins import delegated_users
from rewinddb.migration.replication.ownership import (
    FINISHED,
    OWNED,
    REVERSE_STATE_KEY,
    REVERSE_STATES,
    ROLLING_BACK,
    UNBLOCKING,
    Ownership,
    change_ownership,
    ownership,
)
from rewinddb.migration.replication.schema import function_digest
from rewinddb.migration.replication.users import locked_user
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import replace
from rewinddb.model.errors import ReqlError, RewindError
from rewinddb.model.log.effect import Effect
from rewinddb.model.scratch_databases import scratch_databases
from rewinddb.model.users import USERS
from rewinddb.reql.context.permissions import ADMIN
from rewinddb.server.jobs.queue import Job

MAX_LAG_ENTRIES: Final = 20_000  # a few seconds of work
MAX_CATCH_UP_ROUNDS: Final = 5


class Rollback(steps.OwnerChange):
    owner, successor, committed_state = "This cluster", "The source", UNBLOCKING

    def __init__(
        self, context: steps.CutoverContext, job: Job[steps.CutoverJob], reverse: ReverseReplicationService
    ) -> None:
        super().__init__(context, job)
        self._reverse = reverse
        self._blocked_at_count: set[str] = set()  # IDs of the tables that had always been blocked at the full count

    def check(self) -> list[Problem]:
        reverse = self._reverse
        require_owned(self._context.data.catalog)
        found = [
            Problem.warning(f"The source refused a change. {why}", "It is lost there.") for why in reverse.problems
        ]
        if reverse.behind > MAX_LAG_ENTRIES:
            message = f"Reverse replication is {reverse.behind} log entries behind."
            return [*found, Problem.fatal(message, reverse.error or "Try again in a moment.")]
        try:
            self._deadline().result(reverse.run(Connect()))
            found += self._settled_differences()
            if not self._job.row.dry_run:
                self._catch_up()
        except RewindError as error:
            message = f"Changes cannot be replicated to the source: {error}"
            found.append(Problem.fatal(message, "They are retried until the source accepts them."))
        return found

    def _catch_up(self) -> None:
        """Reverse replication pauses while rows are counted. Its backlog must not be written while clients are held."""
        for _ in range(MAX_CATCH_UP_ROUNDS):
            deadline = self._deadline(counts_rows=True)
            self._run_in_sync(deadline, Flush([]))
            if deadline.elapsed_s < steps.RECHECK_S:
                return

    def _run_in_sync[ResultT](self, deadline: steps.Deadline, request: SourceRequest[ResultT]) -> ResultT:
        """Runs a request when the source has exactly the log entries that are applied here now."""
        result = self._reverse.run_at(self._context.applied_index(), deadline, request)
        return deadline.result(result, "The last changes did not reach the source")

    def _compare_now(self, counts_rows: bool) -> list[Problem]:
        local = _LocalState(self._context)
        self._source = self._run_in_sync(self._deadline(counts_rows), ReadInventory(counts_rows))
        if counts_rows:
            self._plan_recount({})
            self._blocked_at_count = self._always_blocked()
        return self._differences(local)

    def _always_blocked(self) -> set[str]:
        blocked = {table.id for table in self._source.tables.values() if table.is_blocked}
        return blocked - self._reverse.state.unfenced.keys()

    def _differences(self, local: _LocalState) -> list[Problem]:
        state, source = self._reverse.state, self._source
        for table in local.inventory.tables.values():
            table.id = state.tables.get(table.id, "")
            table.shards, table.replicas = state.shapes.get(table.id, (1, 1))
        for table in source.tables.values():
            if table.is_blocked:
                table.write_hook = state.hooks.get(table.id)  # which will replace the write block
        for name, user in local.inventory.users.items():
            document = local.users[name]
            user.is_password_shared = state.passwords.get(name) == document.salt
            if name in source.users and (document.is_locked or (name == ADMIN and user.is_password_shared)):
                user.has_password = source.users[name].has_password  # the source authenticates this user
        found = compare(local.inventory, source, ROLLBACK)
        if local.is_restoring:
            found.append(Problem.fatal("A restore is running.", "Wait until it has finished.", is_transient=True))
        exposed = self._blocked_at_count - self._always_blocked()
        for name, table in source.tables.items():
            if table.id in exposed and table.rows is None:
                message = f"Table {name} lost its write block after its rows were counted, and may have direct writes."
                found.append(Problem.fatal(message, "Run the rollback again, which counts them again."))
        return found

    def _transfer(self, pause: steps.Deadline) -> None:
        context = self._context
        before = require_owned(context.data.catalog)
        holding = replace(before, state=ROLLING_BACK, attempt=self._job.id)
        self._hold_clients(pause, before, holding)
        self.set_phase("the last changes are written back")
        closed = replace(holding, is_closed=True)
        context.set_ownership(holding, closed)
        context.data.sync(0)  # console writes that were proposed before that entry was applied
        self._source = self._run_in_sync(pause, self._recount)
        self.set_phase("comparing both sides")
        self._commit(pause, closed, partial(self._decide, closed))

    def _decide(self, owned: Ownership, catalog: Catalog) -> tuple[Ownership, list[Effect]]:
        """The local tables and users become replicas again."""
        self._require_accepted(self._differences(_LocalState(self._context)))
        assert owned.source is not None
        source = replace(owned.source, databases=sorted(self._source.databases.values()))
        unblocking = Ownership(
            state=UNBLOCKING,
            attempt=self._job.id,
            hooks=self._reverse.state.hooks,
            is_rollback=True,
            admin_salt=owned.admin_salt,
            source_admin_salt=owned.source_admin_salt,
        )
        return unblocking, [
            SOURCES.put(catalog, source.id, source),
            *self._replica_effects(catalog, owned, source.id),
            *self._user_effects(catalog, owned, source.id),
        ]

    def _replica_effects(self, catalog: Catalog, owned: Ownership, source_id: str) -> Iterator[Effect]:
        """Records the digests of the source's indexes and hooks, so that replication does not rebuild them."""
        state, entries = self._reverse.state, {table.id: table for table in self._source.tables.values()}
        for table_id, key in state.tables.items():
            table, hook, former = catalog.tables.get(int(table_id)), state.hooks.get(key), (owned.copies or {}).get(key)
            if table is None:
                continue
            link = ReplicaDocument(
                source=source_id,
                table=table.uuid,
                indexes={name: function_digest(entries[key].indexes[name].function) for name in table.indexes},
                write_hook=None if hook is None else function_digest(hook),
                chosen=None if former is None else former.chosen,
            )
            yield REPLICATED_TABLES.put(catalog, key, link)
            yield SYNC_STATES.put(catalog, table_id, NEVER_IN_SYNC)

    def _user_effects(self, catalog: Catalog, owned: Ownership, source_id: str) -> Iterator[Effect]:
        """Discards the passwords that were set since the cutover, because the source can change them unnoticed."""
        salts = owned.salts  # None after a cutover by a version that did not replicate passwords
        for name, user in USERS.all(catalog).items():
            has_new_password = salts is not None and salts.get(name) != user.salt and name in self._source.users
            if name != ADMIN and (name in (owned.users or ()) or (has_new_password and name not in (salts or ()))):
                yield REPLICATED_USERS.put(catalog, name, ReplicatedUser(source=source_id))
                if has_new_password:
                    yield USERS.put(catalog, name, locked_user(user))

    def _abort(self) -> None:
        self._context.change(abort_rollback)

    def _after_commit(self, pause: steps.Deadline) -> None:
        self.set_phase("the source takes writes again")
        timeout_s = max(steps.RELEASE_TIMEOUT_S, steps.REQUEST_TIMEOUT_S - pause.elapsed_s)
        try:
            steps.release_to_source(self._context, self._job.id, self._reverse.run, timeout_s, is_decided=True)
        except (ReqlError, RewindError) as error:
            raise RewindError(
                f"The source owns the data now, but may still refuse writes: {error}",
                "Its write block is removed as soon as it can be reached.",
            ) from error


class _LocalState:
    """This cluster at one log index. In `inventory`, a table's `id` is its local ID."""

    def __init__(self, context: steps.CutoverContext) -> None:
        catalog = context.data.catalog
        self.users = USERS.all(catalog)
        self.is_restoring = bool(scratch_databases(catalog))
        ids = {table_id: str(table_id) for table_id in catalog.tables}
        self.inventory = local_inventory(context.data, ids, self.users, context.server_count())


def require_owned(catalog: Catalog) -> Ownership:
    """Returns the ownership document. Raises RewindError unless a rollback is possible."""
    document = ownership(catalog)
    if document is None or document.state != OWNED:
        raise RewindError("This cluster has not replaced a source, or reverse replication has already been ended.")
    return document


def abort_rollback(catalog: Catalog) -> list[Effect]:
    """Returns the effects that abort a rollback. Raises RewindError if none is in progress."""
    document = ownership(catalog)
    if document is None or document.state != ROLLING_BACK:
        raise RewindError("The rollback has already ended.")
    return change_ownership(catalog, document, replace(document, state=OWNED, is_closed=False))


def finish_problems(catalog: Catalog, reverse: ReverseReplicationService) -> Iterator[Problem]:
    """Reports the users who cannot log in without the source, and the writes that only the source may have."""
    require_owned(catalog)
    users = USERS.all(catalog)
    if lacking := [name for name in delegated_users(catalog) if users[name].copied_salt != users[name].salt]:
        yield Problem.warning(
            f"These users still log in with the source's password: {format_names(lacking)}.", SET_PASSWORD
        )
    if reverse.unfenced:
        yield Problem.warning(
            f"The source briefly accepted direct writes, which are missing here: {format_names(reverse.unfenced)}.",
            "`rewinddb rollback --dry-run` compares the row counts.",
        )


def finish(context: steps.CutoverContext, job: Job[steps.CutoverJob]) -> None:
    """Ends reverse replication, and with it the possibility of a rollback."""
    before = require_owned(context.data.catalog)
    assert before.source is not None
    after = Ownership(state=FINISHED, attempt=job.id, url=before.source.url, since_ms=before.since_ms)
    context.change(
        lambda catalog: [
            *change_ownership(catalog, before, after),
            REVERSE_STATES.delete(REVERSE_STATE_KEY),
            *job.finish(job.row, catalog),
        ]
    )

"""The cutover: this cluster replaces the source. `steps` describes the sequence.

While clients are held, writes to the source are blocked, and a barrier on every feed proves that the last has arrived.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from rewinddb.migration.cutover import steps
from rewinddb.migration.cutover.accounts import Accounts, accounts_after_cutover
from rewinddb.migration.cutover.checks import Problem, permission_problems
from rewinddb.migration.cutover.differences import CUTOVER, ROW_COUNT, compare
from rewinddb.migration.cutover.inventory import local_inventory
from rewinddb.migration.cutover.reverse_replication import begin_reverse_replication
from rewinddb.migration.cutover.worker import messages
from rewinddb.migration.replication.documents import (
    REPLICATED_TABLES,
    replicas,
    stop_replication_effects,
    stored_source,
)
from rewinddb.migration.replication.ownership import HOLDING, OWNED, Ownership, ownership
from rewinddb.migration.replication.replicator import Replicator
from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import RewindError
from rewinddb.model.log.effect import Effect
from rewinddb.reql.context.permissions import ADMIN
from rewinddb.server.jobs.queue import Job

CATCH_UP_TIMEOUT_S: Final = 10.0  # a table whose changes take longer is not in sync


class Cutover(steps.OwnerChange):
    """One attempt.

    Args:
        can_block_writes: Whether the source has write hooks.
        replication_problems: Returns why the replicas are not known to equal the source.
    """

    owner, successor, committed_state = "The source", "This cluster", OWNED

    def __init__(
        self,
        context: steps.CutoverContext,
        job: Job[steps.CutoverJob],
        replicator: Replicator,
        *,
        can_block_writes: bool,
        replication_problems: Callable[[], list[Problem]],
    ) -> None:
        super().__init__(context, job)
        self._replicator = replicator
        self._run = replicator.requests.run
        self._can_block_writes = can_block_writes
        self._replication_problems = replication_problems
        self._admin: messages.SourceAdmin
        self._may_be_blocked = False

    def check(self) -> list[Problem]:
        """Returns what stands in the way of a cutover: problems of replication, and differences between both sides.

        Rows are not counted while replication has a problem. That problem is therefore returned even if it has
        passed by the end of the check.
        """
        deadline = self._deadline()
        deadline.result(self._run(messages.Connect()))
        self._admin = deadline.result(self._run(messages.ReadAdmin()))
        if problems := self._replication_problems():
            return problems + self._compare_now(counts_rows=False)
        differences = self._settled_differences()
        return self._replication_problems() + differences

    def _compare_now(self, counts_rows: bool) -> list[Problem]:
        context, replicator = self._context, self._replicator
        self._deadline().wait(replicator.refresh(), "The source's catalog was not read")
        before = {key: table.inserts_and_deletes for key, table in replicator.tables.items()}
        self._source = self._deadline(counts_rows).result(self._run(messages.ReadInventory(counts_rows)))
        until_s = context.seconds() + CATCH_UP_TIMEOUT_S
        while True:
            tables = replicator.tables.items()
            slack = {table.name: table.inserts_and_deletes - before.get(key, 0) for key, table in tables}
            found = self._differences(self._accounts(), slack)
            if not any(problem.key == ROW_COUNT for problem in found) or context.seconds() > until_s:
                break
            context.fibers.sleep(steps.RECHECK_S)  # the source may have counted rows that are still in flight
        if counts_rows:
            self._plan_recount(slack)
        return found

    def _accounts(self) -> Accounts:
        context = self._context
        return accounts_after_cutover(context.data.catalog, self._source, self._admin, context.system_tables())

    def _differences(self, accounts: Accounts, row_slack: Mapping[str, int] | None = None) -> list[Problem]:
        data = self._context.data
        source_ids = {table.table_id: key for key, table in replicas(data.catalog).items()}
        local = local_inventory(data, source_ids, accounts.documents, self._context.server_count())
        for name in accounts.unshared:
            local.users[name].is_password_shared = False
        return [
            *permission_problems(self._source, self._replicator.source.url),
            *compare(self._source, local, CUTOVER, row_slack),
        ]

    def _transfer(self, pause: steps.Deadline) -> None:
        context = self._context
        hooks = {table.id: table.write_hook for table in self._source.tables.values()}
        holding = Ownership(state=HOLDING, attempt=self._job.id, hooks=hooks)
        self._hold_clients(pause, None, holding)
        self._admin = pause.result(self._run(messages.ReadAdmin()))
        self._source = pause.result(self._run(messages.ReadInventory(counts_rows=False)))
        self._require_accepted(self._differences(self._accounts()))  # a renamed table could not pass the barrier
        self.set_phase("the source refuses writes")
        if self._can_block_writes:
            # A deposed leader must not block writes after the next one has aborted the cutover.
            context.data.prepare_read("single")
            if ownership(context.data.catalog) != holding:
                raise RewindError("Another server has aborted the cutover.")
            self._may_be_blocked = True
            pause.result(self._run(messages.BlockWrites(hooks, context.address())))
        self.set_phase("the last changes arrive")
        pause.wait(self._replicator.request_barrier(), "The source's last changes did not arrive")
        self.set_phase("comparing both sides")
        pause.result(self._run(messages.Flush(list(hooks))))
        self._source = pause.result(self._run(self._recount))
        if self._can_block_writes:
            self._unmask_hooks(hooks)
        self._commit(pause, holding, partial(self._decide, hooks))

    def _unmask_hooks(self, hooks: messages.Hooks) -> None:
        """Puts the tables' own hooks into the inventory. Raises RewindError if a table has lost its write block."""
        for name, table in self._source.tables.items():
            if table.id in hooks and not table.error:
                if not table.is_blocked:
                    raise RewindError(f"The write hook of {name} was changed during the cutover.")
                table.write_hook = hooks[table.id]

    def _decide(self, hooks: messages.Hooks, catalog: Catalog) -> tuple[Ownership, list[Effect]]:
        accounts, tables = self._accounts(), replicas(catalog)
        self._require_accepted(self._differences(accounts))
        if tables.keys() != hooks.keys():
            raise RewindError("The source's tables were changed during the cutover.")
        salts = {name: user.salt for name, user in accounts.documents.items()}
        owned = Ownership(
            state=OWNED,
            attempt=self._job.id,
            source=stored_source(catalog, self._replicator.source.id),
            copies={key: link for key, link in REPLICATED_TABLES.all(catalog).items() if key in tables},
            users=accounts.replicated,
            salts=salts,
            admin_salt=salts[ADMIN],
            source_admin_salt=self._admin.salt,
            since_ms=self._context.now_ms(),
        )
        reverse = begin_reverse_replication(catalog, self._source, salts, self._context.applied_index())
        return owned, [*accounts.effects(catalog), *stop_replication_effects(catalog), reverse]

    def _abort(self) -> None:
        steps.release_to_source(self._context, self._job.id, self._run if self._may_be_blocked else None)

"""The steps that a cutover and a rollback share. Both hand the data from an owner to a successor.

    1. Both sides are compared while clients run.
    2. All clients are held, and their running writes finish.
    3. The successor receives the last changes, and both sides are compared again.
    4. One log entry makes the successor the owner.
    5. All clients are released.

A failure before step 4 leaves the owner in place. After it, the successor owns the data whatever fails.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from typing import ClassVar, Final

from msgspec import UNSET, Struct, UnsetType
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from rewinddb.migration import CUTOVERS_TABLE
from rewinddb.migration.cutover.checks import Problem, ProblemRow, blocking_message, format_names
from rewinddb.migration.cutover.client_hold import ClientHold
from rewinddb.migration.cutover.worker.inventory import Inventory
from rewinddb.migration.cutover.worker.messages import ReadInventory, SourceRequest, UnblockWrites
from rewinddb.migration.replication.ownership import (
    HOLDING,
    UNBLOCKING,
    Ownership,
    change_ownership,
    is_in_state,
    ownership,
)
from rewinddb.migration.replication.replicator import ReplicaData
from rewinddb.model.catalog import Catalog
from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.documents import Collection as DocumentCollection
from rewinddb.model.documents import replace
from rewinddb.model.errors import ReqlError, RewindError
from rewinddb.model.log.effect import Effect
from rewinddb.model.log.origin import WritingQuery
from rewinddb.proxy.fibers import FiberPool
from rewinddb.server.jobs.queue import SUCCESSFUL, Job, JobDocument

MAX_PAUSE_MS: Final = 10_000  # the default and the limit: an attempt that holds clients for longer is aborted
REQUEST_TIMEOUT_S: Final = 15.0  # for a request whose cost does not depend on the number of rows
COUNT_TIMEOUT_S: Final = 3600.0  # for counting all rows, while clients run
RELEASE_TIMEOUT_S: Final = 5.0
SETTLE_TIMEOUT_S: Final = 30.0  # how long a job waits for indexes and replicas that are not ready; a dry run does not
RECHECK_S: Final = 0.25
POLL_S: Final = 0.005
MAX_RECOUNTED_ROWS: Final = 200_000  # while clients are held: RethinkDB reads every row to count it
ORIGIN: Final = "a cut-over"  # the origin of these changes in the log


class CutoverJob(JobDocument, frozen=True, kw_only=True):
    """A cutover, rollback or finish.

    Attributes:
        accept: Whether problems that are not fatal are accepted.
        held_ms: For how long clients were held.
        not_recounted: The tables that are too large to count again while clients are held, each with the difference
            in rows that the first count tolerated because of concurrent writes.
    """

    action: str
    accept: bool = False
    max_pause_ms: int = MAX_PAUSE_MS
    phase: str | None = None
    problems: list[ProblemRow] = []
    held_ms: int | None = None
    not_recounted: dict[str, int] | UnsetType = UNSET


CUTOVERS: Final = DocumentCollection(CUTOVERS_TABLE, CutoverJob)


class CutoverContext(Struct, frozen=True, kw_only=True):
    """What the steps need of a server.

    Attributes:
        now_ms: The log's clock.
        address: Returns the HOST:PORT that the error of a write block names.
        system_tables: Returns the names of all system tables.
    """

    data: ReplicaData
    fibers: FiberPool
    clients: ClientHold
    seconds: MonotonicClock
    now_ms: Callable[[], int]
    applied_index: Callable[[], int]
    address: Callable[[], str]
    server_count: Callable[[], int]
    system_tables: Callable[[], Collection[str]]

    def change(self, make_effects: Callable[[Catalog], list[Effect]]) -> None:
        """Commits effects under the catalog lock, in a fiber. Raises what `make_effects` raises."""
        self.data.change_catalog(lambda catalog, next_id: (make_effects(catalog), None), WritingQuery("", "", ORIGIN))

    def set_ownership(self, expected: Ownership | None, new: Ownership | None) -> None:
        self.change(lambda catalog: change_ownership(catalog, expected, new))


class Deadline:
    """Waits in a fiber until at most `seconds` from now, or until `job` is cancelled."""

    def __init__(self, context: CutoverContext, seconds: float, job: Job[CutoverJob] | None = None) -> None:
        self._context = context
        self._seconds = seconds
        self._job = job
        self._began_s = context.seconds()

    @property
    def elapsed_s(self) -> float:
        return self._context.seconds() - self._began_s

    def check(self, problem: str) -> None:
        """Raises RewindError if the job is cancelled, or with `problem` if the time is up."""
        if self._job is not None:
            self._job.check_cancelled()
        if self.elapsed_s > self._seconds:
            raise RewindError(f"{problem} within {self._seconds:g} seconds.")

    def wait(self, is_done: Callable[[], bool], problem: str) -> None:
        while not is_done():
            self.check(problem)
            self._context.fibers.sleep(POLL_S)

    def result[T](self, request: Deferred[T], problem: str = "The source did not respond") -> T:
        outcomes: list[T | Failure] = []
        request.addBoth(outcomes.append)
        self.wait(lambda: bool(outcomes), problem)
        [outcome] = outcomes
        if isinstance(outcome, Failure):
            outcome.raiseException()
        return outcome


class OwnerChange(ABC):
    """One attempt at a cutover or a rollback. Call `check` and then `run`, in a fiber."""

    owner: ClassVar[str]
    successor: ClassVar[str]
    committed_state: ClassVar[str]

    def __init__(self, context: CutoverContext, job: Job[CutoverJob]) -> None:
        self._context = context
        self._job = job
        self._source = Inventory()  # as last read
        self._recount = ReadInventory(counts_rows=True)
        self._accepted: set[str] = set()

    @abstractmethod
    def check(self) -> list[Problem]:
        """Step 1. Returns every reason not to proceed."""

    @abstractmethod
    def _compare_now(self, counts_rows: bool) -> list[Problem]:
        """Reads and compares both sides while clients run."""

    @abstractmethod
    def _transfer(self, pause: Deadline) -> None:
        """Steps 2 to 4, using `_hold_clients` and `_commit`."""

    @abstractmethod
    def _abort(self) -> None:
        """Reverts a transfer that has not committed."""

    def _after_commit(self, pause: Deadline) -> None:  # noqa: B027
        """Does what remains before the clients can be released."""

    def run(self, accepted: Iterable[Problem]) -> None:
        """Steps 2 to 5. Raises RewindError, whose message says which side owns the data."""
        context, job = self._context, self._job
        self._accepted = {problem.identity for problem in accepted}
        pause = Deadline(context, job.row.max_pause_ms / 1000, job)
        try:
            self._transfer(pause)
        except Exception as error:
            if not is_in_state(context.data.catalog, self.committed_state, attempt=job.id):
                with suppress(ReqlError, RewindError):  # the service retries it
                    self._abort()
                if not isinstance(error, ReqlError | RewindError):
                    raise
                raise RewindError(f"{error} {self.owner} still owns the data.") from error
        self._after_commit(pause)
        try:
            Deadline(context, RELEASE_TIMEOUT_S).wait(lambda: not context.clients.unreleased(job.id), "")
        except RewindError:
            raise RewindError(
                f"{self.successor} owns the data now, but these servers did not confirm that they have released their "
                f"clients: {format_names(context.clients.unreleased(job.id))}.",
                "Check that they are running; they release their clients as soon as they reach the leader.",
            ) from None
        job.row = replace(job.row, held_ms=round(1000 * pause.elapsed_s))

    def set_phase(self, phase: str) -> None:
        self._job.row = replace(self._job.row, phase=phase)

    def _deadline(self, counts_rows: bool = False) -> Deadline:
        return Deadline(self._context, COUNT_TIMEOUT_S if counts_rows else REQUEST_TIMEOUT_S, self._job)

    def _settled_differences(self) -> list[Problem]:
        """Waits a bounded time for transient differences to pass. Then compares, counting the rows of every table."""
        job, until_s = self._job, self._context.seconds() + SETTLE_TIMEOUT_S
        while not job.row.dry_run and self._context.seconds() < until_s:
            blocking = [
                problem for problem in self._compare_now(counts_rows=False) if problem.is_fatal or not job.row.accept
            ]
            if not blocking or not all(problem.is_transient for problem in blocking):
                break
            job.row = replace(job.row, problems=[problem.as_row() for problem in blocking])
            self._context.fibers.sleep(RECHECK_S)
        return self._compare_now(counts_rows=True)

    def _plan_recount(self, tolerances: Mapping[str, int]) -> None:
        """After a full count, excludes the largest tables from the count during the pause, and reports them.

        Any other table is counted, including one that is created in between.
        """
        tables, total, excluded = self._source.tables, 0, {}
        for name in sorted(tables, key=lambda name: tables[name].rows or 0):
            total += tables[name].rows or 0
            if total > MAX_RECOUNTED_ROWS:
                excluded[name] = tolerances.get(name, 0)
        self._recount = ReadInventory(counts_rows=True, uncounted=[tables[name].id for name in excluded])
        self._job.row = replace(self._job.row, not_recounted=excluded or UNSET)

    def _hold_clients(self, pause: Deadline, before: Ownership | None, holding: Ownership) -> None:
        self.set_phase("clients wait")
        self._context.set_ownership(before, holding)
        pause.wait(lambda: not self._context.clients.missing(holding.hold_id), "The running writes did not finish")

    def _require_accepted(self, differences: Iterable[Problem]) -> None:
        """Raises RewindError for any difference that was not shown and accepted before clients were held."""
        new = [problem for problem in differences if problem.is_fatal or problem.identity not in self._accepted]
        if new:
            row = self._job.row
            self._job.row = replace(row, problems=[*row.problems, *(problem.as_row() for problem in new)])
            raise RewindError(
                f"The two sides have changed since they were checked. {blocking_message(new, are_accepted=False)}"
            )

    def _commit(
        self, pause: Deadline, holding: Ownership, decide: Callable[[Catalog], tuple[Ownership, list[Effect]]]
    ) -> None:
        """Step 4. `decide` compares both sides under the catalog lock, and returns the new state and other effects."""
        job = self._job

        def make_effects(catalog: Catalog) -> list[Effect]:
            change_ownership(catalog, holding, holding)  # raises if another server has aborted this attempt
            new, effects = decide(catalog)
            pause.check("The change of owner did not finish")
            job.disable_cancel()
            done = job.record(replace(job.row, state=SUCCESSFUL, percent=100), catalog)
            return [*effects, *done, *change_ownership(catalog, holding, new)]

        self._context.change(make_effects)


def release_to_source(
    context: CutoverContext,
    attempt: str,
    run: Callable[[SourceRequest[None]], Deferred[None]] | None,
    timeout_s: float = RELEASE_TIMEOUT_S,
    is_decided: bool = False,
) -> None:
    """Unblocks the source with `run`, if it may be blocked, and releases the clients to it. Raises RewindError.

    Unless the caller has just committed UNBLOCKING (`is_decided`), that is committed first. It proves that this server
    is still the leader, and that the attempt can no longer make this cluster the owner.
    """
    document = ownership(context.data.catalog)
    if document is None or not is_in_state(context.data.catalog, HOLDING, UNBLOCKING, attempt=attempt):
        raise RewindError("Another job or server has changed which cluster owns the data.")
    if run is not None:
        if not is_decided:
            before, document = document, replace(document, state=UNBLOCKING)
            context.set_ownership(before, document)
        Deadline(context, timeout_s).result(run(UnblockWrites(document.hooks or {}, document.is_rollback)))
    context.set_ownership(document, None)

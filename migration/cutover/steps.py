"""What a cutover and a rollback have in common: access to the server, bounded waits, and holding clients."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, Protocol

import msgspec
from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from rewinddb.migration.cutover.checks import Problem, blocking_message, format_names
from rewinddb.migration.cutover.worker.inventory import Inventory
from rewinddb.migration.replication.replicator import ReplicaData
from rewinddb.model.catalog import Catalog
from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.effect import Effect
from rewinddb.model.errors import RewindError
from rewinddb.model.origin import WritingQuery
from rewinddb.proxy.fibers import FiberPool
from rewinddb.server.jobs.untyped_queue import Job

MAX_PAUSE_MS: Final = 10_000  # the default and the limit: an attempt that holds clients for longer is aborted
REQUEST_TIMEOUT_S: Final = 15.0  # for a request to the source whose cost does not depend on the number of rows
COUNT_TIMEOUT_S: Final = 3600.0  # for counting all rows, while clients run
RELEASE_TIMEOUT_S: Final = 5.0
SETTLE_TIMEOUT_S: Final = 30.0  # how long a job waits for indexes and replicas that are not ready; a dry run does not
RECHECK_S: Final = 0.25
POLL_S: Final = 0.005
MAX_RECOUNTED_ROWS: Final = 200_000  # while clients are held: RethinkDB reads every row to count it
ORIGIN: Final = "a cut-over"  # what the log says of who made these changes

CatalogChange = Callable[[Catalog], list[Effect]]


class HoldStatus(Protocol):
    """`clients.ClientHold` on the leader."""

    def missing(self, attempt: str) -> Sequence[int]: ...
    def unreleased(self, job_id: str) -> Sequence[str]: ...


@dataclass(frozen=True, slots=True)
class CutoverContext:
    """What the steps need of a server. applied_index: of its log. now_ms: the log's time. where: the address that a
    fence names. server_count: of this cluster. system_tables: their names."""

    data: ReplicaData
    fibers: FiberPool
    clients: HoldStatus
    seconds: MonotonicClock
    now_ms: Callable[[], int]
    applied_index: Callable[[], int]
    where: Callable[[], str]
    server_count: Callable[[], int]
    system_tables: Callable[[], Collection[str]]

    def change(self, make: CatalogChange) -> None:
        """Commits effects under the catalog's lock. Raises what `make` raises."""
        self.data.change_catalog(lambda catalog, unused: (make(catalog), None), WritingQuery("", "", ORIGIN))


class Deadline:
    """Waits in a fiber, for `seconds` from now in total. job: if it is cancelled, waiting ends."""

    def __init__(self, ports: CutoverContext, seconds: float, job: Job | None = None) -> None:
        self._ports = ports
        self._seconds = seconds
        self._job = job
        self._began_s = ports.seconds()

    @property
    def elapsed_ms(self) -> int:
        return round(1000 * (self._ports.seconds() - self._began_s))

    def check(self, problem: str) -> None:
        """Raises RewindError if the job is cancelled, or with the problem if the time is over."""
        if self._job is not None and self._job.cancelled:
            raise RewindError(self._job.cancelled)
        if self._ports.seconds() - self._began_s > self._seconds:
            raise RewindError(f"{problem} within {self._seconds:g} seconds.")

    def wait(self, is_done: Callable[[], bool], problem: str) -> None:
        while not is_done():
            self.check(problem)
            self._ports.fibers.sleep(POLL_S)

    def result(self, answer: Deferred[Any], problem: str = "The source did not answer") -> Any:
        """The result of a request. Raises its error."""
        outcomes: list[Any] = []
        answer.addBoth(outcomes.append)
        self.wait(lambda: bool(outcomes), problem)
        if isinstance(outcomes[0], Failure):
            outcomes[0].raiseException()
        return outcomes[0]


def pause_deadline(ports: CutoverContext, job: Job) -> Deadline:
    """The time for which a job may hold clients."""
    return Deadline(ports, job.row.get("max_pause_ms", MAX_PAUSE_MS) / 1000, job)


def as_inventory(answer: Mapping[str, Any]) -> Inventory:
    return msgspec.convert(answer, Inventory)


def settled_differences(ports: CutoverContext, job: Job, differences: Callable[[bool], list[Problem]]) -> list[Problem]:
    """The differences with row counts, after a bounded wait for those that pass by themselves.

    differences(are_rows_counted): compares both sides.
    """
    until_s = ports.seconds() + SETTLE_TIMEOUT_S
    while not job.row["dry_run"] and ports.seconds() < until_s:
        blocking = [problem for problem in differences(False) if problem.is_fatal or not job.row["accept"]]
        if not blocking or not all(problem.is_transient for problem in blocking):
            break
        job.update(problems=[problem.as_plain() for problem in blocking])
        ports.fibers.sleep(RECHECK_S)
    return differences(True)


def tables_to_recount(inventory: Inventory) -> list[str]:
    """The IDs of the tables whose rows are counted again while clients are held: the smallest, up to COUNTED_ROWS."""
    chosen, total = [], 0
    for table in sorted(inventory.tables.values(), key=lambda table: table.rows or 0):
        total += table.rows or 0
        if total > MAX_RECOUNTED_ROWS:
            break
        chosen.append(table.id)
    return chosen


def require_accepted(job: Job, differences: Iterable[Problem], accepted: Collection[Problem]) -> None:
    """Raises RewindError for every difference that was not shown and accepted before clients were held."""
    keys = {problem.identity for problem in accepted}
    new = [problem for problem in differences if problem.is_fatal or problem.identity not in keys]
    if new:
        job.update(problems=[*job.row["problems"], *(problem.as_plain() for problem in new)])
        raise RewindError(
            f"The two sides have changed since they were checked. {blocking_message(new, are_accepted=False)}"
        )


def await_release(ports: CutoverContext, job: Job, owner: str) -> None:
    """Returns when the clients of every member run again. Raises RewindError, which names the owner."""
    try:
        Deadline(ports, RELEASE_TIMEOUT_S).wait(lambda: not ports.clients.unreleased(job.id), "")
    except RewindError:
        servers = format_names(ports.clients.unreleased(job.id))
        raise RewindError(
            f"{owner} owns the data now, but these servers did not confirm that their clients run again: {servers}.",
            "Check that they are running; they release their clients as soon as they reach the leader.",
        ) from None

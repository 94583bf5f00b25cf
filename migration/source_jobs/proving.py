"""Lets a job wait until the replicas that it needs have caught up with the source.

A backup, for example, must contain every write that the source acknowledged before the backup was requested. The job
therefore requests a proof of that for each table (`replication/table_proofs`). It keeps waiting while rows arrive, and
across reconnections, and gives up when the source has been silent for too long.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Final

from rewinddb.backup.service.replicated_source import Proofs
from rewinddb.backup.vaults.planning.recovery_target import parse_recovery_target
from rewinddb.migration.replication.documents import current_source, replicas
from rewinddb.migration.replication.ownership import is_owner
from rewinddb.migration.replication.replicated_table import ReplicatedTable
from rewinddb.migration.replication.replicator import Replicator
from rewinddb.migration.replication.service import ReplicationService
from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.errors import RewindError
from rewinddb.server.jobs.documents import SystemDocuments
from rewinddb.server.jobs.sleeper import Sleeper

POLL_S: Final = 0.02
DROP_POLL_S: Final = 0.25
MAX_WAIT_FOR_TARGET_MS: Final = 4000  # a client's clock may be ahead
MAX_FEEDS: Final = 3  # a table that is scanned again and again makes no progress
NO_ANSWER: Final = "The source does not answer."

Check = Callable[[], None]
"""Raises RewindError to end a wait."""


def selects(names: Sequence[str], table: str) -> bool:
    """Whether a list of "db" and "db.table" names includes a table. An empty list includes all tables."""
    return not names or table in names or table.partition(".")[0] in names


@dataclass(slots=True)
class _Wait:
    """The progress of one `Prover.prove` across reconnections. Tables are keyed by their IDs at the source."""

    names: Sequence[str]
    until_s: float
    proved: dict[str, int] = field(default_factory=dict)
    waiting: dict[str, ReplicatedTable] | None = None  # None until the catalog is known
    feeds: dict[str, set[tuple[int, int]]] = field(default_factory=dict)
    replicators: int = 0


class Prover:
    """Requests proofs and waits for them. It runs on the leader."""

    def __init__(
        self, replication: ReplicationService, documents: SystemDocuments, sleeper: Sleeper, seconds: MonotonicClock
    ) -> None:
        self._replication = replication
        self._documents = documents
        self._sleeper = sleeper
        self._seconds = seconds

    async def prove(self, names: Sequence[str], check: Check) -> Proofs:
        """Waits until the selected tables have every write acknowledged by now. Returns which do, and which do not."""
        catalog = self._documents.catalog()
        source, known = current_source(catalog), {key: catalog.name_of(one) for key, one in replicas(catalog).items()}
        local = set(map(catalog.name_of, catalog.tables.values())).difference(known.values())
        expected = {key: name for key, name in known.items() if selects(names, name)}
        if source is not None and self._replication.replicator is None:
            local.update(one.name for one in catalog.databases.values() if one.uuid not in source.databases)
        if source is None or (names and not expected and local.issuperset(names)):
            return Proofs()
        wait = _Wait(names, self._seconds() + self._replication.delays.proof_s)
        while wait.waiting != {} and self._seconds() < wait.until_s:
            if is_owner(catalog := self._documents.catalog()):  # a cutover has fetched all writes
                return Proofs()
            if current_source(catalog) is None:
                return Proofs((), dict.fromkeys(expected.values() or [source.url], "Replication was stopped."))
            if (replicator := self._replication.replicator) is None:
                await self._pause(check)
            else:
                await self._prove_with(replicator, wait, check)
        reason = NO_ANSWER if self._replication.replicator else self._replication.failure
        if wait.waiting is None:
            return Proofs((), dict.fromkeys(expected.values() or [source.url], reason))
        incomplete = {one.name: _reason(one) or reason for one in wait.waiting.values()}
        return Proofs(set(wait.proved.values()), incomplete)

    async def require(self, names: Sequence[str], check: Check, failure: str) -> None:
        """Like `prove`, but raises RewindError that begins with `failure` if any table is incomplete."""
        if (proofs := await self.prove(names, check)).incomplete:
            raise RewindError(f"{failure} {proofs.describe_incomplete()}")
        if proofs.table_ids:
            await self._replication.states.flush(proofs.table_ids)

    async def settle(self, to: str, names: Sequence[str], check: Check) -> None:
        """Waits until the log says whether a recovery target is proved. It does not wait for a gap to end."""
        replicator, target = self._replication.replicator, parse_recovery_target(to, self._documents.now_ms())
        if replicator is None or target.image is not None:
            return
        if target.before_drop is not None and target.drop_index is None:
            await self._wait_for_drop(replicator, str(target.before_drop), check)
        time_ms = target.time_ms or self._documents.now_ms()
        while 0 <= time_ms - self._documents.now_ms() <= MAX_WAIT_FOR_TARGET_MS:
            await self._pause(check)
        tables = {key: one for key, one in replicator.tables.items() if selects(names, one.name)}
        if not all(any(selects([name], one.name) for one in tables.values()) for name in names):
            tables = replicator.tables  # it may have been renamed since
        number = replicator.request_proofs(key for key, one in tables.items() if one.proofs.proved_ms < time_ms)
        while any(
            one.proofs.since_ms is not None and one.proofs.proved_ms < time_ms and one.proofs.number < number
            for key, one in tables.items()
            if key in replicator.tables
        ):
            await self._pause(check)
        await self._replication.states.flush({one.table_id for one in tables.values() if one.table_id is not None})

    async def _prove_with(self, replicator: Replicator, wait: _Wait, check: Check) -> None:
        """Waits for the proofs over one connection, until all have arrived, it fails, or the time is up."""
        wait.replicators += 1
        if not await self._refresh(replicator, wait.until_s, check):
            return
        keys = [key for key, one in replicator.tables.items() if one.exists_at_source and selects(wait.names, one.name)]
        number, progress = replicator.request_proofs(keys), None
        while replicator.failure is None:
            wait.waiting, arrivals = {}, []
            for key in keys:
                table = replicator.tables.get(key)
                if table is None or key in wait.proved:
                    continue
                if table.table_id is not None and table.proofs.number >= number:
                    wait.proved[key] = table.table_id
                    continue
                wait.waiting[key] = table
                (feeds := wait.feeds.setdefault(key, set())).add((wait.replicators, table.feed))
                if len(feeds) <= MAX_FEEDS:
                    is_scanning = table.merge is not None and not table.is_copied
                    arrivals.append(replicator.scan_arrivals if is_scanning else table.arrivals)
            is_changing = any(one.ended_by_drop or one.name in replicator.loading for one in wait.waiting.values())
            if is_changing or progress not in (None, arrivals):
                wait.until_s = self._seconds() + self._replication.delays.proof_s
            if not wait.waiting or self._seconds() >= wait.until_s:
                return
            progress = arrivals
            await self._pause(check)

    async def _refresh(self, replicator: Replicator, until_s: float, check: Check) -> bool:
        """Returns whether the source's present catalog has been applied."""
        is_done = replicator.refresh()
        while replicator.failure is None and self._seconds() < until_s:
            if is_done():
                return True
            await self._pause(check)
        return False

    async def _wait_for_drop(self, replicator: Replicator, name: str, check: Check) -> None:
        """Waits while it is unknown whether a table was dropped, since an older drop would be taken for the last."""
        delays = self._replication.delays
        until_s = self._seconds() + delays.absence_s + delays.proof_s
        while await self._refresh(replicator, until_s, check):
            if not any(one.is_unlisted and selects([name], one.name) for one in replicator.tables.values()):
                return
            await self._sleeper.sleep(DROP_POLL_S)
        raise RewindError(
            f"It is unknown whether the source has just dropped {name}. {replicator.failure or NO_ANSWER}"
        )

    async def _pause(self, check: Check) -> None:
        check()
        await self._sleeper.sleep(POLL_S)


def _reason(table: ReplicatedTable) -> str:
    return table.feed_error or (table.problem if table.merge is None else "")

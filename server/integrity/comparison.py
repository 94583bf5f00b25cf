"""Finds wrong rows behind valid checksums, by comparing digests of the members' tables as of one log entry.

It runs weekly, and for `rewinddb verify --storage`.

Invariant: a member is declared damaged only if it differs twice in a row from a majority of all voters, and all of them
run one version. Any other lasting difference is only reported.
"""

import logging
import secrets
from collections.abc import Collection, Iterator, Mapping
from typing import Final, NamedTuple

from msgspec import Struct
from twisted.internet.defer import Deferred, DeferredLock

from rewinddb.model import documents
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import Document, replace
from rewinddb.model.errors import NotLeader, RewindError
from rewinddb.model.issue import Issue
from rewinddb.server.context import ServerContext
from rewinddb.server.host.background_task import BackgroundTask
from rewinddb.server.integrity.health import ISSUE
from rewinddb.server.integrity.member_checks import MemberChecks, Outcome, Request
from rewinddb.storage.checking import table_name
from rewinddb.storage.machine import BARRIER_COLLECTION

log = logging.getLogger("rewinddb.storage")

INTERVAL_MS: Final = 7 * 86_400_000
RETRY_MS: Final = 6 * 3_600_000  # after a comparison that was incomplete or undecided
KEY: Final = "newest"
MAX_NAMED_TABLES: Final = 5


class ComparisonDocument(Document, frozen=True, kw_only=True):
    """The replicated record of the latest comparison.

    A log entry that stores a new `id` starts a comparison: each member computes digests of its rows at that entry.

    Attributes:
        completed_ms: The end of the last comparison in which all members took part.
        undecided: The members that differ, if no majority shows which are right. `tables` names where they differ.
    """

    id: str = ""
    started_ms: int = 0
    completed_ms: int = 0
    undecided: list[str] = []
    tables: str = ""


COMPARISONS: Final = documents.Collection(BARRIER_COLLECTION, ComparisonDocument)


def newest_comparison(catalog: Catalog) -> ComparisonDocument:
    return COMPARISONS.get(catalog, KEY) or ComparisonDocument()


class MemberReport(Struct):
    """What `verify --storage` reports about one member."""

    name: str
    read_bytes: int = 0
    problems: list[str] = []


class StorageReport(Struct):
    """The result of `verify --storage`. `compared_index` is None if no two members were compared."""

    members: list[MemberReport]
    compared_index: int | None = None
    problems: list[str] = []


class Difference(NamedTuple):
    """Which members disagree, and in which tables.

    `is_decided` means that a majority agrees, and `members` are then the others. Without a majority, all members are
    listed. If all agree, none is.
    """

    members: set[int]
    table_ids: set[int]
    is_decided: bool


def find_difference(outcomes: Mapping[int, Outcome], voters: Collection[int]) -> Difference:
    """Compares the members' digests, and decides by a majority of the voters which are wrong."""
    digests = {member: one.digests for member, one in outcomes.items()}
    all_ids = {table_id for one in digests.values() for table_id in one}
    table_ids = {table_id for table_id in all_ids if len({one.get(table_id) for one in digests.values()}) > 1}
    if len({one.version for one in outcomes.values()}) == 1:
        for candidate in digests.values():
            if 2 * sum(digests.get(voter) == candidate for voter in voters) > len(voters):
                return Difference(
                    {member for member, one in digests.items() if one != candidate}, table_ids, is_decided=True
                )
    return Difference(set(digests) if table_ids else set(), table_ids, is_decided=False)


class Comparisons:
    """Starts comparisons on the leader, and acts on their results."""

    def __init__(self, server: ServerContext, checks: MemberChecks) -> None:
        self._server = server
        self._checks = checks
        self._weekly = BackgroundTask("the comparison of the members", log)
        self._lock = DeferredLock()
        self._attempted_ms = 0
        self.stop = self._weekly.cancel

    @property
    def document(self) -> ComparisonDocument:
        return newest_comparison(self._server.machine.catalog)

    def issues(self, catalog: Catalog, identifier_format: str) -> Iterator[Issue]:
        document = self.document
        names = [one.name for one in self._server.cluster.members.values() if one.name in document.undecided]
        if len(names) > 1:
            text = (
                f"The servers {', '.join(names)} hold different rows in {document.tables}, and no majority of one "
                "version shows which are right. Complete any upgrade, or remove the member whose rows are wrong. Then "
                "run `rewinddb verify --storage`."
            )
            yield Issue.critical(ISSUE, "comparison", text, {"kind": "undecided", "servers": names})

    def tick(self) -> None:
        server, members = self._server, self._server.cluster.members
        if not self._may_write():
            self._weekly.cancel()
        elif len(members) > 1 and not self._weekly.is_running and not self._lock.locked:
            document, now_ms = self.document, server.log_time.now_ms()
            since_ms = document.completed_ms or min(one.joined_ms for one in members.values())
            is_due = bool(document.undecided) or abs(now_ms - since_ms) >= INTERVAL_MS
            is_due &= abs(now_ms - max(document.started_ms, self._attempted_ms)) >= RETRY_MS
            if is_due and server.settings.storage.scrub_bytes_per_second:
                reports = self._reports()
                if sum(not one.problems for one in reports.values()) > 1:
                    self._attempted_ms = now_ms
                    self._weekly.start(self._compare, reports, is_paced=True)

    async def verify(self) -> StorageReport:
        """Has each member check all its files at full speed, and then compares the sound ones."""
        self._weekly.cancel()
        async with self._lock:
            reports = self._reports()
            report = StorageReport(list(reports.values()))
            outcomes = await self._checks.gather(Request(id=secrets.token_hex(8), task="scrub"), _sound(reports))
            for member, outcome in outcomes.items():
                reports[member].read_bytes, reports[member].problems = outcome.read_bytes, list(outcome.problems)
            try:
                report.compared_index = await self._compare(reports, is_paced=False)
            except RewindError as error:
                report.problems.append(f"The members were not compared: {error.message}")
            return report

    def _reports(self) -> dict[int, MemberReport]:
        cluster = self._server.cluster
        reports = {member_id: MemberReport(one.name) for member_id, one in sorted(cluster.members.items())}
        for member_id, report in reports.items():
            if cluster.status_of(member_id) is None:
                report.problems.append("not checked: it is unreachable")
        return reports or {cluster.member_id: MemberReport(cluster.name)}

    async def _compare(self, reports: dict[int, MemberReport], is_paced: bool) -> int | None:
        """Compares the members, twice if they differ, and adds the differences to the reports.

        Returns the log index that was compared, or None without two members to compare.
        """
        outcomes = await self._digests(reports, is_paced)
        difference = first = find_difference(outcomes, self._server.cluster.conf.voters)
        if first.members:
            outcomes = await self._digests(reports, is_paced)
            difference = find_difference(outcomes, self._server.cluster.conf.voters)
        if len(outcomes) < 2:
            return None
        if not difference.members <= first.members:
            raise RewindError("Two comparisons had different results.")
        is_complete, tables = len(outcomes) == len(reports), self._table_names(difference.table_ids)
        is_decided, document = first.is_decided and difference.is_decided, self.document
        reason = f"its rows in {tables} differ from those of {'the majority' if is_decided else 'another member'}"
        for member in difference.members:
            reports[member].problems.append(f"{'damaged' if is_decided else 'in doubt'}: {reason}")
        undecided = [] if is_decided else sorted(reports[member].name for member in difference.members)
        if is_complete or undecided:
            completed_ms = self._server.log_time.now_ms() if is_complete else document.completed_ms
            await self._store(replace(document, completed_ms=completed_ms, undecided=undecided, tables=tables))
        if undecided:
            log.error("found damaged storage: %s hold different rows in %s", ", ".join(undecided), tables)
        elif rows := {member: outcomes[member].rows for member in difference.members}:
            await self._checks.gather(Request(id=secrets.token_hex(8), task="verdict", rows=rows, reason=reason), rows)
        log_index = max(one.log_index for one in outcomes.values())
        log.info("compared the rows of %d members at log index %d", len(outcomes), log_index)
        return log_index

    async def _digests(self, reports: dict[int, MemberReport], is_paced: bool) -> dict[int, Outcome]:
        """Has the sound members compute digests as of one new log entry, and returns the outcomes that have them."""
        if len(members := _sound(reports)) < 2:
            return {}
        request = Request(id=secrets.token_hex(8), task="digest", is_paced=is_paced)
        outcomes = await self._checks.gather(request, members, until_ready=True)
        await self._store(replace(self.document, id=request.id, started_ms=self._server.log_time.now_ms()))
        request = replace(request, committed_index=self._server.machine.applied_index)
        outcomes |= await self._checks.gather(request, [one for one in members if not outcomes[one].is_done])
        for member, outcome in outcomes.items():
            reports[member].problems += outcome.problems
        outcomes = {member: one for member, one in outcomes.items() if not one.problems}
        if len({one.log_index for one in outcomes.values()}) > 1:
            raise RewindError("The members have read different states.")
        return outcomes

    def _may_write(self) -> bool:
        """Whether a comparison may append to the log. That of a demoted cluster must end with its demotion."""
        return self._server.replica.can_write()

    def _store(self, document: ComparisonDocument) -> Deferred[None]:
        if not self._may_write():
            raise NotLeader(self._server.replica.admission.refusal or "The leader has changed.")
        stored: Deferred[None] = Deferred()  # cancelling it leaves the catalog lock held until the entry is applied
        change = self._server.documents.change
        change(lambda catalog: [COMPARISONS.put(catalog, KEY, document)] if self._may_write() else []).chainDeferred(
            stored
        )
        return stored

    def _table_names(self, table_ids: Collection[int]) -> str:
        catalog = self._server.machine.catalog
        tables = [table for table_id, table in catalog.stored_tables.items() if table_id in table_ids]
        names = sorted(table_name(catalog, table) for table in tables)
        named = names[:MAX_NAMED_TABLES]
        return ", ".join([*named, *(["other tables"] if len(named) < len(table_ids) else [])])


def _sound(reports: Mapping[int, MemberReport]) -> list[int]:
    return [member for member, report in reports.items() if not report.problems]

"""The status of a source as the system table `sources` shows it, and the issues that follow from it."""

from collections.abc import Iterable, Iterator
from typing import Final

from msgspec import UNSET, Struct, UnsetType

from rewinddb.migration.replication.documents import ComparisonOutcome, SourceDocument
from rewinddb.model.documents import Number, Row, to_datum
from rewinddb.model.issue import Issue
from rewinddb.server.jobs.documents import Timestamp

# States of a source
CONNECTING: Final = "connecting"
REPLICATING: Final = "following"
FAILING: Final = "failing"
REPLACED: Final = "replaced"  # by a cutover
UNKNOWN: Final = "unknown here: the leader follows"

# States of a table
IN_SYNC: Final = "in step"
CATCHING_UP: Final = "catching up"
NOT_REPLICATED: Final = "not followed"
NOT_AT_SOURCE: Final = "not at the source"

MAX_TABLE_ISSUES: Final = 100  # the leader sends its issues to all members every second


class LastComparison(ComparisonOutcome, frozen=True, kw_only=True):
    time: Timestamp


class TableStatus(Struct, kw_only=True):
    """`comparing` is the percentage of a running comparison."""

    table: str
    state: str
    since: Timestamp | None = None
    percent: Number = 100
    rows_per_s: int = 0
    remaining_s: int | None = None
    changes: int = 0
    changes_per_s: int = 0
    delay_ms: int | None = None
    comparing: float | None = None
    compared: LastComparison | None = None
    error: str | None = None


class ReverseStatus(Struct, kw_only=True):
    """The status of reverse replication. `behind` counts log entries, and is None except on the leader."""

    since: Timestamp
    behind: int | None
    problems: list[str]
    unfenced: list[str]


class SourceStatus(Struct, kw_only=True):
    """`held_back` is whether the scan is throttled."""

    source: SourceDocument
    state: str
    error: str | None = None
    in_step: bool = False
    remaining_s: int | None = None
    held_back: bool = False
    users_error: str | None = None
    users_without_password: list[str] = []
    tables: list[TableStatus] = []
    replaced: ReverseStatus | UnsetType = UNSET

    def as_row(self) -> Row:
        status: Row = to_datum(self)
        del status["source"]
        return source_row(self.source) | status


def source_row(source: SourceDocument) -> Row:
    """Returns the fields of a row of `sources` that come from the document."""
    compare = None if source.compare is None else source.compare.names
    own: Row = to_datum({"id": source.id, "added": source.added, "compare": compare, "replace": source.replace})
    settings: Row = to_datum(source.settings)
    return own | settings


def replication_issues(statuses: Iterable[SourceStatus]) -> Iterator[Issue]:
    for status in statuses:
        key, url = status.source.id, status.source.url
        if status.state == FAILING:
            text = f"Replication from {url} is failing: {status.error}"
            yield Issue.critical("source_unavailable", key, text, {"url": url, "error": status.error})
        if isinstance(reverse := status.replaced, ReverseStatus):
            if error := status.error or " ".join(reverse.problems):
                text = f"Changes are not replicated to {url}, so a rollback is not possible without loss: {error}"
                yield Issue.critical("source_behind", key, text, {"url": url, "error": error})
            if reverse.unfenced:
                text = (
                    f"Tables of {url} briefly lost their write block, for example through a `reconfigure`. Direct "
                    f"writes in that period are missing here: {', '.join(reverse.unfenced[:MAX_TABLE_ISSUES])}"
                )
                yield Issue.warning("source_unfenced", key, text, {"url": url, "tables": reverse.unfenced})
        if status.users_error:
            text = f"The users and permissions of {url} are not replicated: {status.users_error}"
            yield Issue.warning("source_users", key, text, {"url": url, "error": status.users_error})
        failing = [table for table in status.tables if table.error]
        for table in failing[:MAX_TABLE_ISSUES]:
            text = f"Table {table.table} of {url} is {table.state}: {table.error}"
            info = {"url": url, "table": table.table, "error": table.error}
            yield Issue.warning("source_table", f"{key} {table.table}", text, info)
        if len(failing) > MAX_TABLE_ISSUES:
            text = f"{len(failing) - MAX_TABLE_ISSUES} more tables of {url} have errors; `sources` shows them all."
            yield Issue.warning("source_tables", key, text, {"url": url, "tables": len(failing)})

"""Keeps an undo at the source from reverting a write twice when it is interrupted or repeated. Does no I/O.

The undo's own writes come back through the changefeed, where they look like those of an application. To recognize them,
the undo keeps a journal in the log. Each write is recorded as SENT before it is sent, with a digest of the resulting
row, and as WRITTEN or REFUSED afterwards. `build_history` matches these records with the row's versions.

Invariant: a write that may have been applied counts as applied. Otherwise a counter could be corrected twice.
"""

from collections.abc import Callable, Iterable, Sequence
from hashlib import blake2b
from itertools import chain, zip_longest
from typing import Final, NamedTuple

from msgspec import Struct

from rewinddb.history.rules.undo_rules import ALL_WRITES, HistoryBuilder, Reverted, RowText, WriteSelection
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import Collection, Document
from rewinddb.model.field_changes import MISSING, Path, changes_between
from rewinddb.model.log.effect import Effect
from rewinddb.model.values import datum as d

SENT: Final = "sent"
WRITTEN: Final = "written"
REFUSED: Final = "refused"


class JournalRow(Struct, frozen=True, array_like=True):
    """The record of one write of an undo, or of its outcome.

    `key` is in hex. `digest` is that of the row after the write, or "" if it cannot be known in advance.
    """

    key: str
    state: str
    digest: str = ""
    change: str = ""  # the count of the undo to which it adds
    reverted: tuple[Reverted, ...] = ()


class JournalEntry(Document, frozen=True, kw_only=True):
    """One batch of records. `undo` is the ID of the job."""

    undo: str
    rows: list[JournalRow]


JOURNAL: Final = Collection("source_undos", JournalEntry)  # by table ID


def journal_effects(catalog: Catalog, table_id: int, entry: JournalEntry) -> list[Effect]:
    """Returns the effects that log a batch. They delete it at once, since it is read only from the log."""
    return [JOURNAL.put(catalog, str(table_id), entry), JOURNAL.delete(str(table_id))]


def version_digest(row: RowText) -> str:
    return blake2b(b"" if row is None else d.json_text(d.loads(row)).encode(), digest_size=12).hexdigest()


class Attempt(NamedTuple):
    """A journal record as read from the log. `is_observed` says that the changefeed has been unbroken since."""

    log_index: int
    undo: str
    row: JournalRow
    is_observed: bool


class Version(NamedTuple):
    """A row as one replicated write left it. `is_target` says that the undo is to revert this write.

    A log entry has at most one such write for each key, so the log index identifies it.
    """

    log_index: int
    row: RowText
    is_target: bool


class RecognizedRow(NamedTuple):
    """The history of a row, in which the writes of earlier undos are marked.

    `applied` has the writes of undos that took effect, and `doubtful` the fields of those that may have.
    """

    builder: HistoryBuilder
    applied: list[Attempt]
    doubtful: set[Path]


def build_history(
    base: RowText,
    versions: Callable[[], Iterable[Version]],
    journal: Sequence[Attempt],
    selection: WriteSelection = ALL_WRITES,
) -> RecognizedRow | None:
    """Builds a row's history from its `base` version, its later versions and the journal records for it.

    Returns None if no version is targeted. `versions` is called more than once only if there are such records.
    """
    reverts: dict[int, tuple[Reverted, ...]] = {}  # by the index of the version, or else of the attempt
    applied, doubtful, unseen = [], set[Path](), []
    for attempt, outcome in _with_outcomes(journal):
        digest, paths = (outcome or attempt.row).digest, {one.path for one in attempt.row.reverted}
        later = (one for one in versions() if one.log_index > attempt.log_index)
        position = next((one.log_index for one in later if version_digest(one.row) == digest), None)
        # A changefeed delivers a write before it is durable, so a shard that fails can roll back an unacknowledged one.
        may_be_lost = outcome is None and not attempt.is_observed
        if position is not None and may_be_lost and _are_changed(paths, base, versions(), position):
            doubtful |= paths
        elif position is not None or outcome is not None:
            applied.append(attempt)
        elif (attempt.is_observed and digest) or not _are_changed(paths, base, versions(), attempt.log_index):
            continue
        else:
            doubtful |= paths
        reverts[position or attempt.log_index] = attempt.row.reverted
        unseen += [attempt.log_index] if position is None else []
    builder = None
    for version in chain(versions(), [None]):
        while unseen and (version is None or unseen[0] < version.log_index):
            position = unseen.pop(0)
            if builder is not None:
                builder.add(base, position, is_target=False, reverts=reverts[position])
        if version is not None:
            if builder is None and version.is_target:
                builder = HistoryBuilder(base, list(chain(*reverts.values())), selection)
            if builder is not None:
                builder.add(version.row, version.log_index, version.is_target, reverts.get(version.log_index, ()))
            base = version.row
    return None if builder is None else RecognizedRow(builder, applied, doubtful)


def _with_outcomes(journal: Sequence[Attempt]) -> Iterable[tuple[Attempt, JournalRow | None]]:
    """Pairs each write that was sent with its outcome, or with None if that is unknown.

    Leaves out the writes that were refused, and those that were sent again because they had no effect.
    """
    for attempt, following in zip_longest(journal, journal[1:]):
        if attempt.row.state != SENT:
            continue
        if following is None or (following.row.state == SENT and following.row.reverted != attempt.row.reverted):
            yield attempt, None
        elif following.row.state == WRITTEN:
            yield attempt, following.row


def _are_changed(paths: Iterable[Path], row: RowText, versions: Iterable[Version], after_index: int) -> bool:
    """Whether any version after a log index changes one of these fields."""
    for version in versions:
        old, new = (MISSING if text is None else d.loads(text) for text in (row, version.row))
        for changed, _ in changes_between(old, new, ()) if version.log_index > after_index else ():
            if any(changed[: len(path)] == path[: len(changed)] for path in paths):
                return True
        row = version.row
    return False

"""The journal of undos that write to the source, and the history of a row with their writes recognized. No I/O.

Such a write comes back through the changefeed like any other. Each batch is therefore logged before it is sent, and
its outcome afterwards. Invariant: a write that may have been applied counts as applied, so none is made twice.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from hashlib import blake2b
from itertools import chain, zip_longest
from typing import Final, NamedTuple

from msgspec import Struct

from rewinddb.model import datum as d
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import Collection, Document
from rewinddb.model.effect import Effect
from rewinddb.model.field_changes import MISSING, Path, changes_between
from rewinddb.model.undo_rules import ALL_WRITES, HistoryBuilder, Reverted, RowText, WriteSelection

SENT: Final = "sent"
WRITTEN: Final = "written"
REFUSED: Final = "refused"


class JournalRow(Struct, frozen=True, array_like=True):
    """`key` is in hex. `digest` is that of the row after the write, or "" if it cannot be known in advance."""

    key: str
    state: str
    digest: str = ""
    change: str = ""  # the count of the undo to which it adds
    reverted: tuple[Reverted, ...] = ()


class JournalEntry(Document, frozen=True, kw_only=True):
    undo: str
    rows: list[JournalRow]


JOURNAL: Final = Collection("source_undos", JournalEntry)  # by table ID


def journal_effects(catalog: Catalog, table_id: int, entry: JournalEntry) -> list[Effect]:
    """Only the log needs it, so the same entry deletes it."""
    return [JOURNAL.put(catalog, str(table_id), entry), JOURNAL.delete(str(table_id))]


def version_digest(row: RowText) -> str:
    return blake2b(b"" if row is None else d.json_text(d.loads(row)).encode(), digest_size=12).hexdigest()


class Attempt(NamedTuple):
    """A row of the journal. `is_observed` is whether the log has each single change since."""

    log_index: int
    undo: str
    row: JournalRow
    is_observed: bool


class Version(NamedTuple):
    """A replicated write. An entry has at most one for a key, so its index serves as the position."""

    log_index: int
    row: RowText
    is_target: bool


class RecognizedRow(NamedTuple):
    """`applied` has the writes of undos that took effect, and `doubtful` the fields of those that may have."""

    builder: HistoryBuilder
    applied: list[Attempt]
    doubtful: set[Path]


def build_history(
    base: RowText,
    versions: Callable[[], Iterable[Version]],
    journal: Sequence[Attempt],
    selection: WriteSelection = ALL_WRITES,
) -> RecognizedRow | None:
    """Returns None if no version is targeted. `versions` is called more than once only if there is a `journal`."""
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
                builder.add(base, position, False, reverts[position])
        if version is not None:
            if builder is None and version.is_target:
                builder = HistoryBuilder(base, list(chain(*reverts.values())), selection)
            if builder is not None:
                builder.add(version.row, version.log_index, version.is_target, reverts.get(version.log_index, ()))
            base = version.row
    return None if builder is None else RecognizedRow(builder, applied, doubtful)


def _with_outcomes(journal: Sequence[Attempt]) -> Iterable[tuple[Attempt, JournalRow | None]]:
    """Leaves out the writes that were refused, and those that were sent again because they had no effect."""
    for attempt, following in zip_longest(journal, journal[1:]):
        if attempt.row.state != SENT:
            continue
        if following is None or (following.row.state == SENT and following.row.reverted != attempt.row.reverted):
            yield attempt, None
        elif following.row.state == WRITTEN:
            yield attempt, following.row


def _are_changed(paths: Iterable[Path], row: RowText, versions: Iterable[Version], after_index: int) -> bool:
    for version in versions:
        old, new = (MISSING if text is None else d.loads(text) for text in (row, version.row))
        for changed, _ in changes_between(old, new, ()) if version.log_index > after_index else ():
            if any(changed[: len(path)] == path[: len(changed)] for path in paths):
                return True
        row = version.row
    return False

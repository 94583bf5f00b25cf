"""The reports of damage, loss and doubt in RethinkDB's files."""

from collections.abc import Iterator, Sequence
from typing import Final

from msgspec import Struct

from rewinddb.migration.directories.tree_keys import format_tree_key
from rewinddb.model.errors import ReqlError, RewindError, UnfitArchive
from rewinddb.model.text.formatting import plural

MAX_SUMMARY_LINES: Final = 12


class Damaged(UnfitArchive):
    """A structure is not what the format requires. The message is a clause, for use in a `Finding`."""


class UnsupportedFormat(RewindError):
    """A file is from a version of RethinkDB that cannot be read."""


class KeySpan(Struct, frozen=True):
    """Bounds that include the keys of lost rows, as text. They are equal for a single row."""

    first: str
    last: str

    @classmethod
    def of(cls, first: bytes, last: bytes) -> KeySpan:
        return cls(format_tree_key(first), format_tree_key(last))

    def __str__(self) -> str:
        return f"the key {self.first}" if self.first == self.last else f"keys from {self.first} to {self.last}"


class Finding(Struct, frozen=True):
    """A reason why a copy would differ from what RethinkDB acknowledged, or might. Only `--salvage` accepts one.

    Attributes:
        table: `db.table`, or None if it concerns a directory.
        lost_rows: None if their number is unknown.
    """

    table: str | None
    problem: str
    lost_rows: int | None = 0
    key_ranges: tuple[KeySpan, ...] = ()

    def lines(self) -> Iterator[str]:
        loss = ""
        if self.lost_rows is None:
            loss = "; an unknown number of rows is lost"
        elif self.lost_rows:
            loss = f"; {plural(self.lost_rows, 'row')} {'is' if self.lost_rows == 1 else 'are'} lost"
        yield f"{self.table}: {self.problem}{loss}" if self.table else self.problem
        for span in self.key_ranges:
            yield f"  {span}"


def clause(error: RewindError | ReqlError) -> str:
    """Turns a decoder's sentence into a part of another."""
    return (error.message[:1].lower() + error.message[1:]).removesuffix(".")


def summarize(findings: Sequence[Finding]) -> str:
    """Formats the first findings as the indented lines of an error message."""
    lines = [line for finding in findings for line in finding.lines()]
    if len(lines) > MAX_SUMMARY_LINES:
        lines = [next(finding.lines()) for finding in findings]
    if len(lines) > MAX_SUMMARY_LINES:
        tables = sorted({finding.table for finding in findings[MAX_SUMMARY_LINES:] if finding.table})
        where = f", in {', '.join(tables)}" if tables else ""
        lines[MAX_SUMMARY_LINES:] = [f"and {len(lines) - MAX_SUMMARY_LINES} more{where}"]
    return "".join(f"\n  {line}" for line in lines)

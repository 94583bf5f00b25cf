"""Keeps the source text of a read out of the database, where `f"row-{count}"` would put it in place of the result."""

from __future__ import annotations

import re
from collections import OrderedDict
from collections.abc import Iterator
from threading import Lock
from typing import Final

from rethinkdb.ast import DB, Datum, RqlQuery, Table

from rewinddb.cli.querying.scripts.refusals import TEXT_HINT, refuse
from rewinddb.cli.querying.scripts.terms import SEQUENCES, WRITES, contains, walk

MAX_BYTES: Final = 4 << 20  # of each kind of text; the oldest are evicted
_ENTRY_BYTES: Final = 150
_MAX_CHARACTERS: Final = 100_000  # a longer text is recognized by its beginning
_MAX_EXCERPT: Final = 100
_TERM: Final = re.compile(r"r\.(?:row|\w+\()")  # in the text of every term but a constant, which reads like data


class _RecentTexts:
    """A bounded set. A script may have threads."""

    def __init__(self) -> None:
        self._sizes: OrderedDict[str, int] = OrderedDict()
        self._lock = Lock()
        self.size_bytes = 0

    def add(self, text: str) -> None:
        size = _ENTRY_BYTES + len(text) * (1 if text.isascii() else 4)
        with self._lock:
            self.size_bytes += size - self._sizes.pop(text, 0)
            self._sizes[text] = size
            while self.size_bytes > MAX_BYTES:
                self.size_bytes -= self._sizes.popitem(last=False)[1]

    def discard(self, text: str) -> None:
        with self._lock:
            self.size_bytes -= self._sizes.pop(text, 0)

    def within(self, string: str) -> list[str]:
        """Returns the texts that the string contains, longest first."""
        with self._lock:
            return sorted((text for text in self._sizes if text in string), key=len, reverse=True)


class SourceTexts:
    """The texts that Python has made of the terms of one session."""

    def __init__(self) -> None:
        self._refused = _RecentTexts()
        self._allowed = _RecentTexts()  # may enclose a refused text, as that of a write does its selection

    def record(self, term: RqlQuery, text: str) -> None:
        text = text[:_MAX_CHARACTERS]
        if isinstance(term, DB | Table | Datum) or not _TERM.search(text):
            return
        if hasattr(term, "_has_run") or contains(term, WRITES):
            self.allow(text)
        else:
            term._text = text
            self._allowed.discard(text)
            self._refused.add(text)

    def allow(self, text: str) -> None:
        self._allowed.add(text[:_MAX_CHARACTERS])

    def mark_as_run(self, query: RqlQuery) -> None:
        """A journal may name a query that has run, and the selection that it ran on."""
        while True:
            query._has_run = True
            if text := vars(query).pop("_text", None):
                self._refused.discard(text)
                self.allow(text)
            if not query._args or not isinstance(query := query._args[0], SEQUENCES):
                return

    def check(self, write: RqlQuery) -> None:
        if not self._refused.size_bytes:
            return
        strings = "\0".join(filter(_TERM.search, _strings(write)))
        for text in self._refused.within(strings) if strings else ():
            # A journal may store the text of the write `r.table("t").get(1).delete()`, which is allowed. That contains
            # the refused text of the read `r.table("t").get(1)`, so only occurrences outside of it count.
            rest = strings
            for allowed in self._allowed.within(strings):
                rest = rest.replace(allowed, "\0") if text in allowed else rest
            if text in rest:
                excerpt = text[:_MAX_EXCERPT] + "..." * (len(text) > _MAX_EXCERPT)
                raise refuse(f"This write contains the source text of `{excerpt}`, not its result.", TEXT_HINT)


def _strings(query: RqlQuery) -> Iterator[str]:
    for term in walk(query):
        yield from term.optargs
        if isinstance(term, Datum) and isinstance(term.data, str):
            yield term.data

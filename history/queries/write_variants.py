"""Keeps the variants of one statement from filling the list of `rewinddb writes`.

A query's text names the fields that it changes, so an ORM that saves optional fields turns one *statement* of the
application into thousands of texts. Once a user's statement has more than MAX_TEXTS, its writes are only added up, and
the list shows the totals below one of its queries. The texts that stand out get their own lines from a second search.

Invariant: no ID stands for the totals. An undo of one would revert correct writes together with the wrong ones.
"""

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Final

from rewinddb.backup.recovery.reading.query_scan import total_rows
from rewinddb.history.queries.write_folding import FoldingGrouper
from rewinddb.history.queries.write_groups import MIN_ROWS, NO_QUERY, WriteGroup
from rewinddb.model.log.origin import Origin, QueryId

MAX_TEXTS: Final = 50
MAX_REMEMBERED_TEXTS: Final = 50_000  # of all statements that have fewer
MAX_NOTABLE: Final = 20  # texts of a statement that get their own lines
MAX_CANDIDATES: Final = 1000
WINDOW_QUERIES: Final = 1000
BURST_QUERIES: Final = 50  # of one text in a window; with 16 optional fields, the most common text has 16

_OBJECT: Final = re.compile(r"\{(?:[^{}]++|\{[^{}]*+\})*+\}")
# A label, or a field such as u12.
_NUMBERED: Final = re.compile(r'^(?=[\w /#-]*\d)[\w /#-]++(?=: )|(?<=[x)]\()"[^"]*\d"')


@lru_cache(maxsize=1 << 17)
def statement_of(text: str) -> str:
    """Returns a text without what varies with the data: `r.table("users").get(...).update({...})`."""
    return _without_numbered_names(_OBJECT.sub("{...}", text))


@lru_cache(maxsize=1 << 12)
def _without_numbered_names(text: str) -> str:
    return _NUMBERED.sub("...", text)


@dataclass(slots=True)
class Statement:
    """The writes of one user's statement. They are counted here once it `has_variants`.

    Attributes:
        texts: those that it has had until then.
        example, example_text: the query that remains in the list.
        tables: table ID -> rows inserted, changed and deleted.
        notable: text -> its rows in large queries and in bursts.
    """

    texts: set[str] = field(default_factory=set)
    example: QueryId = NO_QUERY
    example_text: str = ""
    queries: int = 0
    first_ms: int = 0
    last_ms: int = 0
    tables: dict[int, list[int]] = field(default_factory=dict)
    notable: Counter[str] = field(default_factory=Counter)
    _window: list[str] = field(default_factory=list)

    @property
    def has_variants(self) -> bool:
        return self.example != NO_QUERY

    def count(self, queries: int, last_ms: int, rows: Mapping[int, Sequence[int]]) -> None:
        self.queries += queries
        self.last_ms = max(self.last_ms, last_ms)
        for table_id, counts in rows.items():
            self.tables[table_id] = total_rows([counts, self.tables.get(table_id, (0, 0, 0))])

    @property
    def window_room(self) -> int:
        """The number of small queries that complete the current window."""
        return -len(self._window) % WINDOW_QUERIES

    def add_small(self, texts: Iterable[str]) -> None:
        """Looks for loops among small queries, which must arrive in log order."""
        window = self._window
        window += texts
        if len(window) >= WINDOW_QUERIES:
            end = len(window) - len(window) % WINDOW_QUERIES
            for start in range(0, end, WINDOW_QUERIES):
                self._add_bursts(window[start : start + WINDOW_QUERIES])
            del window[:end]

    def add_large(self, text: str, rows: int) -> None:
        """Records a large write, or one of a query that has written before and may thus be large."""
        self.notable[text] += rows
        if len(self.notable) > MAX_CANDIDATES:
            self.notable = Counter(dict(self.notable.most_common(MAX_CANDIDATES // 2)))

    def notable_texts(self) -> list[str]:
        """Call it at the end of the search."""
        self._add_bursts(self._window)
        self._window = []
        ranked = sorted(self.notable.items(), key=lambda item: (-item[1], item[0]))
        return [text for text, _ in ranked[:MAX_NOTABLE]]

    def _add_bursts(self, window: Sequence[str]) -> None:
        counts = Counter(window)
        if max(counts.values(), default=0) >= BURST_QUERIES:
            for text, queries in counts.items():
                if queries >= BURST_QUERIES:
                    self.add_large(text, queries)


class StatementVariants:
    """Decides which row writes bypass the groups."""

    def __init__(self, groups: FoldingGrouper) -> None:
        self._groups = groups
        self._statements: dict[tuple[str, str], Statement] = {}  # by user and statement
        self._remembered = 0

    def get(self, user: str, statement: str) -> Statement:
        return self._statements.get((user, statement)) or self._statements.setdefault((user, statement), Statement())

    def note_text(self, statement: Statement, query: QueryId, origin: Origin, time_ms: int) -> bool:
        """Records the text of a query's first write. Returns whether the statement has variants from this query on."""
        if origin.text not in statement.texts:
            statement.texts.add(origin.text)
            self._remembered += 1
        if len(statement.texts) > MAX_TEXTS:
            statement.example, statement.example_text, statement.first_ms = query, origin.text, time_ms
        return statement.has_variants

    def take_groups(self, statement: Statement, user: str) -> None:
        """Moves the earlier writes of a statement that has just got variants out of the list."""
        rows, name = Counter[str](), statement_of(statement.example_text)
        for group in self._groups.remove(lambda shape: shape[0] == user and statement_of(shape[1]) == name):
            statement.count(group.queries, group.last_ms, group.tables)
            statement.first_ms = min(statement.first_ms, group.first_ms)
            rows[group.origin.text] += group.rows
        statement.notable.update({text: count for text, count in rows.items() if count >= MIN_ROWS})

    def absorbs(
        self, query: QueryId, origin: Origin, log_index: int, time_ms: int, rows: Mapping[int, Sequence[int]]
    ) -> bool:
        """Counts what a query did in an entry if its statement has variants. Returns whether the groups may omit it."""
        statement, is_first = self.get(origin.user, statement_of(origin.text)), query.entry == log_index
        if not statement.has_variants:
            if not self.note_text(statement, query, origin, time_ms):
                return False
            self.take_groups(statement, origin.user)
        statement.count(is_first, time_ms, rows)
        if (count := sum(map(sum, rows.values()))) >= MIN_ROWS or not is_first:
            statement.add_large(origin.text, count)
        else:
            statement.add_small((origin.text,))
        return query != statement.example

    def trim(self) -> None:
        """Forgets the statements that have few texts, if they are very many. To be called between entries."""
        if self._remembered > MAX_REMEMBERED_TEXTS:
            self._statements = {key: one for key, one in self._statements.items() if one.has_variants}
            self._remembered = 0

    def notable_shapes(self) -> Iterator[tuple[str, str]]:
        for (user, _), statement in self._statements.items():
            yield from ((user, text) for text in statement.notable_texts())

    def examples(self, groups: Sequence[WriteGroup]) -> Iterator[tuple[int, Statement]]:
        """Yields each statement that has variants with the position of the group that has its example, if listed."""
        for at, group in enumerate(groups):
            statement = self._statements.get((group.origin.user, statement_of(group.origin.text)))
            if (
                statement
                and group.origin.text == statement.example_text
                and group.unlimited_id.covers(statement.example)
            ):
                yield at, statement

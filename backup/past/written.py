"""Who wrote what between two times: the queries that the log tells of, the newest first.

Queries of one origin that write rows and follow each other within a minute are told together, since most are the single
writes of an application. One rule: memory is limited, whatever was written. Once there are more queries than were asked
for, the oldest are only counted.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from operator import attrgetter
from typing import Any, Final

from rewinddb.backup.past.entries import LogEntry, sound_effects
from rewinddb.backup.past.history import KnownSpan, all_spans, lacks_tables, with_tables
from rewinddb.backup.past.image_rows import image_catalog
from rewinddb.backup.past.joined_log import mended
from rewinddb.backup.past.own_log import LogPlace, own_past
from rewinddb.backup.past.sources import vault_past
from rewinddb.backup.selection import TableName, parse_name
from rewinddb.backup.server_pipe import ServerPipe
from rewinddb.backup.vaults.plan import NoBaseImage, Stop
from rewinddb.backup.vaults.timeline import Step, Walk, format_time
from rewinddb.model.catalog import Catalog
from rewinddb.model.catalog_changes import DATABASE, DROPPED, INDEX, TABLE, CatalogChange, described
from rewinddb.model.clock_steps import Wrong, right_ms, wrong_times
from rewinddb.model.effect import DELETE_ROW, PUT_ROWS, Effect, Kind, holds_rows, unpacked
from rewinddb.model.keys import primary_key_bytes
from rewinddb.model.origin import CHAPTER_BYTES, CHAPTER_ENTRIES, UNKNOWN, Origin, OriginReader, QueryEffects, QueryName
from rewinddb.model.scratch import is_scratch

APART_MS: Final = 60_000
MOST_RUNNING: Final = 10_000  # origins whose queries may go on
MOST_CHANGES: Final = 100  # of the catalog, of one query
TOLD_EVERY: Final = 1000  # entries

UNDOS: Final = "undos"  # the rows that an undo writes tell of it; a dry run writes none

INSERTED, CHANGED, DELETED = range(3)


@dataclass(frozen=True, slots=True)
class Wanted:
    """What is asked for. tables: names of tables and databases; none for all.

    ids: the tables that may be told of; None for all, and for changes of the catalog. is_each: queries are told one by
    one. largest: those that wrote most rows come first, not the newest.
    """

    from_ms: int
    to_ms: int
    tables: Collection[TableName] = ()
    ids: Collection[int] | None = None
    user: str | None = None
    address: str | None = None
    key: bytes | None = None
    is_each: bool = False
    largest: bool = False
    limit: int = 1000

    @classmethod
    def parse(cls, job: Mapping[str, Any]) -> Wanted:
        """The fields of a child's job. Raises BadSetting."""
        tables = [parse_name(name) for name in job["tables"]]
        ids = None if job["ids"] is None else frozenset(job["ids"])
        key = None if job["key"] is None else primary_key_bytes(job["key"][0])
        who = job["user"], job["address"]
        return cls(job["from_ms"], job["to_ms"], tables, ids, *who, key, job["each"], job["largest"], job["limit"])

    def has_table(self, name: TableName) -> bool:
        return not self.tables or name in self.tables or TableName(name.database) in self.tables


@dataclass(slots=True)
class Written:
    """What a query wrote, or those of one origin that followed each other. last: the first entry of the newest one."""

    query: QueryName
    origin: Origin
    first_ms: int
    last_ms: int = 0
    last: int = 0
    queries: int = 0
    rows: int = 0
    tables: dict[int, list[int]] = field(default_factory=dict)  # table_id -> rows inserted, changed, deleted
    changes: dict[tuple[Any, ...], CatalogChange] = field(default_factory=dict)  # each once

    def as_plain(self, names: Mapping[int, TableName]) -> dict[str, Any]:
        user, address, text = self.origin
        counts = [sum(of_table[kind] for of_table in self.tables.values()) for kind in range(3)]
        return {
            "query": str(self.query if self.queries < 2 else self.query._replace(last=self.last)),
            "time": format_time(self.first_ms),
            "until": format_time(self.last_ms),
            "user": user,
            "address": address,
            "text": text,
            "queries": max(self.queries, 1),
            "tables": sorted({str(names[table_id]) for table_id in self.tables if table_id in names}),
            "inserted": counts[INSERTED],
            "changed": counts[CHANGED],
            "deleted": counts[DELETED],
            "changes": [change._asdict() for change in self.changes.values()],
        }


def find_writes(job: Mapping[str, Any], line: ServerPipe) -> dict[str, Any]:
    """The queries that wrote. Fields: those of `Wanted`, with key as [key] or None, and each; vault or None, log.

    Raises NoBaseImage if a table is older than what is known, so that its name is not.

    -> {"since": from when on all are known, if that is later than asked; "writes": as `Written` tells them, "more": how
    many were left out}
    """
    wanted = Wanted.parse(job)
    place = LogPlace.parse(job["log"])
    vault = mended(vault_past(job), place)
    own = own_past(place)
    spans = all_spans(vault, own, Stop(time_ms=wanted.from_ms))
    first = spans[0].plan.image.log_index
    if first:  # the log of a chapter earlier says whose queries they are
        spans = all_spans(vault, own, Stop(index=max(first - CHAPTER_ENTRIES, 0)))
    found = FindWrites(wanted, wrong_times(place.clock_steps))
    found.read(spans, line)
    if lacks_tables(spans[0].plan.image) and (unknown := found.unknown_table()):
        raise NoBaseImage(f"This server's log does not tell which writes were to {unknown}: the table may be older.")
    return found.as_plain()


class FindWrites:
    """Reads the log, and keeps what is wanted."""

    def __init__(self, wanted: Wanted, wrong: Sequence[Wrong] = ()) -> None:
        self._wanted = wanted
        self._wrong = wrong
        self._origins = OriginReader()
        self._running: dict[Hashable, Written] = {}
        self._over: list[Written] = []
        self._left_out = 0
        self._known_ms = 0  # from when on the log was known without a gap
        self._names: dict[int, TableName] = {}  # as they are at the end, or were when they were dropped
        self._told_tables: dict[int, bool] = {}
        self._bulk: dict[int, tuple[QueryName | None, Origin]] = {}  # who writes packed rows, which have no marks
        self._order = attrgetter("rows", "first_ms") if wanted.largest else attrgetter("first_ms", "query")

    def read(self, spans: Iterable[KnownSpan], line: ServerPipe) -> None:
        """Reads the log of the spans, which are in order."""
        spans = list(spans)
        first, last = spans[0].plan.image.log_index, spans[-1].plan.last_index
        for span in reversed(spans):  # where a server's own log begins late, only later images tell the names
            self._learn(image_catalog(span.plan.image))
        is_over, ended = False, Catalog()
        for span in spans:
            if not span.is_joined and not is_over:
                self._known_ms = span.plan.image.time_ms
            if lacks_tables(span.plan.image):
                span = with_tables(span, ended)
            walk = Walk(span.plan, self._needed(span.read(span.plan)), unpacks=False)
            changes: list[CatalogChange] = []

            def before(log_index: int, effect: Effect, walk: Walk = walk, changes: list[Any] = changes) -> None:
                change = described(walk.catalog, effect)
                if change is not None:
                    changes.append(change)

            walk.before = before
            self._learn(walk.catalog)
            with sound_effects():
                for step in walk:
                    if step.catalog_effects:
                        self._learn(walk.catalog)
                    if not self._take(step, changes):
                        is_over = True
                        break
                    changes.clear()
                    if step.log_index % TOLD_EVERY == 0:
                        line.step("log", step.log_index - first, last - first)
            ended = walk.catalog

    def as_plain(self) -> dict[str, Any]:
        """What was found."""
        self._keep(self._running.values())
        self._running = {}
        told = sorted(self._over, key=self._order, reverse=True)
        more = self._left_out + max(len(told) - self._wanted.limit, 0)
        since = format_time(self._known_ms) if self._known_ms > self._wanted.from_ms else None
        return {
            "since": since,
            "writes": [one.as_plain(self._names) for one in told[: self._wanted.limit]],
            "more": more,
        }

    def unknown_table(self) -> TableName | None:
        """One of the tables that are asked for and of which nothing was found, not even the name."""
        known = set(self._names.values())
        return next((name for name in self._wanted.tables if name.table and name not in known), None)

    def _needed(self, entries: Iterable[LogEntry]) -> Iterator[LogEntry]:
        """The entries without the rows of those that are too old to tell even whose later queries are."""
        chapter: deque[LogEntry] = deque()
        size = 0
        entries = iter(entries)
        for entry in entries:
            chapter.append(entry)
            size += len(entry[3])
            if right_ms(self._wrong, entry[0], entry[2]) >= self._wanted.from_ms and entry[3]:
                break
            while len(chapter) > CHAPTER_ENTRIES or (size > CHAPTER_BYTES and len(chapter) > 1):
                log_index, raft_term, time_ms, payload = chapter.popleft()
                size -= len(payload)
                yield log_index, raft_term, time_ms, b"" if payload and holds_rows(payload) else payload
        yield from chapter
        yield from entries

    def _learn(self, catalog: Catalog) -> None:
        for table_id, table in catalog.tables.items():
            database = catalog.databases_by_uuid[table.database]
            if not is_scratch(database):
                self._names[table_id] = TableName(database.name, table.name)
        self._told_tables.clear()

    def _take(self, step: Step, changes: Sequence[CatalogChange]) -> bool:
        """Notes what an entry did; False if it is too new."""
        wanted = self._wanted
        time_ms = right_ms(self._wrong, step.log_index, step.time_ms) if self._wrong else step.time_ms
        if time_ms > wanted.to_ms:
            return False
        is_within = time_ms >= wanted.from_ms
        is_alone = wanted.is_each or bool(step.catalog_effects)
        for part in self._origins.read(step.log_index, step.effects):
            if part.effects and part.effects[0][0] == PUT_ROWS:
                query, origin = self._bulk.get(part.effects[0][1], (None, UNKNOWN))
                part = part._replace(query=query or part.query, origin=origin)
                is_alone = is_alone or query is not None
            elif not part.origin.user or step.catalog_effects:
                self._note_bulk(part)
            if is_within and self._is_wanted(part.origin):
                self._note(part, time_ms, step.log_index, changes if step.catalog_effects else (), is_alone)
        return True

    def _note_bulk(self, part: QueryEffects) -> None:
        """A restore writes packed rows into tables that it has made, and following into those that it has written."""
        for effect in part.effects:
            if effect[0] == Kind.CREATE_TABLE:
                self._bulk[effect[1]] = part.query, part.origin
            elif effect[0] < Kind.CREATE_DATABASE and part.origin != UNKNOWN:
                self._bulk[effect[1]] = None, part.origin

    def _is_wanted(self, origin: Origin) -> bool:
        wanted = self._wanted
        return wanted.user in (None, origin.user) and wanted.address in (None, origin.address)

    def _note(
        self, part: QueryEffects, time_ms: int, log_index: int, changes: Sequence[CatalogChange], is_alone: bool
    ) -> None:
        """is_alone: the query is told by itself."""
        counts = self._counts(part)
        told = [change for change in changes if self._is_told(change, part.origin)]
        if not counts and not told:
            return
        name: Hashable = part.query if is_alone else part.origin
        is_new = part.query.entry == log_index
        one = self._running.get(name)
        if one is None or (is_new and time_ms - one.last_ms > APART_MS):
            if one is not None:
                self._keep([one])
            one = self._running[name] = Written(part.query, part.origin, time_ms, time_ms)
            if len(self._running) > MOST_RUNNING:
                self._end_oldest()
        one.last_ms = time_ms
        one.queries += is_new
        one.last = max(one.last, part.query.entry)
        for change in told[: MOST_CHANGES - len(one.changes)]:
            one.changes[change[:3]] = change
        for table_id, rows in counts.items():
            known = one.tables.setdefault(table_id, [0, 0, 0])
            for kind, count in enumerate(rows):
                known[kind] += count
            one.rows += sum(rows)

    def _counts(self, part: QueryEffects) -> dict[int, list[int]]:
        """The rows that a query inserted, changed and deleted in an entry, by table. New ones are of the first."""
        counts: dict[int, list[int]] = {}
        new, key, told = part.new, self._wanted.key, self._told_tables
        for effect in part.effects:
            kind, table_id = effect[0], effect[1]
            if kind >= Kind.CREATE_DATABASE:
                continue
            if not (told[table_id] if table_id in told else self._has_table(table_id)):
                continue
            if kind == PUT_ROWS:
                keys = unpacked(effect)[0]
                rows, place = len(keys) if key is None else keys.count(key), INSERTED
            else:
                rows = key is None or effect[2] == key
                place = DELETED if kind == DELETE_ROW else INSERTED if new else CHANGED
                new -= place == INSERTED
            if rows:
                counts.setdefault(table_id, [0, 0, 0])[place] += rows
        return counts

    def _has_table(self, table_id: int) -> bool:
        wanted, name = self._wanted, self._names.get(table_id)
        is_open = wanted.ids is None or table_id in wanted.ids
        self._told_tables[table_id] = has = is_open and (
            not wanted.tables or (name is not None and wanted.has_table(name))
        )
        return has

    def _is_told(self, change: CatalogChange, origin: Origin) -> bool:
        """Whether a change of the catalog is wanted. Of what no user did, only drops are."""
        wanted = self._wanted
        if wanted.ids is not None or wanted.key is not None or change.what == UNDOS:
            return False
        if not origin.user and (change.change != DROPPED or change.what not in (DATABASE, TABLE, INDEX)):
            return False
        parts = change.name.split(".")
        return not wanted.tables or wanted.has_table(TableName(parts[0], parts[1] if len(parts) > 1 else None))

    def _keep(self, written: Iterable[Written]) -> None:
        self._over += written
        limit = self._wanted.limit
        if len(self._over) > 2 * limit + 1000:
            self._over.sort(key=self._order, reverse=True)
            self._left_out += len(self._over) - limit
            del self._over[limit:]

    def _end_oldest(self) -> None:
        """Takes the queries that have not written for the longest time for over."""
        by_age = sorted(self._running, key=lambda name: self._running[name].last_ms)
        self._keep([self._running.pop(name) for name in by_age[: MOST_RUNNING // 2]])

"""Write provenance in the log: records which user, address and query produced each effect, and defines query IDs.

A row effect may have one extra item beyond those in `model/log/effect`: its origin mark. A mark
also applies to the following effects, up to the next mark. Effects before the first mark have an unknown origin.

    0                                                an unknown query
    [client, text, new, entry, place, atomic, tags]  a client's query; trailing zeros are omitted
        client      a number, or [number, user, address] to define that number
        text        a number, or [number, text] to define that number
        new         how many of the query's rows in this entry did not exist before
        entry       the log index of the query's first write, if that was in an earlier entry
        place       the position of that first write within its entry
        atomic      1 if these effects are all rows of an atomic query
        tags        a map of the run option `tags`

A number refers to its latest definition. A negative one is defined in the entry that uses it, so a history can begin at
any entry. Earlier releases wrote positive numbers, and defined them once in each window of the log (4096 entries or 8
MB). A reader of their logs has to start one window early, or gets an `UnknownOrigin` for some writes.

Catalog effects carry no mark. They are preceded by the deletion of a system document that never existed:

    [DELETE_SYSTEM, "origins", key]    key: [user, address, text, entry, place, what, tags] as JSON
        what        optional: [change, what, name] of an object outside the catalog, such as a branch, or []
"""

import json
import re
from collections.abc import Callable, Sequence
from enum import Enum, auto
from hashlib import blake2b
from typing import Any, Final, NamedTuple

from msgspec import Struct

from rewinddb.model.errors import BadSetting
from rewinddb.model.log.effect import DELETE_ROW, PUT_ROW, Effect, Kind
from rewinddb.model.log.effect_types import DeleteSystem, RawEffect
from rewinddb.model.log.uncommitted import UncommittedEntries
from rewinddb.model.tags import Tags

WINDOW_ENTRIES: Final = 4096
WINDOW_BYTES: Final = 8 << 20
ENTRY_BYTES: Final = WINDOW_BYTES // WINDOW_ENTRIES  # counted per entry, in addition to its size
ORIGINS: Final = "origins"
KEY_DIGEST_BYTES: Final = 6

_DELETE_SYSTEM: Final = int(Kind.DELETE_SYSTEM)
_UNMARKED_ITEMS: Final = {PUT_ROW: 4, DELETE_ROW: 3}
_MARK_ITEMS: Final = 5
TAGS_ITEM: Final = 6  # in both kinds of marks
_QUERY_ID: Final = re.compile(
    r"(\d{1,18})(?:\.(\d{1,9}))?(?:\.\.(\d{1,18})(:all)?)?"
    r"(?::t(\d{1,18}(?:\+\d{1,18})*))?(?::k([0-9a-f]{12}))?(?::e(\d{1,18})-(\d{1,18}))?",
    re.ASCII,
)

Mark = tuple[Any, ...] | int
Connection = tuple[str, int]
"""The address and port of a client."""


class Origin(NamedTuple):
    """The user, client address and query text (without its data) of a write. Replicated writes have no user."""

    user: str = ""
    address: str = ""
    text: str = ""

    @property
    def shape(self) -> tuple[str, str]:
        """What the queries of an application have in common on all of its hosts."""
        return self.user, self.text


class UnknownOrigin(Struct, frozen=True):
    """An origin that the log lacks, in whole or in part. Two writes with equal ones may come from different clients.

    Attributes:
        known_client, known_text: the part that the log has, if any.
        is_marked: the writes are known to belong to one query, whose origin was defined before the history begins.
    """

    known_client: tuple[str, str] | None = None
    known_text: str | None = None
    is_marked: bool = False


class Attribution(Enum):
    """Whether a write came from a given client."""

    MATCH = auto()
    OTHER = auto()
    UNKNOWN = auto()


def attribute(origin: Origin | UnknownOrigin, user: str | None, address: str | None = None) -> Attribution:
    """Compares an origin with a user and an address. None stands for any."""
    client = origin[:2] if isinstance(origin, Origin) else origin.known_client
    if client is None:
        return Attribution.MATCH if user is None and address is None else Attribution.UNKNOWN
    return Attribution.MATCH if user in (None, client[0]) and address in (None, client[1]) else Attribution.OTHER


def displayed(origin: Origin | UnknownOrigin) -> Origin:
    """Returns an origin as system tables show it, with empty strings for the unknown parts."""
    return origin if isinstance(origin, Origin) else Origin(*origin.known_client or ("", ""), origin.known_text or "")


UNMARKED: Final = UnknownOrigin()
UNKNOWN_MARK: Final = 0
EXPIRY_USER: Final = "(expiry)"  # the user of the deletions by row expiry
SERVER_USER: Final = "(server)"  # the user of the changes that a server makes to `members` and `invitations` itself


class QueryId(NamedTuple):
    """A query ID: the log index of a query's first write, and the position of that effect in the entry.

    It is the same on every server, in every vault and after any restart.

    Attributes:
        last: Extends the ID to all queries of the same origin that began up to this entry.
        tables: Limits it to writes to these table IDs.
        key: Limits it to the row with this `key_digest`.
        entries: Limits it to an inclusive range of log indexes.
        has_all_addresses: Extends a range to the queries with the same user and text from any address.
    """

    entry: int
    position: int = 0
    last: int = 0
    tables: tuple[int, ...] = ()
    key: str = ""
    entries: tuple[int, ...] = ()
    has_all_addresses: bool = False

    @classmethod
    def parse(cls, text: str) -> QueryId:
        """Parses 48210, 48210.3 or 48210..51733[:all], optionally followed by :t4+7, :kHEX and :e48300-48400.

        Raises BadSetting.
        """
        found = _QUERY_ID.fullmatch(text.strip())
        if found is None:
            raise BadSetting(
                f"{text!r} is not a query ID: they look like 48210, 48210.3, 48210..51733 or 48210..51733:all.",
                "`rewinddb writes` lists them.",
            )
        entry, position, last = (int(number or 0) for number in found.groups()[:3])
        tables = tuple(map(int, found[5].split("+"))) if found[5] else ()
        entries = (int(found[7]), int(found[8])) if found[7] else ()
        if (found[3] is not None and last < entry) or (entries and entries[1] < entries[0]):
            raise BadSetting(f"{text!r} ends before it begins.")
        return cls(entry, position, last, tables, found[6] or "", entries, bool(found[4]))

    def __str__(self) -> str:
        parts = (
            f".{self.position}" if self.position else "",
            f"..{self.last}" if self.last else "",
            ":all" if self.has_all_addresses else "",
            f":t{'+'.join(map(str, self.tables))}" if self.tables else "",
            f":k{self.key}" if self.key else "",
            f":e{self.entries[0]}-{self.entries[1]}" if self.entries else "",
        )
        return f"{self.entry}{''.join(parts)}"

    def covers(self, query: QueryId) -> bool:
        """Whether a query of the same origin is among those of this ID."""
        if not self.last:
            return self[:2] == query[:2]
        return self[:2] <= query[:2] and query.entry <= self.last

    def includes(self, log_index: int, table_id: int, key: bytes) -> bool:
        """Whether a write of one of its queries is within its limits."""
        return (
            (not self.tables or table_id in self.tables)
            and (not self.key or key_digest(key) == self.key)
            and (not self.entries or self.entries[0] <= log_index <= self.entries[1])
        )


def key_digest(key: bytes) -> str:
    """Identifies a primary key in a query ID, which must be short and must not reveal data."""
    return blake2b(key, digest_size=KEY_DIGEST_BYTES).hexdigest()


class QueryEffects(NamedTuple):
    """The effects of one query in one log entry. `new` counts the rows that did not exist before."""

    query: QueryId
    origin: Origin | UnknownOrigin
    new: int
    effects: list[Effect]
    is_atomic: bool = False
    tags: Tags | None = None


class WritingQuery:
    """A write query in progress. `client` is (user, address).

    `entry` and `position` locate its first write in the log, and are 0 until then. Queries that write only once need no
    position, so those with the same client and text, and without tags, may share one object.
    """

    __slots__ = ("client", "entry", "is_atomic", "marks", "position", "scope", "tags", "text", "uncommitted")
    known_erasures: frozenset[str] | None = None  # for one that reads rows, the IDs of those before it began

    def __init__(self, user: str, address: str, text: str, tags: Tags | None = None) -> None:
        self.client = (user, address)
        self.tags = tags
        self.text = text
        self.entry = 0
        self.position = 0
        self.is_atomic = False
        self.uncommitted: UncommittedEntries | None = None
        self.scope: object = None  # the definitions for which `marks` (for zero and one new row) is valid
        self.marks: tuple[Mark, Mark] = (UNKNOWN_MARK, UNKNOWN_MARK)

    def began(self, entry: int, position: int) -> None:
        """Records the position of a write, if it is the query's first."""
        if not self.entry:
            self.entry, self.position = entry, position


class ClientQuery(WritingQuery):
    """A client's query that may write many rows, as opposed to a job of the server."""

    connection: Connection = ("", 0)
    has_acted = False  # it has changed something that may not be in the log, such as a branch
    has_secrets = False  # its result may show a password or a token
    tallies: dict[int, Any] | None = None  # by table ID, for `server/data/destructive_queries`
    on_last_write: Callable[[], None] | None = None  # for a stream, whose last write is known only afterwards


class OriginMarks:
    """Generates origin marks. Must be called in the order in which the effects enter the log."""

    def __init__(self) -> None:
        self.begin_entry()

    def begin_entry(self) -> None:
        """Resets the definitions. Must be called before the first mark of each entry."""
        self._clients: dict[tuple[str, str], int] = {}
        self._texts: dict[str, int] = {}

    def mark(self, query: WritingQuery, new: int) -> Mark:
        """The mark for the query's first effect in an entry, in which it adds `new` rows."""
        if query.scope is self._clients and new < 2 and not query.entry:
            return query.marks[new]  # the common case
        clients, texts = self._clients, self._texts
        client: Any = clients.get(query.client)
        text: Any = texts.get(query.text)
        if client is None:
            client = (clients.setdefault(query.client, -1 - len(clients)), *query.client)
        elif text is not None and not query.is_atomic and not query.tags:
            query.scope, query.marks = clients, ((client, text), (client, text, 1))
        if text is None:
            text = (texts.setdefault(query.text, -1 - len(texts)), query.text)
        if query.tags:
            return (client, text, new, query.entry, query.position, int(query.is_atomic), query.tags)
        if query.is_atomic:
            return (client, text, new, query.entry, query.position, 1)
        if query.entry:
            return (
                (client, text, new, query.entry, query.position) if query.position else (client, text, new, query.entry)
            )
        return (client, text, new) if new else (client, text)


def defines_for_later_entries(mark: Sequence[Any]) -> bool:
    """Whether a row's mark has a definition that other entries may use."""
    return (mark[0].__class__ is not int and mark[0][0] > 0) or (mark[1].__class__ is not int and mark[1][0] > 0)


def without_tags(mark: Any) -> Any:
    return mark if mark == UNKNOWN_MARK else mark[:TAGS_ITEM]


def _tags_in(mark: Sequence[Any]) -> Tags | None:
    return dict(mark[TAGS_ITEM]) if len(mark) > TAGS_ITEM else None


def catalog_mark(query: WritingQuery, done: Sequence[str] = ()) -> Effect:
    """The marker that precedes a query's catalog effects, or by itself records `done` (change, what, name)."""
    key: list[Any] = [*query.client, query.text, query.entry, query.position]
    key += [list(done), query.tags] if query.tags else [list(done)] if done else []
    return DeleteSystem(ORIGINS, json.dumps(key, separators=(",", ":")))


def is_catalog_mark(effect: RawEffect) -> bool:
    """Whether an effect only records the origin of the effects after it."""
    return bool(effect[0] == _DELETE_SYSTEM and effect[1] == ORIGINS)


def origin_of(effect: RawEffect) -> Origin:
    """The origin recorded in a catalog marker."""
    return Origin(*json.loads(effect[2])[:3])


def external_change(effect: RawEffect) -> Sequence[str]:
    """The (change, what, name) recorded in a catalog marker, or an empty sequence."""
    items = json.loads(effect[2])
    return items[_MARK_ITEMS] if len(items) > _MARK_ITEMS else ()


class OriginReader:
    """Decodes origin marks entry by entry."""

    def __init__(self) -> None:
        self._next_index = 0
        self._clients: dict[int, tuple[str, str]] = {}
        self._texts: dict[int, str] = {}

    def skip(self, first: int, following: int) -> None:
        """Passes over the entries from `first` to before `following`, which define no origin that is used later."""
        if first == self._next_index:
            self._next_index = following

    def read(self, log_index: int, effects: Sequence[RawEffect]) -> list[QueryEffects]:
        """Groups an entry's effects by query, in order. Packed rows count as one effect.

        Every entry must be read or skipped. After a gap, numbers are unknown until they are defined again.
        """
        if log_index != self._next_index:
            self._clients.clear()
            self._texts.clear()
        self._next_index = log_index + 1
        found: list[QueryEffects] = []
        current: list[Effect] | None = None
        for position, effect in enumerate(effects):
            unmarked_items = _UNMARKED_ITEMS.get(effect[0])
            if unmarked_items is not None and len(effect) > unmarked_items:
                part = self._begin(log_index, position, effect[unmarked_items])
            elif is_catalog_mark(effect):
                user, address, text, entry, first_position = (mark := json.loads(effect[2]))[:_MARK_ITEMS]
                name = QueryId(entry, first_position) if entry else QueryId(log_index, position)
                part = QueryEffects(name, Origin(user, address, text), 0, [], tags=_tags_in(mark))
                found.append(part)
                current = part.effects
                continue
            elif current is not None:
                current.append(effect)
                continue
            else:
                part = QueryEffects(QueryId(log_index, position), UNMARKED, 0, [])
            part.effects.append(effect)
            found.append(part)
            current = part.effects
        return found

    def _begin(self, log_index: int, position: int, mark: Any) -> QueryEffects:
        name = QueryId(log_index, position)
        if mark == UNKNOWN_MARK:
            return QueryEffects(name, UNMARKED, 0, [])
        items: list[Any] = [*mark, 0, 0, 0, 0]
        client, text, new, entry, first_position = items[:_MARK_ITEMS]
        if client.__class__ is not int:
            number, *described = client
            self._clients[number] = (described[0], described[1])
            client = number
        if text.__class__ is not int:
            self._texts[text[0]] = text[1]
            text = text[0]
        if entry:
            name = QueryId(entry, first_position)
        client, text = self._clients.get(client), self._texts.get(text)
        origin = (
            UnknownOrigin(client, text, is_marked=True) if client is None or text is None else Origin(*client, text)
        )
        return QueryEffects(name, origin, new, [], is_atomic=bool(items[_MARK_ITEMS]), tags=_tags_in(mark))


def first_entry_for_origins(log_index: int) -> int:
    """Where a reader has to start, so that it knows the origins from `log_index` on in the log of any release."""
    return max(log_index - WINDOW_ENTRIES, 0)


def first_entry_with_origins(start_index: int) -> int:
    """The inverse: after which entry a reader that starts at `start_index` knows all origins."""
    return start_index + WINDOW_ENTRIES

"""Origin marks: they round trip, can be read from any entry, and are compact."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rewinddb.model.errors import BadSetting
from rewinddb.model.log.effect import DELETE_ROW, PUT_ROW, PUT_ROWS, Kind, decode_stored, encode
from rewinddb.model.log.origin import (
    UNMARKED,
    Attribution,
    Origin,
    OriginMarks,
    OriginReader,
    QueryEffects,
    QueryId,
    UnknownOrigin,
    WritingQuery,
    attribute,
    catalog_mark,
    key_digest,
)
from tests.windowed_marks import WindowedMarks

PUT, DELETE = (PUT_ROW, 7, b"k", b'{"id":1}'), (DELETE_ROW, 7, b"k")
DROP = (int(Kind.DROP_TABLE), 7)
CLIENTS = [("anna", "10.0.0.1"), ("bob", "10.0.0.1"), ("anna", "::1")]
TEXTS = ["r.table(…).insert(…)", "r.table(…).delete()", "", 'with "quotes" and ünicode']

Written = list[tuple[int, list[Any], list[QueryEffects]]]
"""(log index, decoded effects, expected result)"""


class Log:
    """A log as a leader writes it: several queries share an entry, or one has many."""

    def __init__(self, marks) -> None:
        self.marks = marks
        self.entries: Written = []

    def write(self, *parts: tuple[WritingQuery | None, list[Any], int]) -> int:
        """Adds an entry. parts: (query or None, effects, new rows)."""
        log_index = len(self.entries) + 1
        effects: list[Any] = []
        expected = []
        for query, own, new in parts:
            place = len(effects)
            name, origin = QueryId(log_index, place), UNMARKED
            if query is None:
                effects += [(*own[0], 0), *own[1:]]
            else:
                effects += [(*own[0], self.marks.mark(query, new)), *own[1:]]
                query.began(log_index, place)
                name, origin = QueryId(query.entry, query.position), Origin(*query.client, query.text)
            expected.append(QueryEffects(name, origin, new if query else 0, effects[place:]))
        payload = encode(effects, 1)
        if isinstance(self.marks, OriginMarks):
            self.marks.begin_entry()
        self.entries.append((log_index, decode_stored(payload).effects, expected))
        return len(payload)

    def read(self, first: int = 1) -> list[list[QueryEffects]]:
        reader = OriginReader()
        return [plain(reader.read(log_index, effects)) for log_index, effects, _ in self.entries[first - 1 :]]

    def expected(self, first: int = 1) -> list[list[QueryEffects]]:
        return [plain(parts) for _, _, parts in self.entries[first - 1 :]]


def plain(parts: list[QueryEffects]) -> list[QueryEffects]:
    """Strips the marks, which decode as lists."""
    return [part._replace(effects=[effect[: 5 - effect[0]] for effect in part.effects]) for part in parts]


QUERIES = st.one_of(st.none(), st.integers(0, 5))
PARTS = st.tuples(QUERIES, st.lists(st.sampled_from([PUT, DELETE]), min_size=1, max_size=3), st.integers(0, 3))
ENTRIES = st.lists(
    st.tuples(st.lists(PARTS, min_size=1, max_size=4, unique_by=lambda part: part[0]), st.booleans()), max_size=12
)


@pytest.mark.slow
@given(
    st.sampled_from([OriginMarks, WindowedMarks]),
    st.lists(st.tuples(st.sampled_from(CLIENTS), st.sampled_from(TEXTS)), min_size=6, max_size=6),
    ENTRIES,
)
def test_each_effect_is_attributed_to_its_query(marks, origins: list[Any], entries: list[Any]) -> None:
    log = Log(marks())
    queries = [WritingQuery(*client, text) for client, text in origins]
    chapters = [1]
    for parts, is_new_chapter in entries:
        if is_new_chapter and marks is WindowedMarks:
            log.marks.begin_window()
        if is_new_chapter or marks is OriginMarks:
            chapters.append(len(log.entries) + 1)
        log.write(*((None if at is None else queries[at], effects, new) for at, effects, new in parts))
    for first in chapters:
        assert log.read(first) == log.expected(first)


def test_reader_starting_mid_window_never_misattributes() -> None:
    log = Log(WindowedMarks())
    first, second = (WritingQuery(*client, TEXTS[0]) for client in CLIENTS[:2])
    log.write((first, [PUT], 1))
    log.write((second, [PUT], 1))
    log.marks.begin_window()
    log.write((WritingQuery(*CLIENTS[1], TEXTS[1]), [DELETE], 0))
    log.write((WritingQuery(*CLIENTS[0], TEXTS[1]), [DELETE], 0))
    reader = OriginReader()
    reader.read(*log.entries[0][:2])
    (after_gap,) = reader.read(*log.entries[3][:2])
    assert after_gap.origin == UnknownOrigin(CLIENTS[0], None, is_marked=True)  # the skipped entry has the text
    assert [attribute(after_gap.origin, user) for user in ("anna", "bob")] == [Attribution.MATCH, Attribution.OTHER]
    log.write((second, [PUT], 1))
    [[alone]] = log.read(5)
    assert attribute(alone.origin, "bob") is attribute(alone.origin, None, "::1") is Attribution.UNKNOWN


def test_an_origin_is_stored_once_in_an_entry() -> None:
    log = Log(OriginMarks())
    parts = [(WritingQuery("app", "10.0.3.249", "text"), [PUT], 1) for _ in range(64)]
    first = log.write(parts[0]) - len(encode([PUT], 1))
    assert first == len("app10.0.3.249text") + 9
    assert log.write(*parts[1:]) - len(encode([PUT] * 63, 1)) == first + 62 * 4


def test_effects_without_marks_are_of_unknown_queries() -> None:
    """As older servers write them."""
    assert OriginReader().read(5, [PUT, DELETE]) == [QueryEffects(QueryId(5), UNMARKED, 0, [PUT, DELETE])]
    packed = (PUT_ROWS, 7, b"")
    assert OriginReader().read(5, [packed]) == [QueryEffects(QueryId(5), UNMARKED, 0, [packed])]
    assert OriginReader().read(5, []) == []


def test_changes_of_the_catalog_have_an_origin() -> None:
    query = WritingQuery("anna", "::1", 'r.table_drop("ü")')
    effects = decode_stored(encode([catalog_mark(query), DROP, DROP], 1)).effects
    origin = Origin("anna", "::1", 'r.table_drop("ü")')
    assert OriginReader().read(5, effects) == [QueryEffects(QueryId(5), origin, 0, [DROP, DROP])]
    query.began(5, 0)
    effects = decode_stored(encode([catalog_mark(query), DROP], 1)).effects
    assert OriginReader().read(9, effects) == [QueryEffects(QueryId(5), origin, 0, [DROP])]


@pytest.mark.parametrize(
    ("text", "name"),
    [
        ("48210", QueryId(48210)),
        ("48210.3", QueryId(48210, 3)),
        ("48210..51733", QueryId(48210, 0, 51733)),
        ("48210.3..48210", QueryId(48210, 3, 48210)),
    ],
)
def test_query_ids_round_trip(text: str, name: QueryId) -> None:
    assert QueryId.parse(f" {text} ") == name
    assert str(name) == text


@pytest.mark.parametrize("text", ["", "x", "-3", "4.", "4..", "4..3", "4.5.6", "4...5", "1" * 19, "٤"])
def test_invalid_query_id_is_rejected(text: str) -> None:
    with pytest.raises(BadSetting):
        QueryId.parse(text)


def test_an_id_covers_its_query_and_a_range_those_up_to_its_last_entry() -> None:
    assert QueryId(5, 2).covers(QueryId(5, 2)) and not QueryId(5, 2).covers(QueryId(5, 1))
    queries = [(entry, place) for entry in range(4, 11) for place in (1, 2)]
    covered = [query for query in queries if QueryId(5, 2, 9).covers(QueryId(*query))]
    assert covered == [(5, 2), *((entry, place) for entry in range(6, 10) for place in (1, 2))]


def test_suffixes_limit_an_id_to_tables_a_row_and_entries() -> None:
    text = f"5.2..9:t3+4:k{key_digest(b'a')}:e6-8"
    name = QueryId.parse(text)
    assert str(name) == text and name.includes(6, 3, b"a") and name.includes(8, 4, b"a")
    assert not any(name.includes(*write) for write in ((5, 3, b"a"), (9, 3, b"a"), (6, 2, b"a"), (6, 3, b"b")))
    for bad in ("5:t", "5:k12", "5:e8-6", "5:e6-8:t3"):
        with pytest.raises(BadSetting):
            QueryId.parse(bad)

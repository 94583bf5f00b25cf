"""The only object of a JSON file: a container of rows, a row, or ambiguous."""

import pytest

from rewinddb.dump.formats.wrapped_rows import rows_at, unwrap_rows
from rewinddb.model.errors import UnfitArchive

ROWS = [{"id": 1}, {"id": 2}]
PUSHED = {"-NxA0kq3Zt0bWc8yHd0e": {"name": "Ann"}, "-NxA1kq3Zt0bWc8yHd1e": {"name": "Tom"}}
WITH_IDS = [{"id": key, **row} for key, row in PUSHED.items()]


def unwrap(document):
    notes = []
    return unwrap_rows(document, "id", "t.json", notes.append), notes


@pytest.mark.parametrize(
    ("document", "rows"),
    [
        ({"data": ROWS}, ROWS),
        ({"value": ROWS, "Count": 2}, ROWS),  # PowerShell's ConvertTo-Json
        ({"next": None, "count": 2, "results": ROWS}, ROWS),
        ({"response": {"docs": [None, *ROWS]}}, ROWS),
        ({"type": "FeatureCollection", "crs": {}, "features": ROWS}, ROWS),
        ({"type": "FeatureCollection", "features": []}, []),
        ({"success": True, "page": 1, "totalCount": 2, "items": ROWS}, ROWS),
        (PUSHED, WITH_IDS),
        ({"app": {"people": PUSHED}}, WITH_IDS),
    ],
)
def test_container_is_unwrapped_with_a_note(document, rows):
    found, notes = unwrap(document)
    assert (found, len(notes)) == (rows, 1)


@pytest.mark.parametrize(
    ("document", "command"),
    [
        ({"all posts": ROWS, "authors": ROWS[:1]}, "--rows-in 'all posts'"),
        ({"user": "kim", "count": 2, "addresses": ROWS}, "--rows-in addresses"),
        ({"reply": {"query": "x", "n": 2.0, "docs": ROWS}}, "--rows-in reply.docs"),
        ({"people": PUSHED, "posts": PUSHED}, "--rows-in people"),
        ({"2023": {"sales": 1}, "2024": {"sales": 2}}, "--rows-in ."),
        ({"shippingAddressLine1": {"city": "Bonn"}}, "--format ndjson"),
        ({key: {"id": 5} for key in PUSHED}, "--pkey"),
    ],
)
def test_ambiguous_container_is_refused(document, command):
    with pytest.raises(UnfitArchive) as refused:
        unwrap(document)
    assert command in refused.value.hint


@pytest.mark.parametrize(
    ("document", "has_note"),
    [
        ({}, False),
        ({"id": 1, "data": ROWS}, False),
        ({"is_paid": True, "items": ROWS[:1]}, False),
        ({"tags": ["a", "b"], "count": 2}, False),
        ({"user": "kim", "logins": 1, "addresses": ROWS[:1]}, False),
        ({"data": []}, False),
        ({"data": [{"id": 1}, 2]}, False),
        ({"customer": "Ann", "items": ROWS}, True),
        ({"billing": {"city": "Bonn"}, "shipping": {"city": "Rome"}}, True),
        ({"users": {"ann": {"age": 1}, "tom": {"age": 2}}}, True),
    ],
)
def test_other_object_stays_one_row_with_a_note_if_it_may_hold_rows(document, has_note):
    found, notes = unwrap(document)
    assert (found, bool(notes)) == (None, has_note)


@pytest.mark.parametrize(
    ("document", "path", "rows"),
    [({"total": 9, "a.b": {"c": ROWS}}, "a.b.c", ROWS), (PUSHED, ".", WITH_IDS), ({"data": []}, "data", [])],
)
def test_named_collection_is_extracted(document, path, rows):
    assert rows_at(document, path, "id", "t.json") == rows


@pytest.mark.parametrize("path", ["total", "dat", "data.rows", "."])
def test_path_without_rows_is_refused(path):
    with pytest.raises(UnfitArchive, match="Try --rows-in data"):
        rows_at({"total": 9, "data": ROWS}, path, "id", "t.json")

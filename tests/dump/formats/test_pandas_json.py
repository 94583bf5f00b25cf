"""A pandas table that was written as one object is rejected."""

from typing import Any

import pytest

from rewinddb.dump.formats.wrapped_rows import unwrap_rows
from rewinddb.model.errors import UnfitArchive


@pytest.mark.parametrize(
    "document",
    [
        {"id": {"0": 1, "1": 2}, "name": {"0": "Ann", "1": None}},  # df.to_json(file)
        {"name": {"0": "Ann"}},
        {"0": {"id": 1, "name": "Ann"}, "1": {"id": 2, "name": None}},  # orient="index"
        {"columns": ["id"], "index": [0], "data": [[1]]},  # orient="split"
        {"schema": {"fields": [], "pandas_version": "1.4.0"}, "data": []},  # orient="table"
    ],
)
def test_pandas_table_is_rejected_with_the_right_call(document: dict[str, Any]) -> None:
    with pytest.raises(UnfitArchive, match=r'orient="records"'):
        unwrap_rows(document, "id", "t.json", len)


@pytest.mark.parametrize(
    "row",
    [
        {},
        {"id": 1, "a": {"0": 1}},
        {"a": {"x": 1}, "b": {"x": 2}},
        {"a": {"0": 1}, "b": {"1": 2}},
        {"schema": {}, "data": []},
        {"pandas_version": "1.4.0"},
        {"a": {}, "b": {}},
        {"a": "0", "b": "0"},
        {"0": 1, "1": 2},
        {"a": {"0": 1}, "b": {"0": 1, "1": 2}},
    ],
)
def test_ordinary_row_is_accepted(row: dict[str, Any]) -> None:
    assert unwrap_rows(row, "id", "t.json", len) is None

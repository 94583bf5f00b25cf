"""An object around the rows is no row."""

from __future__ import annotations

from typing import Any

import pytest

from rewinddb.backup.archives.wrapped_rows import refuse_wrapped_rows
from rewinddb.model.errors import UnfitArchive

ROWS = [{"id": 1}, {"id": 2}]


@pytest.mark.parametrize(
    ("document", "command"),
    [
        ({"data": ROWS}, "jq -c '.data[]' t.json"),
        ({"all people": ROWS}, """jq -c '.["all people"][]' t.json"""),
        ({"städte": ROWS}, r"""jq -c '.["st\u00e4dte"][]' t.json"""),
        ({"value": ROWS, "Count": 2}, "jq -c '.value[]' t.json"),  # PowerShell's ConvertTo-Json
        ({"next": None, "count": 2, "results": ROWS}, "jq -c '.results[]' t.json"),
        ({"type": "FeatureCollection", "features": [{"type": "Feature"}]}, "jq -c '.features[]' t.json"),
        ({"posts": ROWS, "authors": ROWS[:1]}, "jq -c '.posts[]' t.json"),
    ],
)
def test_an_object_around_rows_is_refused_with_the_command_that_writes_them(
    document: dict[str, Any], command: str
) -> None:
    with pytest.raises(UnfitArchive) as refused:
        refuse_wrapped_rows(document, "id", "t.json")
    assert command in refused.value.hint


@pytest.mark.parametrize(
    "document",
    [
        {},
        {"id": 1, "data": ROWS},
        {"customer": "Ann", "items": ROWS},
        {"is_paid": True, "items": ROWS[:1]},
        {"tags": ["a", "b"], "count": 2},
        {"data": []},
        {"data": [{"id": 1}, 2]},
        {"id": 2, "data": ROWS},
        {"posts": ROWS, "authors": ROWS, "count": 2},
    ],
)
def test_rows_with_lists_are_not(document: dict[str, Any]) -> None:
    refuse_wrapped_rows(document, "id", "t.json")

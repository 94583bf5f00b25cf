"""Lone surrogates are replaced and reported, unless rows or fields could merge."""

from functools import partial

import pytest

from rewinddb.dump.invalid_text import InvalidText, repair_batch
from rewinddb.model.rethinkdb.surrogates import ChangedRows, replace_surrogates


def repair(*texts):
    rows = [text if isinstance(text, bytes) else text.encode(errors="surrogatepass") for text in texts]
    return [row.decode() for row in repair_batch("a.b", partial(replace_surrogates, primary_key="id"), rows)]


def test_surrogates_are_replaced_at_any_depth_and_nothing_else_changes():
    valid, row = '{"id": 1, "a": "😀"}', '{"a":[null,-0.0,{"%s":"😀%s"}],"id":2}'
    assert repair(valid, row % ("\ude00", "\ud83d")) == [valid, row % ("\ufffd", "\ufffd")]


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ('{"id":[1,"\ude00"]}', "primary key"),
        ('{"id":7,"a":{"\ude00":1,"\ufffd":2}}', "row 7 .* merge"),
        (b'{"id":7,"a":"\xff"}', "not UTF-8"),
    ],
    ids=["key", "fields", "bytes"],
)
def test_refusal_names_the_table(text, cause):
    with pytest.raises(InvalidText, match=rf"a\.b.*{cause}"):
        repair(text)


def test_notice_counts_all_rows_and_lists_the_first():
    changed = ChangedRows()
    for key in range(12):
        changed.add(key)
    assert "12 rows, with the keys 0, 1, 2, 3, 4, 5, 6, 7, 8, 9, ..." in changed.notices("a.b")[0]

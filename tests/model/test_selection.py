"""Selecting and renaming tables."""

import pytest

from rewinddb.model.errors import BadSetting, ToolFailed
from rewinddb.model.selection import Renames, Selection, TableName, parse_name

PRESENT = [TableName("b", "y"), TableName("a", "x"), TableName("a", "y")]


def test_valid_names() -> None:
    assert parse_name("a") == ("a", None)
    assert parse_name("a-b_1.T9") == ("a-b_1", "T9")
    assert str(TableName("a")) == "a"
    assert str(TableName("a", "b")) == "a.b"


@pytest.mark.parametrize(
    "text", ["", ".", "a.", ".b", "a.b.c", "a b", "a/b", "ä", "rethinkdb", "rethinkdb.users", "a\n"]
)
def test_invalid_names(text: str) -> None:
    with pytest.raises(BadSetting):
        parse_name(text)


def test_selection() -> None:
    assert Selection.parse([]).choose(PRESENT, ["a", "b"]) == [("a", "x"), ("a", "y"), ("b", "y")]
    assert Selection.parse(["a"]).choose(PRESENT, ["a", "b"]) == [("a", "x"), ("a", "y")]
    assert Selection.parse(["a.y", "b"]).choose(PRESENT, ["a", "b"]) == [("a", "y"), ("b", "y")]
    assert Selection.parse(["c"]).choose(PRESENT, ["c"]) == []
    assert Selection.parse([]).is_everything
    assert not Selection.parse(["a"]).is_everything


def test_missing_names() -> None:
    with pytest.raises(ToolFailed, match="Database 'c' not found"):
        Selection.parse(["c"]).choose(PRESENT, ["a", "b"])
    with pytest.raises(ToolFailed, match=r"Table not found: 'b\.x'"):
        Selection.parse(["b.x"]).choose(PRESENT, ["a", "b"])


def test_renames() -> None:
    renames = Renames.parse(["a=c", "a.x=d.z"])
    assert [renames.table(name) for name in PRESENT] == [("b", "y"), ("d", "z"), ("c", "y")]
    assert renames.database("a") == "c"
    assert renames.database("b") == "b"
    renames.check_distinct(PRESENT)
    renames.check_all_match(PRESENT)
    for slip in ("c=d", "a.z=a.y", "b.x=d.x"):
        with pytest.raises(BadSetting, match="not among the tables"):
            Renames.parse(["a=e", slip]).check_all_match(PRESENT)


@pytest.mark.parametrize(
    "texts", [["a", "b=c"], ["a=b.c"], ["a.b=c"], ["a=b", "a=c"], ["a.x=b.x", "a.x=b.z"], ["a=rethinkdb"], ["=b"]]
)
def test_invalid_renames(texts: list[str]) -> None:
    with pytest.raises(BadSetting):
        Renames.parse(texts)


def test_rename_without_equals_sign_shows_the_syntax() -> None:
    with pytest.raises(BadSetting, match="--as takes FROM=TO, not b"):
        Renames.parse(["a=c", "b"])


@pytest.mark.parametrize(
    ("new", "selected", "restored", "expected"),
    [
        ("z", ["a.x"], [], "a.x=a.z"),
        ("b.z", ["a.x"], [], "a.x=b.z"),
        ("b", ["a"], [], "a=b"),
        ("b", [], ["a.x", "a.y"], "a=b"),
        ("b.z", [], ["a.x"], "a.x=b.z"),
        ("z", [], ["a.x"], "a.x=a.z"),
        ("b", [], ["a.x", "c.x"], None),
        ("b.z", [], ["a.x", "a.y"], None),
        ("b", [], [], None),
        ("b", ["a.x", "a.y"], [], None),
        ("b.z", ["a"], [], None),
    ],
)
def test_name_alone_renames_the_only_table_or_database(
    new: str, selected: list[str], restored: list[str], expected: str | None
) -> None:
    def resolve() -> Renames:
        return Renames.parse([new], Selection.parse(selected)).resolve(Selection.parse(restored).names)

    if expected is None:
        with pytest.raises(BadSetting):
            resolve()
    else:
        assert resolve() == Renames.parse([expected])


def test_two_tables_cannot_get_one_name() -> None:
    with pytest.raises(BadSetting, match=r"would both become b\.y"):
        Renames.parse(["a=b"]).check_distinct(PRESENT)

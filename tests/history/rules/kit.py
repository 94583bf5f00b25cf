"""Histories of one row, and strategies that generate them."""

from typing import Any

from hypothesis import strategies as st

from rewinddb.history.rules.undo_rules import HistoryBuilder, UndoResult, WriteSelection, undo_row
from rewinddb.model.values import datum as d


def text(row: Any) -> bytes | None:
    return None if row is None else d.dumps(row)


class RowLog:
    """The versions of one row. A write is known by its position: 1 for the first."""

    def __init__(self, *versions: Any) -> None:
        self.versions = [(text(version), ()) for version in versions]

    @property
    def row(self) -> Any:
        return None if self.versions[-1][0] is None else d.loads(self.versions[-1][0])

    def write(self, row: Any, reverted: Any = ()) -> int | None:
        if text(row) == self.versions[-1][0]:
            return None
        self.versions.append((text(row), reverted))
        return len(self.versions) - 1

    def plan(self, *targets: int, **options: Any) -> UndoResult:
        first = min(targets)
        selection = WriteSelection(tuple(options["fields"].only) if "fields" in options else ())
        builder = HistoryBuilder(
            self.versions[first - 1][0], [one for _, many in self.versions for one in many], selection
        )
        for position, (row, reverted) in enumerate(self.versions[first:], first):
            builder.add(row, position, position in targets, reverted)
        return undo_row(builder.history, **options)

    def undo(self, *targets: int, **options: Any) -> list[str]:
        """Applies an undo, and returns the fields in conflict."""
        row, conflicts, reverted, *_ = self.plan(*targets, **options)
        self.write(None if row is None else d.loads(row), reverted)
        return [conflict.field for conflict in conflicts]


def log_of(field: str, *values: Any) -> RowLog:
    return RowLog(*({field: value} for value in values))


SMALL = st.integers(0, 2)
ITEM_LISTS = st.lists(SMALL, min_size=2, max_size=2).map(lambda ps: [{"k": k, "p": p} for k, p in enumerate(ps)])
VALUES = st.one_of(
    SMALL,
    st.lists(st.integers(0, 4), max_size=4, unique=True),
    st.dictionaries(st.sampled_from("xy"), SMALL),
    ITEM_LISTS,
)
FLAT_ROWS = st.dictionaries(st.sampled_from("abc"), st.one_of(SMALL, st.booleans()))
ROWS = st.one_of(
    *(
        st.lists(rows, min_size=2, max_size=7)
        for rows in (
            st.one_of(st.none(), st.dictionaries(st.sampled_from("ab"), VALUES)),
            st.fixed_dictionaries({"a": SMALL, "b": SMALL}),
            st.fixed_dictionaries({"a": st.lists(st.integers(0, 4), max_size=4, unique=True), "b": SMALL}),
            st.fixed_dictionaries({"a": ITEM_LISTS}),
            st.fixed_dictionaries({"b": SMALL}, optional={"a": st.dictionaries(st.sampled_from("xy"), SMALL)}),
        )
    )
)
OPTIONS = st.fixed_dictionaries(
    {
        "overwrite": st.sampled_from([(), ("a",), ("a.x",), ("*",)]),
        "delta": st.sampled_from([(), ("a", "b"), ("a.x", "a.0.p")]),
    }
)


def positions(log: RowLog) -> Any:
    return st.sets(st.integers(1, len(log.versions) - 1), min_size=1, max_size=3)


ITEMS = [{"sku": 1, "p": 5, "q": 1}, {"sku": 2, "p": 6, "q": 1}]
FREE = [{**item, "p": 0} for item in ITEMS]

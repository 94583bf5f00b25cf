"""Limits an undo to some fields of each row, as its flags `--field` and `--ignore` request.

Fields have dotted names such as `address.city`, or `items.0.price` within an array. The central operation is
`FieldSelection.merge`, which takes the selected fields from one version of a row and all others from another.
"""

import re
from collections.abc import Collection, Iterator
from typing import Any, Final

from rewinddb.model.field_changes import MISSING, Path, have_same_positions, is_plain_object, is_same, value_at
from rewinddb.model.values import datum as d

MISSING_TEXT: Final = "missing"  # in place of the JSON of a field that a write removed


class FieldSelection:
    """The fields `only`, or all if that is empty, except those in `ignore`. A name includes the fields within it."""

    def __init__(self, only: Collection[str] = (), ignore: Collection[str] = ()) -> None:
        self.only = frozenset(only)
        self.ignore = frozenset(ignore)
        self.is_everything = not only and not ignore
        self._names = names = self.only | self.ignore
        self._parents = {name[:at] for name in names for at, letter in enumerate(name) if letter == "."}
        self.positions = {name for name in names if any(part.isdecimal() for part in name.split(".")[1:])}

    def includes(self, path: Path) -> bool:
        """Whether the field at `path` is selected. The empty path stands for the insertion or deletion of a row."""
        names = [".".join(path[: at + 1]) for at in range(len(path))]
        return self.ignore.isdisjoint(names) and not (self.only and self.only.isdisjoint(names))

    def divides(self, path: Path) -> bool:
        """Whether the selection names a field within this one, so that its parts must be treated separately."""
        return ".".join(path) in self._parents if path else not self.is_everything

    def merge(self, base: Any, source: Any, path: Path = ()) -> Any:
        """Returns `base` with the selected fields of `source`. Both are values at `path`, or MISSING.

        An object is created if selected fields need it. If an object loses all its fields, and `source` has no object
        in its place, the result is the value of `source`. An array whose items cannot be paired is one value.
        """
        is_row_missing = not path and (base is MISSING or source is MISSING)
        if self.divides(path) and not is_row_missing:
            if have_same_positions(base, source, is_edit=lambda at, key: f"{'.'.join(path)}.{at}.{key}" in self._names):
                return [self.merge(one, other, (*path, name)) for name, (one, other) in _children(base, source)]
            fields = {
                name: self.merge(one, other, (*path, name)) for name, (one, other) in _children(*_objects(base, source))
            }
            if merged := {name: value for name, value in fields.items() if value is not MISSING}:
                return merged
            if fields:
                return base if not is_plain_object(base) else {} if is_plain_object(source) else source
        return source if self.includes(path) else base

    def differs(self, one: Any, other: Any, path: Path = ()) -> bool:
        """Whether two values differ in a selected field."""
        return not is_same(self.merge(one, other, path), one)

    def misses_item(self, before: Any, after: Any) -> bool:
        """Whether a selected position has changed, but cannot be reverted because it may now hold another item."""
        merged = self.merge(after, before)
        kept = [name for name in self.positions & self.only if not _differ_in([name], after, merged)]
        return _differ_in(kept, before, merged)

    def changes_ignored(self, row: Any, result: Any) -> bool:
        """Whether two versions of a row differ at an ignored position."""
        return _differ_in(self.positions & self.ignore, row, result)

    def changes_ignored_array(self, row: Any, result: Any) -> bool:
        """Whether two versions of a row differ in an array that has an ignored position."""
        arrays = {re.split(r"\.\d+(?:\.|$)", name)[0] for name in self.positions & self.ignore}
        return not all(is_same(named_value(row, name), named_value(result, name)) for name in arrays)


ALL_FIELDS: Final = FieldSelection()


def named_value(value: Any, name: str) -> Any:
    """Returns the field with a name such as `address.city`, or MISSING. A dot may be part of a field's own name."""
    found, at = value_at(value, (name,)), -1
    while found is MISSING and (at := name.find(".", at + 1)) >= 0:
        if (parent := value_at(value, (name[:at],))) is not MISSING:
            found = named_value(parent, name[at + 1 :])
    return found


def _differ_in(names: Collection[str], one: Any, other: Any) -> bool:
    pairs = ((named_value(one, name), named_value(other, name)) for name in names)
    return MISSING not in (one, other) and not all(is_same(*pair) for pair in pairs)


def value_text(value: Any) -> bytes:
    """Returns the form in which a written value is counted and selected."""
    return MISSING_TEXT.encode() if value is MISSING else d.dumps(value)


def reverted_paths(before: Any, after: Any, result: Any, path: Path = ()) -> Iterator[Path]:
    """Yields the outermost fields in which `result`, a merge of the other two, returns from `after` to `before`."""
    if is_same(result, after):
        return
    if is_same(result, before):
        yield path
        return
    versions = before, after, result
    for name, (old, new, merged) in _children(*(versions if result.__class__ is list else _objects(*versions))):
        yield from reverted_paths(old, new, merged, (*path, name))


def _objects(*values: Any) -> list[dict[str, Any]]:
    return [value if is_plain_object(value) else {} for value in values]


def _children(*values: Any) -> Iterator[tuple[str, tuple[Any, ...]]]:
    """Pairs the fields of objects, or the items of equally long arrays."""
    if values[0].__class__ is list:
        return ((str(at), items) for at, items in enumerate(zip(*values, strict=True)))
    return ((name, tuple(value.get(name, MISSING) for value in values)) for name in sorted(set().union(*values)))

"""Validates the rows that users write to RewindDB's own system tables. Unknown fields are errors."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from rewinddb.model.errors import BadSetting, ReqlOpFailedError
from rewinddb.model.repair_selection import RepairSelection, with_singular_forms


def refuse(message: str) -> ReqlOpFailedError:
    return ReqlOpFailedError(message)


class RowParser:
    """Consumes and validates the fields of a row one by one. `end` rejects any that remain."""

    def __init__(self, table: str, row: Mapping[str, Any]) -> None:
        self._table = table
        self._row = dict(row)
        self._used: list[str] = []

    def any(self, name: str) -> Any:
        self._used.append(name)
        return self._row.pop(name, None)

    def text(self, name: str, default: str | None = None, allowed: Sequence[str] = ()) -> Any:
        value = self.any(name)
        if value is None:
            return default
        if not isinstance(value, str) or (allowed and value not in allowed):
            kind = f"one of {', '.join(allowed)}" if allowed else "a string"
            raise refuse(f"`{name}` of a row of `{self._table}` must be {kind}.")
        return value

    def flag(self, name: str, default: bool) -> bool:
        value = self.any(name)
        if value is not None and not isinstance(value, bool):
            raise refuse(f"`{name}` of a row of `{self._table}` must be true or false.")
        return default if value is None else value

    def number(self, name: str, default: int, low: int, high: int) -> int:
        value = self.any(name)
        if value is None:
            return default
        if isinstance(value, bool) or not isinstance(value, int) or not low <= value <= high:
            raise refuse(f"`{name}` of a row of `{self._table}` must be an integer from {low} to {high}.")
        return value

    def names(self, name: str, single: str) -> list[str]:
        """Reads a list of names from the field `name` and from its singular form `single`."""
        many, one = self.any(name), self.any(single)
        listed: list[Any] = (
            [many] if isinstance(many, str) else list(many or ()) if isinstance(many, list | None) else [None]
        )
        listed += [] if one is None else [one]
        if not all(isinstance(item, str) for item in listed):
            raise refuse(f"`{name}` of a row of `{self._table}` must be a list of names.")
        return list(dict.fromkeys(listed))

    def selection(self, *selectors: str, max_keys: int = 1) -> RepairSelection:
        """Reads these selectors, also in their singular forms. Raises BadSetting or ReqlError."""
        self._used += (names := with_singular_forms(selectors))
        return RepairSelection.parse({name: self._row.pop(name) for name in names if name in self._row}, max_keys)

    def end(self) -> None:
        if self._row:
            known = ", ".join(sorted(self._used))
            raise refuse(f"A row of `{self._table}` has no field `{min(self._row)}`; it may have: {known}.")


def checked[T](check: Callable[[], T]) -> T:
    """Runs a check and converts its BadSetting to a ReQL error."""
    try:
        return check()
    except BadSetting as error:
        raise refuse(str(error)) from error

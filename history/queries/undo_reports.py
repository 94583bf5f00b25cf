"""What the row of an undo shows of the writes that a worker has found."""

from msgspec import UNSET, Struct, UnsetType


class UndoneQuery(Struct, frozen=True):
    """A `TargetTotals` as the field `taken_back` of an undo shows it. Several `addresses` leave `address` empty."""

    query: str
    time: str
    until: str
    user: str
    address: str
    text: str
    queries: int
    rows: int
    addresses: int | UnsetType = UNSET


class UnselectedWrites(Struct, frozen=True, kw_only=True):
    """The row writes on one side of a selection, from `time` to `until`.

    If some of the history could not be read, the count is complete only as far as the time `searched_to`.
    """

    rows: int
    time: str | None = None
    until: str | None = None
    searched_to: str | None = None

    def followed_by(self, later: UnselectedWrites) -> UnselectedWrites:
        """Adds the result of a search that began where this one ended."""
        time, until = self.time or later.time, later.until or self.until
        return UnselectedWrites(rows=self.rows + later.rows, time=time, until=until, searched_to=self.searched_to)

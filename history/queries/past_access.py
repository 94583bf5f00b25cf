"""Limits `history` and `differences` to what a user other than `admin` may see.

Only the worker learns which tables the past had, and only the server knows the present grants. So the request carries
the part of the present catalog that decides, and the worker applies the same function to it as a query with `at` does.
"""

from msgspec import Struct

from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import RewindError
from rewinddb.model.log.effect import decode
from rewinddb.model.selection import TableName
from rewinddb.model.users import HISTORY


class PastAccessDenied(RewindError):
    """The user may read the past of none of the tables that a name selects."""


class Viewer(Struct, frozen=True):
    """The user of a request.

    Attributes:
        catalog: the encoded effects that create the present tables, the user's grants and those on dropped tables.
        with_origins: the UUIDs of the tables whose queries `writes` lists for this user.
    """

    user: str
    catalog: bytes
    with_origins: frozenset[str]


class PastAccess:
    """Checks the tables of one request. Without a viewer, it allows all.

    Attributes:
        missing: the permission whose lack has hidden something so far, or "".
    """

    def __init__(self, viewer: Viewer | None = None) -> None:
        self._viewer = viewer
        self._now = Catalog()
        self.missing = ""
        for effect in decode(viewer.catalog).effects if viewer else ():
            self._now.apply(effect)

    def allows(self, database_uuid: str, table_uuid: str, name: TableName, log_index: int | None = None) -> bool:
        """Whether the user may read the rows that a table had while it had this name, or had at one entry."""
        if self._viewer is None:
            return True
        from rewinddb.reql.context import historical_permissions  # most workers need no part of the query engine

        table = historical_permissions.HistoricalTable(database_uuid, name.database, table_uuid, name.table)
        for permission in ("read", HISTORY):
            if not historical_permissions.has_historical_permission(self._now, self._viewer.user, permission, table):
                self.missing = permission
                return False
        if log_index is not None and log_index < self.first_index(database_uuid, table_uuid, name):
            self.missing = HISTORY
            return False
        return True

    def first_index(self, database_uuid: str, table_uuid: str, name: TableName) -> int:
        """Returns the entry from which the user could read a table."""
        if self._viewer is None:
            return 0
        from rewinddb.reql.context.historical_permissions import HistoricalTable, first_readable_index

        table = HistoricalTable(database_uuid, name.database, table_uuid, name.table)
        return first_readable_index(self._now, self._viewer.user, table)

    def shows_origins(self, table_uuid: str) -> bool:
        return self._viewer is None or table_uuid in self._viewer.with_origins

    def refusal(self, name: TableName | None) -> PastAccessDenied:
        """The error for a name, or for the whole server, of which `allows` has just refused every table."""
        assert self._viewer is not None
        where = "any table" if name is None else f"`{name}`"
        return PastAccessDenied(
            f"User `{self._viewer.user}` does not have the required `{self.missing}` permission on {where}."
        )

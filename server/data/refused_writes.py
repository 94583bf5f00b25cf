"""The `Writer` of all data that cannot be written: that of a follower, a reader, a snapshot or a live query."""

from collections.abc import Callable
from typing import Any, Final, NoReturn

from rewinddb.reql.context.row_reservations import RowReservations


class RefusedWrites:
    """Raises `error()` for each operation. If that is NotLeader, the query is forwarded."""

    reservations: Final = RowReservations()  # a write is refused before it reserves a row

    def __init__(self, error: Callable[[], Exception]) -> None:
        self.error = error

    def can_write(self) -> bool:
        return False

    def _refuse(self, *arguments: Any, **options: Any) -> NoReturn:
        raise self.error()

    @property
    def admin(self) -> NoReturn:
        self._refuse()

    @property
    def receipts(self) -> NoReturn:
        self._refuse()

    get_pending = get_pending_many = writing = write_row = confirm = sync = _refuse
    change_catalog = require_feature = run_atomically = _refuse

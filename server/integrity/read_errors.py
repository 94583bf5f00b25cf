"""Decides when an I/O error counts as damage.

A wrong checksum is evidence. An I/O error also occurs while a network volume reconnects, so it has to last.
"""

import logging
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.errors import RewindError, StorageDamaged
from rewinddb.server.integrity.check import CheckResult, Damage
from rewinddb.storage.damage import is_io_error

log = logging.getLogger("rewinddb.storage")

LASTING_S: Final = 60.0
RETRY_S: Final = 1.0


class Unconfirmed(RewindError):
    """A check has met an I/O error that may still pass."""

    def __init__(self, damage: Damage) -> None:
        super().__init__(
            f"{damage.path} cannot be read: Input/output error.",
            f"The file counts as damaged if that lasts for {LASTING_S:.0f} seconds.",
        )


class ReadErrors:
    """Distinguishes lasting I/O errors from brief ones.

    Remembers since when each file has failed, until a check meets no I/O error.
    """

    def __init__(self, seconds: MonotonicClock) -> None:
        self._seconds = seconds
        self._since_s: dict[Path, float] = {}

    def take_unconfirmed(self, result: CheckResult) -> list[Damage]:
        """Removes the I/O errors that have not lasted yet from a result, and returns them."""
        now_s = self._seconds()
        failed = [one for one in (result.rows, *result.history) if one is not None and is_io_error(one.message)]
        if not failed:
            self._since_s.clear()
        recent = [one for one in failed if now_s - self._since_s.setdefault(one.path, now_s) < LASTING_S]
        result.rows = None if result.rows in recent else result.rows
        result.history = [one for one in result.history if one not in recent]
        return recent


def read_until_confirmed[T](read: Callable[[], T]) -> T:
    """Repeats a read that raises StorageDamaged: once, or after an I/O error until that has lasted. Blocks."""
    try:
        return read()
    except StorageDamaged as error:
        if is_io_error(error.message):
            log.warning("retrying for up to %.0f seconds after a read error: %s", LASTING_S, error.message)
    until_s = time.monotonic() + LASTING_S
    while True:
        try:
            return read()
        except StorageDamaged as error:
            if not is_io_error(error.message) or time.monotonic() >= until_s:
                raise
        time.sleep(RETRY_S)

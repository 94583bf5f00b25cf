"""Deletes expired receipts, and the results that an erasure covers. The leader does both through the log.

Invariant: a receipt is changed only if it is still the one that was read, and no query has claimed its key.
"""

import logging
from collections.abc import Callable, Iterable
from itertools import batched
from typing import Final

from rewinddb.model.errors import ReqlError, RewindError
from rewinddb.model.log.receipts import EXPIRY_BYTES, ReceiptChange, decode_receipt, encode_receipt, is_erased
from rewinddb.proxy.fibers import FiberPool
from rewinddb.server.data.replica import Replica
from rewinddb.server.host.background_task import BackgroundTask
from rewinddb.storage.machine import Machine
from rewinddb.storage.receipts import expired_slots, stored_receipts

log = logging.getLogger("rewinddb.server")

INTERVAL_TICKS: Final = 10
BATCH_RECEIPTS: Final = 400  # an entry changes two engine keys for each, and is applied without yielding


class ReceiptExpiry:
    """Call `tick` every second."""

    def __init__(self, data: Replica, machine: Machine, fibers: FiberPool, expiry_ms: Callable[[], int]) -> None:
        data.receipts.expiry_ms = self._expiry_ms = expiry_ms
        self._data = data
        self._machine = machine
        self._fibers = fibers
        self._ticks = 0
        self._task = BackgroundTask("deleting expired idempotency keys", log)

    def tick(self) -> None:
        self._ticks += 1
        if not self._ticks % INTERVAL_TICKS and self._data.can_write():
            self._task.start(self._fibers.run_task, self._run)

    def _run(self) -> None:
        try:
            while self._delete_batch():
                self._fibers.maybe_yield()
        except (ReqlError, RewindError) as error:  # writes are refused, which is reported elsewhere
            log.debug("expired idempotency keys stay for now: %s", error)

    def _delete_batch(self) -> bool:
        """Returns whether more may be due."""
        data, applied_index = self._data, self._machine.applied_index
        slots = expired_slots(self._machine.engine, self._expiry_ms() // 1000, BATCH_RECEIPTS)
        changes: list[ReceiptChange] = [(slot, None) for slot in slots]
        if self._machine.applied_index != applied_index:  # a scan yields among many deleted keys
            changes = _still_stored(self._machine, changes)
        _commit(data, self._fibers, changes)
        return len(slots) == BATCH_RECEIPTS


def forget_erased_results(data: Replica, machine: Machine, fibers: FiberPool) -> None:
    """Removes the results that may show erased rows, for a purge. Runs in a fiber, and raises the errors of a write."""
    data.confirm()
    for some in batched(stored_receipts(machine.engine), BATCH_RECEIPTS, strict=False):
        receipts = ((slot, decode_receipt(record)) for slot, record in some)
        erased = [
            (slot, encode_receipt(one.without_result())) for slot, one in receipts if is_erased(one, data.catalog)
        ]
        _commit(data, fibers, _still_stored(machine, erased))
        fibers.maybe_yield()


def _still_stored(machine: Machine, changes: Iterable[ReceiptChange]) -> list[ReceiptChange]:
    found = ((change, machine.store.receipt(change[0][EXPIRY_BYTES:])) for change in changes)
    return [change for change, stored in found if stored is not None and stored[0] == change[0]]


def _commit(data: Replica, fibers: FiberPool, changes: list[ReceiptChange]) -> None:
    if unclaimed := [change for change in changes if change[0][EXPIRY_BYTES:] not in data.leadership.claims]:
        fibers.wait_for(data.propose_receipts(unclaimed))
